//! The messages that wait for a gateway: a bounded log in segments, each named by the number of its first message.
//!
//! Invariant: only what an fsync has covered is accepted, or read for sending. So a number never stands for two messages.
//! A full buffer refuses new messages, and never drops old ones.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use braid_env::time::wall_ms;
use serde_json::{Value, json};
use tracing::{info, warn};

use super::cursor::{Cursor, CursorFile};
use super::frame::{self, FRAME_BYTES_MAX, Frame, Message};
use super::refused::Refused;
use crate::files;

/// A start reads the last segment whole.
const SEGMENT_BYTES_MAX: u64 = 512 << 10;
/// So that a small buffer frees its room in steps. The refused messages may take one more such part.
const PARTS: u64 = 8;
/// For the reports of a full buffer.
const RESERVE_BYTES: u64 = 4 << 10;

pub struct Buffer {
    directory: PathBuf,
    bytes_max: u64,
    segments: VecDeque<Segment>,
    /// Of all segments.
    bytes: u64,
    /// The number of the next message.
    next: u64,
    cursor: CursorFile,
    refused: Refused,
    /// The segment and the byte at which reading continues.
    read_at: (u64, u64),
    /// The number of the message that reading expects next.
    read_to: u64,
    /// Since this start, how many messages the disk has corrupted.
    lost: u64,
    /// While it is full: how many messages it has turned away.
    turned_away: Option<u64>,
    /// Where it reports that.
    report_topic: String,
    /// Whether the disk has refused the last messages.
    is_unwritable: bool,
}

#[derive(Copy, Clone)]
struct Segment {
    first: u64,
    bytes: u64,
}

/// Why some messages were not accepted.
#[derive(Debug, PartialEq)]
pub struct Full {
    /// How many of the first ones were.
    pub accepted: usize,
    pub why: String,
}

