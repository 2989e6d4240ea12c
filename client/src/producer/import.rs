//! Resumes an input after a crash, and verifies that the records it skips are the ones that the stream has.
//!
//! ```text
//!  input      1  2  3  4  5  6  7  8 …      each record carries a bookmark: a checksum of the input up to there
//!  shard 0    1     3        6              a shard keeps the newest one
//!  shard 1       2     ✗  ✗                 4 and 5 were in flight at the crash
//!  next run   ·  ·  ·  hold  ▲ the checksums agree: put 4 and 5, then 7, 8 …
//! ```
//! Invariant: no record is released before the input is verified up to the highest stored number.
//!
//! Records stored without a bookmark (below feature level 7, or by an older client) can only be compared with the digest of each
//! shard's newest slice. The others are counted as unverified.

use std::fmt;
use std::ops::RangeInclusive;

use braid_proto::v1;
use braid_stream::HashRange;
use braid_stream::producer::{Bookmark, Digest, NUMBER_MAX};
use bytes::{Buf, BufMut};
use sha2::{Digest as _, Sha256};

use super::{Producer, PutRecord, RECORD_OVERHEAD_BYTES};
use crate::caller::Reason;
use crate::error::{Error, ErrorKind};
use crate::wire::{self, Unreadable};

/// An import may hold this much, or twice the producer's buffer. A crash loses no more than the buffer of the run that crashed.
const HELD_BYTES_MIN: usize = 128 << 20;

/// The checksum leaves out these headers and the producer's time: a rerun has another trace and another clock.
const TRACE_HEADERS: [&str; 2] = ["traceparent", "tracestate"];

/// Selects the records of an input that the stream lacks. See [`Producer::import`].
#[must_use = "call `push` for each record, then `finish`"]
pub struct Import {
    producer: Producer,
    history: History,
    cursor: Cursor,
    /// The position of the last record pushed.
    position: u64,
    /// Missing records that wait for the verification.
    held: Vec<PutRecord>,
    held_bytes: usize,
    skipped: u64,
    unverified: u64,
    failed: Option<Error>,
}

impl Producer {
    /// Starts or resumes the import of an input that can be read again in the same order, such as a file. Push all its records,
    /// from the first one, and put the ones that come back. An input that has only grown continues; any other change is refused
    /// before anything is stored.
    ///
    /// `input_number` tells successive inputs of one producer apart: 0 for a single file, the date for a nightly export. A higher
    /// number starts a new input and abandons the previous one, complete or not. Open a new producer for each import.
    ///
    /// A restore during the import loses records that a rerun may take for stored. To notice it, compare
    /// [`Client::cluster_id`](crate::Client::cluster_id) before the import and after the producer's close.
    ///
    /// ```no_run
    /// # use braid_client::{Client, ProducerOptions, PutRecord};
    /// # async fn run(client: Client, lines: Vec<String>) -> Result<(), Box<dyn std::error::Error>> {
    /// let producer = client.stream("events").producer(ProducerOptions::default().exactly_once("import")).await?;
    /// let mut import = producer.import(0)?;
    /// for (position, line) in (1..).zip(lines) {
    ///     for record in import.push(position, PutRecord::new("key", line))? {
    ///         producer.put(record).await?;
    ///     }
    /// }
    /// import.finish()?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidArgument`: the producer is not [`exactly_once`](crate::ProducerOptions::exactly_once), or has numbered records
    /// already. [`Reason::NumberPassed`]: it has stored an input with a higher number. [`Reason::Unsupported`]: `input_number` is
    /// not 0, and the cluster is below feature level 7.
    pub fn import(&self, input_number: u64) -> Result<Import, Error> {
        let Some(numbering) = self.numbering.as_ref().filter(|numbering| numbering.is_unused()) else {
            let message = "an import needs a newly opened producer with ProducerOptions::exactly_once";
            return Err(Error::new(ErrorKind::InvalidArgument, message));
        };
        let history = numbering.history.clone();
        let Cursor { input_number: current, base, .. } = history.cursor;
        if input_number < current {
            let message = format!("the producer has moved on to input number {current}, and this is {input_number}");
            return Err(Error::refused(Reason::NumberPassed, message));
        }
        if input_number > 0 && !history.keeps_bookmarks {
            let message = "input numbers need feature level 7: `braid cluster upgrade --finalize` raises it";
            return Err(Error::refused(Reason::Unsupported, message.into()));
        }
        let base = if input_number == current { base } else { history.newest };
        Ok(Import {
            producer: self.clone(),
            history,
            cursor: Cursor { input_number, base, checksum: 0 },
            position: 0,
            held: Vec::new(),
            held_bytes: 0,
            skipped: 0,
            unverified: 0,
            failed: None,
        })
    }
}

