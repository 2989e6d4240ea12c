//! A record to put, and what the application gets back for it: an [`Ack`], or a [`PutFailed`] with the record inside.
//!
//! Not here: what makes a put fail (`verdict.rs`).

use std::error::Error as StdError;
use std::fmt;
use std::sync::OnceLock;

use braid_proto::v1;
use braid_stream::md5_lanes::Hashes;
use braid_stream::metadata::{Metadata, MetadataRef};
use braid_stream::name::PartitionKey;
use braid_stream::producer::Bookmark;
use braid_stream::slice::RecordView;
use braid_stream::{HashKey, SequenceNumber};
use bytes::Bytes;

use crate::admin::shards::ShardId;
use crate::aggregate::{self, Part};
use crate::caller::Reason;
use crate::error::{Error, ErrorKind};
use crate::wire;

/// A record to put. Cheap to clone: clones share the data.
///
/// ```
/// use braid_client::PutRecord;
///
/// let record = PutRecord::new("user-7", "hello");
/// assert_eq!((record.partition_key(), &record.data()[..]), ("user-7", &b"hello"[..]));
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PutRecord {
    pub(super) key: String,
    pub(super) data: Bytes,
    pub(super) explicit: Option<HashKey>,
    key_hash: LazyHash,
    /// `None`: the producer gives it one, if it numbers its records.
    pub(super) number: Option<u64>,
    /// Set by an import. Boxed, because most records have none.
    pub(super) bookmark: Option<Box<Bookmark>>,
    /// Never empty. Boxed for the same reason.
    metadata: Option<Box<Metadata>>,
}

/// The partition key's hash. It is computed late, because many keys together take a fraction of the time. It follows from the key,
/// so it is neither compared nor printed.
#[derive(Clone, Eq, Default)]
struct LazyHash(OnceLock<HashKey>);

impl PartialEq for LazyHash {
    fn eq(&self, _: &LazyHash) -> bool {
        true
    }
}

impl fmt::Debug for LazyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

impl PutRecord {
    /// A record of 0 or more bytes. Records with the same partition key, of 1 to 256 characters, stay in order.
    pub fn new(partition_key: impl Into<String>, data: impl Into<Bytes>) -> PutRecord {
        let (key, key_hash) = (partition_key.into(), LazyHash::default());
        PutRecord { key, data: data.into(), explicit: None, key_hash, number: None, bookmark: None, metadata: None }
    }

    /// Sets the record's number, at least 1, for a producer with [`exactly_once`](crate::ProducerOptions::exactly_once): its
    /// position in the source that the program reads, for example. The numbers of each partition key must grow. Either all
    /// records of a producer have a number from the program, or none.
    ///
    /// If such a record is not stored, the producer closes, because a higher number would pass it over for good. Open the
    /// producer again, and continue after what it [has stored](crate::Producer::has_stored).
    pub fn number(mut self, number: u64) -> PutRecord {
        self.number = Some(number);
        self
    }

    /// Selects the shard by this hash key, and not by the partition key's hash. `None` changes nothing.
    pub fn explicit_hash_key(mut self, hash_key: impl Into<Option<HashKey>>) -> PutRecord {
        self.explicit = hash_key.into().or(self.explicit);
        self
    }

    /// Sets its headers and its producer's time. They count towards its size, and need a stream that
    /// [takes them](crate::StreamDescription::takes_metadata).
    ///
    /// ```
    /// use braid_client::{Metadata, PutRecord};
    ///
    /// let metadata = Metadata::builder().header("content-type", "text/plain").producer_time_ms(1_700_000_000_000).build()?;
    /// let record = PutRecord::new("user-7", "hello").with_metadata(metadata);
    /// assert_eq!(record.metadata().header("content-type"), Some(&b"text/plain"[..]));
    /// # Ok::<(), braid_client::MetadataError>(())
    /// ```
    pub fn with_metadata(mut self, metadata: Metadata) -> PutRecord {
        self.metadata = (!metadata.is_empty()).then(|| Box::new(metadata));
        self
    }

