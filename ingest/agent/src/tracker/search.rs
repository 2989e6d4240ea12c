//! Looks outside the flow's pattern for a log's rotated files.
//!
//! The inode proves a renamed file, whatever its name. The fingerprint proves a copy or an archive, unless another log explains its
//! name: logs often start alike. A name alone proves least, and counts only in the log's own directory and in those that the user names.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::io;
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::path::{Path, PathBuf};

use glob::Pattern;

use super::is_fresh;
use crate::config::Flow;
use crate::content::{Content, HEAD_BYTES};
use crate::naming::{Form, belongs_to_other_log, made_ns};
use crate::pattern::{Listed, is_archive, is_gzip, is_other_archive, list_directories, name, regular_file};
use crate::tail::{FileState, Identity, modified_ns};

/// Enough for `archive/2026/01`.
const DEPTH_MAX: usize = 3;

/// A search enters no further directory after this many names.
const NAMES_MAX: usize = 50_000;

/// A directory beside the log's own is searched if its name has one of these.
const SIBLING_WORDS: [&str; 4] = ["old", "archiv", "backup", "rotat"];

const SECOND_NS: u64 = 1_000_000_000;

/// How long a writer may go on between copytruncate's copy and its truncation.
const COPY_LAG_NS: u64 = 60 * SECOND_NS;

/// The searches of one scan. It walks the surroundings of each directory once.
pub struct Search<'a> {
    flow: &'a Flow,
    checkpoint: &'a Path,
    /// The files that the agent has identified. None of them is another one's copy.
    known: BTreeSet<Identity>,
    surroundings: BTreeMap<PathBuf, Vec<Entry>>,
    /// The search must be repeated: an archive is still being written, or a candidate has vanished since it was listed.
    pub is_pending: bool,
}

struct Entry {
    path: PathBuf,
    inode: u64,
    /// It is in the log's directory, or in one of `rotatedDirectories`.
    is_trusted: bool,
}

/// A file that only its name links to a log.
pub struct Namesake {
    pub file: Listed,
    pub form: Form,
    pub is_trusted: bool,
}

impl<'a> Search<'a> {
    pub fn new(flow: &'a Flow, checkpoint: &'a Path, known: BTreeSet<Identity>) -> Search<'a> {
        Search { flow, checkpoint, known, surroundings: BTreeMap::new(), is_pending: false }
    }

    /// The orphan's own file under another name, or else its oldest copy.
    pub fn heir(&mut self, orphan: &FileState) -> Option<Listed> {
        let mut places = vec![orphan.target()];
        if orphan.path() != orphan.log() && orphan.path().parent() != orphan.target().parent() {
            places.push(orphan.path());
        }
        let (mut renamed, mut copies, mut has_vanished) = (Vec::new(), Vec::new(), false);
        for place in places {
            for entry in self.entries(place) {
                let found = if entry.inode == orphan.identity.inode {
                    &mut renamed
                } else if orphan.position.offset > 0 && is_named_like_copy(orphan, &entry.path) {
                    &mut copies
                } else {
                    continue;
                };
                let mut problems = Vec::new();
                match regular_file(entry.path.clone(), &mut problems) {
                    Some(file) => found.push(file),
                    None => has_vanished |= problems.is_empty(),
                }
            }
        }
        self.is_pending |= has_vanished;
        // Without a birth time, an unread file can't be told from a stranger that has reused its inode.
        let is_certain = orphan.identity.born_ns > 0 || orphan.position.offset > 0;
        if let Some(file) = renamed.iter().find(|file| is_certain && orphan.is_in(file)) {
            return Some(file.clone());
        }
        // A copy may have got the deleted file's inode.
        copies.extend(
            renamed.into_iter().filter(|file| orphan.position.offset > 0 && is_named_like_copy(orphan, &file.path)),
        );
        copies.retain(|file| {
            let is_new = !is_gzip(&file.path) || changed_ns(file) >= orphan.lineage.seen_ns;
            let is_recent = modified_ns(&file.metadata) + COPY_LAG_NS >= orphan.modified_ns;
            is_new && is_recent && !self.is_known(file, orphan) && !belongs_to_other_log(orphan.target(), &file.path)
        });
        copies.sort_by_key(|file| {
            // An earlier generation may start alike. Its time is before the orphan's, and not because it was rounded.
            let modified_ns = modified_ns(&file.metadata);
            let is_earlier = modified_ns < orphan.modified_ns && !modified_ns.is_multiple_of(SECOND_NS);
            (Form::new(orphan.target(), &file.path).is_none(), is_earlier, modified_ns)
        });
        let mut first = |test: fn(&FileState, &Listed) -> io::Result<bool>| {
            copies.iter().find(|file| {
                test(orphan, file).unwrap_or_else(|error| {
                    self.is_pending |= error.kind() == io::ErrorKind::NotFound || is_fresh(&file.metadata);
                    false
                })
            })
        };
        first(is_whole_copy).or_else(|| first(is_short_copy)).cloned()
    }

    /// The unknown files that are named like generations of the log at `live`, and were made and written since `since_ns`.
    pub fn namesakes(&mut self, live: &Path, since_ns: u64) -> Vec<Namesake> {
        let found = self.entries(live).iter().filter_map(|entry| {
            let form = Form::new(live, &entry.path)?;
            Some(Namesake {
                file: regular_file(entry.path.clone(), &mut Vec::new())?,
                form,
                is_trusted: entry.is_trusted,
            })
        });
        let mut found: Vec<Namesake> = found.collect();
        found.retain(|Namesake { file, form, .. }| {
            (*form != Form::Numbered || is_archive(&file.path))
                && made_ns(&file.metadata).min(modified_ns(&file.metadata)) >= since_ns
                && !self.known.contains(&Identity::new(&file.metadata))
                && !belongs_to_other_log(live, &file.path)
        });
        found
    }

    /// Without birth times, a copy may have the identity of the file that it has replaced.
    fn is_known(&self, file: &Listed, orphan: &FileState) -> bool {
        let identity = Identity::new(&file.metadata);
        identity != orphan.identity && self.known.contains(&identity)
    }

    fn entries(&mut self, near: &Path) -> &[Entry] {
        let directory = near.parent().unwrap_or(near);
        self.surroundings.entry(directory.to_owned()).or_insert_with(|| walk(self.flow, directory, self.checkpoint))
    }
}

