//! The only task that writes: group commit as a loop.
//!
//! It takes everything that was queued while the previous batch was written, writes it with one vectored write and one
//! fdatasync, then calls the callbacks in order. It decides nothing and retries nothing: the first error stops the log.
//! Payloads go to the disk as they are; their checksums were computed when the entries were created.

use std::io;
use std::mem;
use std::sync::Arc;

use braid_env::disk::File;
use braid_probe::{Bug, Mark, planted, reachable, sometimes};
use bytes::{BufMut, Bytes, BytesMut};

use crate::core::{Batch, Core, Op, Roll};
use crate::entry::Entry;
use crate::frame::{ALIGN, FrameHeader, salt_at};
use crate::id::{Position, SegmentSeq};
use crate::seal;
use crate::segment::{self, Control, HEADER_BLOCK};

/// In bytes. Up to this size, copying a payload next to its header is cheaper than passing it to the kernel as a
/// separate buffer.
const COPY_BYTES_MAX: usize = 1024;

pub(crate) struct Writer {
    pub file: File,
    pub salt: u64,
    /// Where the next byte is written.
    pub end: Position,
    /// Everything before this position is durable. A Mark may claim no more.
    pub synced: Position,
}

/// Counters for the statistics.
#[derive(Default)]
struct Work {
    fsyncs: u64,
    bytes: u64,
}

pub(crate) async fn run(core: Arc<Core>, mut writer: Writer) {
    // If this task panics or is aborted, its callers must not wait for ever.
    let mut guard = FailUnlessDone { core: &core, why: "the writer task was stopped".into() };
    match for_appends(&core, &writer.file, writer.end.seq).await {
        Ok(file) => writer.file = file,
        Err(e) => {
            guard.why = format!("{e} (segment {})", writer.end.seq);
            return;
        }
    }
    while let Some(batch) = core.next_batch().await {
        let entries = batch.entries;
        match writer.write(&core, batch).await {
            Ok(work) => core.complete(entries, work.fsyncs, work.bytes),
            Err(e) => {
                guard.why = format!("{e} (segment {} near byte {})", writer.end.seq, writer.end.offset);
                return;
            }
        }
    }
    guard.why.clear();
    drop(guard);
    core.durable.send_modify(|d| d.stopped = true);
}

/// The writer's own handle of the segment that it fills. After its end, a segment has only zeroes.
async fn for_appends(core: &Core, file: &File, seq: SegmentSeq) -> io::Result<File> {
    if core.options.direct_io {
        file.with_direct_writes(core.dir.join(seq.file_name())).await
    } else {
        Ok(file.clone())
    }
}

struct FailUnlessDone<'a> {
    core: &'a Core,
    why: String,
}

impl Drop for FailUnlessDone<'_> {
    fn drop(&mut self) {
        if !self.why.is_empty() {
            self.core.fail(&self.why);
        }
    }
}

impl Writer {
    async fn write(&mut self, core: &Core, batch: Batch) -> io::Result<Work> {
        sometimes!(batch.entries > 1, Mark::GroupCommit);
        let mut work = Work::default();
        let mut out = Pieces { gathered: BytesMut::with_capacity(2 * COPY_BYTES_MAX), ..Pieces::default() };
        for op in batch.ops {
            let at = self.end.offset + out.len;
            match op {
                Op::Mark { offset } => {
                    assert_eq!(offset, at, "the writer is where the mark was placed");
                    let mark = Control::Mark { committed: batch.committed, synced: self.synced };
                    out.control(&mark, self.salt, at);
                }
                Op::Control { control, offset } => {
                    assert_eq!(offset, at, "the writer is where the frame was placed");
                    out.control(&control, self.salt, at);
                }
                Op::Entry { entry, offset } => {
                    assert_eq!(offset, at, "the writer is where the entry was placed");
                    out.entry(&entry, self.salt, at);
                }
                Op::Roll(mut roll) => {
                    // As the batch's Mark says, which stands in a segment that recovery may not read.
                    roll.header.state.committed = batch.committed;
                    self.flush(mem::take(&mut out), true, &mut work).await?;
                    self.roll(core, &roll, &mut work).await?;
                }
            }
        }
        let sync = batch.sync && !planted(Bug::AckBeforeFsync);
        self.flush(out, sync, &mut work).await?;
        Ok(work)
    }