    /// Its headers and its producer's time.
    #[inline]
    pub fn metadata(&self) -> MetadataRef<'_> {
        self.metadata.as_deref().map(Metadata::view).unwrap_or_default()
    }

    /// Fails if the record has metadata that can't be stored. A node before version 0.3.0 would drop it, and acknowledge the record.
    pub(super) fn check_metadata(&self, takes_metadata: bool) -> Result<(), Error> {
        let Some(metadata) = &self.metadata else { return Ok(()) };
        if !takes_metadata {
            let message = "headers and the producer's time need feature level 21: upgrade all nodes, run \
                           `braid cluster upgrade --finalize`, and start the producer again";
            return Err(Error::refused(Reason::Unsupported, message.to_owned()));
        }
        metadata.check_data(&self.data).map_err(|why| Error::new(ErrorKind::InvalidArgument, why.to_string()))
    }

    /// Its partition key.
    pub fn partition_key(&self) -> &str {
        &self.key
    }

    /// Its data.
    pub fn data(&self) -> &Bytes {
        &self.data
    }

    /// For workers: the records in a KPL aggregate, each with only its own keys and data. `None` if this is no aggregate, an empty
    /// one, or one with a key that a stream would refuse.
    #[doc(hidden)]
    pub fn unpack(&self) -> Option<Vec<PutRecord>> {
        let parts = aggregate::unpack(&self.data).filter(|parts| !parts.is_empty())?;
        parts.into_iter().map(PutRecord::from_part).collect()
    }

    fn from_part(part: Part) -> Option<PutRecord> {
        PartitionKey::check_text(&part.partition_key).ok()?;
        let explicit = part.explicit_hash_key.as_deref().map(HashKey::parse).transpose().ok()?;
        // Readers unpack only once, so a part that looks like an aggregate stays wrapped.
        let is_nested = aggregate::unpack(&part.data).is_some();
        let data = if is_nested { aggregate::pack(std::slice::from_ref(&part)) } else { part.data };
        Some(PutRecord::new(part.partition_key, data).explicit_hash_key(explicit))
    }

    /// The record for a PutRecords call without numbers.
    pub(super) fn entry(&self) -> v1::PutRecordsRequestEntry {
        v1::PutRecordsRequestEntry {
            data: self.data.clone(),
            partition_key: self.key.clone(),
            explicit_hash_key: self.explicit.map_or_else(String::new, |it| it.to_string()),
            metadata: wire::to_metadata(self.metadata()),
            ..Default::default()
        }
    }

    /// The record for a slice.
    pub(super) fn view(&self) -> RecordView<'_> {
        RecordView {
            partition_key: &self.key,
            explicit_hash: self.explicit,
            data: &self.data,
            metadata: self.metadata(),
        }
    }

    /// Decides its shard.
    pub(crate) fn hash(&self) -> HashKey {
        self.explicit.unwrap_or_else(|| *self.key_hash.0.get_or_init(|| HashKey::of_partition_key(&self.key)))
    }

    /// The [`hash`](PutRecord::hash) of each record.
    pub(super) fn hashes(records: &[PutRecord]) -> Vec<HashKey> {
        let mut hashes = Hashes::with_capacity(records.len());
        for record in records {
            match record.explicit.or_else(|| record.key_hash.0.get().copied()) {
                Some(hash) => hashes.push_explicit(hash),
                None => hashes.push_key(record.key.as_bytes()),
            }
        }
        hashes.finish()
    }

    /// Keeps its entry of [`PutRecord::hashes`].
    pub(super) fn remember_hash(&self, hash: HashKey) {
        if self.explicit.is_none() {
            self.key_hash.0.get_or_init(|| hash);
        }
    }

    /// The bytes that count towards limits: partition key, data and metadata.
    pub(super) fn size(&self) -> usize {
        self.key.len() + self.data.len() + self.metadata().as_bytes().len()
    }
}

/// The acknowledgement of a record: it is on disk in two zones.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Ack {
    /// The shard that the record is in.
    pub shard: ShardId,
    /// Its sequence number, which contains its offset in the shard.
    pub sequence_number: SequenceNumber,
}

