//! One line of a container's log file. Its first byte tells the format:
//!
//! ```text
//!  2026-01-31T10:00:00.1Z stdout F text                                CRI; the tag P marks a part of a line
//!  {"log":"text\n","stream":"stdout","time":"2026-01-31T10:00:00.1Z"}  Docker's json-file; a part has no \n
//! ```

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

/// RFC 3339 with nanoseconds and a zone takes 35.
const TIME_BYTES_MAX: usize = 64;

pub struct Entry<'a> {
    pub time: Cow<'a, str>,
    pub stream: Stdio,
    /// A part may end inside a character.
    pub text: Cow<'a, [u8]>,
    pub is_partial: bool,
}

#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stdio {
    Stdout,
    Stderr,
}

#[derive(Deserialize)]
struct DockerEntry<'a> {
    log: String,
    stream: Stdio,
    #[serde(borrow)]
    time: Cow<'a, str>,
}

impl Entry<'_> {
    pub fn parse(line: &[u8]) -> Result<Entry<'_>, &'static str> {
        let line = line.trim_ascii_start();
        let entry = if line.starts_with(b"{") { docker(line) } else { cri(line) };
        let is_time =
            |time: &str| time.len() <= TIME_BYTES_MAX && time.starts_with(|first: char| first.is_ascii_digit());
        entry.filter(|entry| is_time(&entry.time)).ok_or("it is neither a CRI log entry nor one of Docker's json-file")
    }
}

impl Stdio {
    pub fn name(self) -> &'static str {
        match self {
            Stdio::Stdout => "stdout",
            Stdio::Stderr => "stderr",
        }
    }
}

fn cri(line: &[u8]) -> Option<Entry<'_>> {
    let mut words = line.splitn(4, |byte| *byte == b' ');
    let (time, name, tags) = (str::from_utf8(words.next()?).ok()?, words.next()?, words.next()?);
    let stream = [Stdio::Stdout, Stdio::Stderr].into_iter().find(|stream| stream.name().as_bytes() == name)?;
    let ([tag @ (b'P' | b'F')] | [tag @ (b'P' | b'F'), b':', ..]) = tags else { return None };
    Some(Entry { time: time.into(), stream, text: words.next().unwrap_or_default().into(), is_partial: *tag == b'P' })
}

fn docker(line: &[u8]) -> Option<Entry<'_>> {
    let DockerEntry { log, stream, time } = serde_json::from_slice(line).ok()?;
    let mut text = log.into_bytes();
    let is_partial = text.pop_if(|last| *last == b'\n').is_none();
    Some(Entry { time, stream, text: text.into(), is_partial })
}
