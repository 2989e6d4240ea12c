//! The envelope around a spec: what the catalog stores for a resource of any kind, and the names that follow from it.
//!
//! Invariant: the order of the fields is the format, and the derived names never change.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::catalog::{ClusterKeyName, UserId};
use crate::ids::StreamId;
use crate::limits::STREAM_NAME_CHARS_MAX;
use crate::name::{ConsumerName, StreamName};

/// Leaves room for the resource's name in the derived names.
const KIND_CHARS_MAX: usize = 16;

/// Begins the name of a resource's consumer group.
const GROUP_PREFIX: &str = "braid.";

/// Each kind has its own names.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ResourceKey {
    pub kind: String,
    pub name: StreamName,
}

/// Random, so that it also differs between clusters that write to one destination.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ResourceUid(pub u64);

/// Identifies a request, so that its retry succeeds without a second effect.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct RequestDigest(pub [u8; 16]);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Resource {
    pub uid: ResourceUid,
    /// Counts its definitions, from 1.
    pub version: u64,
    pub paused: bool,
    pub created_ms: u64,
    pub updated_ms: u64,
    pub created_by: RequestDigest,
    pub updated_by: RequestDigest,
    pub tags: BTreeMap<String, String>,
    pub definition: Definition,
    pub source: UsedStream,
    pub errors: UsedStream,
    /// The stream that it appends results to. Never managed.
    pub output: Option<UsedStream>,
    /// Where its consumer group starts, in ms since the Unix epoch. 0: with the oldest record.
    pub start_ms: u64,
    /// What its workers share.
    #[serde(with = "as_vec")]
    pub state: Bytes,
    pub state_version: u64,
}

/// The part of a resource that an update replaces.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Definition {
    #[serde(with = "as_vec")]
    pub spec: Bytes,
    pub secrets: BTreeMap<String, EncryptedSecret>,
    /// `None` on a cluster without access keys.
    pub owner: Option<Owner>,
    /// The function that the spec invokes. Stored, so that a node checks the owner's rights without decoding the spec.
    pub function: Option<String>,
    /// Whether the spec reads the error stream.
    pub replays: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EncryptedSecret {
    pub ciphertext: Vec<u8>,
    pub cluster_key: ClusterKeyName,
}

/// The user whose rights a resource has, and how that user called.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Owner {
    pub user: UserId,
    pub access_key_id: String,
    /// An IP address.
    pub address: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UsedStream {
    pub id: StreamId,
    pub name: StreamName,
    /// It is created and deleted with the resource.
    pub is_managed: bool,
}

impl Resource {
    pub fn streams(&self) -> impl Iterator<Item = &UsedStream> {
        [&self.source, &self.errors].into_iter().chain(&self.output)
    }

    pub fn managed_streams(&self) -> impl Iterator<Item = &UsedStream> {
        self.streams().filter(|stream| stream.is_managed)
    }
}

impl ResourceKey {
    pub fn new(kind: &str, name: StreamName) -> ResourceKey {
        ResourceKey { kind: kind.into(), name }
    }

    /// `NAME.KIND.source`: the usual name of a managed source.
    pub fn own_source(&self) -> StreamName {
        self.stream(self.name.local(), &format!(".{}.source", self.kind))
    }

    /// `SOURCE.NAME.errors`
    pub(super) fn own_error_stream(&self, source: &StreamName) -> StreamName {
        self.stream(&format!("{}.{}", source.local(), self.name.local()), ".errors")
    }

    /// `SOURCE.NAME.KIND.errors`
    pub(super) fn error_stream_with_kind(&self, source: &StreamName) -> StreamName {
        self.stream(&format!("{}.{}", source.local(), self.name.local()), &format!(".{}.errors", self.kind))
    }

    /// `braid.KIND.NAME.UID`
    pub fn consumer_group(&self, uid: ResourceUid) -> ConsumerName {
        let name = shortened(&format!("{GROUP_PREFIX}{}.{}", self.kind, self.name.local()), &format!(".{uid}"));
        ConsumerName::parse(&name).expect("its parts are valid names")
    }

    /// The kind and uid in a name that has the form of [`ResourceKey::consumer_group`].
    pub fn parse_consumer_group(group: &ConsumerName) -> Option<(&str, ResourceUid)> {
        let (kind, rest) = group.as_str().strip_prefix(GROUP_PREFIX)?.split_once('.')?;
        Some((kind, ResourceUid::parse(rest.rsplit_once('.')?.1)?))
    }

    pub(super) fn is_valid(&self) -> bool {
        let is_word = self.kind.bytes().all(|byte| byte.is_ascii_lowercase());
        is_word && (1..=KIND_CHARS_MAX).contains(&self.kind.len()) && !self.name.is_system()
    }

    fn stream(&self, stem: &str, suffix: &str) -> StreamName {
        StreamName::within(self.name.namespace(), &shortened(stem, suffix)).expect("its parts are valid names")
    }
}

/// Joins two ASCII texts to a name. A stem that does not fit ends with its checksum, which keeps similar names apart.
fn shortened(stem: &str, suffix: &str) -> String {
    if stem.len() + suffix.len() <= STREAM_NAME_CHARS_MAX {
        return format!("{stem}{suffix}");
    }
    let end = format!("-{:08x}{suffix}", crc32fast::hash(stem.as_bytes()));
    format!("{}{end}", &stem[..STREAM_NAME_CHARS_MAX - end.len()])
}

impl fmt::Display for ResourceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.name)
    }
}

impl ResourceUid {
    /// Accepts exactly what `Display` prints: 16 lowercase hex digits.
    pub fn parse(text: &str) -> Option<ResourceUid> {
        u64::from_str_radix(text, 16).ok().map(ResourceUid).filter(|uid| uid.to_string() == text)
    }
}

impl fmt::Display for ResourceUid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Stores `Bytes`, which every heartbeat clones, like a `Vec<u8>`.
pub(in crate::catalog) mod as_vec {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        Vec::deserialize(deserializer).map(Bytes::from)
    }
}
