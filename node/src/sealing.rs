//! Seals the records of encrypted streams before they are proposed, and opens them before they are served.
//!
//! ```text
//!  cluster key (a file) ─▶ a stream's key (in the catalog, sealed) ─▶ Cipher (in memory) ─▶ records (in the log, sealed)
//!
//!  sealed record   key number u32 LE | nonce 12 bytes | sealed: key bytes u16 LE, partition key, data | tag 16 bytes
//!                  if the highest bit of `key bytes` is set, metadata bytes u16 LE and the metadata precede the partition key
//! ```
//! The cipher is AES-256-GCM-SIV (RFC 8452): should a nonce ever come twice, that only shows whether two records are equal.
//!
//! Invariant: records travel to followers, and lie on disks and in backups, only sealed. A sealed record opens only as a
//! record of its own stream and shard.
//!
//! Not here: which streams are encrypted (the catalog says so). Sizes, times and the number of records are not sealed.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};

use aes_gcm_siv::aead::AeadInOut;
use aes_gcm_siv::{Aes256GcmSiv, KeyInit, Nonce, Tag};
use braid_env::random;
use braid_probe::{Mark, reachable};
use braid_stream::catalog::{ClusterKeyName, EncryptedSecret, ResourceUid, StreamKey};
use braid_stream::ids::{ShardId, StreamId};
use braid_stream::metadata::Metadata;
use braid_stream::name::PartitionKey;
use braid_stream::record::Record;
use bytes::{Buf, Bytes};

use crate::access::ClusterKeys;

const NUMBER_BYTES: usize = 4;
const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;
/// In the length of a sealed record's key.
const HAS_METADATA: u16 = 1 << 15;

/// The keys of encrypted streams that this node has opened. Cheap to clone.
#[derive(Clone)]
pub struct Sealing(Arc<Shared>);

struct Shared {
    /// Without them, the node can neither write nor read encrypted streams.
    cluster_keys: Option<ClusterKeys>,
    ciphers: Mutex<BTreeMap<(StreamId, u32), Cipher>>,
}

/// One of a stream's keys, ready for use. Cheap to clone.
#[derive(Clone)]
pub struct Cipher {
    number: u32,
    cipher: Arc<Aes256GcmSiv>,
}

/// Why a record can't be sealed or opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SealError {
    /// This node lacks the cluster key that sealed the stream's key.
    NoClusterKey,
    /// This node's catalog does not have the stream's key yet.
    Behind,
    /// The bytes were changed.
    Forged,
}

impl fmt::Display for SealError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SealError::NoClusterKey => {
                "the stream is encrypted, and this node lacks the cluster's key: set cluster_key to the same file as on the \
                 other nodes or, after a restore, as on the old cluster"
            }
            SealError::Behind => "this node's catalog does not have the stream's key yet",
            SealError::Forged => "a sealed record does not open: its bytes were changed",
        })
    }
}

impl std::error::Error for SealError {}

impl Sealing {
    /// Without `cluster_keys`, encrypted streams can't be used.
    pub fn new(cluster_keys: Option<ClusterKeys>) -> Sealing {
        Sealing(Arc::new(Shared { cluster_keys, ciphers: Mutex::default() }))
    }

    /// Whether this node has this cluster key.
    pub fn has_cluster_key(&self, name: ClusterKeyName) -> bool {
        self.0.cluster_keys.as_ref().is_some_and(|keys| keys.has(name))
    }

    /// The names of this node's cluster keys, in the order of its file.
    pub fn cluster_key_names(&self) -> Vec<ClusterKeyName> {
        self.0.cluster_keys.as_ref().map(ClusterKeys::names).unwrap_or_default()
    }

    /// Makes a key for a stream. Returns it sealed with the [current](ClusterKeys::current) cluster key.
    pub fn new_key(
        &self,
        stream: StreamId,
        active: Option<ClusterKeyName>,
    ) -> Result<(Vec<u8>, ClusterKeyName), SealError> {
        let sealed_with = self.0.cluster_keys.as_ref().ok_or(SealError::NoClusterKey)?.current(active);
        let mut key = [0; 32];
        random::fill(&mut key);
        Ok((seal(&self.wrapping_cipher(sealed_with)?, &of_stream(stream), Vec::new(), &[&key]), sealed_with))
    }

