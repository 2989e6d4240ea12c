//! Follows a flow's files through renames, copies, truncation, compression and restarts.
//!
//! Neither an inode nor the first bytes identify a file. So every known file stays open, and a position holds only while the bytes
//! before it are unchanged. A position without a file is an *orphan*: its file was truncated or deleted, or the agent has just
//! started. A file that is not open yet is the first of these that fits:
//!
//! | the file | is | and is read |
//! |---|---|---|
//! | has an orphan's identity, and contains its position | the same file | from there |
//! | has a rotated name of an open file, and starts like it | a copy, perhaps in progress | not yet |
//! | has an orphan's name or a rotated one, and contains its position | its heir | from there |
//! | has an orphan's rotated name, and ends before its position | a copy made before the last lines | from its end |
//! | anything else | new | from its start |

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use braid_env::time::wall_ms;
use tracing::{error, info, warn};

use crate::config::Flow;
use crate::content::{Content, Position};
use crate::metrics::Metrics;
use crate::pattern::{self, FilePattern, Listed, is_gzip};
use crate::split::Progress;
use crate::tail::{FileState, Identity, Tail, id, modified_ns};

/// Each file stays open, and is in every checkpoint.
const FILES_MAX: usize = 10_000;

/// A file that has moved out of the pattern stays open for this long after its last change.
const MOVED_FILE_WAIT: Duration = Duration::from_secs(3_600);

/// How long an incomplete archive is left alone.
const ARCHIVE_RETRY: Duration = Duration::from_secs(1);

/// How far `END_OF_FILE` goes back for the start of a half-written line.
const LINE_SEARCH_BYTES: u64 = 64 << 10;

pub struct Tracker {
    pub tails: Vec<Tail>,
    /// Oldest first.
    orphans: Vec<FileState>,
    start: Option<Start>,
    /// For archives that are not tails yet: their size, when they were decompressed, and their end if they are complete.
    archives: BTreeMap<(u64, u64), (u64, Instant, Option<Position>)>,
    /// The agent's own files are never tailed.
    checkpoint: PathBuf,
    metrics: Metrics,
}

/// What the first scan has to know.
enum Start {
    /// `initialPosition` applies to all files.
    First,
    Again,
    /// It applies to those that this earlier pattern left out.
    PatternChanged(String),
}

impl Tracker {
    /// `previous`: the pattern and the files of the newest checkpoint.
    pub fn new(
        flow: &Flow,
        previous: Option<(String, Vec<FileState>)>,
        checkpoint: &Path,
        metrics: Metrics,
    ) -> Tracker {
        let (start, mut orphans) = match previous {
            None => (Start::First, Vec::new()),
            Some((pattern, files)) if pattern == flow.pattern.text => (Start::Again, files),
            Some((pattern, files)) => (Start::PatternChanged(pattern), files),
        };
        for orphan in &mut orphans {
            // An orphan that only waits for its heir has had no chance to find it while the agent was down.
            let since = orphan.missing_since_ms.filter(|_| orphan.identity != Identity::default());
            orphan.missing_since_ms = since.or(Some(wall_ms()));
        }
        let checkpoint = checkpoint.to_owned();
        Tracker { tails: Vec::new(), orphans, start: Some(start), archives: BTreeMap::new(), checkpoint, metrics }
    }

    pub fn states(&self) -> Vec<FileState> {
        self.orphans.iter().chain(self.tails.iter().map(|tail| &tail.state)).cloned().collect()
    }