impl Ack {
    /// That of a later record in the same slice.
    pub(super) fn advance(mut self, records: usize) -> Ack {
        self.sequence_number.offset = self.sequence_number.offset.advance(records as u64);
        self
    }
}

/// A put without an acknowledgement: why, and the record itself.
///
/// If it is [`certainly_not_done`](PutFailed::certainly_not_done), the record was *refused*: it is not in the stream and
/// never will be, so another put can't duplicate it. Otherwise the outcome is *unknown*: the record may be in the
/// stream, or may still get there.
#[derive(Clone, Debug)]
pub struct PutFailed(Box<Failed>);

#[derive(Clone, Debug)]
struct Failed {
    error: Error,
    record: Option<PutRecord>,
}

impl PutFailed {
    pub(super) fn new(record: PutRecord, error: Error) -> PutFailed {
        PutFailed(Box::new(Failed { error, record: Some(record) }))
    }

    /// The producer's task has ended without an outcome, and has lost the record.
    pub(super) fn lost(error: Error) -> PutFailed {
        assert!(!error.certainly_not_done(), "nobody knows what became of it");
        PutFailed(Box::new(Failed { error, record: None }))
    }

    /// Whether the application has numbered the record.
    pub(super) fn is_numbered(&self) -> bool {
        self.0.record.as_ref().is_some_and(|record| record.number.is_some())
    }

    /// Why it failed. For a record whose delivery timeout ended, this is the last cause: `Throttled` at a busy shard.
    pub fn error(&self) -> &Error {
        &self.0.error
    }

    /// Whether the record is not in the stream and never will be.
    pub fn certainly_not_done(&self) -> bool {
        self.0.error.certainly_not_done()
    }

    /// Returns the record, for another attempt. `None` only if the outcome is unknown because the producer's runtime was
    /// shut down.
    pub fn into_record(self) -> Option<PutRecord> {
        self.0.record
    }
}

impl fmt::Display for PutFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.error.fmt(f)
    }
}

impl StdError for PutFailed {
    /// What the network or a node reported.
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.0.error.source()
    }
}

impl From<PutFailed> for Error {
    fn from(failed: PutFailed) -> Error {
        failed.0.error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_aggregate_is_unpacked_only_if_a_stream_takes_all_its_keys() {
        let part = |key: &str, hash_key: Option<&str>| Part {
            partition_key: key.to_owned(),
            explicit_hash_key: hash_key.map(str::to_owned),
            data: "x".into(),
        };
        let unpacked = |parts: &[Part]| PutRecord::new("a", aggregate::pack(parts)).unpack();
        let expected = vec![PutRecord::new("b", "x"), PutRecord::new("c", "x").explicit_hash_key(HashKey(7))];
        assert_eq!(unpacked(&[part("b", None), part("c", Some("7"))]), Some(expected));
        assert_eq!(unpacked(&[part("b", None), part("", None)]), None);
        assert_eq!(unpacked(&[part("b", Some("seven"))]), None);
        assert_eq!(unpacked(&[]), None);

        let nested = [Part { data: aggregate::pack(&[part("c", None)]), ..part("b", None) }];
        assert_eq!(unpacked(&nested), Some(vec![PutRecord::new("b", aggregate::pack(&nested))]));
    }

    #[test]
    fn a_record_is_the_same_whenever_its_key_is_hashed() {
        let explicit = |nth: u128| nth.is_multiple_of(7).then_some(HashKey(nth));
        let new =
            || Vec::from_iter((0..40).map(|nth| PutRecord::new(nth.to_string(), "").explicit_hash_key(explicit(nth))));
        let expected = Vec::from_iter(new().iter().map(|record| record.view().hash_key()));
        let records = new();
        assert_eq!((records[3].hash(), records[7].hash()), (expected[3], HashKey(7)));
        assert_eq!(PutRecord::hashes(&records), expected);
        assert_eq!(records, new());
        assert_eq!(records[3].clone().explicit_hash_key(HashKey(1)).explicit_hash_key(None).hash(), HashKey(1));
    }
}
