//! A message, and the records of the bus.

use std::collections::BTreeSet;
use std::sync::Arc;

use braid_client::SequenceNumber;
use braid_env::time::wall_ms;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::bus::queue::EVERYONE;
use crate::bus::routes::Route;

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Message {
    pub topic: String,
    pub payload: Bytes,
    pub qos: u8,
    pub retain: bool,
    /// The publisher, unless a gateway made the message.
    pub thing: Option<String>,
    pub client_id: Option<String>,
    pub properties: Properties,
}

/// MQTT 5's.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Properties {
    pub expires_ms: Option<u64>,
    pub is_utf8: bool,
    pub content_type: Option<String>,
    pub response_topic: Option<String>,
    pub correlation_data: Option<Bytes>,
    pub user: Vec<(String, String)>,
}

impl Message {
    /// A message that the gateway makes, with QoS 1.
    pub fn new(topic: String, payload: impl Into<Bytes>) -> Message {
        Message { topic, payload: payload.into(), qos: 1, ..Message::default() }
    }

    /// As it is stored outside of the bus.
    pub fn encode(self: &Arc<Message>) -> Vec<u8> {
        Frame::Message(self.clone()).encode()
    }

    pub fn decode(bytes: &[u8]) -> Option<Arc<Message>> {
        if let Frame::Message(message) = Frame::decode(bytes)? { Some(message) } else { None }
    }

    /// Of its topic and payload.
    pub fn digest(&self) -> u32 {
        let hash = braid_aws::sigv4::sha256(&[self.topic.as_bytes(), b"\0", &self.payload].concat());
        u32::from_str_radix(&hash[..8], 16).expect("it is hexadecimal")
    }

    /// About what it takes in memory.
    pub fn bytes(&self) -> usize {
        size_of::<Message>() + self.topic.len() + self.payload.len() + self.properties.bytes()
    }
}

impl Properties {
    pub fn expiry_after(seconds: u32) -> u64 {
        wall_ms() + u64::from(seconds) * 1000
    }

    pub fn bytes(&self) -> usize {
        let texts = [&self.content_type, &self.response_topic].into_iter().flatten().map(String::len);
        let user = self.user.iter().map(|(name, value)| name.len() + value.len() + 5);
        texts.chain(user).chain(self.correlation_data.iter().map(Bytes::len)).sum()
    }
}

/// A message in a session's queue, with what its delivery needs.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Envelope {
    #[serde(with = "shared")]
    pub message: Arc<Message>,
    /// Only a message with QoS 2 has an id. It stays the same if the publisher sends the message again.
    pub id: Option<u64>,
    /// The shared subscription for which the session gets it.
    pub group: Option<String>,
    /// The addresses and positions of copies that were written while the session moved. With a group, it has instead the
    /// sessions that [can't take it](Envelope::refused_by).
    pub earlier: Vec<(u64, SequenceNumber)>,
}

impl Envelope {
    pub fn new(message: Arc<Message>) -> Envelope {
        Envelope { message, id: None, group: None, earlier: Vec::new() }
    }

    /// Keeps a group's message from this member. No segment reaches the position, so no version takes it for a copy's.
    pub fn refused_by(mut self, session: u64) -> Envelope {
        self.earlier.push((session, SequenceNumber::beginning(u64::MAX, u32::MAX)));
        self
    }

    pub fn is_refused_by(&self, session: u64) -> bool {
        self.earlier.iter().any(|(refuser, _)| *refuser == session)
    }
}