impl Buffer {
    pub fn open(directory: &Path, bytes_max: u64, thing: &str) -> io::Result<Buffer> {
        files::create_directory(directory)?;
        let cursor = CursorFile::open(&directory.join("cursor"))?;
        let sent_to = cursor.current.sent_to;
        let mut segments = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if let Some(first) = number_of(&entry.path()) {
                segments.push(Segment { first, bytes: entry.metadata()?.len() });
            }
        }
        segments.sort_by_key(|segment| segment.first);
        let mut buffer = Buffer {
            directory: directory.into(),
            bytes_max,
            bytes: 0,
            segments: segments.into(),
            next: sent_to,
            cursor,
            refused: Refused::open(&directory.join("refused"), bytes_max / PARTS)?,
            read_at: (0, 0),
            read_to: sent_to,
            lost: 0,
            turned_away: None,
            report_topic: format!("braid/{thing}/buffer"),
            is_unwritable: false,
        };
        buffer.recover()?;
        buffer.bytes = buffer.segments.iter().map(|segment| segment.bytes).sum();
        buffer.trim()?;
        // Without a cursor, the oldest segment says where to begin.
        if sent_to == 0 {
            buffer.read_to = buffer.segments.front().map_or(0, |segment| segment.first);
        }
        buffer.refused.forget(buffer.read_to..buffer.next)?;
        Ok(buffer)
    }

    /// Cuts off a torn write, and flushes what a killed process has written.
    fn recover(&mut self) -> io::Result<()> {
        let Some(&Segment { first, .. }) = self.segments.back() else { return Ok(()) };
        let path = self.path(first);
        let bytes = fs::read(&path)?;
        let (frames, scanned) = frame::scan(&bytes, bytes.len());
        if scanned.valid_to < bytes.len() {
            warn!("{} ends with {} bytes that are no whole message", path.display(), bytes.len() - scanned.valid_to);
        }
        let file = File::options().write(true).open(&path)?;
        file.set_len(scanned.valid_to as u64)?;
        file.sync_all()?;
        files::sync_parent(&path)?;
        self.segments.back_mut().expect("it was read").bytes = scanned.valid_to as u64;
        self.next = self.next.max(frames.last().map_or(first, |last| last.number + 1));
        // The report of its end is still due.
        let reports_full = |Frame { message, .. }: &Frame| {
            let event = serde_json::from_slice::<Value>(&message.payload).unwrap_or_default();
            message.topic == self.report_topic && event["event"] == "full"
        };
        self.turned_away = frames.last().is_some_and(reports_full).then_some(0);
        Ok(())
    }

    /// Returns when the messages are on disk.
    pub fn append(&mut self, messages: &[Message]) -> Result<(), Full> {
        let mut room = if self.is_full() { 0 } else { (self.bytes_max - RESERVE_BYTES).saturating_sub(self.bytes) };
        let fits =
            |message: &&Message| room.checked_sub(message.frame_bytes() as u64).map(|rest| room = rest).is_some();
        let fitting = messages.iter().take_while(fits).count();
        let full = match self.append_fitting(&messages[..fitting]) {
            Ok(()) if fitting == messages.len() => return Ok(()),
            Ok(()) => Full { accepted: fitting, why: format!("the buffer is full: it has {} bytes", self.bytes) },
            Err(error) => Full { accepted: 0, why: format!("the buffer can't be written: {error}") },
        };
        if self.turned_away.is_none() {
            warn!("new messages are turned away: {}", full.why);
            let report = self.report(json!({ "event": "full", "buffer_bytes": self.bytes }));
            // If it does not fit either, the report of the end still comes.
            if self.bytes + report.frame_bytes() as u64 <= self.bytes_max {
                let _ = self.write([&report].into_iter());
            }
        }
        *self.turned_away.get_or_insert(0) += (messages.len() - full.accepted) as u64;
        Err(full)
    }

    /// Once it is full, it waits for a part of its room. Otherwise each message would bring two reports.
    fn is_full(&self) -> bool {
        self.turned_away.is_some() && self.bytes > self.bytes_max - self.bytes_max / PARTS
    }

    fn append_fitting(&mut self, messages: &[Message]) -> io::Result<()> {
        if messages.is_empty() {
            return Ok(());
        }
        let report = self.turned_away.map(|count| self.report(json!({ "event": "has_room", "turned_away": count })));
        let written = self.write(report.iter().chain(messages));
        self.is_unwritable = written.is_err();
        written?;
        if let Some(count) = self.turned_away.take() {
            info!("the buffer has room again, after it has turned {count} messages away");
        }
        Ok(())
    }

    fn report(&self, mut event: Value) -> Message {
        let taken_ms = wall_ms();
        event["taken_ms"] = taken_ms.into();
        Message { taken_ms, topic: self.report_topic.clone(), payload: event.to_string().into() }
    }

    /// Stores all of them, or none.
    fn write<'a>(&mut self, messages: impl Iterator<Item = &'a Message>) -> io::Result<()> {
        let mut bytes = Vec::new();
        let mut next = self.next;
        for message in messages {
            message.encode(next, &mut bytes);
            next += 1;
        }
        let segment_bytes = SEGMENT_BYTES_MAX.min(self.bytes_max / PARTS);
        if self.segments.back().is_none_or(|last| last.bytes >= segment_bytes) {
            let path = self.path(self.next);
            File::create(&path)?;
            files::sync_parent(&path)?;
            self.segments.push_back(Segment { first: self.next, bytes: 0 });
        }
        let last = *self.segments.back().expect("there is one");
        let file = File::options().write(true).open(self.path(last.first))?;
        if let Err(error) = file.write_all_at(&bytes, last.bytes).and_then(|()| file.sync_data()) {
            // Otherwise a restart would send messages that were turned away.
            file.set_len(last.bytes).and_then(|()| file.sync_data()).unwrap_or_else(|error| super::stop(&error));
            return Err(error);
        }
        self.segments.back_mut().expect("there is one").bytes += bytes.len() as u64;
        self.bytes += bytes.len() as u64;
        self.next = next;
        Ok(())
    }

    /// The messages after those that it has returned before. Empty if there are none.
    pub fn read(&mut self) -> io::Result<Vec<Frame>> {
        loop {
            let has_unread = |segment: &&Segment| (segment.first, segment.bytes) > self.read_at && segment.bytes > 0;
            let Some(&segment) = self.segments.iter().find(has_unread) else { return Ok(Vec::new()) };
            let start = if segment.first == self.read_at.0 { self.read_at.1 } else { 0 };
            // Every frame that begins in the first half ends in the chunk.
            let mut chunk = vec![0; (segment.bytes - start).min(2 * FRAME_BYTES_MAX as u64) as usize];
            File::open(self.path(segment.first))?.read_exact_at(&mut chunk, start)?;
            let (mut frames, scanned) = frame::scan(&chunk, chunk.len().min(FRAME_BYTES_MAX));
            self.read_at = (segment.first, start + scanned.to as u64);
            frames.retain(|frame| self.is_unread(frame.number));
            if !frames.is_empty() {
                return Ok(frames);
            }
        }
    }

    fn is_unread(&mut self, number: u64) -> bool {
        if !(self.read_to..self.next).contains(&number) {
            return false;
        }
        if number > self.read_to {
            warn!("{} messages are corrupt on the disk, and lost", number - self.read_to);
            self.lost += number - self.read_to;
        }
        self.read_to = number + 1;
        true
    }

    pub fn cursor(&self) -> Cursor {
        self.cursor.current
    }

    /// Notes that a gateway has answered these messages, and keeps those that it has refused.
    pub fn advance(&mut self, from: u64, to: u64, refused: &[(Frame, String)]) -> io::Result<()> {
        self.refused.add(refused)?;
        // After a failure, the disk may have either cursor.
        self.cursor.save(from, to).unwrap_or_else(|error| super::stop(&error));
        if let Err(error) = self.trim() {
            warn!("can't delete a segment that is sent: {error}");
        }
        Ok(())
    }

    fn trim(&mut self) -> io::Result<()> {
        while let [Some(oldest), Some(second)] = [0, 1].map(|index| self.segments.get(index).copied())
            && second.first <= self.cursor.current.sent_to
        {
            fs::remove_file(self.path(oldest.first))?;
            self.segments.pop_front();
            self.bytes -= oldest.bytes;
        }
        Ok(())
    }

    pub fn waiting(&self) -> u64 {
        let oldest = self.segments.front().map_or(self.next, |segment| segment.first);
        self.next - self.cursor.current.sent_to.max(oldest)
    }

    pub fn status(&mut self) -> Value {
        json!({
            "waiting": self.waiting(),
            "bytes": self.bytes,
            "buffer_bytes": self.bytes_max,
            "full": self.is_full() || self.is_unwritable,
            "turned_away": self.turned_away.unwrap_or(0),
            "refused_bytes": self.refused.recount().ok(),
            "lost": self.lost,
        })
    }

    fn path(&self, first: u64) -> PathBuf {
        self.directory.join(format!("{first:020}.log"))
    }
}

/// The number of a file's first message, if its name has one.
pub fn number_of(path: &Path) -> Option<u64> {
    path.file_stem()?.to_str().filter(|stem| stem.len() == 20)?.parse().ok()
}
