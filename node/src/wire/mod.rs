//! Conversions between domain types and the messages of the gRPC API. They go in both directions, because nodes are
//! also each other's clients.
//!
//! Invariant: the result of a `from_…` function is valid; an error names the message's field.
//!
//! Not here: conversions that only clients need (`grpc/`), and the Kinesis API's messages.

pub mod compressed;
pub mod contents;
pub mod copies;
pub mod error;
pub mod fetch;
mod health;
mod metadata;
pub mod records;
pub mod report;
pub mod slices;
pub mod zone;

use braid_proto::v1;
use braid_stream::hash::{HashKey, HashRange};
use braid_stream::ids::{ShardId, StreamId};

use crate::call::Error;

/// The metadata key with which nodes at feature level 1 mark a call that must not be forwarded again.
pub const FORWARDED: &str = "braid-forwarded";

/// Parses a shard's name, given in `field`. Returns the shard's index.
pub fn shard_index(field: &'static str, name: &str) -> Result<u32, Error> {
    ShardId::parse(StreamId(0), name).map(|it| it.index).map_err(|e| Error::invalid(field, e))
}

/// Both ends are inclusive.
pub fn to_range(range: HashRange) -> v1::HashKeyRange {
    v1::HashKeyRange { starting_hash_key: range.start().to_string(), ending_hash_key: range.end().to_string() }
}

/// Both ends are inclusive.
pub fn from_range(range: Option<v1::HashKeyRange>) -> Option<HashRange> {
    let range = range?;
    let key = |text: &str| HashKey::parse(text).ok();
    HashRange::new(key(&range.starting_hash_key)?, key(&range.ending_hash_key)?).ok()
}
