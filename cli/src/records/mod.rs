//! How commands move records to and from a stream.

pub mod chunks;
pub mod sender;
