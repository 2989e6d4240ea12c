//! Metrics per shard: counted by the shard's leader, removed with the stream.
//!
//! Invariant: a shard has an entry from its first use on this node until its stream is dropped. A handle taken before
//! that still works, but its counts are no longer shown. A shard without traffic has no lines on the page but those of its readers,
//! of which each has two. Cost: 88
//! bytes of counters and about 100 bytes of table per shard, 2 MiB for 10,000 shards, and 50 bytes for each reader; the page for
//! 10,000 busy shards has about 7 MiB, and 3 MiB more for each reader of all of them.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, RwLock};

use braid_stream::ids::{NodeId, ShardId};

use super::heading;

/// One shard's counters. The code that serves the shard keeps the handle.
#[derive(Debug, Default)]
pub struct ShardSeries {
    incoming_bytes: AtomicU64,
    incoming_records: AtomicU64,
    outgoing_bytes: AtomicU64,
    outgoing_records: AtomicU64,
    throttled_records: AtomicU64,
    throttled_reads: AtomicU64,
    iterator_age_ms: AtomicU64,
    readers: Mutex<Vec<Unread>>,
}

/// What a reader has not read yet of a shard.
#[derive(Debug)]
pub struct Unread {
    /// Whether it is a registered consumer.
    pub registered: bool,
    /// Empty for those without a name, which count as one.
    pub name: String,
    pub records: u64,
    /// Since the oldest of them arrived.
    pub age_ms: u64,
}

impl ShardSeries {
    /// Counts appended records, and the bytes of their data and keys.
    pub fn incoming(&self, records: u64, bytes: u64) {
        self.incoming_records.fetch_add(records, Relaxed);
        self.incoming_bytes.fetch_add(bytes, Relaxed);
    }

    /// Counts records read, and the bytes of their data and keys.
    pub fn outgoing(&self, records: u64, bytes: u64) {
        self.outgoing_records.fetch_add(records, Relaxed);
        self.outgoing_bytes.fetch_add(bytes, Relaxed);
    }

    /// Sets what the shard's readers have not read yet. Those without a name have no lines of their own.
    pub fn set_readers(&self, mut readers: Vec<Unread>) {
        let slowest = readers.iter().map(|it| it.age_ms).max();
        self.iterator_age_ms.store(slowest.unwrap_or(0), Relaxed);
        readers.retain(|it| !it.name.is_empty());
        readers.shrink_to_fit();
        *self.readers.lock().expect("no panic while locked") = readers;
    }

    /// Counts records refused by the shard's write limits.
    pub fn throttled_records(&self, records: u64) {
        self.throttled_records.fetch_add(records, Relaxed);
    }

    /// Counts a read refused by the shard's read limits.
    pub fn throttled_read(&self) {
        self.throttled_reads.fetch_add(1, Relaxed);
    }

    fn busy(&self) -> bool {
        SERIES.iter().any(|series| (series.value)(self) > 0)
    }

    /// Calls `show` with each reader's further labels and what it has not read.
    fn each_reader(&self, mut show: impl FnMut(&str, &Unread)) {
        for it in self.readers.lock().expect("no panic while locked").iter() {
            let kind = if it.registered { "registered" } else { "program" };
            // Programs choose any name. The format has only these escapes.
            let name = it.name.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n");
            show(&format!("reader=\"{name}\",kind=\"{kind}\""), it);
        }
    }
}

struct Series {
    name: &'static str,
    kind: &'static str,
    text: &'static str,
    value: fn(&ShardSeries) -> u64,
}

