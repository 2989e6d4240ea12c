//! The names of retained messages in the table, and how much of a thing's quota they take.

use serde::{Deserialize, Serialize};

use crate::table::Document;

pub const KIND: &str = "retained";
/// A payload that grows by a digit costs no write of the usage.
const UNIT_BYTES: u64 = 256;

/// Begins with the second level, so that a device's `+/NAME/#` reads only its own.
pub fn name(topic: &str) -> String {
    format!("{}/{topic}", topic.split('/').nth(1).unwrap_or_default())
}

/// What a message with this many bytes of topic, payload and properties counts as.
pub fn cost(bytes: usize) -> u64 {
    (bytes as u64).next_multiple_of(UNIT_BYTES)
}

/// What a thing's quota counts. The item `THING/TOPIC` has at least the cost of that message, which may have expired or been
/// replaced by another client's. `THING/` has their sum. Gateways of the release 0c94f23 count theirs in `Owned`.
#[derive(Copy, Clone, Default, Serialize, Deserialize)]
pub struct Usage {
    pub bytes: u64,
    pub messages: usize,
    /// When the costs were last compared with the messages.
    pub recounted_s: u64,
}

impl Document for Usage {
    const KIND: &'static str = "retained-cost";
}

#[derive(Copy, Clone)]
pub struct Quota {
    pub bytes: u64,
    pub messages: usize,
}

impl Usage {
    /// With one more message. A cost of 0 is no message.
    pub fn plus(self, cost: u64) -> Usage {
        Usage { bytes: self.bytes + cost, messages: self.messages + usize::from(cost > 0), ..self }
    }

    pub fn minus(self, cost: u64) -> Usage {
        Usage {
            bytes: self.bytes.saturating_sub(cost),
            messages: self.messages.saturating_sub(usize::from(cost > 0)),
            ..self
        }
    }

    /// The error names the limit that is exceeded.
    pub fn check(&self, quota: Quota) -> Result<(), String> {
        if self.bytes > quota.bytes {
            Err(format!("{} bytes", quota.bytes))
        } else if self.messages > quota.messages {
            Err(format!("{} messages", quota.messages))
        } else {
            Ok(())
        }
    }
}
