//! Communication between nodes: their identities, and the multiplexed streams between them. `listen/peers.rs` is the
//! server side.
//!
//! Invariant: a node acts on a message only if it comes from this cluster and from the registered incarnation of its
//! sender, and is addressed to this incarnation of this node. So a node that lost its disk and came back under its old
//! id is ignored: it can't vote a second time. If nodes have certificates, the sender's names it, too.

mod bounds;
mod dial;
mod directory;
mod frame;
mod health;
mod link;
mod probe;
mod transit;

pub use bounds::{Room, TooLong, Unanswered, check_body, check_size};
pub use dial::Dialer;
pub use directory::{Directory, LocalIdentity, NotHeard, PeerEntry, hex};
pub use frame::{Refusal, UNKNOWN_FRAME, error, reply};
pub use health::{Health, LinkState, LinkStates};
pub use link::{Lane, LinkError, Links, MESSAGE_BYTES_MAX, PendingReply};
pub use probe::{answer_probe, probe_peers};
pub use transit::decompress_entries;
