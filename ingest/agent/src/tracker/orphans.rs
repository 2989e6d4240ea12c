//! What becomes of a file that has left: the tracker searches for it, learns the log's naming from it, or reports a gap.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use braid_env::time::wall_ms;

use super::search::{Namesake, Search};
use super::{ARCHIVE_RETRY, FILES_MAX, Start, Tracker};
use crate::config::Flow;
use crate::content::Content;
use crate::gaps::Cause;
use crate::naming::{Bound, Form, Naming, Template, timestamp, uncompressed_name};
use crate::pattern::{Listed, is_archive, is_other_archive, list_names, name, regular_file, resolve};
use crate::tail::{End, FileState, Identity, modified_ns};

/// An orphan is searched for twice before it becomes a gap: a file can move while the search runs.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);

/// How long a log's newer lines wait at most for a search that files keep changing under.
const HEIR_WAIT_MAX: Duration = Duration::from_secs(10);

/// A log gets a further naming when its rotation is reconfigured.
const NAMINGS_PER_LOG_MAX: usize = 4;

/// Of the archives that only a naming lists, a log keeps this many open.
const ARCHIVES_PER_LOG_MAX: usize = 100;

/// A log whose file is new, or has left.
pub struct Change {
    /// Where its name leads.
    pub target: PathBuf,
    /// Generations that were made since then may be unread.
    pub since_ns: u64,
}

pub type Changes = BTreeMap<PathBuf, Change>;

impl Tracker {
    /// The logs that must not be read now, because the next scan may find older lines of them.
    pub fn held_logs(&self) -> BTreeSet<PathBuf> {
        let now_ms = wall_ms();
        let is_awaited =
            |orphan: &&FileState| self.is_searching && orphan.is_unexplained() && age(orphan, now_ms) < HEIR_WAIT_MAX;
        self.orphans.iter().filter(is_awaited).map(|orphan| orphan.log().to_owned()).collect()
    }

    /// Returns the heirs that it has found, and whether it has looked for those of all orphans.
    pub(super) fn search(
        &mut self,
        flow: &Flow,
        files: &[Listed],
        start: Option<&Start>,
        mut changes: Changes,
    ) -> (Vec<Listed>, bool) {
        let is_due = Instant::now() >= self.next_search;
        self.is_searching = false;
        let is_wanted = |orphan: &&FileState| match orphan.lineage.end {
            _ if orphan.is_closed => false,
            End::Unknown => is_due,
            End::Gap(_) => start.is_some(),
            // One that is not rotated was deleted, or a change of the pattern has left it out.
            End::Seen => {
                matches!(start, Some(Start::Again)) && orphan.is_rotated && orphan.identity != Identity::default()
            }
        };
        let orphans: Vec<FileState> = self.orphans.iter().filter(is_wanted).cloned().collect();
        if orphans.is_empty() && changes.is_empty() {
            return (Vec::new(), is_due);
        }
        let listed: BTreeMap<_, _> = files.iter().map(|file| (Identity::new(&file.metadata), file)).collect();
        let checkpoint = self.checkpoint.clone();
        let mut search = Search::new(flow, &checkpoint, self.identities());
        let (mut heirs, mut lost) = (Vec::new(), BTreeSet::new());
        for orphan in orphans {
            let own = listed.get(&orphan.identity).filter(|file| orphan.is_in(file)).map(|file| (*file).clone());
            let is_in_place = own.as_ref().is_some_and(|file| file.path == orphan.path());
            // Nothing shows that an empty file was filled, copied and truncated, except its time.
            let is_refilled =
                |file: &Listed| orphan.position.offset == 0 && modified_ns(&file.metadata) != orphan.modified_ns;
            if orphan.was_live() && (!is_in_place || own.as_ref().is_some_and(is_refilled)) {
                let since_ns =
                    if let End::Gap(_) = orphan.lineage.end { orphan.lineage.seen_ns } else { self.scanned_ns };
                changes.insert(orphan.log().into(), Change { target: orphan.target().into(), since_ns });
            }
            match own.or_else(|| search.heir(&orphan)) {
                Some(_) if is_in_place => {}
                Some(heir) => {
                    if orphan.was_live() {
                        self.learn(&orphan, &resolve(&heir.path), modified_ns(&heir.metadata), orphan.lineage.seen_ns);
                    }
                    heirs.push(Listed { logs: vec![orphan.log().into()], is_generation: true, ..heir });
                }
                None if orphan.has_ended() || is_continued(&orphan) => {}
                None => drop(lost.insert(orphan.log().to_owned())),
            }
        }
        for (log, change) in &changes {
            let namesakes = search.namesakes(&change.target, change.since_ns);
            self.adopt(log, change, namesakes, start.is_some(), lost.contains(log));
        }
        if search.is_pending {
            self.search_again();
        } else if is_due {
            self.next_search = Instant::now() + SEARCH_INTERVAL;
        }
        (heirs, is_due)
    }

