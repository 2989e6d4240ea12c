//! Where acknowledged messages go that a rule could not take, or that could not be retained.
//!
//! Their error documents go to the stream [`ERRORS`]. If gateways may not write it, the documents wait in the table, as the
//! *backlog*. A [`Tally`] for each cause tells the operator of both.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_env::random;
use braid_env::time::wall_ms;
use braid_stream::limits::RETENTION_MS_MAX;
use serde::{Deserialize, Serialize};

use crate::table::{Document, Stored, Table, TableError, Write};

pub const ERRORS: &str = "braid-mqtt-errors";
pub const RETENTION: Duration = Duration::from_millis(RETENTION_MS_MAX);
/// The names of the tallies that belong to no rule. No rule's name has a `$`.
pub const NO_SUCH_RULE: &str = "$no-such-rule";
pub const NOT_RETAINED: &str = "$not-retained";
/// Leaves most of the table to things and their state.
pub const BACKLOG_BYTES_MAX: u64 = 4 << 20;
/// Fits an item of 64 KiB, also if every byte needs an escape.
const PART_BYTES_MAX: usize = 30 << 10;
/// About what a part takes beside its key and text.
const PART_OVERHEAD_BYTES: usize = 128;

/// The messages that were set aside for the rule of the same name. It expires with the last of them.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Tally {
    pub count: u64,
    pub first_s: u64,
    pub last_s: u64,
    pub last_reason: String,
}

impl Document for Tally {
    const KIND: &'static str = "set-aside";

    fn expires_s(&self) -> Option<u64> {
        Some(self.last_s + RETENTION.as_secs())
    }
}

impl Tally {
    pub fn plus(self, other: Option<Tally>) -> Tally {
        let Some(other) = other else { return self };
        let (count, first_s) = (self.count + other.count, self.first_s.min(other.first_s));
        Tally { count, first_s, ..if other.last_s > self.last_s { other } else { self } }
    }
}

/// Changes in one transaction with the parts.
#[derive(Copy, Clone, Default, Serialize, Deserialize)]
pub struct BacklogSize {
    pub messages: u64,
    pub bytes: u64,
}

impl Document for BacklogSize {
    const KIND: &'static str = "backlog-size";
}

const SIZE_NAME: &str = "all";

/// A piece of an error document, named `ID/INDEX`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Part {
    key: String,
    parts: usize,
    text: String,
}

impl Document for Part {
    const KIND: &'static str = "backlog";
}

impl Part {
    fn bytes(&self) -> u64 {
        (self.key.len() + self.text.len() + PART_OVERHEAD_BYTES) as u64
    }
}

/// An error document in the backlog.
pub struct Waiting(Vec<Stored<Part>>);

impl Waiting {
    /// Its partition key.
    pub fn key(&self) -> &str {
        &self.0[0].document.key
    }

    pub fn text(&self) -> String {
        self.0.iter().map(|part| part.document.text.as_str()).collect()
    }
}

pub struct Backlog<'a>(pub &'a Table);

impl Backlog<'_> {
    pub async fn size(&self) -> Result<BacklogSize, TableError> {
        match self.0.get(SIZE_NAME).await {
            Ok(None) | Err(TableError::NoTable) => Ok(BacklogSize::default()),
            found => Ok(found?.expect("it was found").document),
        }
    }

    /// `Refused` if the backlog is full.
    pub async fn push(&self, key: &str, mut text: &str) -> Result<(), TableError> {
        let mut pieces = Vec::new();
        while !text.is_empty() {
            let mut ends = (1..=text.len().min(PART_BYTES_MAX)).rev();
            let (piece, rest) = ends.find_map(|end| text.split_at_checked(end)).expect("a character fits");
            pieces.push(piece);
            text = rest;
        }
        let part = |text: &&str| Part { key: key.into(), parts: pieces.len(), text: (*text).into() };
        let (parts, id) = (Vec::from_iter(pieces.iter().map(part)), format!("{}-{:016x}", wall_ms(), random::u64()));
        let bytes: u64 = parts.iter().map(Part::bytes).sum();
        let add = |size: Option<BacklogSize>| {
            let size = size.unwrap_or_default();
            let size = BacklogSize { messages: size.messages + 1, bytes: size.bytes + bytes };
            let puts = parts.iter().enumerate().map(|(index, part)| Write::put(&format!("{id}/{index:03}"), part));
            let fits = size.bytes <= BACKLOG_BYTES_MAX;
            (fits.then(|| (size, puts.collect())), fits)
        };
        let full = || TableError::Refused(format!("the backlog has reached its {BACKLOG_BYTES_MAX} bytes"));
        self.0.update_with(SIZE_NAME, add).await?.then_some(()).ok_or_else(full)
    }

    /// Oldest first.
    pub async fn list(&self) -> Result<Vec<Waiting>, TableError> {
        if self.size().await?.messages == 0 {
            return Ok(Vec::new());
        }
        let mut by_id = BTreeMap::<String, Vec<_>>::new();
        for part in self.0.list::<Part>("").await? {
            by_id.entry(part.name.split('/').next().unwrap_or_default().into()).or_default().push(part);
        }
        // The listing is no snapshot: a gateway may be adding or removing a document.
        Ok(by_id.into_values().filter(|parts| parts.len() == parts[0].document.parts).map(Waiting).collect())
    }

    /// `Conflict` if another gateway has removed it.
    pub async fn remove(&self, Waiting(parts): &Waiting) -> Result<(), TableError> {
        let bytes: u64 = parts.iter().map(|part| part.document.bytes()).sum();
        let Some(old) = self.0.get::<BacklogSize>(SIZE_NAME).await? else { return Err(TableError::Conflict) };
        let size = BacklogSize {
            messages: old.document.messages.saturating_sub(1),
            bytes: old.document.bytes.saturating_sub(bytes),
        };
        let deletes = parts.iter().map(|part| Write::delete(Part::KIND, &part.name).if_still(Some(&part.tag)));
        self.0.write(Vec::from_iter(deletes.chain([Write::replace(&old, &size)]))).await
    }
}
