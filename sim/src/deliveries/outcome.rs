//! Collects what became of the records: from the cluster as a client, and from the destination as its reader. It judges nothing.

use std::collections::{BTreeMap, BTreeSet};

use braid_client::{Client, ConsumerGroupShard, ConsumerOptions, Error, Position, Reason, Record, Resource};
use braid_env::time::unix_ms;
use braid_pipeline::{Delivery, Failure, Message, Progress};

use super::lake::{FOREIGN_IDS, Fallible, Lake, read_parquet};
use super::operator::Operator;
use super::storage::STAGING;
use super::transform::{Stamp, record_id};
use super::{Site, Target, locked};

/// An acknowledged record.
#[derive(Clone, Copy, Debug)]
pub struct Put {
    pub key: u64,
    pub shard: u32,
    pub offset: u64,
}

/// A record of the error stream.
pub struct Failed {
    /// Of the source record.
    pub id: u64,
    /// `None` if it has failed in a replay.
    pub pass: Option<u32>,
    pub offset: u64,
    pub arrival_ms: u64,
    pub failure: Failure,
}

pub struct Lease {
    pub position: Option<u64>,
    pub is_finished: bool,
    pub progress: Progress,
}

/// What the cluster says about the delivery.
pub struct Ledger {
    pub resource: Resource,
    pub spec: Delivery,
    /// Of the current pass, by shard.
    pub leases: BTreeMap<u32, Lease>,
    pub replay_lease: Option<Lease>,
    pub closed_shards: Vec<u32>,
    /// The acknowledged records, by id.
    pub puts: BTreeMap<u64, Put>,
    /// When the records that the stream still has have arrived, by id.
    pub arrivals_ms: BTreeMap<u64, u64>,
    pub failures: Vec<Failed>,
    /// The ids of the records that a transform has seen. Their batch's bounds were stored before that.
    pub transformed: BTreeSet<u64>,
}

/// What readers see at the destination.
#[derive(Default)]
pub struct Published {
    /// For the model table, in the order of their commits.
    pub rows: Vec<Stamp>,
    /// The ids of the foreign writer's rows.
    pub foreign_rows: Vec<u64>,
    /// The pass and the id of each record in the backup.
    pub backup: Vec<(u32, u64)>,
    pub error_lines: Vec<Failure>,
    /// The model table's last offsets, by the names of the shards.
    pub positions: BTreeMap<String, u64>,
}

impl Ledger {
    /// Reads the leases before the streams, so that these have everything that the leases count.
    pub(super) async fn fetch(site: &Site, operator: &Operator) -> Result<Ledger, Error> {
        let client = &operator.client;
        let (resource, spec) = operator.describe().await?;
        let shards = client.stream(&resource.source).shards().await?;
        let leases = fetch_leases(client, &resource.source, &resource.consumer_group).await?;
        let replay_lease = fetch_leases(client, &resource.error_stream, &resource.replay_group()).await?.remove(&0);
        let records = read_all(client, &resource.source).await?;
        let failures = read_all(client, &resource.error_stream).await?.iter().map(Failed::parse).collect();
        Ok(Ledger {
            closed_shards: shards.iter().filter(|shard| !shard.is_open()).map(|shard| shard.id.0).collect(),
            puts: locked(&site.puts).clone(),
            transformed: locked(&site.transformed).clone(),
            arrivals_ms: records.iter().map(|record| (record_id(&record.data), unix_ms(record.arrival))).collect(),
            resource,
            spec,
            leases,
            replay_lease,
            failures,
        })
    }

    /// Whether the current pass covers the record. One that has expired counts.
    pub fn is_due(&self, id: u64) -> bool {
        self.arrivals_ms.get(&id).is_none_or(|arrival_ms| *arrival_ms >= self.spec.reset.unwrap_or_default().to_ms)
    }

