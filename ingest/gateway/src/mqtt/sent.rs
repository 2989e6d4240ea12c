//! What a persistent session remembers of the messages that its client has not acknowledged, so that it can resend them
//! with their packet ids and the DUP flag ([MQTT-4.4.0-1]).
//!
//! A packet id follows from its message. So it is the same on every gateway, also if the last one died before it saved.

use std::collections::BTreeSet;
use std::num::NonZeroU16;

use braid_aws::sigv4::sha256;
use braid_client::SequenceNumber;
use serde::{Deserialize, Serialize};

use crate::message::Message;

/// Messages of the bus have the ids up to this, and retained messages as many above it.
const IDS: u64 = 0x7fff;

/// A part of the saved session. A gateway of the release 0c94f23 drops it when it takes the session, and rightly: it gives
/// the messages ids of its own.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Sent {
    /// The last message of the bus that was sent.
    pub to: Option<SequenceNumber>,
    /// The offsets of the unacknowledged ones up to there.
    pub offsets: BTreeSet<u64>,
    /// A connection that ended without saving may have sent those up to here.
    pub maybe_to: Option<SequenceNumber>,
    pub retained: Vec<Owed>,
    /// Of the unacknowledged retained messages.
    pub retained_ids: BTreeSet<u16>,
    /// It was saved after its connection had ended.
    pub is_final: bool,
}

/// The retained messages of a subscription, from the first one that is not acknowledged.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Owed {
    pub filter: String,
    pub from_topic: String,
    /// The last message of the bus that was sent before them.
    pub after: Option<SequenceNumber>,
}

/// Whether an earlier connection has sent a message.
#[derive(Copy, Clone, PartialEq, Debug)]
pub enum Attempt {
    First,
    Unknown,
    Repeated,
}

impl Sent {
    /// For a message of the bus. `None` if it is acknowledged.
    pub fn attempt(&self, number: SequenceNumber) -> Option<Attempt> {
        if Some(number) <= self.to {
            self.offsets.contains(&number.offset.0).then_some(Attempt::Repeated)
        } else {
            Some(if Some(number) <= self.maybe_to { Attempt::Unknown } else { Attempt::First })
        }
    }

    pub fn retained_attempt(&self, id: NonZeroU16) -> Attempt {
        if self.retained_ids.contains(&id.get()) {
            Attempt::Repeated
        } else if self.is_final {
            Attempt::First
        } else {
            Attempt::Unknown
        }
    }
}

pub fn bus_id(number: SequenceNumber) -> NonZeroU16 {
    NonZeroU16::MIN.saturating_add((number.offset.0 % IDS) as u16)
}

/// A new payload of the topic is another message.
pub fn retained_id(message: &Message) -> NonZeroU16 {
    let hash = sha256(&[message.topic.as_bytes(), b"\0", &message.payload].concat());
    let hash = u64::from_str_radix(&hash[..8], 16).expect("it is hexadecimal");
    NonZeroU16::MIN.saturating_add((IDS + hash % IDS) as u16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packet_ids_are_the_same_in_every_version() {
        let mut number = SequenceNumber::beginning(1, 0);
        for (offset, id) in [(0, 1), (32_766, 32_767), (32_767, 1)] {
            number.offset.0 = offset;
            assert_eq!(bus_id(number).get(), id);
        }
        assert_eq!(retained_id(&Message::new("a/b".into(), "on")).get(), 33_118);
    }
}
