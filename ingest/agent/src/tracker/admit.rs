//! Decides what a file is that is not open yet: the first of these that fits.
//!
//! | the file | is | and is read |
//! |---|---|---|
//! | has an orphan's identity, and contains its position | the same file | from there |
//! | has a finished archive's time, and its name without `.gz` | that archive, unpacked | from its end |
//! | has a rotated name of an open file, and starts like it | a copy, perhaps in progress | not yet |
//! | has an orphan's name or a rotated one, and contains its position | its heir | from there |
//! | has an orphan's rotated name, and ends before its position | a copy made before the last lines | from its end |
//! | anything else | new | from its start |
//!
//! A *rotated name* is one that `pattern.rs` knows, or one that a search or a naming has linked to the same log.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::{Duration, Instant};

use braid_env::time::wall_ms;
use tracing::info;

use super::{ARCHIVE_RETRY, FILES_MAX, Tracker, is_fresh, lineage};
use crate::config::Flow;
use crate::content::{Content, Position};
use crate::gaps::Cause;
use crate::pattern::{self, Listed, is_gzip};
use crate::split::Progress;
use crate::tail::{End, FileState, Identity, Lineage, Tail, id, modified_ns};

/// How far `END_OF_FILE` goes back for the start of a half-written line.
const LINE_SEARCH_BYTES: u64 = 64 << 10;

impl Tracker {
    pub(super) fn sort_for_admission(&self, files: &mut [Listed]) {
        files.sort_by_cached_key(|file| (self.rank(file), generation_ns(file), is_gzip(&file.path)));
    }

    /// Sources come before their copies, and a rotated file has the first claim to an orphan of its old name.
    fn rank(&self, file: &Listed) -> u8 {
        let identity = Identity::new(&file.metadata);
        if self.orphans.iter().any(|orphan| orphan.identity == identity) {
            0
        } else if file.is_generation {
            2
        } else if self.orphans.iter().any(|orphan| orphan.path == file.path.as_os_str()) {
            3
        } else {
            1
        }
    }

    /// Applies the table at the top.
    pub(super) fn admit(&mut self, flow: &Flow, file: &Listed, is_initial: bool) -> io::Result<()> {
        let (path, is_generation) = (&file.path, file.is_generation);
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
        } else if let Some(state) = self.unpacked(file, &mut content)? {
            state
        } else {
            content.decompress(is_gzip(path))?;
            if self.is_copy_of_tail(file, &mut content)? {
                return Ok(());
            }
            match self.inherit(file, &mut content)? {
                Some(state) => state,
                None => FileState { size: self.end(file, &mut content)?.offset, ..FileState::default() },
            }
        };
        if let End::Gap(gap) = state.lineage.end {
            self.gaps.close(gap, path);
            state.lineage.end = End::Unknown;
        }
        state.is_rotated = is_generation || !state.path.is_empty() && (state.is_rotated || state.path() != path);
        if state.path.is_empty() || !state.is_rotated {
            let named = || file.logs.first().cloned().unwrap_or_else(|| pattern::original_path(path));
            let log = if is_generation { named() } else { path.clone() };
            state.lineage = Lineage { end: state.lineage.end, ..lineage(&log, path) };
        }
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

    /// The state of a file that gunzip has made from a finished archive. It ends by giving the file the archive's time.
    fn unpacked(&self, file: &Listed, content: &mut Content) -> io::Result<Option<FileState>> {
        let mut states = self.orphans.iter().chain(self.tails.iter().map(|tail| &tail.state));
        let is_source = |state: &&FileState| state.is_closed && state.path().with_extension("") == file.path;
        let Some(archive) = states.find(is_source) else { return Ok(None) };
        let modified_ms = modified_ns(&content.metadata()?) / 1_000_000;
        if modified_ms == archive.modified_ns / 1_000_000 {
            let position = content.end()?;
            let lineage = Lineage { end: End::Seen, ..archive.lineage.clone() };
            return Ok(Some(FileState {
                size: position.offset,
                position,
                is_closed: false,
                lineage,
                ..archive.clone()
            }));
        }
        let is_growing = Duration::from_millis(wall_ms().abs_diff(modified_ms)) < ARCHIVE_RETRY;
        if is_growing { Err(ErrorKind::WouldBlock.into()) } else { Ok(None) }
    }

