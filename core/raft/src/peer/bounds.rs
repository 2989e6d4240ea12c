//! What other nodes may make this one hold: the size of each request, and of all that one stream has unanswered.
//!
//! Not here: the length of a whole frame, which the listener limits, and the number of its entries (`braid_proto`).

use std::fmt;
use std::sync::Arc;

use braid_probe::{Limit, limit};
use braid_proto::peer::{Kind, PeerFrame};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::MESSAGE_BYTES_MAX;
use super::probe::PROBE_BYTES_MAX;

const KIB: usize = 1 << 10;

/// The longest body of a command for a data group. Below feature level 15, one that opens shards carries all their producers.
const PROPOSAL_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 2;

/// The longest body of all other commands: ten thousand shards.
const COMMAND_BYTES_MAX: usize = 4 << 20;

/// The longest body with the places of readers: those of some thousand shards.
const READERS_BYTES_MAX: usize = 1 << 20;

/// The longest body of an AgeRequest: a hundred processes.
const AGE_BYTES_MAX: usize = 4 * KIB;

/// The longest body of all other requests: a few numbers.
const NUMBERS_BYTES_MAX: usize = KIB;

/// KiB of requests that one stream may have unanswered. Beyond that, this node reads no more of the stream until it has
/// answered some.
const UNANSWERED_KIB_MAX: usize = 2 * MESSAGE_BYTES_MAX / KIB;

/// Each request counts as at least this much, because it takes a task, too.
const REQUEST_KIB_MIN: usize = 64;

/// A request's body is longer than any of its kind.
#[derive(Debug, PartialEq, Eq)]
pub struct TooLong {
    bytes: usize,
    most: usize,
}

impl fmt::Display for TooLong {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a body of {} bytes; such a request has at most {}", self.bytes, self.most)
    }
}

/// Checks the length of a request's body. Its entries have a limit of their own: that of the whole frame.
pub fn check_size(frame: &PeerFrame) -> Result<(), TooLong> {
    check_body(frame.kind(), frame.body.len())
}

/// Checks whether a peer accepts a body of this length.
pub fn check_body(kind: Kind, bytes: usize) -> Result<(), TooLong> {
    let most = match kind {
        Kind::Propose | Kind::Extents => limit(Limit::ProposalBytes, PROPOSAL_BYTES_MAX),
        Kind::Slots => PROPOSAL_BYTES_MAX,
        Kind::CatalogChange | Kind::Tables | Kind::ConsumerGroups | Kind::Resources => COMMAND_BYTES_MAX,
        Kind::Vouch => COMMAND_BYTES_MAX,
        Kind::Readers => READERS_BYTES_MAX,
        Kind::Age => AGE_BYTES_MAX,
        Kind::Probe => PROBE_BYTES_MAX,
        _ => NUMBERS_BYTES_MAX,
    };
    if bytes > most { Err(TooLong { bytes, most }) } else { Ok(()) }
}

/// The room for one stream's requests.
pub struct Room(Arc<Semaphore>);

/// The room of one request, until this is dropped.
pub type Unanswered = OwnedSemaphorePermit;

impl Default for Room {
    /// Nothing is held yet.
    fn default() -> Room {
        Room(Arc::new(Semaphore::new(UNANSWERED_KIB_MAX)))
    }
}

impl Room {
    /// Waits until there is room for the request.
    pub async fn hold(&self, frame: &PeerFrame) -> Unanswered {
        let bytes = frame.body.len() + frame.entries.iter().map(|entry| entry.len()).sum::<usize>();
        let kib = bytes.div_ceil(KIB).clamp(REQUEST_KIB_MIN, UNANSWERED_KIB_MAX);
        let kib = u32::try_from(kib).expect("less than 4 TiB");
        self.0.clone().acquire_many_owned(kib).await.expect("never closed")
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::future::poll_immediate;

    use super::*;

    #[tokio::test]
    async fn a_stream_waits_while_too_much_of_it_is_unanswered() {
        let room = Room::default();
        let large = PeerFrame { entries: vec![Bytes::from(vec![0; MESSAGE_BYTES_MAX])], ..PeerFrame::default() };
        let (first, _second) = (room.hold(&large).await, room.hold(&large).await);
        let heartbeat = PeerFrame::default();
        assert!(poll_immediate(room.hold(&heartbeat)).await.is_none());
        drop(first);
        let _third = room.hold(&heartbeat).await;
        assert_eq!(room.0.available_permits(), MESSAGE_BYTES_MAX / KIB - REQUEST_KIB_MIN);
    }
}