/// A record of the bus, in postcard's encoding. The first byte is the variant, and serves as the version: change no
/// variant, and add new ones at the end. Readers skip those that they don't know.
#[derive(PartialEq, Debug, Serialize, Deserialize)]
pub enum Frame {
    /// Tells a starting gateway where the bus ends.
    Start,
    /// On a bus with one shard.
    Message(#[serde(with = "shared")] Arc<Message>),
    /// A connection takes a client id. The last claim on the bus wins.
    Claim {
        client_id: String,
        link: u64,
        rival: String,
    },
    /// A claim has ended a live connection.
    Takeover {
        client_id: String,
        rivals: BTreeSet<String>,
    },
    /// A thing has published a message that not every gateway reads, so it is not silent.
    Heard {
        thing: String,
    },
    /// No release has written these.
    Reserved5,
    Reserved6,
    Reserved7,
    Routes(Vec<Route>),
    /// A message for the queues with these addresses.
    Envelope {
        to: Vec<u64>,
        envelope: Envelope,
    },
    /// A member of shared subscriptions does not keep up. It says so again for as long as that lasts.
    Busy {
        session: u64,
    },
}

impl Frame {
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("all its types have an encoding")
    }

    pub fn decode(bytes: &[u8]) -> Option<Frame> {
        postcard::from_bytes(bytes).ok()
    }

    /// Returns the addresses and the envelope of a frame that carries a message.
    pub fn into_envelope(self) -> Option<(Vec<u64>, Arc<Envelope>)> {
        match self {
            Frame::Message(message) => Some((vec![EVERYONE], Arc::new(Envelope::new(message)))),
            Frame::Envelope { to, envelope } => Some((to, Arc::new(envelope))),
            _ => None,
        }
    }
}

/// serde's own support for `Arc` is a feature, which would change every crate's build.
mod shared {
    use super::*;

    pub fn serialize<S: serde::Serializer>(message: &Message, serializer: S) -> Result<S::Ok, S::Error> {
        message.serialize(serializer)
    }

    pub fn deserialize<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Arc<Message>, D::Error> {
        Message::deserialize(deserializer).map(Arc::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_keep_their_bytes() {
        let properties = Properties {
            expires_ms: Some(300),
            is_utf8: true,
            content_type: Some("y".into()),
            response_topic: Some("r".into()),
            correlation_data: Some("d".into()),
            user: vec![("k".into(), "v".into())],
        };
        let (thing, client_id) = (Some("T".into()), Some("C".into()));
        let message = Message { thing, client_id, properties, ..Message::new("t".into(), "p") };
        let (earlier, plain) = (vec![(3, SequenceNumber::beginning(4, 5))], Message::new("t".into(), "p").into());
        let envelope = Envelope { message: plain, id: Some(2), group: Some("g".into()), earlier };
        let route = Route {
            session: 1,
            version: 2,
            name: "C".into(),
            state: crate::bus::routes::State::Standby,
            holder: Some(("G".into(), 3)),
            shard: 4,
            address: 5,
            filters: vec!["#".into()],
            ends_ms: 6,
            will_due_ms: Some(7),
        };
        let golden: [(Frame, &[u8]); 8] = [
            (Frame::Start, b"\0"),
            (
                Frame::Message(message.into()),
                b"\x01\x01t\x01p\x01\0\x01\x01T\x01\x01C\x01\xac\x02\x01\x01\x01y\x01\x01r\x01\x01d\x01\x01k\x01v",
            ),
            (Frame::Claim { client_id: "C".into(), link: 7, rival: "R".into() }, b"\x02\x01C\x07\x01R"),
            (Frame::Takeover { client_id: "C".into(), rivals: ["R".into()].into() }, b"\x03\x01C\x01\x01R"),
            (Frame::Heard { thing: "T".into() }, b"\x04\x01T"),
            (Frame::Busy { session: 7 }, b"\x0a\x07"),
            (Frame::Routes(vec![route]), b"\x08\x01\x01\x02\x01C\x02\x01\x01G\x03\x04\x05\x01\x01#\x06\x01\x07"),
            (
                Frame::Envelope { to: vec![7], envelope },
                b"\x09\x01\x07\x01t\x01p\x01\0\0\0\0\0\0\0\0\0\x01\x02\x01\x01g\x01\x03\x04\x05\0\0",
            ),
        ];
        for (frame, bytes) in golden {
            assert_eq!(frame.encode(), bytes);
            assert_eq!(Frame::decode(bytes), Some(frame));
        }
        assert_eq!(Frame::decode(b"\x7flater"), None);
    }
}