const SERIES: &[Series] = &[
    Series {
        name: "braid_shard_incoming_bytes_total",
        kind: "counter",
        text: "Data and partition keys of records appended.",
        value: |it| it.incoming_bytes.load(Relaxed),
    },
    Series {
        name: "braid_shard_incoming_records_total",
        kind: "counter",
        text: "Records appended.",
        value: |it| it.incoming_records.load(Relaxed),
    },
    Series {
        name: "braid_shard_outgoing_bytes_total",
        kind: "counter",
        text: "Data and partition keys of records read.",
        value: |it| it.outgoing_bytes.load(Relaxed),
    },
    Series {
        name: "braid_shard_outgoing_records_total",
        kind: "counter",
        text: "Records read.",
        value: |it| it.outgoing_records.load(Relaxed),
    },
    Series {
        name: "braid_shard_throttled_records_total",
        kind: "counter",
        text: "Records refused by the shard's write limits.",
        value: |it| it.throttled_records.load(Relaxed),
    },
    Series {
        name: "braid_shard_throttled_reads_total",
        kind: "counter",
        text: "Reads refused by the shard's read limits.",
        value: |it| it.throttled_reads.load(Relaxed),
    },
    Series {
        name: "braid_shard_iterator_age_ms",
        kind: "gauge",
        text: "How long the slowest reader has left a record unread, in milliseconds; it grows when the reader is gone.",
        value: |it| it.iterator_age_ms.load(Relaxed),
    },
];

/// Gauges with a line for each reader: name, meaning, value.
type ReaderSeries = (&'static str, &'static str, fn(&Unread) -> u64);

const READER_SERIES: &[ReaderSeries] = &[
    (
        "braid_reader_unread_records",
        "Records of a shard that a consumer, a consumer group or another program with a name has not read yet.",
        |it| it.records,
    ),
    ("braid_reader_age_ms", "How long the oldest of these has waited, in milliseconds.", |it| it.age_ms),
];

/// The name, the kind and the meaning of each series.
#[cfg(test)]
pub(super) fn described() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    let readers = READER_SERIES.iter().map(|(name, text, _)| (*name, "gauge", *text));
    let resources = super::resources::GAUGES.iter().map(|(name, text, _)| (*name, "gauge", *text));
    let budgets = super::tables::GAUGES.iter().map(|(name, text, _)| (*name, "gauge", *text));
    SERIES.iter().map(|it| (it.name, it.kind, it.text)).chain(readers).chain(resources).chain(budgets)
}

struct Entry {
    stream: Box<str>,
    series: Arc<ShardSeries>,
}

/// The shards used on this node.
#[derive(Default)]
pub struct ShardTable(RwLock<BTreeMap<ShardId, Entry>>);

impl ShardTable {
    /// The shard's counters, created on first use. `stream` is the name of its stream.
    pub fn get(&self, shard: ShardId, stream: &str) -> Arc<ShardSeries> {
        if let Some(entry) = self.0.read().expect("no panic while locked").get(&shard) {
            return entry.series.clone();
        }
        let mut table = self.0.write().expect("no panic while locked");
        let entry = table.entry(shard).or_insert_with(|| Entry { stream: stream.into(), series: Arc::default() });
        entry.series.clone()
    }

    /// This node has no replica of the shard any more.
    pub fn forget_readers(&self, shard: ShardId) {
        if let Some(entry) = self.0.read().expect("no panic while locked").get(&shard) {
            entry.series.set_readers(Vec::new());
        }
    }

    /// Removes every shard for which `alive` returns false.
    pub fn retain(&self, alive: impl Fn(ShardId) -> bool) {
        self.0.write().expect("no panic while locked").retain(|shard, _| alive(*shard));
    }