    fn is_copy_of_tail(&mut self, file: &Listed, content: &mut Content) -> io::Result<bool> {
        let end = self.end(file, content)?;
        let (modified_ns, is_source) = (modified_ns(&content.metadata()?), sources(file));
        for index in 0..self.tails.len() {
            let tail = &mut self.tails[index];
            let replaces = tail.state.path == file.path.as_os_str() && !tail.state.is_rotated;
            // A generation that ended before the tail began is not its copy, however alike they are. That holds only for a
            // live file: logrotate dates the archive of a copy as the original.
            let is_older =
                !tail.state.is_rotated && modified_ns < tail.state.identity.born_ns.min(tail.state.modified_ns);
            if !(replaces || !is_older && is_source(&tail.state)) || is_gzip(tail.state.path()) {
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
        let (is_copy, end) = (sources(file), self.end(file, content)?);
        // The position that is furthest into the file has the strongest evidence.
        let mut related: Vec<usize> = (0..self.orphans.len()).collect();
        related.retain(|&index| {
            let orphan = &self.orphans[index];
            let is_restored = orphan.identity != Identity::default() && orphan.size == end.offset;
            let replaces = orphan.path == file.path.as_os_str() && (!orphan.is_rotated || is_restored);
            !orphan.is_closed && orphan.position.offset > 0 && (replaces || is_copy(orphan))
        });
        related.sort_by_key(|&index| (self.orphans[index].position.offset, !self.orphans[index].has_ended()));
        for &index in related.iter().rev() {
            if content.contains(&self.orphans[index].position)? {
                let orphan = self.orphans.remove(index);
                if let bytes @ 1.. = orphan.size.saturating_sub(end.offset) {
                    self.gaps.report(orphan.path(), orphan.log(), Cause::Lost { bytes });
                    self.metrics.lost_bytes.increment(bytes);
                }
                return Ok(Some(FileState { size: end.offset, ..orphan }));
            }
        }
        let modified_ns = modified_ns(&content.metadata()?);
        let source = related.into_iter().find(|&index| {
            let orphan = &self.orphans[index];
            is_copy(orphan) && end.offset > 0 && end.may_precede(&orphan.position) && modified_ns <= orphan.modified_ns
        });
        if let Some(index) = source {
            let copy = FileState { size: end.offset, position: end, ..self.orphans[index].clone() };
            self.orphans[index].lineage.end = End::Seen;
            return Ok(Some(copy));
        }
        // An unread orphan has no fingerprint. Claiming it changes no position, and spares a false gap.
        let unread = self.orphans.iter().position(|orphan| {
            // Rotation deletes the oldest generation first. So while an older one is left, an empty file's successor is too.
            let is_older = |tail: &Tail| {
                let state = &tail.state;
                state.is_rotated
                    && state.log() == orphan.log()
                    && state.modified_ns <= orphan.lineage.seen_ns.max(orphan.modified_ns)
            };
            (orphan.position.offset == 0 && !orphan.is_closed && orphan.size <= end.offset && is_copy(orphan))
                && (orphan.size > 0 || modified_ns >= orphan.modified_ns && self.tails.iter().any(is_older))
        });
        Ok(unread.map(|index| FileState { size: end.offset, ..self.orphans.remove(index) }))
    }

    /// The end of a file's content. An archive is decompressed for this only once.
    fn end(&mut self, file: &Listed, content: &mut Content) -> io::Result<Position> {
        if !content.is_gzip() {
            return content.end();
        }
        let metadata = content.metadata()?;
        match self.archives.get(&id(&file.metadata)) {
            Some((size, _, Some(end))) if *size == metadata.len() => return Ok(end.clone()),
            Some((size, tried, None)) if *size == metadata.len() || tried.elapsed() < ARCHIVE_RETRY => {}
            _ => {
                let end = match content.end() {
                    // The decoder takes an empty file for an empty archive.
                    Ok(_) if metadata.len() == 0 => None,
                    Ok(end) => Some(end),
                    // An I/O error says nothing about the archive, so it is not remembered.
                    Err(error) if error.raw_os_error().is_some() => return Err(error),
                    Err(_) => None,
                };
                self.archives.insert(id(&file.metadata), (metadata.len(), Instant::now(), end.clone()));
                if let Some(end) = end {
                    return Ok(end);
                }
            }
        }
        let incomplete = || io::Error::other("it is not a complete gzip file");
        Err(if is_fresh(&metadata) { ErrorKind::WouldBlock.into() } else { incomplete() })
    }
}

/// Tells the files that rotation may have copied or compressed to `copy`.
fn sources(copy: &Listed) -> impl Fn(&FileState) -> bool {
    let is_source = pattern::sources(&copy.path);
    move |source| {
        // Within a directory, a generation is only renamed or compressed.
        let may_copy =
            || is_gzip(&copy.path) || source.lineage.log.is_none() || source.path().parent() != copy.path.parent();
        is_source(source.path())
            || copy.logs.iter().any(|log| log == source.log() && *log != copy.path)
                && source.path() != copy.path
                && may_copy()
    }
}

/// Orders generations by age. An archive is no older than the file that it is being made from.
fn generation_ns(file: &Listed) -> u64 {
    let source = is_gzip(&file.path).then(|| file.path.with_extension("").metadata().ok()).flatten();
    source.iter().chain([&file.metadata]).map(modified_ns).max().unwrap_or_default()
}

/// The state of a file whose present content is left out, except for a line that is still being written.
fn skipped(path: &Path, content: &mut Content, is_rotated: bool) -> io::Result<FileState> {
    let size = if is_gzip(path) { content.metadata()?.len() } else { content.size()? };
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
        size,
        skipped_bytes: offset,
        is_closed: is_gzip(path),
        lineage: Lineage { end: if is_rotated { End::Seen } else { End::Unknown }, ..Lineage::default() },
        ..FileState::default()
    })
}
