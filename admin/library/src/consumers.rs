//! Who reads a stream, and what each reader has not read yet. The shards' leaders measure; this adds up.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_client::{Reader, ReaderLag, RegisteredConsumer, StreamContents};

/// What a consumer has not read yet, in one shard or in all of them.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Lag {
    pub reader: Reader,
    /// Number of shards that it reads.
    pub shards: usize,
    /// Time since it last read; `None` if no shard's leader has seen it.
    pub silent: Option<Duration>,
    /// The age of the oldest unread record.
    pub behind: Duration,
    pub unread_records: u64,
    pub unread_bytes: u64,
    /// When retention removes the oldest unread record.
    pub lost_in: Option<Duration>,
    /// Records that retention removed before it read them.
    pub lost_records: u64,
}

impl Lag {
    fn none(reader: Reader) -> Lag {
        Lag {
            reader,
            shards: 0,
            silent: None,
            behind: Duration::ZERO,
            unread_records: 0,
            unread_bytes: 0,
            lost_in: None,
            lost_records: 0,
        }
    }

    /// Adds what it has not read in another shard. It is as far behind as in its slowest shard.
    fn add(&mut self, of_shard: &ReaderLag) {
        let sooner = |a: Option<Duration>, b: Option<Duration>| a.into_iter().chain(b).min();
        self.shards += 1;
        self.silent = sooner(self.silent, Some(of_shard.silent));
        self.behind = self.behind.max(of_shard.behind);
        self.unread_records += of_shard.unread_records;
        self.unread_bytes += of_shard.unread_bytes;
        self.lost_in = sooner(self.lost_in, of_shard.lost_in);
        self.lost_records += of_shard.lost_records;
    }

    /// `None` for programs that give no name.
    pub fn name(&self) -> Option<&str> {
        match &self.reader {
            Reader::Consumer(name) | Reader::Client(name) | Reader::Other(name) => Some(name),
            _ => None,
        }
    }

    /// As in JSON.
    pub fn kind(&self) -> &'static str {
        match &self.reader {
            Reader::Consumer(_) => "registered",
            Reader::Client(_) => "program",
            Reader::Unnamed => "unnamed",
            _ => "unknown",
        }
    }
}

/// Its lag in one shard.
impl From<&ReaderLag> for Lag {
    fn from(in_shard: &ReaderLag) -> Lag {
        let mut lag = Lag::none(in_shard.reader.clone());
        lag.add(in_shard);
        lag
    }
}

/// One entry for each consumer, with all its shards. Registered consumers that nobody has seen are included.
pub fn lags(contents: Option<&StreamContents>, registered: &[RegisteredConsumer]) -> Vec<Lag> {
    let seen = registered.iter().map(|consumer| Reader::Consumer(consumer.name.clone()));
    let mut all: BTreeMap<Reader, Lag> = seen.map(|reader| (reader.clone(), Lag::none(reader))).collect();
    for lag in contents.into_iter().flat_map(|contents| &contents.shards).flat_map(|shard| &shard.readers) {
        all.entry(lag.reader.clone()).or_insert_with(|| Lag::none(lag.reader.clone())).add(lag);
    }
    all.into_values().collect()
}
