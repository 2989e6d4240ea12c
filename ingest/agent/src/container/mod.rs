//! Joins the entries of container logs into lines, and those into multi-line records, for stdout and stderr separately. Pure.
//!
//! Other entries, and a rotation, may come between the parts of a line. So the file can't be the buffer, as it is in `split.rs`.
//! Invariant: the text of each entry before a file's position is in a record or is *held*, and every batch stores all held text.

mod entry;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::split::{LINE_BYTES_MAX, RECORD_BYTES_MAX, StartPattern, limit};
use crate::tail::FileState;
pub use entry::{Entry, Stdio};

/// Each batch rewrites the held text. This is enough for a full record and a full line on both streams of a log.
const HELD_BYTES_MAX: usize = 4 << 20;

/// A flow's options. The default holds nothing for long.
#[derive(Default)]
pub struct Joining {
    pub start: Option<StartPattern>,
    pub partial_wait: Duration,
    pub multi_line_wait: Duration,
}

/// The unfinished text of one stream of one log. Part of the journal's format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Held {
    pub log: OsString,
    pub target: OsString,
    pub stream: Stdio,
    /// Complete lines, which the next one may continue.
    pub record: Option<Text>,
    /// The parts of that next line.
    pub line: Option<Text>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Text {
    /// Of its first entry.
    pub time: String,
    /// The earliest modification time of the files that it is from.
    pub modified_ns: u64,
    pub bytes: Vec<u8>,
}

pub struct Joiner {
    /// With the time at which the last entry was read.
    held: BTreeMap<(OsString, Stdio), (Held, Instant)>,
    held_bytes: usize,
}

impl Joiner {
    pub fn new(held: Vec<Held>, now: Instant) -> Joiner {
        Joiner {
            held_bytes: held.iter().map(Held::bytes).sum(),
            held: held.into_iter().map(|held| ((held.log.clone(), held.stream), (held, now))).collect(),
        }
    }

    pub fn held(&self) -> impl Iterator<Item = &Held> {
        self.held.values().map(|(held, _)| held)
    }

    /// Passes the records that `entry` completes to `emit`. At the limit on held text, those may be another log's.
    pub fn push(
        &mut self,
        joining: &Joining,
        file: &FileState,
        entry: Entry,
        now: Instant,
        emit: &mut impl FnMut(&Held, Text),
    ) {
        let Entry { time, stream, text, is_partial } = entry;
        let key = (file.log().as_os_str().to_owned(), stream);
        let empty = || Held { log: file.log().into(), target: file.target().into(), stream, record: None, line: None };
        let mut held = self.take(&key).unwrap_or_else(|| {
            self.release_predecessors(joining, file.log(), &time, emit);
            empty()
        });
        let line =
            held.line.get_or_insert_with(|| Text { time: time.into(), modified_ns: u64::MAX, bytes: Vec::new() });
        line.append(&text[..text.len().min(LINE_BYTES_MAX.saturating_sub(line.bytes.len()))], file.modified_ns);
        if !is_partial {
            held.end_line(joining, emit);
        }
        if held.texts().next().is_some() {
            self.held_bytes += held.bytes();
            self.held.insert(key, (held, now));
        }
        while self.held_bytes > HELD_BYTES_MAX {
            let largest = self.held().max_by_key(|held| held.bytes()).map(|held| (held.log.clone(), held.stream));
            largest.and_then(|key| self.take(&key)).expect("text is held").flush(joining, emit);
        }
    }

