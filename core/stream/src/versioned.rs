//! The format of every encoding except an append: a version byte, for commands also a tag byte, and then postcard.
//!
//! Invariant: a decoder accepts only versions that it knows, and only input without extra bytes at the end. The order
//! of fields in a struct is the format, so any change to an encoded struct needs a new version.
//!
//! Not here: checksums. They belong to the files and frames that contain these bytes.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Encodes `prefix` (the version, and a tag if the format has one) and then the value.
pub(crate) fn encode<T: Serialize>(prefix: &[u8], value: &T) -> Vec<u8> {
    let mut out = prefix.to_vec();
    postcard::to_extend(value, &mut out).expect("plain data always encodes");
    out
}

/// Decodes a value that must use up all of `body`.
pub(crate) fn decode_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, DecodeError> {
    match postcard::take_from_bytes::<T>(body) {
        Ok((value, [])) => Ok(value),
        Ok((_, rest)) => Err(DecodeError::TrailingBytes { bytes: rest.len() }),
        Err(_) => Err(DecodeError::Malformed { bytes: body.len() }),
    }
}

/// Why bytes could not be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("no bytes where a version byte was expected")]
    Empty,
    #[error("format version {found} is unknown: this node reads version {known}")]
    UnknownVersion { found: u8, known: u8 },
    #[error("command tag {found} is unknown to this version: a newer one is needed")]
    UnknownTag { found: u8 },
    #[error("{bytes} bytes do not decode to the expected value")]
    Malformed { bytes: usize },
    #[error("{bytes} bytes are left after the expected value")]
    TrailingBytes { bytes: usize },
    /// The section is from a checkpoint that a newer version wrote.
    #[error("section {found} is unknown to this version: a newer one is needed")]
    UnknownSection { found: u8 },
    /// The payload is an append, and its batch is invalid.
    #[error("{0}")]
    Batch(crate::batch::BatchError),
}

/// Encodes a `Vec<u8>` as serde does by default, but not byte by byte.
pub(crate) mod as_bytes {
    use std::fmt;

    use serde::de::{Error, Visitor};
    use serde::{Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        deserializer.deserialize_bytes(Copier)
    }

    struct Copier;

    impl Visitor<'_> for Copier {
        type Value = Vec<u8>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("bytes")
        }

        fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
            Ok(bytes.to_vec())
        }
    }
}
