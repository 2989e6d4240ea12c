//! Follows a flow's files through renames, copies, truncation, compression and restarts.
//!
//! Neither an inode nor the first bytes identify a file. So every known file stays open, and a position holds only while the bytes
//! before it are unchanged. A position without a file is an *orphan*: its file was truncated or deleted, or the agent has just
//! started. A search (`search.rs`) finds its heir, which `admit.rs` gives the position. An orphan without an heir becomes a gap,
//! unless the agent has seen its end (`orphans.rs`).

mod admit;
mod orphans;
mod search;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use braid_env::time::wall_ms;
use serde::{Deserialize, Serialize};
use tracing::info;

use crate::batch::Header;
use crate::config::Flow;
use crate::content::Position;
use crate::gaps::{Gap, Gaps};
use crate::metrics::Metrics;
use crate::naming::{self, Naming};
use crate::pattern::{self, FilePattern, Listed};
use crate::tail::{End, FileState, Identity, Lineage, Tail, id};
use orphans::{Change, Changes};

/// Each file stays open, and is in every checkpoint.
const FILES_MAX: usize = 10_000;

/// A file that has moved out of the pattern stays open for this long after its last change.
const MOVED_FILE_WAIT: Duration = Duration::from_secs(3_600);

/// How long an incomplete archive is left alone.
const ARCHIVE_RETRY: Duration = Duration::from_secs(1);

/// The clock of file times lags the system's by up to a tick.
const CLOCK_TICK_MS: u64 = 10;

pub struct Tracker {
    pub tails: Vec<Tail>,
    pub gaps: Gaps,
    /// When the last scan started, by the clock of file times.
    pub scanned_ns: u64,
    /// Oldest first.
    orphans: Vec<FileState>,
    namings: Vec<Naming>,
    /// This scan has added a naming.
    has_learned: bool,
    next_search: Instant,
    /// An orphan has had no search yet, or files have changed under the last one.
    is_searching: bool,
    start: Option<Start>,
    /// For archives that are not tails yet: their size, when they were decompressed, and their end if they are complete.
    archives: BTreeMap<(u64, u64), (u64, Instant, Option<Position>)>,
    /// The agent's own files are never tailed.
    checkpoint: PathBuf,
    metrics: Metrics,
}

/// What the checkpoint says about a flow's past rotations.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct History {
    pub namings: Vec<Naming>,
    pub gaps: Vec<Gap>,
}

/// What the first scan has to know.
enum Start {
    /// `initialPosition` applies to all files.
    First,
    Again,
    /// It applies to those that this earlier pattern left out.
    PatternChanged(String),
}

/// The flow's files: those of its pattern, and the generations of `namings` that are new or `known`.
pub fn list(
    flow: &Flow,
    namings: &[Naming],
    known: &BTreeSet<Identity>,
    checkpoint: &Path,
    problems: &mut Vec<String>,
) -> Vec<Listed> {
    let mut files = flow.pattern.list(problems);
    let mut generations = naming::list(namings, |file| known.contains(&Identity::new(file)), problems);
    generations.retain(|file| !pattern::is_other_archive(&file.path));
    pattern::merge(&mut files, generations);
    files.retain(|file| !file.path.starts_with(checkpoint));
    files
}

impl Tracker {
    /// `newest`: the header of the newest batch, and when its file was written.
    pub fn new(flow: &Flow, newest: Option<(Header, u64)>, checkpoint: &Path, metrics: Metrics) -> Tracker {
        let (start, mut orphans, history, scanned_ns) = match newest {
            None => (Start::First, Vec::new(), History::default(), 0),
            Some((Header { pattern, mut files, history, scanned_ns, .. }, written_ns)) => {
                for file in files.iter_mut().filter(|file| file.lineage.seen_ns == 0) {
                    file.lineage.seen_ns = scanned_ns.unwrap_or(file.modified_ns);
                    if scanned_ns.is_none() {
                        let is_generation = file.is_rotated && file.identity != Identity::default();
                        let log = if is_generation { pattern::original_path(file.path()) } else { file.path().into() };
                        file.lineage = Lineage {
                            end: file.lineage.end,
                            seen_ns: file.lineage.seen_ns,
                            ..lineage(&log, file.path())
                        };
                    }
                }
                let start = if pattern == flow.pattern.text { Start::Again } else { Start::PatternChanged(pattern) };
                (start, files, history, scanned_ns.unwrap_or(written_ns))
            }
        };
        for orphan in &mut orphans {
            // An orphan that only waits for its heir has had no chance to find it while the agent was down.
            let since = orphan.missing_since_ms.filter(|_| orphan.identity != Identity::default());
            orphan.missing_since_ms = since.or(Some(wall_ms()));
        }
        Tracker {
            tails: Vec::new(),
            gaps: Gaps::new(history.gaps, metrics.clone()),
            scanned_ns,
            orphans,
            namings: history.namings,
            has_learned: false,
            next_search: Instant::now(),
            is_searching: false,
            start: Some(start),
            archives: BTreeMap::new(),
            checkpoint: checkpoint.to_owned(),
            metrics,
        }
    }