fn is_named_like_copy(orphan: &FileState, path: &Path) -> bool {
    match Form::new(orphan.target(), path) {
        _ if is_other_archive(path) => false,
        Some(Form::Appended | Form::Dated) => true,
        Some(Form::Numbered) => is_gzip(path),
        // Just any name needs more proof than a few bytes, and is not worth the risk for a file that has ended.
        None => {
            is_gzip(path)
                && (orphan.position.offset >= HEAD_BYTES as u64 && !orphan.has_ended()
                    || path.file_stem() == orphan.path().file_name())
        }
    }
}

fn is_whole_copy(orphan: &FileState, file: &Listed) -> io::Result<bool> {
    // Some compressors round the time that they copy.
    Ok(modified_ns(&file.metadata) / SECOND_NS >= orphan.modified_ns / SECOND_NS
        && Content::open_text(&file.path)?.contains(&orphan.position)?)
}

/// Whether copytruncate has made the file before the last lines that the agent has read.
fn is_short_copy(orphan: &FileState, file: &Listed) -> io::Result<bool> {
    if modified_ns(&file.metadata) > orphan.modified_ns || Form::new(orphan.target(), &file.path).is_none() {
        return Ok(false);
    }
    let end = Content::open_text(&file.path)?.end()?;
    Ok(end.offset > 0 && end.may_precede(&orphan.position))
}

fn changed_ns(file: &Listed) -> u64 {
    made_ns(&file.metadata).max(modified_ns(&file.metadata))
}

/// The regular files in and below `home`, the flow's `rotatedDirectories`, and likely siblings of `home`. The nearest come first.
fn walk(flow: &Flow, home: &Path, checkpoint: &Path) -> Vec<Entry> {
    let escaped = PathBuf::from(Pattern::escape(&home.to_string_lossy()));
    let named = flow.rotated_directories.iter().map(|glob| escaped.join(glob));
    let named = named.flat_map(|glob| list_directories(&glob.to_string_lossy(), &mut Vec::new()));
    let siblings = home.parent().and_then(|parent| fs::read_dir(parent).ok()).into_iter().flatten().flatten();
    let is_likely = |path: &PathBuf| SIBLING_WORDS.iter().any(|word| name(path).to_lowercase().contains(word));
    let roots = [home.to_owned()].into_iter().chain(named).map(|root| (root, true));
    let roots = roots.chain(siblings.map(|entry| entry.path()).filter(is_likely).map(|root| (root, false)));
    let mut queue: VecDeque<_> = roots.map(|(root, is_trusted)| (root, is_trusted, 0, None)).collect();

    let (mut entries, mut visited, mut names) = (Vec::new(), BTreeSet::new(), 0);
    while let Some((directory, is_trusted, depth, parent_device)) = queue.pop_front() {
        let Ok((directory, metadata)) = directory.canonicalize().and_then(|path| Ok((path.clone(), path.metadata()?)))
        else {
            continue;
        };
        // Another file system may be huge, or hang.
        let is_near = is_trusted || names < NAMES_MAX && parent_device.is_none_or(|device| device == metadata.dev());
        if !is_near || directory.starts_with(checkpoint) || !visited.insert(directory.clone()) {
            continue;
        }
        for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
            names += 1;
            if entry.file_type().is_ok_and(|kind| kind.is_file()) {
                entries.push(Entry { path: entry.path(), inode: entry.ino(), is_trusted });
            } else if depth < DEPTH_MAX {
                queue.push_back((entry.path(), false, depth + 1, Some(metadata.dev())));
            }
        }
    }
    entries
}