    /// The same key of a stream, sealed with the cluster key `to`.
    pub fn rewrap(&self, stream: StreamId, key: &StreamKey, to: ClusterKeyName) -> Result<Vec<u8>, SealError> {
        let plain = self.unwrap_key(stream, key)?;
        Ok(seal(&self.wrapping_cipher(to)?, &of_stream(stream), Vec::new(), &[&plain]))
    }

    fn unwrap_key(&self, stream: StreamId, key: &StreamKey) -> Result<Vec<u8>, SealError> {
        open(&self.wrapping_cipher(key.sealed_with)?, &of_stream(stream), &key.sealed).ok_or(SealError::Forged)
    }

    fn wrapping_cipher(&self, cluster_key: ClusterKeyName) -> Result<Aes256GcmSiv, SealError> {
        let key = self.0.cluster_keys.as_ref().and_then(|keys| keys.stream_key(cluster_key));
        Ok(Aes256GcmSiv::new(&key.ok_or(SealError::NoClusterKey)?.into()))
    }

    /// A stream's key with this number. `look` finds it in the catalog.
    pub fn cipher(
        &self,
        stream: StreamId,
        number: u32,
        look: impl FnOnce() -> Option<StreamKey>,
    ) -> Result<Cipher, SealError> {
        let mut ciphers = self.0.ciphers.lock().expect("no panic while locked");
        if let Some(known) = ciphers.get(&(stream, number)) {
            return Ok(known.clone());
        }
        let key = self.unwrap_key(stream, &look().ok_or(SealError::Behind)?)?;
        let cipher = Aes256GcmSiv::new_from_slice(&key).map_err(|_| SealError::Forged)?;
        let cipher = Cipher { number, cipher: Arc::new(cipher) };
        ciphers.insert((stream, number), cipher.clone());
        Ok(cipher)
    }

    /// Opens a sealed record of `shard`. `look` finds the stream's key with a given number in the catalog.
    pub fn open(
        &self,
        shard: ShardId,
        sealed: &Bytes,
        look: impl FnOnce(u32) -> Option<StreamKey>,
    ) -> Result<Record, SealError> {
        let (number, rest) = sealed.split_first_chunk::<NUMBER_BYTES>().ok_or(SealError::Forged)?;
        let number = u32::from_le_bytes(*number);
        let cipher = self.cipher(shard.stream, number, || look(number))?;
        reachable!(Mark::RecordOpened);
        cipher.open(shard, rest).ok_or(SealError::Forged)
    }

    /// Encrypts a resource's secret with the current cluster key. `None`: this node lacks it.
    pub fn encrypt_secret(
        &self,
        uid: ResourceUid,
        name: &str,
        value: &str,
        active: Option<ClusterKeyName>,
    ) -> Option<EncryptedSecret> {
        let cluster_key = self.0.cluster_keys.as_ref()?.current(active);
        let ciphertext =
            seal(&self.secrets_cipher(cluster_key)?, &of_secret(uid, name), Vec::new(), &[value.as_bytes()]);
        Some(EncryptedSecret { ciphertext, cluster_key })
    }

    /// `None`: this node lacks the cluster key, or it is not this secret of this resource.
    pub fn decrypt_secret(&self, uid: ResourceUid, name: &str, secret: &EncryptedSecret) -> Option<String> {
        let value = open(&self.secrets_cipher(secret.cluster_key)?, &of_secret(uid, name), &secret.ciphertext)?;
        String::from_utf8(value).ok()
    }

    /// Encrypts the key of a devices' CA for a table, with the current cluster key. `None`: this node lacks it.
    ///
    /// The nonce is fixed, which this cipher allows: the retry of a transaction must have the same writes as its first attempt.
    pub fn encrypt_ca_key(&self, table: &str, key: &str, active: Option<ClusterKeyName>) -> Option<EncryptedSecret> {
        let cluster_key = self.0.cluster_keys.as_ref()?.current(active);
        let cipher = self.secrets_cipher(cluster_key)?;
        let ciphertext = seal_with([0; NONCE_BYTES], &cipher, &of_ca_key(table), Vec::new(), &[key.as_bytes()]);
        Some(EncryptedSecret { ciphertext, cluster_key })
    }