    pub fn states(&self) -> Vec<FileState> {
        self.orphans.iter().chain(self.tails.iter().map(|tail| &tail.state)).cloned().collect()
    }

    pub fn history(&self) -> History {
        History { namings: self.namings.clone(), gaps: self.gaps.open.clone() }
    }

    /// Brings the tails up to date, in the order in which to read them. Returns what it could not read.
    pub fn scan(&mut self, flow: &Flow) -> Vec<String> {
        let (started_ms, mut problems) = (wall_ms(), Vec::new());
        let start = self.start.take();
        if let Some(Start::PatternChanged(_)) = start {
            self.release_unmatched(flow);
        }
        let is_initial = initial_files(start.as_ref());
        let mut files = self.list(flow, &mut problems);
        let mut is_complete = problems.is_empty();
        let mut changes = self.update_tails(flow, &files, &mut problems);
        let known = self.identities();
        for file in files.iter().filter(|file| !file.is_generation && !is_initial(file)) {
            if !known.contains(&Identity::new(&file.metadata)) && !pattern::is_archive(&file.path) {
                let change = || Change { target: pattern::resolve(&file.path), since_ns: self.scanned_ns };
                changes.entry(file.path.clone()).or_insert_with(change);
            }
        }
        let (heirs, is_searched) = self.search(flow, &files, start.as_ref(), changes);
        if std::mem::take(&mut self.has_learned) || !heirs.is_empty() {
            files = self.list(flow, &mut problems);
        }
        pattern::merge(&mut files, heirs);

        let mut open: BTreeSet<_> = self.tails.iter().map(|tail| tail.id).collect();
        files.retain(|file| open.insert(id(&file.metadata)));
        self.archives.retain(|archive, _| files.iter().any(|file| id(&file.metadata) == *archive));
        self.sort_for_admission(&mut files);
        for file in &files {
            match self.admit(flow, file, is_initial(file)) {
                Ok(()) => {}
                // It was renamed since it was listed, or is still being compressed.
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::WouldBlock) => {
                    is_complete = false;
                    self.search_again();
                }
                Err(error) => {
                    is_complete &= error.kind() == ErrorKind::Unsupported;
                    problems.push(format!("can't read {:?}: {error}", file.path));
                }
            }
        }
        if is_searched && !self.is_searching {
            self.report_gaps(started_ms);
        }
        self.forget_orphans(flow, started_ms, is_complete);
        if is_complete {
            self.trim_namings(flow);
        }
        self.sort_tails();
        self.scanned_ns = started_ms.saturating_sub(CLOCK_TICK_MS) * 1_000_000;
        problems
    }

    /// Notes the files that were deleted since the last scan. After a restart, their ends could not be proven.
    pub fn stop(&mut self, flow: &Flow) {
        for tail in &mut self.tails {
            if tail.verify().unwrap_or(false) {
                tail.note_end(&flow.waits);
            }
        }
    }

    /// Starts a tail over. Its old position waits for a copy of the old content.
    pub fn truncated(&mut self, index: usize) {
        let tail = &mut self.tails[index];
        info!("{:?} was truncated or rewritten: reading it from its start", tail.state.path);
        let FileState { identity, is_rotated, is_closed, .. } = tail.state;
        let (path, lineage) = (tail.state.path.clone(), Lineage { end: End::Unknown, ..tail.state.lineage.clone() });
        let fresh = FileState { path, identity, is_rotated, is_closed, lineage, ..FileState::default() };
        let old = std::mem::replace(&mut tail.state, fresh);
        tail.distrust();
        self.orphan(FileState { identity: Identity::default(), is_rotated: true, ..old });
    }

    fn orphan(&mut self, mut state: FileState) {
        (state.missing_since_ms, state.lineage.seen_ns) = (Some(wall_ms()), self.scanned_ns);
        self.orphans.push(state);
        self.search_again();
    }

    fn search_again(&mut self) {
        (self.next_search, self.is_searching) = (Instant::now(), true);
    }

    fn list(&self, flow: &Flow, problems: &mut Vec<String>) -> Vec<Listed> {
        list(flow, &self.namings, &self.identities(), &self.checkpoint, problems)
    }

    fn identities(&self) -> BTreeSet<Identity> {
        self.orphans.iter().chain(self.tails.iter().map(|tail| &tail.state)).map(|state| state.identity).collect()
    }

    /// Least recently modified first. But a log's generations keep their order: an archive may be dated by its compression.
    fn sort_tails(&mut self) {
        self.tails.sort_by_key(|tail| (tail.state.modified_ns, !tail.state.is_rotated));
        let mut logs: BTreeMap<PathBuf, Vec<usize>> = BTreeMap::new();
        for (index, tail) in self.tails.iter().enumerate().filter(|(_, tail)| tail.state.unread_bytes() > 0) {
            logs.entry(tail.state.log().into()).or_default().push(index);
        }
        let age = |tail: &Tail| {
            let is_live = !tail.state.is_rotated && !tail.is_deleted;
            (is_live, naming::timestamp(tail.state.path()), tail.state.modified_ns)
        };
        for slots in logs.values().filter(|slots| slots.len() > 1) {
            let mut ages: Vec<_> = slots.iter().map(|&slot| age(&self.tails[slot])).collect();
            // An insertion sort: they are nearly in order.
            for next in 1..slots.len() {
                for at in (1..=next).rev() {
                    if ages[at - 1] <= ages[at] {
                        break;
                    }
                    ages.swap(at - 1, at);
                    self.tails.swap(slots[at - 1], slots[at]);
                }
            }
        }
    }

    /// Returns the logs whose files have left their names.
    fn update_tails(&mut self, flow: &Flow, files: &[Listed], problems: &mut Vec<String>) -> Changes {
        let names: BTreeMap<_, _> = files.iter().map(|file| (id(&file.metadata), &file.path)).collect();
        let mut changes = Changes::new();
        for index in (0..self.tails.len()).rev() {
            if let Err(error) = self.verify(index) {
                problems.push(format!("can't read {:?}: {error}", self.tails[index].state.path));
            }
            let tail = &mut self.tails[index];
            let listed = names.get(&tail.id).map(|path| path.to_path_buf());
            let was_live = !tail.state.is_rotated;
            // The listing may be older than a rotation, whose later generations would be read first.
            if listed.as_deref() != Some(tail.state.path()) || was_live && tail.state.unread_bytes() > 0 {
                follow_rename(tail, listed.clone().filter(|path| path != tail.state.path()));
            }
            tail.note_end(&flow.waits);
            if was_live && tail.state.is_rotated {
                let (state, since_ns) = (tail.state.clone(), self.scanned_ns);
                self.learn(&state, &pattern::resolve(state.path()), state.modified_ns, since_ns);
                changes.insert(state.log().into(), Change { target: state.target().into(), since_ns });
            }
            let tail = &self.tails[index];
            if tail.is_deleted && (tail.is_refused || tail.is_idle(flow.waits.rotate)) {
                let state = self.tails.remove(index).state;
                self.orphan(FileState { identity: Identity::default(), ..state });
            } else if listed.is_none() && tail.is_idle(MOVED_FILE_WAIT) {
                let state = self.tails.remove(index).state;
                self.orphan(state);
            }
        }
        changes
    }

    fn verify(&mut self, index: usize) -> io::Result<()> {
        if !self.tails[index].verify()? {
            self.truncated(index);
            self.tails[index].verify()?;
        }
        Ok(())
    }
}

