//! Writes a full segment's file anew, beside the old one, and puts it in the old one's place.
//!
//! ```text
//!   header │ frame │ frame │ … │ Gap ░░░░░░░░ │ Seal        ░ never written: a hole in the file, which takes no space
//! ```
//!
//! Invariants:
//! - The Seal keeps its place, because the next segment's header names it. If the frames got shorter, there is a gap before
//!   it.
//! - The new file takes the old one's place only if recovery reads the log's entries from it, and the state that the next
//!   segment begins with.
//! - It is durable before it is renamed. A crash leaves the old file or the new one, and perhaps a temporary file, which the
//!   next open removes. An error leaves the old file.
//! - If a purge removes the segment in the meantime, the purge wins.

use std::io;
use std::mem;
use std::path::PathBuf;

use braid_env::disk::{self, File, Open};
use braid_env::random;
use braid_probe::{Bug, Limit, Mark, limit, planted, reachable};
use bytes::Bytes;

use crate::check::PART_BYTES;
use crate::frame::{FrameHeader, HEADER, salt_at};
use crate::ledger::{Ledger, Sealed};
use crate::log::Log;
use crate::recovery::{self, Refusal};
use crate::scan::FrameAt;
use crate::seal;
use crate::segment::{Control, HEADER_BLOCK, HardState, SegmentHeader, TEMPORARY_SUFFIX};
use crate::writer::Pieces;

/// See the module's documentation.
pub(crate) struct Rewrite {
    pub log: Log,
    pub header: SegmentHeader,
    /// The next segment's header. It says where this segment's frames end, and which hard state they lead to.
    pub next: SegmentHeader,
    file: File,
    temporary: PathBuf,
    /// What recovery makes of the new file.
    pub replayed: Ledger,
    /// Frames that are not written yet. The last one ends at `at`.
    out: Pieces,
    pub at: u64,
}

/// How a rewrite ended.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Rewritten {
    Replaced,
    /// A purge has removed the segment.
    Purged,
    /// Recovery would not read from the new file what the log has. The old file stays.
    Differs,
}

impl Rewrite {
    /// `header`: the segment's header, as its file has it.
    pub(crate) async fn begin(log: Log, known: &Sealed, header: SegmentHeader) -> io::Result<Rewrite> {
        // No two new files share a name. So a rename that is still under way when its caller is gone moves a whole file.
        let name = format!("{}.{:016x}{TEMPORARY_SUFFIX}", known.header.seq.file_name(), random::u64());
        let temporary = log.core().dir.join(name);
        let file = File::open(&temporary, Open::CreateNew).await?;
        let mut out = Pieces::default();
        let mut block = header.encode();
        block.resize(HEADER_BLOCK as usize, 0);
        out.encoded(&block);
        let replayed = Ledger::starting_at(&header);
        Ok(Rewrite { log, header, next: known.next, file, temporary, replayed, out, at: HEADER_BLOCK })
    }

    /// Adds a frame, if recovery accepts it there.
    pub(crate) fn put(&mut self, header: &FrameHeader, payload: &Bytes) -> Result<(), Refusal> {
        let frame = FrameAt { offset: self.at, header: *header, control: Control::of(header, payload) };
        recovery::replay_frame(&mut self.replayed, &frame)?;
        self.out.frame(header, payload, self.header.salt, self.at);
        self.at += header.disk_len();
        Ok(())
    }

    /// Whether there is enough for a write.
    pub(crate) fn is_due(&self) -> bool {
        self.out.len() >= limit(Limit::RewriteBytes, PART_BYTES) as u64
    }

    pub(crate) async fn write(&mut self) -> io::Result<()> {
        let (len, bufs) = mem::take(&mut self.out).finish();
        let from = self.at - len;
        match planted(Bug::RepairNotSynced) {
            true => self.file.write_at(from, bufs).await,
            false => self.file.write_at_sync(from, bufs).await,
        }
    }

    /// Writes the Seal, and puts the new file in the old one's place.
    pub(crate) async fn take_place(&mut self) -> io::Result<Rewritten> {
        let (seq, gap) = (self.header.seq, self.next.prev_end.saturating_sub(self.at));
        if gap >= HEADER as u64 {
            if self.put_gap(gap).is_err() {
                return Ok(Rewritten::Differs);
            }
            self.write().await?;
            self.at = self.next.prev_end;
        }
        let Some(summary) = self.replayed.summary(seq).filter(|_| self.is_what_it_was()) else {
            return Ok(Rewritten::Differs);
        };
        let seal = seal::encode(self.header.salt, self.at, self.next.seq, Some(&summary));
        self.out.encoded(&seal);
        self.at += seal.len() as u64;
        self.write().await?;
        reachable!(Mark::RewriteBeforeRename);

        let core = self.log.core();
        let _replacing = core.replacing.lock().await;
        let is_here = {
            let log = core.lock();
            log.check_open()?;
            log.ledger.sealed(seq).is_some()
        };
        if !is_here {
            disk::remove_file(&self.temporary).await?;
            return Ok(Rewritten::Purged);
        }
        disk::rename(&self.temporary, core.dir.join(seq.file_name())).await?;
        core.files.replace(seq, self.file.clone());
        core.buffers.forget(seq);
        core.lock().rewritten(seq, seal.len() as u64, summary);
        disk::fsync_dir(&core.dir).await?;
        Ok(Rewritten::Replaced)
    }

    /// Adds a gap of `len` bytes. Only its header is written, and `at` stays behind that.
    fn put_gap(&mut self, len: u64) -> Result<(), Refusal> {
        let control = Control::Gap { len };
        let (header, _) = control.frame();
        recovery::replay_frame(&mut self.replayed, &FrameAt { offset: self.at, header, control: Some(control) })?;
        self.out.encoded(&header.encode(salt_at(self.header.salt, self.at)));
        self.at += HEADER as u64;
        Ok(())
    }

    /// Gives the new file up. The old one stays.
    pub(crate) async fn abandon(&self) {
        // If this fails, the next open removes it.
        let _ = disk::remove_file(&self.temporary).await;
    }

    /// Whether recovery reads from the new file what the log has in this segment, and how it ended.
    fn is_what_it_was(&self) -> bool {
        let lasting = |it: HardState| (it.last, it.purged, it.vote);
        let log = self.log.core().lock();
        let live = log.ledger.live_in(self.header.seq);
        self.at == self.next.prev_end
            && lasting(self.replayed.state()) == lasting(self.next.state)
            && self.replayed.terms_in(&live) == log.ledger.terms_in(&live)
    }
}
