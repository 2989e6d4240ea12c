//! Opens a log: reads the files, asks `recovery.rs` what they mean, and repairs the effects of a power cut.
//!
//! Invariant: when `recover` returns, everything in the ledger is durable *now*, whether or not the last process synced
//! its writes. Every repair may itself be interrupted; the next open does it again.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use braid_env::disk::{self, DirLock, File, Open};
use braid_env::random;
use braid_probe::{Bug, Mark, planted, reachable, sometimes};
use bytes::{Bytes, BytesMut};

use crate::check::PART_BYTES;
use crate::checkpoint::{self, CheckpointInfo, Checkpoints, INSTALL_NAME, Look};
use crate::frame::FrameError;
use crate::id::{Identity, LogId, LogIndex, Position, SegmentSeq};
use crate::ledger::Ledger;
use crate::log::LogOptions;
use crate::recovery::{self, Next, Refusal, Verdict};
use crate::scan::{self, FrameAt, Scan, Scanner, Stop};
use crate::seal;
use crate::segment::{self, HEADER_BLOCK, HardState, SEGMENT_PREFIX, SegmentHeader, TEMPORARY_SUFFIX};
use crate::writer::Writer;

const LOCK_NAME: &str = "lock";

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("{}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    /// Another process, or another handle in this process, has the log open.
    #[error("{} is in use by another process", dir.display())]
    Locked { dir: PathBuf },
    /// Durable data is missing or wrong, and no power cut explains it. `byte` counts from the start of the file.
    #[error("{} is corrupt at byte {byte}: {why}", file.display())]
    Damaged { file: PathBuf, byte: u64, why: String },
    #[error("{} is missing: {why}", file.display())]
    Missing { file: PathBuf, why: String },
    #[error("{} belongs to {found}, not to {expected}", file.display())]
    WrongIdentity { file: PathBuf, found: Identity, expected: Identity },
    #[error("{} has a format this program can't read at byte {byte}: {why}", file.display())]
    UnknownFormat { file: PathBuf, byte: u64, why: FrameError },
}

/// A torn or damaged segment is read again up to this many times, if each reading differs from the one before. Then it
/// is refused.
const READINGS_MAX: usize = 4;

/// A tail that a power cut tore, and that recovery removed. No record in it was acknowledged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cut {
    pub file: PathBuf,
    pub at: u64,
    pub bytes: u64,
    /// Intact frames in the removed tail.
    pub survivors: usize,
}

/// What `open` found and repaired, for the operator's log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Recovered {
    pub segments: usize,
    pub first_index: LogIndex,
    pub last: Option<LogId>,
    pub cut: Option<Cut>,
    /// Recovery finished an interrupted roll.
    pub finished_roll: bool,
    /// Recovery finished installing a snapshot: the installation had been interrupted after its purge.
    pub finished_install: bool,
    /// Removed files: unfinished temporary files, and segments and checkpoints that a purge had left behind.
    pub removed: Vec<String>,
    /// Checkpoints that are not served, each with the reason.
    pub damaged_checkpoints: Vec<(String, String)>,
}

impl fmt::Display for Recovered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} segments, entries from {}", self.segments, self.first_index)?;
        match self.last {
            Some(last) => write!(f, " to {last}")?,
            None => f.write_str(", none yet")?,
        }
        if let Some(cut) = &self.cut {
            write!(f, "; cut {} unacknowledged bytes off {} at byte {}", cut.bytes, cut.file.display(), cut.at)?;
        }
        if self.finished_roll {
            f.write_str("; finished an interrupted roll")?;
        }
        if self.finished_install {
            f.write_str("; finished an interrupted snapshot installation")?;
        }
        if !self.removed.is_empty() {
            write!(f, "; removed {}", self.removed.join(", "))?;
        }
        for (name, why) in &self.damaged_checkpoints {
            write!(f, "; {name} is corrupt: {why}")?;
        }
        Ok(())
    }
}

pub(crate) struct Opened {
    pub ledger: Ledger,
    pub writer: Writer,
    pub checkpoints: Vec<CheckpointInfo>,
    pub recovered: Recovered,
}