    /// `None`: this node lacks the cluster key, or it was encrypted for another table.
    pub fn decrypt_ca_key(&self, table: &str, secret: &EncryptedSecret) -> Option<String> {
        String::from_utf8(open(&self.secrets_cipher(secret.cluster_key)?, &of_ca_key(table), &secret.ciphertext)?).ok()
    }

    fn secrets_cipher(&self, cluster_key: ClusterKeyName) -> Option<Aes256GcmSiv> {
        Some(Aes256GcmSiv::new(&self.0.cluster_keys.as_ref()?.secrets_key(cluster_key)?.into()))
    }

    /// Forgets the keys of streams that no longer exist.
    pub fn retain(&self, exists: impl Fn(StreamId) -> bool) {
        self.0.ciphers.lock().expect("no panic while locked").retain(|(stream, _), _| exists(*stream));
    }
}

impl Cipher {
    /// Seals a record of `shard`.
    pub fn seal(&self, shard: ShardId, record: &Record) -> Bytes {
        let key = record.partition_key.as_bytes();
        let length = u16::try_from(key.len()).expect("a partition key has at most 1,024 bytes");
        let start = self.number.to_le_bytes().to_vec();
        let metadata = record.metadata.as_bytes();
        if metadata.is_empty() {
            return seal(&self.cipher, &of_shard(shard), start, &[&length.to_le_bytes(), key, &record.data]).into();
        }
        let metadata_length = u16::try_from(metadata.len()).expect("metadata is within its limit");
        let lengths = [length | HAS_METADATA, metadata_length].map(u16::to_le_bytes);
        seal(&self.cipher, &of_shard(shard), start, &[lengths.as_flattened(), metadata, key, &record.data]).into()
    }

    fn open(&self, shard: ShardId, sealed: &[u8]) -> Option<Record> {
        let mut rest = Bytes::from(open(&self.cipher, &of_shard(shard), sealed)?);
        let take =
            |rest: &mut Bytes, bytes: u16| (usize::from(bytes) <= rest.len()).then(|| rest.split_to(bytes.into()));
        let length = rest.try_get_u16_le().ok()?;
        let metadata_length = if length & HAS_METADATA == 0 { 0 } else { rest.try_get_u16_le().ok()? };
        let metadata = Metadata::parse(take(&mut rest, metadata_length)?).ok()?;
        let partition_key = PartitionKey::new(take(&mut rest, length & !HAS_METADATA)?).ok()?;
        Some(Record { partition_key, explicit_hash: None, data: rest, metadata })
    }
}

/// The number of the stream's key that encrypted this record.
pub fn key_number(sealed: &[u8]) -> Option<u32> {
    sealed.first_chunk().copied().map(u32::from_le_bytes)
}

/// Appends nonce, sealed parts and tag to `out`.
fn seal(cipher: &Aes256GcmSiv, about: &[u8], out: Vec<u8>, parts: &[&[u8]]) -> Vec<u8> {
    let mut nonce = [0; NONCE_BYTES];
    random::fill(&mut nonce);
    seal_with(nonce, cipher, about, out, parts)
}

fn seal_with(
    nonce: [u8; NONCE_BYTES],
    cipher: &Aes256GcmSiv,
    about: &[u8],
    mut out: Vec<u8>,
    parts: &[&[u8]],
) -> Vec<u8> {
    let start = out.len() + NONCE_BYTES;
    out.reserve_exact(NONCE_BYTES + parts.iter().map(|it| it.len()).sum::<usize>() + TAG_BYTES);
    out.extend(nonce);
    parts.iter().for_each(|part| out.extend_from_slice(part));
    let tag = cipher.encrypt_inout_detached(&Nonce::from(nonce), about, (&mut out[start..]).into());
    out.extend(tag.expect("a record is far below 64 GiB"));
    out
}