impl Import {
    /// Takes the input's next record, and returns the records to put now, in order and numbered. Positions start at 1 or higher,
    /// grow, and may have gaps: line numbers, for example.
    ///
    /// # Errors
    /// [`Reason::NumberPassed`]: the input differs from the stored one in data, keys, headers or positions. The headers
    /// `traceparent` and `tracestate`, and the producer's time, may differ. `InvalidArgument`: the position does not grow, or the
    /// record exceeds a limit. After an error, every call returns it again.
    pub fn push(&mut self, position: u64, record: PutRecord) -> Result<Vec<PutRecord>, Error> {
        if self.failed.is_none() {
            self.failed = self.take(position, record).err();
        }
        match &self.failed {
            Some(error) => Err(error.clone()),
            None if self.is_resuming() => Ok(Vec::new()),
            None => Ok(std::mem::take(&mut self.held)),
        }
    }

    /// Call this at the end of the input.
    ///
    /// # Errors
    /// [`Reason::NumberPassed`]: the input is shorter than the stored one, so nothing of it could be verified.
    pub fn finish(&self) -> Result<(), Error> {
        match &self.failed {
            Some(error) => Err(error.clone()),
            None if self.is_resuming() => Err(self.mismatch(&format!("ends at {}", self.position))),
            None => Ok(()),
        }
    }

    /// Whether the input has yet to reach the last stored record. Until then nothing is verified, and nothing is returned.
    pub fn is_resuming(&self) -> bool {
        self.number() < self.history.newest
    }

    /// The number of records skipped so far. They are known to be stored once [`is_resuming`](Import::is_resuming) is false.
    pub fn skipped(&self) -> u64 {
        self.skipped
    }

    /// How many of the skipped records could not be compared, because they were stored without a checksum: below feature level 7,
    /// or not by an import.
    pub fn unverified(&self) -> u64 {
        self.unverified
    }

    fn number(&self) -> u64 {
        self.cursor.base.saturating_add(self.position)
    }

    fn take(&mut self, position: u64, record: PutRecord) -> Result<(), Error> {
        let number = self.cursor.base.saturating_add(position);
        if position <= self.position || number > NUMBER_MAX {
            let message = format!("position {position} follows {}: positions must grow, below 2^63", self.position);
            return Err(Error::new(ErrorKind::InvalidArgument, message));
        }
        let mut record = record.number(number);
        self.cursor.advance(position, &record);
        let is_compared = self.is_resuming() && self.compare(number, &record)?;
        if self.is_resuming() && self.producer.has_stored(&record) {
            self.skipped += 1;
            self.unverified += u64::from(!is_compared);
        } else {
            // The next record would pass over one that the producer refuses, and a later run would skip it as stored.
            self.producer.check(&record)?;
            record.bookmark = self.history.keeps_bookmarks.then(|| Box::new(self.cursor.encode()));
            self.hold(record)?;
        }
        self.position = position;
        Ok(())
    }

    /// Checks every checksum that ends at this record or before it. Returns whether any checksum covers the record.
    fn compare(&mut self, number: u64, record: &PutRecord) -> Result<bool, Error> {
        let reached = self.number() + 1..=number;
        let mut differs = reached.contains(&self.history.bookmarked) && self.cursor != self.history.cursor;
        let mut is_covered = number <= self.history.bookmarked;
        for slice in &mut self.history.slices {
            if slice.numbers.contains(&number) && slice.range.contains(record.hash()) {
                slice.found.add(record.key.as_bytes(), record.hash(), &record.data);
                is_covered = true;
            }
            differs |= reached.contains(slice.numbers.end()) && slice.found.value() != slice.digest;
        }
        if differs { Err(self.mismatch("differs from it in data, keys, headers or order")) } else { Ok(is_covered) }
    }

