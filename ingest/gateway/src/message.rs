//! A message, and the records of the bus.

use std::collections::BTreeSet;
use std::sync::Arc;

use braid_env::time::wall_ms;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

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

/// A record of the bus, in postcard's encoding. The first byte is the variant, and serves as the version: change no
/// variant, and add new ones at the end. Readers skip those that they don't know.
#[derive(PartialEq, Debug, Serialize, Deserialize)]
pub enum Frame {
    /// Tells a starting gateway where the bus ends.
    Start,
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
    /// A thing has published straight to a rule, so it is not silent.
    Heard {
        thing: String,
    },
    /// These links, with their client ids, have a will or a session to hand over.
    Handovers(Vec<(String, u64)>),
    /// A later connection with the link's client id waits for its handover.
    Awaited {
        link: u64,
    },
    /// The link has saved its session and is done with its will, or it is awaited no longer.
    HandedOver {
        client_id: String,
        link: u64,
    },
}

impl Frame {
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(self).expect("all its types have an encoding")
    }

    pub fn decode(bytes: &[u8]) -> Option<Frame> {
        postcard::from_bytes(bytes).ok()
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
        let golden: [(Frame, &[u8]); 8] = [
            (Frame::Start, b"\0"),
            (
                Frame::Message(message.into()),
                b"\x01\x01t\x01p\x01\0\x01\x01T\x01\x01C\x01\xac\x02\x01\x01\x01y\x01\x01r\x01\x01d\x01\x01k\x01v",
            ),
            (Frame::Claim { client_id: "C".into(), link: 7, rival: "R".into() }, b"\x02\x01C\x07\x01R"),
            (Frame::Takeover { client_id: "C".into(), rivals: ["R".into()].into() }, b"\x03\x01C\x01\x01R"),
            (Frame::Heard { thing: "T".into() }, b"\x04\x01T"),
            (Frame::Handovers(vec![("C".into(), 7)]), b"\x05\x01\x01C\x07"),
            (Frame::Awaited { link: 7 }, b"\x06\x07"),
            (Frame::HandedOver { client_id: "C".into(), link: 7 }, b"\x07\x01C\x07"),
        ];
        for (frame, bytes) in golden {
            assert_eq!(frame.encode(), bytes);
            assert_eq!(Frame::decode(bytes), Some(frame));
        }
        assert_eq!(Frame::decode(b"\x7flater"), None);
    }
}
