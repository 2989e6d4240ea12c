//! What an alert stores: its transitions, and snapshots of the latest one of each key (ADR 44).
//!
//! Invariant: a key's transitions have growing moments. So they give the same [`Latest`] in any order, and however often.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::AlertProgress;

/// A snapshot's record stays below the smallest limit for a record.
const PART_BYTES_MAX: usize = 512 << 10;
/// A snapshot has its time from the source, and the other streams' Raft groups have their own clocks.
const CLOCK_MARGIN_MS: u64 = 600_000;

/// A key has fired or resolved. Stored as one JSON object.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS))]
pub struct Transition {
    /// The alert's name.
    pub alert: String,
    pub state: AlertState,
    /// The values of the alert's `by` fields, without those that are null.
    pub key: BTreeMap<String, String>,
    /// When it became due, in RFC 3339.
    #[serde(with = "rfc_3339")]
    #[cfg_attr(feature = "typescript", ts(type = "string"))]
    pub time: i64,
    /// When the key fired.
    #[serde(with = "rfc_3339")]
    #[cfg_attr(feature = "typescript", ts(type = "string"))]
    pub since: i64,
    /// The newest value of the alert's expression.
    #[cfg_attr(feature = "typescript", ts(type = "unknown"))]
    pub value: Value,
    #[cfg_attr(feature = "typescript", ts(inline))]
    pub cause: Cause,
    /// No other transition has it.
    pub id: String,
    /// The alert's uid. Alerts may share a stream.
    pub resource: String,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS))]
#[serde(rename_all = "snake_case")]
pub enum AlertState {
    Firing,
    Resolved,
}

/// What made a transition due. The order of the variants is their order within a millisecond.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS))]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Cause {
    Record {
        shard: u32,
        offset: u64,
        part: u32,
    },
    Window,
    /// A hold time or a time of silence has passed.
    Timer,
    /// The key was silent for so long that the alert has forgotten it.
    Forgotten,
}

/// Orders everything that happens to a key.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Moment {
    pub time_ms: i64,
    pub cause: Cause,
}

/// The latest transition of each key of one alert, by [`Transition::key_text`].
#[derive(Debug)]
pub struct Latest {
    uid: String,
    pub by_key: BTreeMap<String, Transition>,
    /// The snapshot's id, and for each of its records whether it was read.
    snapshot_ms: u64,
    parts_read: Vec<bool>,
}

/// A record of a snapshot, in the alert's error stream.
#[derive(Serialize, Deserialize)]
struct SnapshotPart<T> {
    resource: String,
    snapshot: u64,
    part: usize,
    transitions: Vec<T>,
}

impl Transition {
    /// `None` for any record but a transition of the alert with this uid.
    pub fn parse(uid: &str, data: &[u8]) -> Option<Transition> {
        serde_json::from_slice::<Transition>(data).ok().filter(|transition| transition.resource == uid)
    }

    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("all keys are strings")
    }

    pub fn is_firing(&self) -> bool {
        self.state == AlertState::Firing
    }

    pub fn moment(&self) -> Moment {
        Moment { time_ms: self.time, cause: self.cause }
    }

    /// The key as JSON. No two keys have the same.
    pub fn key_text(&self) -> String {
        serde_json::to_string(&self.key).expect("all keys are strings")
    }

    /// The key for people, such as `device=a`. It may have control characters.
    pub fn key_words(&self) -> String {
        Vec::from_iter(self.key.iter().map(|(field, value)| format!("{field}={value}"))).join(", ")
    }

    /// The value for people. It is empty if there is none.
    pub fn value_words(&self) -> String {
        match &self.value {
            Value::Null => String::new(),
            Value::String(text) => text.clone(),
            value => value.to_string(),
        }
    }

    /// A time as transitions spell it.
    pub fn time_text(time_ms: i64) -> String {
        format!("{:.3}", Timestamp::from_millisecond(time_ms).unwrap_or(Timestamp::MAX))
    }
}

impl AlertState {
    pub fn name(self) -> &'static str {
        match self {
            AlertState::Firing => "firing",
            AlertState::Resolved => "resolved",
        }
    }
}

impl Latest {
    /// It is empty. Give it the error stream's records until it [has the snapshot](Latest::has_snapshot), and all records of
    /// the output stream: both from [`start_ms`](Latest::start_ms) on.
    pub fn new(uid: &str, progress: &AlertProgress) -> Latest {
        let parts_read = vec![false; progress.snapshot_parts as usize];
        Latest { uid: uid.to_owned(), by_key: BTreeMap::new(), snapshot_ms: progress.snapshot_ms, parts_read }
    }

    /// `created_ms` is the alert's creation.
    pub fn start_ms(&self, created_ms: u64) -> u64 {
        self.snapshot_ms.max(created_ms).saturating_sub(CLOCK_MARGIN_MS)
    }

    pub fn has_snapshot(&self) -> bool {
        self.parts_read.iter().all(|is_read| *is_read)
    }

    /// Takes a record of either stream. It ignores all but this alert's transitions and the parts of its snapshot.
    pub fn read(&mut self, data: &[u8]) {
        if let Some(transition) = Transition::parse(&self.uid, data) {
            return self.insert(transition);
        }
        let Ok(part) = serde_json::from_slice::<SnapshotPart<Transition>>(data) else { return };
        let is_wanted = part.resource == self.uid && part.snapshot == self.snapshot_ms;
        if is_wanted && let Some(is_read) = self.parts_read.get_mut(part.part) {
            *is_read = true;
            part.transitions.into_iter().for_each(|transition| self.insert(transition));
        }
    }

    pub fn insert(&mut self, transition: Transition) {
        let key = transition.key_text();
        if self.by_key.get(&key).is_none_or(|known| known.moment() < transition.moment()) {
            self.by_key.insert(key, transition);
        }
    }

    pub fn firing(&self) -> impl Iterator<Item = &Transition> {
        self.by_key.values().filter(|transition| transition.is_firing())
    }

    /// The records of a snapshot with this id.
    pub fn snapshot(&self, snapshot_ms: u64) -> Vec<Vec<u8>> {
        let mut parts: Vec<Vec<&Transition>> = Vec::new();
        let mut room = 0;
        for transition in self.by_key.values() {
            let bytes = transition.to_json().len() + 1;
            if bytes > room {
                parts.push(Vec::new());
                room = PART_BYTES_MAX;
            }
            room = room.saturating_sub(bytes);
            parts.last_mut().expect("there is room in one").push(transition);
        }
        let encode = |(part, transitions)| {
            let part = SnapshotPart { resource: self.uid.clone(), snapshot: snapshot_ms, part, transitions };
            serde_json::to_vec(&part).expect("all keys are strings")
        };
        parts.into_iter().enumerate().map(encode).collect()
    }
}

mod rfc_3339 {
    use jiff::Timestamp;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(time_ms: &i64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&super::Transition::time_text(*time_ms))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i64, D::Error> {
        let time: Timestamp = String::deserialize(deserializer)?.parse().map_err(D::Error::custom)?;
        Ok(time.as_millisecond())
    }
}