    /// Notes that rotation has made `generation` from a live file, which the agent had seen at `since_ns`.
    pub(super) fn learn(&mut self, live: &FileState, generation: &Path, modified_ns: u64, since_ns: u64) {
        let template = if generation == live.target() {
            // The file has stayed, and its link leads to the next one.
            Template::dated(generation, generation).filter(|template| {
                let next = resolve(live.log());
                next != generation && template.matches(&next)
            })
        } else {
            Template::new(live.target(), generation)
        };
        if let Some(template) = template {
            self.add_naming(live.log(), template, Bound { since_ns, modified_ns, timestamp: timestamp(generation) });
        }
    }

    fn add_naming(&mut self, log: &Path, template: Template, first: Bound) {
        let own: Vec<usize> =
            (0..self.namings.len()).filter(|&index| self.namings[index].log == log.as_os_str()).collect();
        let times = |bound: &Bound| (bound.since_ns, bound.modified_ns);
        match own.iter().find(|&&index| self.namings[index].template == template) {
            Some(&index) if times(&self.namings[index].first) <= times(&first) => return,
            Some(&index) => drop(self.namings.remove(index)),
            None if own.len() >= NAMINGS_PER_LOG_MAX => drop(self.namings.remove(own[0])),
            None => {}
        }
        self.namings.push(Naming { log: log.into(), template, first });
        self.has_learned = true;
    }

    /// Takes the naming of a log without one from names alone, and reports the generations that it can't read.
    ///
    /// `is_lost`: the log gets a gap anyway.
    fn adopt(&mut self, log: &Path, change: &Change, namesakes: Vec<Namesake>, is_start: bool, is_lost: bool) {
        let is_named = self.namings.iter().any(|naming| naming.log == log.as_os_str());
        let born_ns = log.metadata().map_or(0, |live| Identity::new(&live).born_ns);
        for Namesake { file, form, is_trusted } in namesakes {
            // A program may write a dated log beside this one.
            let has_ended = is_start && modified_ns(&file.metadata) <= born_ns;
            let cause = if is_other_archive(&file.path) && !self.has_source(log, &file) {
                Cause::Compressed
            } else if is_named
                || is_other_archive(&file.path)
                || form == Form::Dated && !is_archive(&file.path) && !has_ended
            {
                continue;
            } else if !is_trusted {
                Cause::Unidentified
            } else {
                let first = Bound { since_ns: change.since_ns, modified_ns: change.since_ns, timestamp: None };
                if let Some(template) = Template::new(&change.target, &file.path) {
                    self.add_naming(log, template, first);
                }
                continue;
            };
            if !is_lost && !self.gaps.open.iter().any(|gap| gap.path == file.path.as_os_str() && gap.cause == cause) {
                self.gaps.report(&file.path, log, cause);
            }
        }
    }

    /// Whether the archive is, by its name or time, that of a file which the agent has or will have.
    fn has_source(&self, log: &Path, archive: &Listed) -> bool {
        let mut states = self.orphans.iter().chain(self.tails.iter().map(|tail| &tail.state));
        let (source, modified_ns) = (uncompressed_name(&archive.path), modified_ns(&archive.metadata));
        archive.path.with_extension("").exists()
            || states.any(|state| {
                // Numbers are reused, so the name of a file that had ended before the agent stopped proves nothing.
                let is_reusable =
                    state.has_ended() && state.missing_since_ms.is_some() && timestamp(state.path()).is_none();
                state.log() == log && (state.modified_ns == modified_ns || name(state.path()) == source && !is_reusable)
            })
    }

    /// After a change of the pattern, the logs that it has left out are no gaps.
    pub(super) fn release_unmatched(&mut self, flow: &Flow) {
        self.namings.retain(|naming| flow.pattern.matches(Path::new(&naming.log)));
        for orphan in &mut self.orphans {
            if orphan.lineage.end == End::Unknown && !flow.pattern.matches(orphan.log()) {
                (orphan.lineage.end, orphan.size) = (End::Seen, orphan.position.offset);
            }
        }
    }