/// One segment as read from disk. Repairs come later.
struct Read {
    header: SegmentHeader,
    file: File,
    scan: Scan,
    verdict: Verdict,
}

impl Read {
    /// The frames from byte `start` on, if they are still what was scanned.
    async fn frames_from(&self, start: u64) -> io::Result<Bytes> {
        let bytes = self.file.read_at(start, (self.scan.end - start) as usize).await?;
        let is_same = |it: &FrameAt| {
            let rest = &bytes[(it.offset - start) as usize..];
            scan::frame_at(self.header.salt, rest, it.offset).ok() == Some(*it)
        };
        match self.scan.frames.iter().skip_while(|it| it.offset < start).all(is_same) {
            true => Ok(bytes),
            false => Err(io::Error::other(format!("two readings of {} differ", self.header.seq.file_name()))),
        }
    }
}

pub(crate) async fn lock(dir: &Path) -> Result<DirLock, OpenError> {
    let at = |error| OpenError::Io { path: dir.to_path_buf(), error };
    // This also makes the parent directories durable: if a directory's own name is lost, so are its synced files.
    disk::create_dir_all(dir).await.map_err(at)?;
    match disk::lock_exclusive(dir.join(LOCK_NAME)).await {
        Err(e) if e.kind() == io::ErrorKind::WouldBlock => Err(OpenError::Locked { dir: dir.to_path_buf() }),
        locked => locked.map_err(at),
    }
}

pub(crate) async fn recover(dir: &Path, id: Identity, options: &LogOptions) -> Result<Opened, OpenError> {
    let opening = Opening { dir, id };
    let io = |error| OpenError::Io { path: dir.to_path_buf(), error };
    let names = disk::list_dir(dir).await.map_err(io)?;
    // The last process may have created or renamed files and died before it synced the directory. Without this fsync:
    // 1. segment 2 is visible, but not durable; 2. recovery finishes the roll to it with a durable Seal; 3. power cut:
    // segment 2 is gone.
    disk::fsync_dir(dir).await.map_err(io)?;
    let look = if options.check_all { Look::Whole } else { Look::Header };
    let mut checkpoints = checkpoint::list(dir, id, look).await.map_err(io)?;
    let mut seqs: Vec<_> = names.iter().filter_map(|n| SegmentSeq::parse(n, SEGMENT_PREFIX)).collect();
    seqs.sort();
    let mut recovered = Recovered { damaged_checkpoints: checkpoints.damaged.clone(), ..Recovered::default() };
    for name in names.iter().filter(|n| is_temporary(n)) {
        disk::remove_file(dir.join(name)).await.map_err(io)?;
        recovered.removed.push(name.clone());
    }
    if seqs.is_empty() {
        return opening.create(options, &checkpoints, recovered).await;
    }

    let (run, leftovers) = recovery::newest_run(&seqs);
    let (mut ledger, reads) = opening.read_run(run, options.check_all).await?;
    if recovery::check_whole(&mut ledger, &checkpoints.good).is_err() {
        // A checkpoint with a damaged header may be what contradicts the log.
        checkpoints = checkpoint::list(dir, id, Look::Whole).await.map_err(io)?;
        recovery::check_whole(&mut ledger, &checkpoints.good).map_err(|r| opening.refuse(r))?;
    }

    let writer = opening.repair(&mut ledger, reads, &mut recovered).await.map_err(io)?;
    opening.finish_install(&ledger, &names, &mut recovered).await.map_err(io)?;
    if recovered.finished_install {
        checkpoints = checkpoint::list(dir, id, look).await.map_err(io)?;
    }
    let mut gone = leftovers.to_vec();
    gone.extend(ledger.take_removable(&checkpoints.good));
    sometimes!(!gone.is_empty(), Mark::PurgeFinished);
    for seq in gone {
        // One that can't be removed does no harm: the next open tries again.
        if disk::remove_file(dir.join(seq.file_name())).await.is_ok() {
            recovered.removed.push(seq.file_name());
        }
    }
    let first = ledger.segments()[0].header.seq;
    checkpoint::remove_before(dir, first).await.map_err(io)?;
    // 1. A purge beyond the end is durable; 2. a crash before the roll that follows it. Now the last segment starts
    // after the purge, and its old checkpoint no longer matches it.
    for stale in checkpoints.good.iter().filter(|c| ledger.is_emptied_since(c.seq, c.last)) {
        let name = stale.seq.checkpoint_name();
        disk::remove_file(dir.join(&name)).await.map_err(io)?;
        recovered.removed.push(name);
    }
    disk::fsync_dir(dir).await.map_err(io)?;

    recovered.segments = ledger.segments().len();
    recovered.first_index = ledger.first_index();
    recovered.last = ledger.state().last;
    checkpoints.good.retain(|it| {
        let fits = ledger.segment(it.seq).is_some_and(|s| s.first_index == it.last.index.next());
        fits && ledger.id_at(it.last.index) == Some(it.last)
    });
    Ok(Opened { ledger, writer, checkpoints: checkpoints.good, recovered })
}