/// Whether a compressor may still be writing the file.
fn is_fresh(metadata: &Metadata) -> bool {
    (wall_ms() / 1_000).saturating_sub_signed(metadata.ctime()) < 5 * ARCHIVE_RETRY.as_secs()
}

/// The lineage of the file at `path`, whose log has the name `log`.
fn lineage(log: &Path, path: &Path) -> Lineage {
    let target = pattern::resolve(log);
    Lineage {
        log: (log != path).then(|| log.into()),
        target: (target != log).then(|| target.into()),
        ..Lineage::default()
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
    move |file| file.logs.is_empty() && earlier.as_ref().is_some_and(|earlier| !earlier.contains(&id(&file.metadata)))
}

fn follow_rename(tail: &mut Tail, listed: Option<PathBuf>) {
    let found = std::fs::metadata(tail.state.path());
    tail.is_deleted |= tail.content.metadata().is_ok_and(|metadata| metadata.nlink() == 0);
    match found {
        // It has another link, or the listing has missed it.
        Ok(metadata) if id(&metadata) == tail.id => {}
        // A file that replaces it in one step may continue it, as after rsync. One that comes later is new.
        found if tail.is_deleted => {
            let renamed = tail.content.path().filter(|path| !tail.state.is_rotated && path != tail.state.target());
            tail.state.is_rotated |= found.is_err() || renamed.is_some();
            renamed.inspect(|path| tail.state.rename(path));
        }
        _ => {
            tail.state.is_rotated = true;
            if let Some(path) = listed.or_else(|| tail.content.path()) {
                tail.state.rename(&path);
            }
        }
    }
}