    /// Call it only when a search has just found no heir for the remaining orphans.
    pub(super) fn report_gaps(&mut self, now_ms: u64) {
        for orphan in &mut self.orphans {
            if age(orphan, now_ms) > ARCHIVE_RETRY && orphan.is_unexplained() {
                orphan.lineage.end = End::Gap(self.gaps.report(orphan.path(), orphan.log(), cause(orphan)));
            }
        }
    }

    /// `is_complete`: the scan has looked at every file that existed at `now_ms`, so no heir is hidden.
    pub(super) fn forget_orphans(&mut self, flow: &Flow, now_ms: u64, is_complete: bool) {
        let mut excess = self.orphans.len().saturating_sub(FILES_MAX);
        for mut orphan in std::mem::take(&mut self.orphans) {
            let age = age(&orphan, now_ms);
            let is_due = is_complete && !orphan.is_unexplained() && age > flow.waits.rotate.max(ARCHIVE_RETRY);
            if is_due && orphan.identity == Identity::default() {
                // Somebody may decompress it, and its lines would pass for new ones.
                orphan.identity = unreadable_archive(&orphan).unwrap_or_default();
            }
            if excess > 0 || is_due && orphan.identity == Identity::default() || age > flow.waits.missing_file {
                excess = excess.saturating_sub(1);
                if orphan.is_unexplained() {
                    self.gaps.report(orphan.path(), orphan.log(), cause(&orphan));
                }
                self.metrics.lost_bytes.increment(orphan.unread_bytes());
            } else {
                self.orphans.push(orphan);
            }
        }
    }

    /// Drops the namings of logs without files, and moves the others past a log's oldest archives.
    pub(super) fn trim_namings(&mut self, flow: &Flow) {
        if self.namings.is_empty() {
            return;
        }
        let mut archives: BTreeMap<PathBuf, Vec<u64>> = BTreeMap::new();
        let states = self.orphans.iter().chain(self.tails.iter().map(|tail| &tail.state));
        let is_surplus = |state: &FileState| state.is_closed && !flow.pattern.selects(state.path());
        for state in states {
            archives.entry(state.log().into()).or_default().extend(is_surplus(state).then_some(state.modified_ns));
        }
        self.namings.retain(|naming| archives.contains_key(Path::new(&naming.log)));
        for (log, mut times) in archives.into_iter().filter(|(_, times)| times.len() > ARCHIVES_PER_LOG_MAX) {
            times.sort_unstable();
            let kept_ns = times[times.len() - ARCHIVES_PER_LOG_MAX];
            for Naming { first, .. } in self.namings.iter_mut().filter(|naming| naming.log == log.as_os_str()) {
                (first.since_ns, first.modified_ns) = (first.since_ns.max(kept_ns), first.modified_ns.max(kept_ns));
            }
            let stays = |state: &FileState| state.log() != log || !is_surplus(state) || state.modified_ns >= kept_ns;
            self.tails.retain(|tail| stays(&tail.state));
            self.orphans.retain(stays);
        }
    }
}

/// Whether the file that has the orphan's name continues it, as after rsync or a restore.
fn is_continued(orphan: &FileState) -> bool {
    orphan.position.offset > 0
        && Content::open(orphan.path()).and_then(|mut content| content.contains(&orphan.position)).unwrap_or(false)
}

/// The archive beside a rotated file that has its name or its time, in a format that the agent can't read.
fn unreadable_archive(orphan: &FileState) -> Option<Identity> {
    let directory = orphan.path().parent().filter(|_| orphan.is_rotated && orphan.has_ended())?;
    let paths = list_names(directory, &mut Vec::new()).into_iter().map(|name| directory.join(name));
    let mut archives =
        paths.filter(|path| is_other_archive(path)).filter_map(|path| regular_file(path, &mut Vec::new()));
    let is_its_own = |file: &Listed| {
        file.path.with_extension("") == orphan.path() || modified_ns(&file.metadata) == orphan.modified_ns
    };
    archives.find(is_its_own).map(|file| Identity::new(&file.metadata))
}

fn cause(orphan: &FileState) -> Cause {
    let offset = orphan.position.offset;
    match orphan.lineage.end {
        End::Seen => Cause::Lost { bytes: orphan.unread_bytes() },
        _ if orphan.identity == Identity::default() => Cause::Truncated { offset },
        _ => Cause::Vanished { offset },
    }
}

fn age(orphan: &FileState, now_ms: u64) -> Duration {
    Duration::from_millis(now_ms.saturating_sub(orphan.missing_since_ms.unwrap_or(now_ms)))
}
