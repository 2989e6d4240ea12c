//! What a persistent session remembers of the messages that its client has not acknowledged, so that it can resend them
//! with their packet ids and the DUP flag ([MQTT-4.4.0-1]).
//!
//! A packet id follows from its message. So it is the same on every gateway, also if the last one died before it saved.

use std::collections::{BTreeSet, VecDeque};
use std::num::NonZeroU16;

use serde::{Deserialize, Serialize};

use crate::bus::queue::Cursor;
use crate::message::Message;

/// Messages of the bus have the ids up to this, and retained messages as many above it.
const IDS: u64 = 0x7fff;
/// A message waits while an earlier one has its id. This keeps apart the segments of shards with similar offsets.
const SEGMENT_STRIDE: u64 = 12_517;

/// A part of the saved session. A gateway of the release 0c94f23 drops it when it takes the session, and rightly: it gives
/// the messages ids of its own.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Sent {
    /// The last message of the bus that was sent.
    pub to: Option<Cursor>,
    /// The unacknowledged ones up to there, each with its QoS.
    pub unacknowledged: Vec<(Cursor, u8)>,
    /// A connection that ended without saving may have sent those up to here.
    pub maybe_to: Option<Cursor>,
    pub retained: Vec<Owed>,
    /// Of the unacknowledged retained messages.
    pub retained_ids: BTreeSet<u16>,
    /// With QoS 2: the packet ids that have had their PUBREC, but not their PUBCOMP.
    pub released: Vec<NonZeroU16>,
    /// The ids of the last messages with QoS 2. A publisher whose gateway has died sends some again.
    pub recent: VecDeque<u64>,
    /// It was saved after its connection had ended.
    pub is_final: bool,
}

/// The retained messages of a subscription, from the first one that is not acknowledged.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Owed {
    pub filter: String,
    pub from_topic: String,
    /// The last message of the bus that was sent before them.
    pub after: Option<Cursor>,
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
    pub fn attempt(&self, number: Cursor) -> Option<Attempt> {
        if Some(number) <= self.to {
            self.qos(number).map(|_| Attempt::Repeated)
        } else {
            Some(if Some(number) <= self.maybe_to { Attempt::Unknown } else { Attempt::First })
        }
    }

    /// Of an unacknowledged message.
    pub fn qos(&self, number: Cursor) -> Option<u8> {
        self.unacknowledged.iter().find(|(other, _)| *other == number).map(|(_, qos)| *qos)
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

pub fn bus_id(number: Cursor) -> NonZeroU16 {
    NonZeroU16::MIN.saturating_add(((number.offset + number.segment * SEGMENT_STRIDE) % IDS) as u16)
}

/// A new payload of the topic is another message.
pub fn retained_id(message: &Message) -> NonZeroU16 {
    NonZeroU16::MIN.saturating_add((IDS + u64::from(message.digest()) % IDS) as u16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packet_ids_are_the_same_in_every_version() {
        let mut number = Cursor::default();
        for (offset, id) in [(0, 1), (32_766, 32_767), (32_767, 1)] {
            number.offset = offset;
            assert_eq!(bus_id(number).get(), id);
        }
        number.segment = 3;
        assert_eq!(bus_id(number).get(), 4_785);
        assert_eq!(retained_id(&Message::new("a/b".into(), "on")).get(), 33_118);
    }
}