    fn hold(&mut self, record: PutRecord) -> Result<(), Error> {
        if self.is_resuming() {
            self.held_bytes += record.size() + RECORD_OVERHEAD_BYTES;
        }
        let limit = HELD_BYTES_MIN.max(self.producer.budget_bytes.saturating_mul(2));
        if self.held_bytes > limit {
            return Err(self.mismatch(&format!("has over {} MiB before there that the stream lacks", limit >> 20)));
        }
        self.held.push(record);
        Ok(())
    }

    fn mismatch(&self, how: &str) -> Error {
        let stored = self.history.newest - self.cursor.base;
        let message = format!("the producer has stored other input, up to position {stored}: this input {how}");
        Error::refused(Reason::NumberPassed, message)
    }
}

impl fmt::Debug for Import {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Import").field("position", &self.position).finish_non_exhaustive()
    }
}

/// The content of a bookmark. The cluster stores it, so its encoding and its checksum never change.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
struct Cursor {
    input_number: u64,
    /// The highest record number of earlier inputs. A record's number is this plus its position.
    base: u64,
    /// A SHA-256 hash chain over the input so far, truncated at each step.
    checksum: u128,
}

impl Cursor {
    fn advance(&mut self, position: u64, record: &PutRecord) {
        let hash = Sha256::new()
            .chain_update(self.checksum.to_be_bytes())
            .chain_update(position.to_be_bytes())
            .chain_update(record.hash().0.to_be_bytes())
            .chain_update((record.key.len() as u64).to_be_bytes())
            .chain_update(&record.key)
            .chain_update(&record.data)
            .finalize();
        self.checksum = (&hash[..]).get_u128();
        for (name, value) in record.metadata().headers() {
            if !TRACE_HEADERS.iter().any(|trace| name.eq_ignore_ascii_case(trace)) {
                self.add_header(name, value);
            }
        }
    }

    /// A header is a link of its own in the chain, with the position 0, which no record has.
    fn add_header(&mut self, name: &str, value: &[u8]) {
        let hash = Sha256::new()
            .chain_update(self.checksum.to_be_bytes())
            .chain_update(0_u64.to_be_bytes())
            .chain_update((name.len() as u64).to_be_bytes())
            .chain_update(name)
            .chain_update(value)
            .finalize();
        self.checksum = (&hash[..]).get_u128();
    }

    fn encode(&self) -> Bookmark {
        let mut bookmark = Bookmark([0; Bookmark::BYTES]);
        let mut out = &mut bookmark.0[..];
        out.put_u64(self.input_number);
        out.put_u64(self.base);
        out.put_u128(self.checksum);
        bookmark
    }

    /// `None`: no import gave this bookmark to the record with this number.
    fn decode(mut bytes: &[u8], number: u64) -> Option<Cursor> {
        (bytes.len() == Bookmark::BYTES)
            .then(|| Cursor { input_number: bytes.get_u64(), base: bytes.get_u64(), checksum: bytes.get_u128() })
            .filter(|cursor| cursor.base < number)
    }
}

/// What the cluster knows about the input of a producer's earlier runs.
#[derive(Clone, Default)]
pub(super) struct History {
    keeps_bookmarks: bool,
    /// The highest stored number.
    pub(super) newest: u64,
    /// The highest number with a bookmark, and that bookmark. All zero if there is none.
    bookmarked: u64,
    cursor: Cursor,
    /// The shards' newest slices that end after `bookmarked`.
    slices: Vec<Slice>,
}

#[derive(Clone)]
struct Slice {
    numbers: RangeInclusive<u64>,
    range: HashRange,
    digest: u32,
    /// The digest of the input's records with these numbers and hash keys.
    found: Digest,
}

