//! The names of retained messages in the table, and how much of a thing's quota they take.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::table::Document;

pub const KIND: &str = "retained";
/// A payload that grows by a digit costs no write of the usage.
const UNIT_BYTES: u64 = 256;
/// The usage is one item of at most 64 KiB, and a will may add one topic beyond this.
const LIST_BYTES_MAX: usize = 60 << 10;

/// Begins with the second level, so that a device's `+/NAME/#` reads only its own.
pub fn name(topic: &str) -> String {
    format!("{}/{topic}", topic.split('/').nth(1).unwrap_or_default())
}

/// What a message with this many bytes of topic, payload and properties counts as.
pub fn cost(bytes: usize) -> u64 {
    (bytes as u64).next_multiple_of(UNIT_BYTES)
}

/// The retained messages of the thing of the same name. Gateways of the release 0c94f23 count theirs in `Owned`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Usage {
    /// At least the cost of each topic's message. It may have expired, or another client may have replaced it.
    pub topics: BTreeMap<String, u64>,
    /// When `topics` was last compared with the messages.
    pub recounted_s: u64,
}

impl Document for Usage {
    const KIND: &'static str = "retained-usage";
}

#[derive(Copy, Clone)]
pub struct Quota {
    pub bytes: u64,
    pub messages: usize,
}

impl Usage {
    /// The error names the limit that is exceeded.
    pub fn check(&self, quota: Quota) -> Result<(), String> {
        if self.topics.values().sum::<u64>() > quota.bytes {
            Err(format!("{} bytes", quota.bytes))
        } else if self.topics.len() > quota.messages {
            Err(format!("{} messages", quota.messages))
        } else if serde_json::to_string(&self.topics).expect("it is JSON").len() > LIST_BYTES_MAX {
            Err(format!("{LIST_BYTES_MAX} bytes for the list of topics"))
        } else {
            Ok(())
        }
    }
}