fn is_temporary(name: &str) -> bool {
    let ours = name.starts_with(SEGMENT_PREFIX) || name.starts_with(checkpoint::PREFIX);
    ours && name.ends_with(TEMPORARY_SUFFIX)
}

/// Takes what a segment's Seal says instead of its frames. Returns false, and changes nothing, if there is no intact Seal
/// with a summary where the next segment says that this one ends. Then its frames decide.
async fn skip_frames(ledger: &mut Ledger, header: &SegmentHeader, file: &File, next: &SegmentHeader) -> bool {
    let Ok(bytes) = seal::read(file, next.prev_end).await else { return false };
    match seal::decode(header.salt, next.prev_end, &bytes) {
        Ok((successor, len, Some(summary))) if successor == next.seq => ledger.skip_frames(&summary, len, next),
        _ => false,
    }
}

/// Scans a segment's file without keeping more than a part of it in memory.
async fn scan_file(file: &File, len: u64, salt: u64) -> io::Result<Scan> {
    let mut end = len;
    let written = loop {
        let start = end.saturating_sub(PART_BYTES as u64);
        match scan::written(&file.read_at(start, (end - start) as usize).await?) {
            // A preallocated segment ends with many zeroes.
            0 if start > 0 => end = start,
            written => break start + written,
        }
    };
    let mut scanner = Scanner::new(salt, written);
    let mut need = Some(0);
    while let Some(bytes) = need {
        let left = len.saturating_sub(scanner.at()) as usize;
        let part = file.read_at(scanner.at(), bytes.max(PART_BYTES).min(left)).await?;
        need = scanner.take_in(&part, part.len() == left);
    }
    Ok(scanner.finish())
}

struct Opening<'a> {
    dir: &'a Path,
    id: Identity,
}