    async fn flush(&mut self, out: Pieces, sync: bool, work: &mut Work) -> io::Result<()> {
        let (len, bufs) = out.finish();
        if sync && len > 0 {
            reachable!(Mark::BatchBeforeFsync);
            match self.file.write_at_sync(self.end.offset, bufs).await {
                Err(_) if planted(Bug::FsyncRetried) => self.file.fsync().await?,
                written => written?,
            }
            reachable!(Mark::BatchDurable);
        } else if len > 0 {
            self.file.write_at(self.end.offset, bufs).await?;
        } else if sync && self.synced != self.end {
            self.file.fsync().await?;
        }
        self.end.offset += len;
        work.bytes += len;
        if sync && self.synced != self.end {
            self.synced = self.end;
            work.fsyncs += 1;
        }
        Ok(())
    }

    /// Makes the new file durable, then the old file's Seal, and only then writes the first frame into the new file.
    async fn roll(&mut self, core: &Core, roll: &Roll, work: &mut Work) -> io::Result<()> {
        let Roll { summary, header } = roll;
        assert_eq!(self.synced, self.end, "a segment is synced whole before its successor is made");
        assert_eq!(header.prev_end, self.end.offset);
        let new = segment::create(&core.dir, header, core.options.preallocate).await?;
        reachable!(Mark::RollBeforeSeal);
        let seal_len = seal::write(&self.file, self.salt, self.end.offset, header.seq, summary.as_ref()).await?;
        let old = self.end.seq;
        core.files.insert(header.seq, new.clone());
        self.file = for_appends(core, &new, header.seq).await?;
        self.salt = header.salt;
        self.end = Position { seq: header.seq, offset: HEADER_BLOCK };
        self.synced = self.end;
        core.rolled(old, seal_len, header.seq);
        reachable!(Mark::SegmentRolled);
        work.fsyncs += 2;
        Ok(())
    }
}

/// Frames for one vectored write. Headers, padding and small payloads are copied into one buffer; large payloads are
/// not copied.
#[derive(Default)]
pub(crate) struct Pieces {
    ready: Vec<Bytes>,
    gathered: BytesMut,
    len: u64,
}

impl Pieces {
    fn control(&mut self, control: &Control, salt: u64, at: u64) {
        control.encode_to(salt, at, &mut self.gathered);
        self.len += control.disk_len();
    }

    fn entry(&mut self, entry: &Entry, salt: u64, at: u64) {
        self.frame(&entry.frame_header(), entry.payload(), salt, at);
    }

    /// Adds a frame for the offset `at` in a segment with this salt.
    pub(crate) fn frame(&mut self, header: &FrameHeader, payload: &Bytes, salt: u64, at: u64) {
        self.gathered.put_slice(&header.encode(salt_at(salt, at)));
        if payload.len() <= COPY_BYTES_MAX {
            self.gathered.put_slice(payload);
        } else {
            self.ready.push(self.gathered.split().freeze());
            self.ready.push(payload.clone());
        }
        self.gathered.put_bytes(0, payload.len().next_multiple_of(ALIGN) - payload.len());
        self.len += header.disk_len();
    }

    /// Adds bytes that are encoded already.
    pub(crate) fn encoded(&mut self, bytes: &[u8]) {
        self.gathered.put_slice(bytes);
        self.len += bytes.len() as u64;
    }

    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    pub(crate) fn finish(mut self) -> (u64, Vec<Bytes>) {
        if !self.gathered.is_empty() {
            self.ready.push(self.gathered.freeze());
        }
        assert_eq!(self.len, self.ready.iter().map(|b| b.len() as u64).sum::<u64>());
        (self.len, self.ready)
    }
}
