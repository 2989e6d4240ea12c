//! Names chosen by users: streams, consumers, producers and partition keys.
//!
//! Invariant: a [`StreamName`] matches `[a-zA-Z0-9_.-]{1,128}`. Outside the default namespace, the namespace and a
//! slash come before it. A [`PartitionKey`] is UTF-8 with 1 to 256 characters. Constructors and decoders refuse
//! anything else, so no other code has to check.
//!
//! Not here: the meaning of a namespace. The Kinesis API uses one per account and region.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::limits::{NAMESPACE_CHARS_MAX, PARTITION_KEY_CHARS_MAX, STREAM_NAME_CHARS_MAX};

/// The stream to which the nodes append the audit log.
pub const AUDIT_STREAM: &str = "braid/audit";

/// `NAME`, or `NAMESPACE/NAME`. Streams in different namespaces may have the same local name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct StreamName(String);

impl StreamName {
    pub fn parse(text: &str) -> Result<StreamName, StreamNameError> {
        let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-');
        let fits = |part: &str, most: usize| (1..=most).contains(&part.len()) && part.bytes().all(allowed);
        let sound = match text.split_once('/') {
            Some((namespace, local)) => fits(namespace, NAMESPACE_CHARS_MAX) && fits(local, STREAM_NAME_CHARS_MAX),
            None => fits(text, STREAM_NAME_CHARS_MAX),
        };
        match sound {
            true => Ok(StreamName(text.to_owned())),
            false => Err(StreamNameError { text: text.chars().take(STREAM_NAME_CHARS_MAX).collect() }),
        }
    }

    /// The name `local` in `namespace`. `None` is the default namespace.
    pub fn within(namespace: Option<&str>, local: &str) -> Result<StreamName, StreamNameError> {
        match namespace {
            Some(namespace) => StreamName::parse(&format!("{namespace}/{local}")),
            None if local.contains('/') => {
                Err(StreamNameError { text: local.chars().take(STREAM_NAME_CHARS_MAX).collect() })
            }
            None => StreamName::parse(local),
        }
    }

    /// The part before the slash. `None` for the default namespace.
    pub fn namespace(&self) -> Option<&str> {
        self.0.split_once('/').map(|(namespace, _)| namespace)
    }

    /// Whether the stream belongs to the cluster itself: only nodes write to it.
    pub fn is_system(&self) -> bool {
        self.namespace() == Some("braid")
    }

    /// The name within its namespace.
    pub fn local(&self) -> &str {
        self.0.split_once('/').map_or(&self.0, |(_, local)| local)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for StreamName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl TryFrom<String> for StreamName {
    type Error = StreamNameError;

    fn try_from(text: String) -> Result<StreamName, StreamNameError> {
        StreamName::parse(&text)
    }
}

impl From<StreamName> for String {
    fn from(name: StreamName) -> String {
        name.0
    }
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("stream name {:?} is not allowed: 1 to {STREAM_NAME_CHARS_MAX} of [a-zA-Z0-9_.-], after a namespace of \
     at most {NAMESPACE_CHARS_MAX} and a slash if it is in one", self.text)]
pub struct StreamNameError {
    /// The refused text, cut to 128 characters.
    pub text: String,
}

/// A name within a stream: 1 to 128 characters of `[a-zA-Z0-9_.-]`, as a stream's local name has.
macro_rules! local_names {
    ($($(#[$doc:meta])+ $name:ident)+) => {$(
        $(#[$doc])+
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(StreamName);

        impl $name {
            /// The rule is the same as for a stream's local name.
            pub fn parse(text: &str) -> Result<$name, StreamNameError> {
                StreamName::within(None, text).map($name)
            }

            pub fn as_str(&self) -> &str {
                self.0.as_str()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl TryFrom<String> for $name {
            type Error = StreamNameError;

            fn try_from(text: String) -> Result<$name, StreamNameError> {
                $name::parse(&text)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> String {
                name.0.0
            }
        }
    )+};
}

local_names! {
    /// A registered consumer's name within its stream: 1 to 128 characters of `[a-zA-Z0-9_.-]`.
    ConsumerName
    /// The name of a producer that numbers its records, within its stream: 1 to 128 characters of `[a-zA-Z0-9_.-]`.
    ProducerName
    /// The name of a consumer group's member: 1 to 128 characters of `[a-zA-Z0-9_.-]`.
    MemberName
}

/// A record's partition key. It shares the buffer that it was cut from, and clones share it too.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartitionKey(Bytes);

impl PartitionKey {
    /// Accepts UTF-8 with 1 to 256 characters (so at most 1,024 bytes).
    pub fn new(bytes: Bytes) -> Result<PartitionKey, PartitionKeyError> {
        PartitionKey::check(&bytes)?;
        Ok(PartitionKey(bytes))
    }

    /// The text of a key that [`PartitionKey::new`] would accept.
    #[inline]
    pub fn check(bytes: &[u8]) -> Result<&str, PartitionKeyError> {
        // Check the number of bytes first, so that a hostile megabyte is refused without scanning it.
        if bytes.len() > 4 * PARTITION_KEY_CHARS_MAX {
            return Err(PartitionKeyError::TooLong { bytes: bytes.len() });
        }
        PartitionKey::check_text(std::str::from_utf8(bytes).map_err(|_| PartitionKeyError::NotUtf8)?)
    }

    /// The same for what is known to be UTF-8.
    #[inline]
    pub fn check_text(text: &str) -> Result<&str, PartitionKeyError> {
        match text.len() {
            0 => Err(PartitionKeyError::Empty),
            1..=PARTITION_KEY_CHARS_MAX => Ok(text),
            _ if text.chars().count() <= PARTITION_KEY_CHARS_MAX => Ok(text),
            bytes => Err(PartitionKeyError::TooLong { bytes }),
        }
    }

    pub fn parse(text: &str) -> Result<PartitionKey, PartitionKeyError> {
        PartitionKey::new(Bytes::copy_from_slice(text.as_bytes()))
    }

    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("checked when the key was made")
    }

    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }
}

impl fmt::Debug for PartitionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl fmt::Display for PartitionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PartitionKeyError {
    Empty,
    TooLong { bytes: usize },
    NotUtf8,
}

impl fmt::Display for PartitionKeyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let allowed = format_args!("1 to {PARTITION_KEY_CHARS_MAX} characters are allowed");
        match self {
            PartitionKeyError::Empty => write!(f, "partition key is empty: {allowed}"),
            PartitionKeyError::TooLong { bytes } => {
                write!(f, "partition key of {bytes} bytes is too long: {allowed}")
            }
            PartitionKeyError::NotUtf8 => write!(f, "partition key is not utf-8: {allowed}"),
        }
    }
}

impl std::error::Error for PartitionKeyError {}