impl Opening<'_> {
    async fn create(
        &self,
        options: &LogOptions,
        checkpoints: &Checkpoints,
        recovered: Recovered,
    ) -> Result<Opened, OpenError> {
        if let Some(orphan) = checkpoints.good.last() {
            let why = format!("no segment is left, but checkpoint {} is here", orphan.seq);
            return Err(self.refuse(Refusal::Missing { seq: orphan.seq, why }));
        }
        let header = SegmentHeader {
            identity: self.id,
            seq: SegmentSeq(1),
            salt: random::u64(),
            capacity: options.segment_bytes,
            prev_end: 0,
            state: HardState::default(),
        };
        let created = segment::create(self.dir, &header, options.preallocate).await;
        let file = created.map_err(|error| OpenError::Io { path: self.dir.to_path_buf(), error })?;
        let ledger = Ledger::starting_at(&header);
        let end = Position { seq: header.seq, offset: HEADER_BLOCK };
        let writer = Writer { file, salt: header.salt, end, synced: end };
        let recovered = Recovered { segments: 1, ..recovered };
        Ok(Opened { ledger, writer, checkpoints: Vec::new(), recovered })
    }

    /// Judges every segment and makes a ledger of them. Returns the last one, and the one before it if the last one is
    /// unused. Only these may need repair.
    ///
    /// A segment in front of a used one was durable as a whole before that one got its first frame, and its Seal says
    /// what is in it. Unless all is to be checked, the rest of it is not read.
    async fn read_run(&self, run: &[SegmentSeq], check_all: bool) -> Result<(Ledger, Vec<Read>), OpenError> {
        let (&last, before) = run.split_last().expect("the run is not empty");
        let (last_header, last_file) = self.open_segment(last).await?;
        let last_read = self.judge(last_header, last_file, None).await?;
        let is_unused = last_read.scan.written <= HEADER_BLOCK;

        let mut ledger = None;
        let mut reads = Vec::new();
        // Where a segment's Seal is, the next one's header says. So the next one is opened before this one is closed.
        let mut opened = match before.first() {
            Some(&first) => Some(self.open_segment(first).await?),
            None => None,
        };
        let mut following = before.iter().skip(1);
        while let Some((header, file)) = opened {
            opened = match following.next() {
                Some(&seq) => Some(self.open_segment(seq).await?),
                None => None,
            };
            let next = opened.as_ref().map_or(last_header, |it| it.0);
            let ledger = recovery::begin(&mut ledger, &header).map_err(|r| self.refuse(r))?;
            let unused = is_unused && next.seq == last;
            if !check_all && !unused && skip_frames(ledger, &header, &file, &next).await {
                continue;
            }
            let read = self.judge(header, file, Some(Next { prev_end: next.prev_end, unused })).await?;
            recovery::replay(ledger, &read.scan).map_err(|r| self.refuse(r))?;
            if let Stop::Sealed { len, .. } = read.scan.stop {
                ledger.mark_sealed(header.seq, len);
            }
            reads.extend(unused.then_some(read));
        }
        let begun = recovery::begin(&mut ledger, &last_header).map_err(|r| self.refuse(r))?;
        recovery::replay(begun, &last_read.scan).map_err(|r| self.refuse(r))?;
        reads.push(last_read);
        Ok((ledger.expect("the run is not empty"), reads))
    }

    /// Decides the state of one segment, or refuses it. Reads a torn or damaged segment again before it decides: a bit
    /// may have been misread, and cutting the tail would then delete data that may have been acknowledged.
    async fn judge(&self, header: SegmentHeader, file: File, next: Option<Next>) -> Result<Read, OpenError> {
        let seq = header.seq;
        let io = |error| OpenError::Io { path: self.dir.join(seq.file_name()), error };
        let len = file.len().await.map_err(io)?;
        let mut scan = scan_file(&file, len, header.salt).await.map_err(io)?;
        let mut readings = 1;
        loop {
            let verdict = recovery::judge(&header, len, &scan, next);
            let doubtful = matches!(verdict, Verdict::CutTail { .. } | Verdict::Refuse(_));
            let again = match doubtful && !planted(Bug::TornAtFirstSight) {
                true => Some(scan_file(&file, len, header.salt).await.map_err(io)?).filter(|again| *again != scan),
                false => None,
            };
            match (again, verdict) {
                (None, Verdict::Refuse(why)) => return Err(self.refuse(why)),
                (None, verdict) => return Ok(Read { header, file, scan, verdict }),
                (Some(_), _) if readings == READINGS_MAX => {
                    let why = format!("{} readings of it differ", readings + 1);
                    return Err(self.refuse(Refusal::Damaged { seq, byte: scan.end, why }));
                }
                (Some(again), _) => scan = again,
            }
            readings += 1;
        }
    }

    /// Opens a segment and reads only its header.
    async fn open_segment(&self, seq: SegmentSeq) -> Result<(SegmentHeader, File), OpenError> {
        let path = self.dir.join(seq.file_name());
        let io = |error| OpenError::Io { path: path.clone(), error };
        let file = File::open(&path, Open::Read).await.map_err(io)?;
        let block = file.read_at(0, HEADER_BLOCK as usize).await.map_err(io)?;
        let header = recovery::judge_header(seq, self.id, SegmentHeader::decode(&block));
        Ok((header.map_err(|r| self.refuse(r))?, file))
    }

    /// Carries out the verdicts, and makes durable what the last process may only have written. After a failed or
    /// missing fsync, the page cache may show bytes that the disk does not have, and a later fsync would not write
    /// them.
    async fn repair(&self, ledger: &mut Ledger, reads: Vec<Read>, recovered: &mut Recovered) -> io::Result<Writer> {
        let mut reads = reads.into_iter().rev();
        let last = reads.next().expect("the run is not empty");
        if let Some(before) = reads.next().filter(|r| r.verdict == Verdict::FinishRoll) {
            let (seq, next) = (before.header.seq, last.header.seq);
            let file = File::open(self.dir.join(seq.file_name()), Open::ReadWrite).await?;
            let summary = ledger.summary(seq);
            let len = seal::write(&file, before.header.salt, before.scan.end, next, summary.as_ref()).await?;
            ledger.mark_sealed(seq, len);
            recovered.finished_roll = !matches!(before.scan.stop, Stop::Sealed { .. });
            sometimes!(recovered.finished_roll, Mark::RollFinished);
        }

        let (header, scan) = (&last.header, &last.scan);
        let path = self.dir.join(header.seq.file_name());
        let file = File::open(&path, Open::ReadWrite).await?;
        let claimed = scan.claim.filter(|c| c.seq == header.seq).map_or(HEADER_BLOCK, |c| c.offset);
        assert!(claimed <= scan.end, "a claim beyond the end is refused");
        if let Verdict::CutTail { survivors } = last.verdict {
            let bytes = scan.written - scan.end;
            reachable!(Mark::TornTailCut);
            sometimes!(survivors > 0, Mark::TornTailHadFrames);
            recovered.cut = Some(Cut { file: path, at: scan.end, bytes, survivors });
        }
        // Overwrite the removed tail with zeroes. Otherwise its bytes could reappear after a shorter write:
        // 1. torn [A B], cut at A; 2. write a, as long as A; 3. power cut: B follows a as if it belonged there.
        let stale = scan.written.saturating_sub(scan.end) as usize;
        let mut bufs = vec![last.frames_from(claimed).await?];
        bufs.push(BytesMut::zeroed(stale).freeze());
        bufs.retain(|b| !b.is_empty());
        if !bufs.is_empty() {
            file.write_at_sync(claimed, bufs).await?;
        }
        let end = Position { seq: header.seq, offset: scan.end };
        Ok(Writer { file, salt: header.salt, end, synced: end })
    }

    async fn finish_install(&self, ledger: &Ledger, names: &[String], recovered: &mut Recovered) -> io::Result<()> {
        if !names.iter().any(|n| n == INSTALL_NAME) {
            return Ok(());
        }
        let path = self.dir.join(INSTALL_NAME);
        match checkpoint::decode(self.id, &disk::read_file(&path).await?) {
            Ok((last, _)) if ledger.state().purged == Some(last) && ledger.segment_starts(last.index.next()) => {
                recovered.finished_install = true;
                reachable!(Mark::InstallFinished);
                checkpoint::finish_install(self.dir, ledger.last_segment().header.seq).await
            }
            Ok(_) => {
                recovered.removed.push(INSTALL_NAME.into());
                disk::remove_file(path).await
            }
            Err(why) => {
                recovered.damaged_checkpoints.push((INSTALL_NAME.into(), why));
                Ok(())
            }
        }
    }

    fn refuse(&self, refusal: Refusal) -> OpenError {
        reachable!(Mark::DamageRefused);
        let file = |seq: SegmentSeq| self.dir.join(seq.file_name());
        match refusal {
            Refusal::Damaged { seq, byte, why } => OpenError::Damaged { file: file(seq), byte, why },
            Refusal::Missing { seq, why } => OpenError::Missing { file: file(seq), why },
            Refusal::UnknownFormat { seq, byte, why } => OpenError::UnknownFormat { file: file(seq), byte, why },
            Refusal::WrongIdentity { seq, found } => {
                OpenError::WrongIdentity { file: file(seq), found, expected: self.id }
            }
        }
    }
}