fn open(cipher: &Aes256GcmSiv, about: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
    let (nonce, rest) = sealed.split_first_chunk::<NONCE_BYTES>()?;
    let (body, tag) = rest.split_last_chunk::<TAG_BYTES>()?;
    let mut body = body.to_vec();
    let opened = cipher.decrypt_inout_detached(&Nonce::from(*nonce), about, (&mut body[..]).into(), &Tag::from(*tag));
    opened.ok().map(|()| body)
}

/// What a stream's sealed key is about. A sealed key or record of another kind does not open as this one.
fn of_stream(stream: StreamId) -> Vec<u8> {
    [&b"stream key"[..], &stream.0.to_le_bytes()].concat()
}

fn of_secret(uid: ResourceUid, name: &str) -> Vec<u8> {
    [&b"secret"[..], &uid.0.to_le_bytes(), name.as_bytes()].concat()
}

fn of_ca_key(table: &str) -> Vec<u8> {
    [b"devices' CA ", table.as_bytes()].concat()
}

fn of_shard(shard: ShardId) -> Vec<u8> {
    [&b"record"[..], &shard.stream.0.to_le_bytes(), &shard.index.to_le_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId { stream: StreamId(7), index: 1 };

    fn record(data: &'static [u8]) -> Record {
        Record::new(PartitionKey::parse("käse").unwrap(), data)
    }

    /// A stream's key as the catalog has it, and the node's cluster keys.
    fn made() -> (Sealing, StreamKey) {
        let sealing = Sealing::new(Some(ClusterKeys::parse(&ClusterKeys::create()).unwrap()));
        let (sealed, sealed_with) = sealing.new_key(SHARD.stream, None).unwrap();
        (sealing, StreamKey { sealed, sealed_with, at_ms: 0 })
    }

    #[test]
    fn a_sealed_record_opens_at_its_own_shard_only() {
        let (sealing, key) = made();
        let cipher = sealing.cipher(SHARD.stream, 3, || Some(key.clone())).unwrap();
        for data in [&b"a secret"[..], b""] {
            let sealed = cipher.seal(SHARD, &record(data));
            assert!(!sealed.windows(4).any(|it| it == b"secr" || it == b"se\0\0"), "{sealed:?}");
            assert_ne!(sealed, cipher.seal(SHARD, &record(data)), "the same record twice looks different");
            assert_eq!(sealing.open(SHARD, &sealed, |_| None), Ok(record(data)));
            let other = ShardId { index: 2, ..SHARD };
            assert_eq!(sealing.open(other, &sealed, |_| None), Err(SealError::Forged));
            for at in NUMBER_BYTES..sealed.len() {
                let mut changed = sealed.to_vec();
                changed[at] ^= 1;
                assert_eq!(sealing.open(SHARD, &changed.into(), |_| None), Err(SealError::Forged), "byte {at}");
            }
            for length in 0..sealed.len() {
                assert!(sealing.open(SHARD, &sealed.slice(..length), |_| None).is_err(), "{length} bytes");
            }
        }
    }

    #[test]
    fn a_key_needs_the_cluster_key_that_sealed_it() {
        let (sealing, key) = made();
        let sealed = sealing.cipher(SHARD.stream, 0, || Some(key.clone())).unwrap().seal(SHARD, &record(b"x"));
        let look = |_| Some(key.clone());
        assert_eq!(Sealing::new(None).open(SHARD, &sealed, look), Err(SealError::NoClusterKey));
        assert_eq!(made().0.open(SHARD, &sealed, look), Err(SealError::NoClusterKey));
        assert_eq!(Sealing::new(None).new_key(SHARD.stream, None), Err(SealError::NoClusterKey));
        let elsewhere = sealing.cipher(StreamId(8), 0, || Some(key.clone()));
        assert_eq!(elsewhere.err(), Some(SealError::Forged), "it is another stream's key");
        sealing.retain(|_| false);
        assert_eq!(sealing.open(SHARD, &sealed, |_| None), Err(SealError::Behind));
    }
}