impl History {
    pub(super) fn from_response(opened: &v1::OpenProducerResponse) -> Result<History, Unreadable> {
        let bookmarks = opened
            .receipts
            .iter()
            .filter_map(|receipt| Some((receipt.last_number, Cursor::decode(&receipt.bookmark, receipt.last_number)?)));
        let (bookmarked, cursor) = bookmarks.max_by_key(|(number, _)| *number).unwrap_or_default();
        let slices = opened.receipts.iter().filter(|receipt| receipt.last_number > bookmarked).map(|receipt| {
            Ok(Slice {
                numbers: receipt.first_number..=receipt.last_number,
                range: wire::keys(receipt.hash_key_range.clone())?,
                digest: receipt.digest,
                found: Digest::default(),
            })
        });
        Ok(History {
            keeps_bookmarks: opened.keeps_bookmarks || bookmarked > 0,
            newest: opened.stored.iter().map(|stored| stored.number).fold(bookmarked, u64::max),
            bookmarked,
            cursor,
            slices: slices.collect::<Result<_, _>>()?,
        })
    }
}

#[cfg(all(test, feature = "testing"))]
mod tests {
    use braid_stream::HashKey;

    use super::*;
    use crate::testing::FakeCluster;
    use crate::{Client, ProducerOptions, StreamSettings};

    #[test]
    fn a_bookmark_has_golden_bytes() {
        let mut cursor = Cursor { input_number: 1, base: 2, checksum: 0 };
        cursor.advance(3, &PutRecord::new("key", "data").explicit_hash_key(HashKey(4)));
        let golden = [(1 << 64) + 2, 0x2acdbad48a460dcf34e70a78526dbbff].map(u128::to_be_bytes).concat();
        assert_eq!(cursor.encode().0[..], golden);
        assert_eq!(Cursor::decode(&golden, 5), Some(cursor));

        let metadata =
            crate::Metadata::builder().header("tenant", "acme").header("Traceparent", "00").producer_time_ms(7);
        let record = PutRecord::new("key", "data").explicit_hash_key(HashKey(4));
        cursor.checksum = 0;
        cursor.advance(3, &record.with_metadata(metadata.build().unwrap()));
        assert_eq!(cursor.checksum, 0x53cc8e2cd1e53327c8ae3548dcaed924);
    }

    /// Imports a record per letter; capitals go to the second shard. `lost`: the letters in flight at a crash.
    async fn import(client: &Client, input_number: u64, letters: &str, lost: &str) -> Result<u64, Error> {
        let producer = client.producer("s", ProducerOptions::default().exactly_once("p")).await?;
        let mut import = producer.import(input_number)?;
        for (position, letter) in (1..).zip(letters.chars()) {
            let hash = if letter.is_uppercase() { HashKey::MAX } else { HashKey::MIN };
            for record in import.push(position, PutRecord::new("k", letter.to_string()).explicit_hash_key(hash))? {
                if !lost.as_bytes().contains(&record.data[0]) {
                    producer.put(record).await?;
                }
            }
        }
        assert_eq!(import.unverified(), 0);
        import.finish().map(|()| import.skipped())
    }

    #[tokio::test]
    async fn missing_records_are_put_only_after_the_whole_input_is_verified() {
        let cluster = FakeCluster::start().await;
        let client = cluster.client().await;
        client.stream("s").create(2, StreamSettings::default()).await.unwrap();
        let stored = || cluster.records("s").iter().map(|record| char::from(record.data[0])).collect::<String>();

        assert_eq!(import(&client, 0, "aBcDEf", "DE").await.unwrap(), 0);
        for other in ["xBcDEf", "aBcXEf", "aBcDExg", "aBcDE", "xaBcDEf", "ABCDEF", ""] {
            let error = import(&client, 0, other, "").await.unwrap_err();
            assert_eq!((error.reason(), &*stored()), (Some(Reason::NumberPassed), "acfB"), "{other}");
        }
        assert_eq!(import(&client, 0, "aBcDEfg", "").await.unwrap(), 4);
        assert_eq!(stored(), "acfgBDE");

        assert_eq!(import(&client, 7, "aBc", "B").await.unwrap(), 0, "a new input may start like the last one");
        assert_eq!(import(&client, 7, "aBc", "").await.unwrap(), 2);
        assert_eq!(import(&client, 0, "aBcDEfg", "").await.unwrap_err().reason(), Some(Reason::NumberPassed));
        assert_eq!(stored(), "acfgacBDEB");
    }
}
