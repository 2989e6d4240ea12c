//! Finds the keys whose rows differ between two databases, without sorting a table or fetching its rows.
//!
//! Each server puts the rows into buckets by a hash of their keys, and sums the hashes of their text. Only the buckets whose sums
//! differ are read again, key by key.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use braid_pipeline::TableName;
use postgres_protocol::escape::escape_identifier;

use super::catalog::Table;
use super::connection::Connection;
use super::event::Relation;
use super::reading;
use crate::stall::Stall;

const BUCKETS: u32 = 4_096;
/// The keys of a table that are held in memory, unless one bucket has more.
const FETCHED_ROWS_MAX: u64 = 50_000;
/// A server sends nothing while it scans a table.
const SCAN_TIMEOUT: Duration = Duration::from_secs(12 * 3_600);

/// A table, by the names that the source has for it.
pub struct Compared {
    pub name: TableName,
    /// For the source's `FROM`.
    source: String,
    key: String,
    columns: String,
}

pub struct Comparison<'a> {
    source: &'a mut Connection,
    copy: &'a mut Connection,
}

pub struct Outcome {
    /// Of the source.
    pub rows: u64,
    /// Each with how it differs.
    pub keys: Vec<(String, &'static str)>,
    pub has_more: bool,
}

/// The rest of each row of a result, by its first value.
type Rows = BTreeMap<String, Vec<String>>;

impl Compared {
    pub fn new(table: &Table, relation: &Relation) -> Compared {
        Compared {
            name: table.name(),
            source: table.without_heirs(),
            key: Vec::from_iter(table.key.iter().map(|name| escape_identifier(name))).join(", "),
            columns: Vec::from_iter(relation.columns.iter().map(|column| escape_identifier(&column.name))).join(", "),
        }
    }

    /// A query with the columns `key`, `bucket` and `hash`.
    fn rows(&self, from: &str) -> String {
        let hash = |columns: &str| {
            format!(
                "('x' || left(encode(sha256(convert_to(ROW({columns})::text, 'UTF8')), 'hex'), 15))::bit(60)::bigint"
            )
        };
        let key = &self.key;
        let bucket = hash(&self.key);
        let row = hash(&self.columns);
        format!("SELECT ROW({key})::text AS key, {bucket} % {BUCKETS} AS bucket, {row} AS hash FROM {from}")
    }
}

impl<'a> Comparison<'a> {
    /// Each session is in the transaction whose snapshot counts.
    pub async fn new(source: &'a mut Connection, copy: &'a mut Connection) -> Result<Comparison<'a>, Stall> {
        for session in [&mut *source, &mut *copy] {
            session.silence_max = SCAN_TIMEOUT;
            // It takes one core of a server that has other work.
            session.query("SET LOCAL max_parallel_workers_per_gather = 0").await?;
        }
        Ok(Comparison { source, copy })
    }

    /// The inner error says why this table can't be compared.
    pub async fn compare(&mut self, table: &Compared) -> Result<Result<Outcome, Stall>, Stall> {
        if let Err(stall) = reading::lock(self.source, &table.name).await? {
            return Ok(Err(stall));
        }
        let outcome = match reading::lock(self.copy, &table.name).await? {
            Ok(()) => {
                let outcome = self.compare_locked(table).await?;
                reading::unlock(self.copy).await?;
                outcome
            }
            Err(stall) => Err(stall),
        };
        reading::unlock(self.source).await.map(|()| outcome)
    }

    async fn compare_locked(&mut self, table: &Compared) -> Result<Result<Outcome, Stall>, Stall> {
        let sums = |rows: String| format!("SELECT bucket, count(*), sum(hash) FROM ({rows}) AS rows GROUP BY bucket");
        let (source, copy) = match self.query_both(table, sums).await? {
            Ok(both) => both,
            Err(stall) => return Ok(Err(stall)),
        };
        let count = |rows: &Rows, bucket: &String| rows.get(bucket).and_then(|sums| sums[0].parse().ok()).unwrap_or(0);
        let rows = source.keys().map(|bucket| count(&source, bucket)).sum();
        let differing = differing(&source, &copy);
        let mut fetched = 0;
        let has_room = |bucket: &&&String| {
            let had_room = fetched < FETCHED_ROWS_MAX;
            fetched += count(&source, bucket) + count(&copy, bucket);
            had_room
        };
        let chosen = Vec::from_iter(differing.iter().take_while(has_room).map(|bucket| bucket.as_str()));
        if chosen.is_empty() {
            return Ok(Ok(Outcome { rows, keys: Vec::new(), has_more: false }));
        }
        let has_more = chosen.len() < differing.len();
        let list = chosen.join(", ");
        let hashes = |rows: String| format!("SELECT key, hash FROM ({rows}) AS rows WHERE bucket IN ({list})");
        let both = self.query_both(table, hashes).await?;
        Ok(both.map(|(source, copy)| Outcome { rows, keys: differing_keys(&source, &copy), has_more }))
    }

    async fn query_both(
        &mut self,
        table: &Compared,
        query: impl Fn(String) -> String,
    ) -> Result<Result<(Rows, Rows), Stall>, Stall> {
        let of_source = query(table.rows(&table.source));
        let of_copy = query(table.rows(&reading::quote(&table.name)));
        let results = tokio::try_join!(self.source.try_query(&of_source), self.copy.try_query(&of_copy))?;
        let by_first = |rows: Vec<Vec<String>>| rows.into_iter().map(|mut row| (row.remove(0), row)).collect();
        Ok(match results {
            (Ok(source), Ok(copy)) => Ok((by_first(source), by_first(copy))),
            (Err(refusal), _) | (_, Err(refusal)) => Err(refusal.stall),
        })
    }
}

fn differing<'r>(source: &'r Rows, copy: &'r Rows) -> BTreeSet<&'r String> {
    source.keys().chain(copy.keys()).filter(|first| source.get(*first) != copy.get(*first)).collect()
}

fn differing_keys(source: &Rows, copy: &Rows) -> Vec<(String, &'static str)> {
    let describe = |key: &String| match (source.contains_key(key), copy.contains_key(key)) {
        (true, true) => (key.clone(), "its values differ"),
        (true, false) => (key.clone(), "the copy lacks it"),
        (false, _) => (key.clone(), "only the copy has it"),
    };
    differing(source, copy).into_iter().map(describe).collect()
}