    /// Brings the tails up to date, least recently modified first. Returns what it could not read.
    pub fn scan(&mut self, flow: &Flow) -> Vec<String> {
        let (started_ms, mut problems) = (wall_ms(), Vec::new());
        let mut files = flow.pattern.list(&mut problems);
        files.retain(|file| !file.path.starts_with(&self.checkpoint));
        let start = self.start.take();
        if let Some(Start::Again) = start {
            files.extend(self.moved_orphans());
        }
        let mut is_complete = problems.is_empty();
        self.update_tails(flow, &files, &mut problems);

        let mut open: BTreeSet<_> = self.tails.iter().map(|tail| tail.id).collect();
        files.retain(|file| open.insert(id(&file.metadata)));
        self.archives.retain(|archive, _| files.iter().any(|file| id(&file.metadata) == *archive));
        files.sort_by_cached_key(|file| (self.rank(flow, file), generation_ns(file), is_gzip(&file.path)));
        let is_initial = initial_files(start.as_ref());
        for file in &files {
            match self.admit(flow, file, is_initial(file)) {
                Ok(()) => {}
                // It was renamed since it was listed, or is still being compressed.
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::WouldBlock) => {
                    is_complete = false
                }
                Err(error) => {
                    is_complete &= error.kind() == ErrorKind::Unsupported;
                    problems.push(format!("can't read {:?}: {error}", file.path));
                }
            }
        }
        for orphan in self.orphans.iter().filter(|orphan| start.is_some() && orphan.unread_bytes() > 0) {
            warn!("{:?} is missing, with {} unread bytes", orphan.path, orphan.unread_bytes());
        }
        self.forget_orphans(flow, started_ms, is_complete);
        self.tails.sort_by_key(|tail| (tail.state.modified_ns, !tail.state.is_rotated));
        problems
    }

    /// Starts a tail over. Its old position waits for a copy of the old content.
    pub fn truncated(&mut self, index: usize) {
        let tail = &mut self.tails[index];
        info!("{:?} was truncated or rewritten: reading it from its start", tail.state.path);
        let FileState { identity, is_rotated, is_closed, .. } = tail.state;
        let fresh =
            FileState { path: tail.state.path.clone(), identity, is_rotated, is_closed, ..FileState::default() };
        let old = std::mem::replace(&mut tail.state, fresh);
        tail.distrust();
        self.orphan(FileState { identity: Identity::default(), is_rotated: true, ..old });
    }

    fn orphan(&mut self, state: FileState) {
        self.orphans.push(FileState { missing_since_ms: Some(wall_ms()), ..state });
    }

    /// Files that were renamed out of the pattern while the agent was down.
    fn moved_orphans(&self) -> Vec<Listed> {
        let directories: BTreeSet<&Path> = self.orphans.iter().filter_map(|orphan| orphan.path().parent()).collect();
        let files =
            directories.into_iter().flat_map(|directory| pattern::list_directory(directory, |_| true, &mut Vec::new()));
        let is_orphan = |file: &Listed| {
            let contains = |orphan: &FileState| Content::open(&file.path)?.contains(&orphan.position);
            let identity = Identity::new(&file.metadata);
            self.orphans.iter().any(|orphan| {
                // Without a birth time, an unread file can't be told from a stranger that has reused its inode.
                let is_certain = identity.born_ns > 0 || orphan.position.offset > 0;
                orphan.identity == identity && is_certain && contains(orphan).unwrap_or(false)
            })
        };
        files.filter(is_orphan).collect()
    }

    fn update_tails(&mut self, flow: &Flow, files: &[Listed], problems: &mut Vec<String>) {
        let names: BTreeMap<_, _> = files.iter().map(|file| (id(&file.metadata), &file.path)).collect();
        for index in (0..self.tails.len()).rev() {
            if let Err(error) = self.verify(index) {
                problems.push(format!("can't read {:?}: {error}", self.tails[index].state.path));
            }
            let tail = &mut self.tails[index];
            let listed = names.get(&tail.id).map(|path| path.to_path_buf());
            if listed.as_deref() != Some(tail.state.path()) {
                follow_rename(tail, listed.clone());
            }
            if tail.is_deleted && (tail.is_refused || tail.is_idle(flow.waits.rotate)) {
                let state = self.tails.remove(index).state;
                self.orphan(FileState { identity: Identity::default(), ..state });
            } else if listed.is_none() && tail.is_idle(MOVED_FILE_WAIT) {
                let state = self.tails.remove(index).state;
                self.orphan(state);
            }
        }
    }

    fn verify(&mut self, index: usize) -> io::Result<()> {
        if !self.tails[index].verify()? {
            self.truncated(index);
            self.tails[index].verify()?;
        }
        Ok(())
    }

    /// Sources come before their copies, and a rotated file has the first claim to an orphan of its old name.
    fn rank(&self, flow: &Flow, file: &Listed) -> u8 {
        let identity = Identity::new(&file.metadata);
        if self.orphans.iter().any(|orphan| orphan.identity == identity) {
            0
        } else if flow.pattern.is_generation(&file.path) {
            2
        } else if self.orphans.iter().any(|orphan| orphan.path == file.path.as_os_str()) {
            3
        } else {
            1
        }
    }

    /// Applies the table at the top.
    fn admit(&mut self, flow: &Flow, file: &Listed, is_initial: bool) -> io::Result<()> {
        let (path, is_generation) = (&file.path, flow.pattern.is_generation(&file.path));
        let unsupported = |why: String| Err(io::Error::new(ErrorKind::Unsupported, why));
        if pattern::is_other_archive(path) || is_gzip(path) && !is_generation {
            return unsupported("of compressed files, the agent reads only rotated ones in gzip".into());
        }
        if self.tails.len() >= FILES_MAX {
            return unsupported(format!("the flow has reached its limit of {FILES_MAX} files"));
        }
        let mut content = Content::open(path)?;
        if id(&content.metadata()?) != id(&file.metadata) {
            return Err(ErrorKind::NotFound.into());
        }
        let mut state = if let Some(state) = self.same_file(file, &mut content)? {
            state
        } else if is_initial && (is_gzip(path) || !flow.from_start || !flow.pattern.matches_name(path)) {
            skipped(path, &mut content, is_generation)?
        } else {
            content.decompress(is_gzip(path))?;
            if self.is_copy_of_tail(file, &mut content)? {
                return Ok(());
            }
            self.inherit(file, &mut content)?.unwrap_or_default()
        };
        state.is_rotated = is_generation || !state.path.is_empty() && (state.is_rotated || state.path() != path);
        if !state.is_closed {
            info!("reading {path:?} from byte {}", state.position.offset);
        }
        self.tails.push(Tail::new(state, path, content)?);
        self.verify(self.tails.len() - 1)
    }

    fn same_file(&mut self, file: &Listed, content: &mut Content) -> io::Result<Option<FileState>> {
        let identity = Identity::new(&file.metadata);
        for index in (0..self.orphans.len()).rev() {
            let orphan = &mut self.orphans[index];
            // Archives have no heirs, so they are also recognized here after a restore has changed their inodes.
            let is_same = orphan.identity == identity;
            if is_same || orphan.is_closed && orphan.position.offset > 0 && orphan.path == file.path.as_os_str() {
                content.decompress(is_gzip(&file.path) && !orphan.is_closed)?;
                if content.contains(&orphan.position)? {
                    return Ok(Some(self.orphans.remove(index)));
                }
                content.decompress(false)?;
            }
            if is_same {
                (orphan.identity, orphan.is_rotated) = (Identity::default(), true);
                orphan.missing_since_ms = Some(wall_ms());
            }
        }
        Ok(None)
    }

    fn is_copy_of_tail(&mut self, file: &Listed, content: &mut Content) -> io::Result<bool> {
        let end = self.end(file, content)?;
        let (modified_ns, is_source) = (modified_ns(&content.metadata()?), pattern::sources(&file.path));
        for index in 0..self.tails.len() {
            let tail = &mut self.tails[index];
            let replaces = tail.state.path == file.path.as_os_str() && !tail.state.is_rotated;
            // A generation that ended before the tail began is not its copy, however alike they are. That holds only for a
            // live file: logrotate dates the archive of a copy as the original.
            let is_older =
                !tail.state.is_rotated && modified_ns < tail.state.identity.born_ns.min(tail.state.modified_ns);
            if !(replaces || !is_older && is_source(tail.state.path())) || is_gzip(tail.state.path()) {
                continue;
            }
            let position = &tail.state.position;
            if tail.content.contains(&end)? || replaces && position.offset > 0 && content.contains(position)? {
                return Ok(true);
            }
            // 1. The scan finds the source intact. 2. logrotate truncates it. 3. The copy differs from it, and would pass as new.
            if !tail.content.contains(position)? {
                self.truncated(index);
            }
        }
        Ok(false)
    }

    fn inherit(&mut self, file: &Listed, content: &mut Content) -> io::Result<Option<FileState>> {
        let is_source = pattern::sources(&file.path);
        let is_copy = |orphan: &FileState| is_source(orphan.path());
        // The position that is furthest into the file has the strongest evidence.
        let mut related: Vec<usize> = (0..self.orphans.len()).collect();
        related.retain(|&index| {
            let orphan = &self.orphans[index];
            let replaces = orphan.path == file.path.as_os_str() && !orphan.is_rotated;
            !orphan.is_closed && orphan.position.offset > 0 && (replaces || is_copy(orphan))
        });
        related.sort_by_key(|&index| self.orphans[index].position.offset);
        let end = self.end(file, content)?;
        for &index in related.iter().rev() {
            if content.contains(&self.orphans[index].position)? {
                let orphan = self.orphans.remove(index);
                self.count_loss(&orphan, orphan.size.saturating_sub(end.offset));
                return Ok(Some(FileState { size: end.offset, ..orphan }));
            }
        }
        let modified_ns = modified_ns(&content.metadata()?);
        let source = related.iter().map(|&index| &self.orphans[index]).find(|orphan| {
            is_copy(orphan) && end.offset > 0 && end.may_precede(&orphan.position) && modified_ns <= orphan.modified_ns
        });
        if let Some(orphan) = source {
            return Ok(Some(FileState { size: end.offset, position: end, ..orphan.clone() }));
        }
        // An unread orphan has no fingerprint. Claiming it changes no position, and spares a false report of loss.
        let is_unread = |orphan: &FileState| orphan.position.offset == 0 && (1..=end.offset).contains(&orphan.size);
        let unread = self.orphans.iter().position(|orphan| is_unread(orphan) && is_copy(orphan));
        Ok(unread.map(|index| self.orphans.remove(index)))
    }

    /// The end of a file's content. An archive is decompressed for this only once.
    fn end(&mut self, file: &Listed, content: &mut Content) -> io::Result<Position> {
        if !content.is_gzip() {
            return content.end();
        }
        let metadata = content.metadata()?;
        let is_fresh = (wall_ms() / 1_000).saturating_sub_signed(metadata.ctime()) < 5 * ARCHIVE_RETRY.as_secs();
        match self.archives.get(&id(&file.metadata)) {
            Some((size, _, Some(end))) if *size == metadata.len() => return Ok(end.clone()),
            Some((size, tried, None)) if *size == metadata.len() || tried.elapsed() < ARCHIVE_RETRY => {}
            _ => {
                // The decoder takes an empty file for an empty archive.
                let end = content.end().ok().filter(|_| metadata.len() > 0);
                self.archives.insert(id(&file.metadata), (metadata.len(), Instant::now(), end.clone()));
                if let Some(end) = end {
                    return Ok(end);
                }
            }
        }
        Err(if is_fresh { ErrorKind::WouldBlock.into() } else { io::Error::other("it is not a complete gzip file") })
    }

    /// `is_complete`: the scan has looked at every file that existed at `now_ms`, so no heir is hidden.
    fn forget_orphans(&mut self, flow: &Flow, now_ms: u64, is_complete: bool) {
        let mut excess = self.orphans.len().saturating_sub(FILES_MAX);
        for orphan in std::mem::take(&mut self.orphans) {
            let age = Duration::from_millis(now_ms.saturating_sub(orphan.missing_since_ms.unwrap_or(now_ms)));
            let is_gone =
                orphan.identity == Identity::default() && is_complete && age > flow.waits.rotate.max(ARCHIVE_RETRY);
            if excess > 0 || is_gone || age > flow.waits.missing_file {
                excess = excess.saturating_sub(1);
                self.count_loss(&orphan, orphan.unread_bytes());
            } else {
                self.orphans.push(orphan);
            }
        }
    }

    fn count_loss(&self, orphan: &FileState, bytes: u64) {
        if bytes > 0 {
            error!("{bytes} bytes of {:?} were truncated or deleted before they were read", orphan.path);
            self.metrics.lost_bytes.increment(bytes);
        }
    }
}