    /// Stops waiting for the streams that are quiet. `is_read`: whether all that a log had at `now` is read.
    pub fn expire(
        &mut self,
        joining: &Joining,
        now: Instant,
        is_read: impl Fn(&Path) -> bool,
        emit: &mut impl FnMut(&Held, Text),
    ) {
        let due = self.held.iter().filter(|(_, (held, since))| {
            let wait = if held.line.is_some() { joining.partial_wait } else { joining.multi_line_wait };
            now.saturating_duration_since(*since) >= wait && is_read(Path::new(&held.log))
        });
        for key in due.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.take(&key).expect("it is held").flush(joining, emit);
        }
    }

    /// A restarted container writes a new log. The last text of its old one must not wait, and so come after this entry.
    fn release_predecessors(&mut self, joining: &Joining, log: &Path, time: &str, emit: &mut impl FnMut(&Held, Text)) {
        if self.held.is_empty() {
            return;
        }
        let Some(prefix) = container_prefix(log) else { return };
        let neighbors = self.held.range((OsStr::from_bytes(prefix).to_owned(), Stdio::Stdout)..);
        let neighbors = neighbors.take_while(|((other, _), _)| other.as_bytes().starts_with(prefix));
        let is_predecessor = |held: &Held| {
            held.log != log.as_os_str()
                && container_prefix(Path::new(&held.log)) == Some(prefix)
                && held.texts().all(|text| text.time.as_str() <= time)
        };
        let due = Vec::from_iter(neighbors.filter(|(_, (held, _))| is_predecessor(held)).map(|(key, _)| key.clone()));
        for key in due {
            self.take(&key).expect("it is held").flush(joining, emit);
        }
    }

    fn take(&mut self, key: &(OsString, Stdio)) -> Option<Held> {
        let (held, _) = self.held.remove(key)?;
        self.held_bytes -= held.bytes();
        Some(held)
    }
}

/// What the paths of all of a container's logs begin with, in the kubelet's `NAMESPACE_POD_UID/CONTAINER/N.log` and
/// `POD_NAMESPACE_CONTAINER-ID.log`.
fn container_prefix(log: &Path) -> Option<&[u8]> {
    const ID_BYTES: usize = 64;
    let path = log.as_os_str().as_bytes();
    let name = log.file_name()?.as_bytes();
    let stem = name.strip_suffix(b".log")?;
    let has_three_parts = |name: &[u8]| name.split(|byte| *byte == b'_').count() == 3;
    let own = if stem.iter().all(u8::is_ascii_digit) {
        has_three_parts(log.parent()?.parent()?.file_name()?.as_bytes()).then_some(name.len())
    } else {
        let (_, id) = stem.split_last_chunk::<ID_BYTES>()?;
        (has_three_parts(stem) && id.iter().all(u8::is_ascii_hexdigit)).then_some(ID_BYTES + ".log".len())
    };
    Some(&path[..path.len() - own?])
}

impl Held {
    pub fn texts(&self) -> impl Iterator<Item = &Text> {
        self.record.iter().chain(&self.line)
    }

    pub fn bytes(&self) -> usize {
        self.texts().map(|text| text.bytes.len()).sum()
    }

    /// Whether some of the text may be from this file. Some compressors round a file's time to seconds.
    pub fn may_be_from(&self, file: &FileState) -> bool {
        let seconds = |ns| Duration::from_nanos(ns).as_secs();
        self.log == file.log().as_os_str()
            && self.texts().any(|text| seconds(text.modified_ns) <= seconds(file.modified_ns))
    }

    fn end_line(&mut self, joining: &Joining, emit: &mut impl FnMut(&Held, Text)) {
        let Some(mut line) = self.line.take() else { return };
        line.bytes.pop_if(|last| *last == b'\r');
        line.bytes.truncate(limit(&line.bytes).len());
        if let (Some(record), Some(start)) = (&mut self.record, &joining.start)
            && record.bytes.len() + 1 + line.bytes.len() < RECORD_BYTES_MAX
            && !start.matches(&[&line.bytes[..], b"\n"].concat())
        {
            record.bytes.push(b'\n');
            return record.append(&line.bytes, line.modified_ns);
        }
        self.end_record(emit);
        self.record = Some(line);
        if joining.start.is_none() {
            self.end_record(emit);
        }
    }

    fn end_record(&mut self, emit: &mut impl FnMut(&Held, Text)) {
        if let Some(record) = self.record.take() {
            emit(self, record);
        }
    }

    fn flush(mut self, joining: &Joining, emit: &mut impl FnMut(&Held, Text)) {
        self.end_line(joining, emit);
        self.end_record(emit);
    }
}

impl Text {
    fn append(&mut self, bytes: &[u8], modified_ns: u64) {
        self.bytes.extend_from_slice(bytes);
        self.modified_ns = self.modified_ns.min(modified_ns);
    }
}