    /// What the workers have yet to do. `None` if they have caught up.
    pub(super) fn backlog(&self) -> Option<String> {
        let has_passed = |lease: Option<&Lease>, offset| {
            lease.is_some_and(|lease| lease.is_finished || lease.position >= Some(offset))
        };
        for id in self.arrivals_ms.keys().filter(|id| self.is_due(**id)) {
            let put = self.puts[id];
            if !has_passed(self.leases.get(&put.shard), put.offset) {
                return Some(format!("record {id}, {put:?}, is not processed"));
            }
        }
        let mut replayed = self.failures.iter().filter(|failed| failed.arrival_ms <= self.spec.replay_until_ms);
        if let Some(failed) = replayed.find(|failed| !has_passed(self.replay_lease.as_ref(), failed.offset)) {
            return Some(format!("failure {} is not replayed", failed.offset));
        }
        let is_open = |shard: &&u32| self.leases.get(shard).is_some_and(|lease| !lease.is_finished);
        if let Some(shard) = self.closed_shards.iter().find(is_open) {
            return Some(format!("the closed shard {shard} is not finished"));
        }
        let pending = self.leases.values().chain(&self.replay_lease).find_map(|lease| lease.progress.pending.as_ref());
        pending.map(|pending| format!("the batch up to {} is pending", pending.last))
    }
}

impl Failed {
    fn parse(record: &Record) -> Failed {
        let failure: Failure = serde_json::from_slice(&record.data).expect("only workers write the error stream");
        // A batch's name begins with `r` in a replay, and otherwise with `s` or `pPASSs`.
        let pass = failure.batch.split_once('s').map(|(pass, _)| pass.trim_start_matches('p').parse().unwrap_or(0));
        let id = record_id(&failure.data().expect("the records are small"));
        Failed { id, pass, offset: record.sequence_number.offset.0, arrival_ms: unix_ms(record.arrival), failure }
    }
}

impl Published {
    pub(super) fn read(site: &Site) -> Fallible<Published> {
        let mut published =
            Published { rows: site.table.rows(), positions: site.table.positions(), ..Published::default() };
        for (key, content) in site.storage.files().into_iter().filter(|(key, _)| !key.contains(STAGING)) {
            let lines = content.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
            match (key.split_once('-').map(|(output, _)| output), site.plan.target) {
                (Some("backup"), _) => {
                    let pass = key.split(['=', '/']).nth(2).unwrap_or_default().parse()?;
                    published.backup.extend(lines.map(|line| (pass, record_id(line))));
                }
                (Some("errors"), _) => published.error_lines.extend(parse_lines(lines)?),
                (_, Target::JsonFiles) => published.rows.extend(parse_lines::<Stamp>(lines)?),
                (_, Target::ParquetFiles) => published.rows.extend(read_parquet(content.clone())?),
                (_, Target::Iceberg | Target::Table) => {}
            }
        }
        if let Some(lake) = Lake::load(site)? {
            published.rows = lake.rows()?;
            published.foreign_rows =
                published.rows.extract_if(.., |row| row.id >= FOREIGN_IDS).map(|row| row.id).collect();
        }
        Ok(published)
    }
}

fn parse_lines<'a, T: serde::Deserialize<'a>>(lines: impl Iterator<Item = &'a [u8]>) -> serde_json::Result<Vec<T>> {
    lines.map(serde_json::from_slice).collect()
}

async fn fetch_leases(client: &Client, stream: &str, group: &str) -> Result<BTreeMap<u32, Lease>, Error> {
    let groups = match client.consumer_groups(stream, Some(group)).await {
        Err(error) if error.reason() == Some(Reason::ConsumerNotFound) => Vec::new(),
        groups => groups?,
    };
    let convert = |ConsumerGroupShard { shard, processed, finished, metadata, .. }| {
        let progress = Progress::decode(metadata).expect("only workers write it");
        let position = processed.filter(|last| !last.is_beginning()).map(|last| last.offset.0);
        (shard.0, Lease { position, is_finished: finished, progress })
    };
    Ok(groups.into_iter().flat_map(|group| group.shards).map(convert).collect())
}

async fn read_all(client: &Client, stream: &str) -> Result<Vec<Record>, Error> {
    let options = ConsumerOptions::default().name("").start(Position::TrimHorizon).until_tip(true).deaggregate(true);
    let mut consumer = client.stream(stream).consumer(options).await?;
    let mut records = Vec::new();
    while let Some(read) = consumer.next().await {
        records.extend(read?.records);
    }
    Ok(records)
}