/// Tells the files to which `initialPosition` applies.
fn initial_files(start: Option<&Start>) -> impl Fn(&Listed) -> bool + use<> {
    let earlier: Option<BTreeSet<_>> = match start {
        None | Some(Start::Again) => None,
        Some(Start::First) => Some(BTreeSet::new()),
        Some(Start::PatternChanged(text)) => FilePattern::new(text, Path::new("/"))
            .ok()
            .map(|pattern| pattern.list(&mut Vec::new()).iter().map(|file| id(&file.metadata)).collect()),
    };
    move |file| earlier.as_ref().is_some_and(|earlier| !earlier.contains(&id(&file.metadata)))
}

/// Orders generations by age. An archive is no older than the file that it is being made from.
fn generation_ns(file: &Listed) -> u64 {
    let source = is_gzip(&file.path).then(|| file.path.with_extension("").metadata().ok()).flatten();
    source.iter().chain([&file.metadata]).map(modified_ns).max().unwrap_or_default()
}

fn follow_rename(tail: &mut Tail, listed: Option<PathBuf>) {
    match std::fs::metadata(tail.state.path()) {
        // It has another link, or the listing has missed it.
        Ok(metadata) if id(&metadata) == tail.id => {}
        // A file that replaces it in one step may continue it, as after rsync. One that comes later is new.
        found if tail.is_deleted => tail.state.is_rotated |= found.is_err(),
        _ => {
            tail.state.is_rotated = true;
            if let Some(path) = listed.or_else(|| tail.content.path().filter(|path| path.exists())) {
                tail.state.path = path.into();
            }
        }
    }
}

/// The state of a file whose present content is left out, except for a line that is still being written.
fn skipped(path: &Path, content: &mut Content, is_rotated: bool) -> io::Result<FileState> {
    let size = content.metadata()?.len();
    let from = size.saturating_sub(LINE_SEARCH_BYTES);
    let line_start = match memchr::memrchr(b'\n', &content.read(from, (size - from) as usize)?) {
        _ if is_rotated => Some(size),
        Some(index) => Some(from + index as u64 + 1),
        None => (from == 0).then_some(0),
    };
    let offset = line_start.unwrap_or(size);
    Ok(FileState {
        position: content.position(offset)?,
        progress: Progress { is_past_header: offset > 0, header_lines: 0, is_mid_line: line_start.is_none() },
        skipped_bytes: offset,
        is_closed: is_gzip(path),
        ..FileState::default()
    })
}
