//! Counts what the node holds in memory for others.
//!
//! Invariant: each part is held to its own limit. So whatever clients make the node hold, there is room for operators'
//! requests and for what other nodes send.
//!
//! Not here: how large the parts are (`config/memory.rs`), and the parts that groups count themselves: proposals, queues
//! and caches.

use std::sync::{Arc, Mutex};

use braid_log::ReadAheadMemory;
pub use braid_node_raft::memory::{Held, Part};
use bytes::Bytes;
use http_body_util::BodyExt;
use tonic::body::Body;

use crate::config::{NodeConfig, read_ahead_bytes};

/// The parts of a node's memory that are counted here. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Memory {
    /// Clients' requests that are arriving or being served.
    pub requests: Part,
    /// Records in answers that clients have not read yet.
    pub answers: Part,
    /// Groups' states that arrive from other nodes.
    pub snapshots: Part,
    /// Operators' requests that are arriving or being served.
    pub operators: Part,
    /// Blocks of logs for consumers that catch up.
    pub read_ahead: ReadAheadMemory,
}

impl Memory {
    /// The parts, as large as `config` says. Nothing is held yet.
    pub fn new(config: &NodeConfig) -> Memory {
        Memory {
            requests: Part::new(config.max_request_bytes),
            answers: Part::new(config.max_answer_bytes),
            snapshots: Part::new(config.max_snapshot_bytes),
            operators: Part::new(config.operator_bytes),
            read_ahead: ReadAheadMemory::new(read_ahead_bytes(config)),
        }
    }
}

/// What one call's answer holds until the client has read it. Clones share it.
///
/// A slow client leaves the answer's bytes with the connection, which keeps them until the client takes them. So the
/// memory is tied to these bytes themselves.
#[derive(Clone, Debug, Default)]
pub struct Unread(Arc<Mutex<Vec<Held>>>);

impl Unread {
    /// Adds memory that the next part of the answer takes.
    pub fn hold(&self, held: Held) {
        if !held.is_empty() {
            self.0.lock().expect("no panic while locked").push(held);
        }
    }

    /// The next part of the answer. All that is held is released when the last reference to these bytes is dropped.
    pub fn tie(&self, data: Bytes) -> Bytes {
        let held = std::mem::take(&mut *self.0.lock().expect("no panic while locked"));
        if held.is_empty() { data } else { Bytes::from_owner(Tied { data, _held: held }) }
    }

    /// The answer's body, with what is held tied to its frames. An answer is encoded when its frames are asked for, so
    /// a frame contains everything that was held before it.
    pub fn tie_body(self, body: Body) -> Body {
        Body::new(body.map_frame(move |frame| frame.map_data(|data| self.tie(data))))
    }
}

struct Tied {
    data: Bytes,
    _held: Vec<Held>,
}

impl AsRef<[u8]> for Tied {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

#[cfg(test)]
mod tests {
    use http_body::Frame;
    use http_body_util::StreamBody;

    use super::*;

    #[tokio::test]
    async fn an_answers_memory_counts_until_its_bytes_are_gone() {
        let (part, unread) = (Part::new(100), Unread::default());
        let frames = ["one", "two"].map(|text| Ok::<_, tonic::Status>(Frame::data(Bytes::from(text))));
        let mut body = unread.clone().tie_body(Body::new(StreamBody::new(futures_util::stream::iter(frames))));
        unread.hold(part.hold(60).unwrap());
        let first = body.frame().await.unwrap().unwrap().into_data().unwrap();
        let rest = first.slice(1..);
        drop(first);
        unread.hold(part.hold(40).unwrap());
        assert_eq!((&rest[..], part.held()), (&b"ne"[..], 100));
        drop(rest);
        assert_eq!(part.held(), 40);
        drop((body, unread));
        assert_eq!(part.held(), 0, "an answer that nobody reads to its end");
    }
}