    /// Adds the lines of every shard with traffic to `page`, and those of all readers.
    pub(super) fn render(&self, node: NodeId, page: &mut String) {
        let table = self.0.read().expect("no panic while locked");
        for (name, text, value) in READER_SERIES {
            let mut introduced = false;
            for (shard, entry) in table.iter() {
                let (stream, shard) = (&entry.stream, shard.name());
                entry.series.each_reader(|reader, unread| {
                    if !std::mem::replace(&mut introduced, true) {
                        heading(page, name, "gauge", text);
                    }
                    let labels = format!("node=\"{node}\",stream=\"{stream}\",shard=\"{shard}\",{reader}");
                    let _ = writeln!(page, "{name}{{{labels}}} {}", value(unread));
                });
            }
        }
        let busy: Vec<_> = table.iter().filter(|(_, entry)| entry.series.busy()).collect();
        if busy.is_empty() {
            return;
        }
        for series in SERIES {
            heading(page, series.name, series.kind, series.text);
            for (shard, entry) in &busy {
                // Stream names consist of [a-zA-Z0-9_.-], so there is nothing to escape.
                let _ = writeln!(
                    page,
                    "{}{{node=\"{node}\",stream=\"{}\",shard=\"{}\"}} {}",
                    series.name,
                    entry.stream,
                    shard.name(),
                    (series.value)(&entry.series)
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use braid_stream::ids::StreamId;

    fn shard(stream: u32, index: u32) -> ShardId {
        ShardId { stream: StreamId(stream), index }
    }

    fn page(table: &ShardTable) -> String {
        let mut page = String::new();
        table.render(NodeId(3), &mut page);
        page
    }

    #[test]
    fn counts_are_shared_between_handles_and_shown_once_there_are_any() {
        let table = ShardTable::default();
        table.get(shard(1, 0), "orders").incoming(2, 100);
        table.get(shard(1, 0), "orders").incoming(1, 10);
        table.get(shard(1, 1), "orders");
        let text = page(&table);
        let labels = "{node=\"3\",stream=\"orders\",shard=\"shardId-000000000000\"}";
        assert!(text.contains(&format!("braid_shard_incoming_records_total{labels} 3\n")), "{text}");
        assert!(text.contains(&format!("braid_shard_incoming_bytes_total{labels} 110\n")), "{text}");
        assert!(!text.contains("shardId-000000000001"), "{text}");
    }

    #[test]
    fn each_reader_with_a_name_is_shown_until_it_is_gone() {
        let table = ShardTable::default();
        let unread = |name: &str, age_ms| Unread { registered: false, name: name.into(), records: age_ms / 10, age_ms };
        let series = table.get(shard(1, 0), "orders");
        series.set_readers(vec![unread("b\"ü\\\n'", 0), unread("fraud", 70), unread("", 90)]);
        let text = page(&table);
        let labels = "{node=\"3\",stream=\"orders\",shard=\"shardId-000000000000\"";
        for line in [
            format!("braid_reader_unread_records{labels},reader=\"fraud\",kind=\"program\"}} 7\n"),
            format!("braid_reader_age_ms{labels},reader=\"b\\\"ü\\\\\\n'\",kind=\"program\"}} 0\n"),
            format!("braid_shard_iterator_age_ms{labels}}} 90\n"),
        ] {
            assert!(text.contains(&line), "{line} is not in {text}");
        }
        assert_eq!(text.matches("# TYPE braid_reader_age_ms gauge").count(), 1);
        table.forget_readers(shard(1, 0));
        assert_eq!(page(&table), "");
    }

    #[test]
    fn a_dropped_stream_leaves_nothing() {
        let table = ShardTable::default();
        let held = table.get(shard(1, 0), "orders");
        table.get(shard(2, 0), "clicks").throttled_read();
        held.outgoing(1, 5);
        table.retain(|shard| shard.stream != StreamId(1));
        held.outgoing(1, 5);
        let text = page(&table);
        assert!(!text.contains("orders"), "{text}");
        assert!(text.contains("clicks"), "{text}");
        assert_eq!(Arc::strong_count(&held), 1);
    }

    #[test]
    fn the_dashboard_and_the_alerts_ask_for_series_that_there_are() {
        use crate::metrics::names::FACADE;
        let (dashboard, alerts) = (
            include_str!("../../../packaging/watch/dashboard.json"),
            include_str!("../../../packaging/watch/alerts.yml"),
        );
        let there = |name: &str| described().any(|s| s.0 == name) || FACADE.iter().any(|s| s.0 == name);
        for text in [dashboard, alerts] {
            let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let asked: Vec<&str> = words.filter(|word| word.starts_with("braid_")).collect();
            assert!(asked.len() > 5, "{asked:?}");
            for name in asked {
                assert!(there(name), "no node has {name}");
            }
        }
    }
}
