//! Asks DuckDB how much time a formula spans, by evaluating it for chosen times. So no spelling needs code here.

use std::ops::Range;

use braid_duckdb::{Error, Session, subquery};
use serde_json::Value;

use super::formula::Formula;

/// A Monday in the session's zone, on which a year and a month of 31 days begin. So `date_trunc` spans its whole unit.
const ORIGIN: &str = "TIMESTAMPTZ '2024-01-01 00:00:00'";

/// Two centuries stand for any distance.
const FAR_MS: u64 = 200 * 365 * 86_400_000;

/// The number of distances that one round of a search tries.
const SAMPLES: u64 = 256;

/// How a comparison of two records' times depends on the distance between them.
pub struct Threshold {
    /// Beyond this distance, its result no longer changes.
    pub distance_ms: u64,
    /// Its result there.
    pub holds_beyond: bool,
}

/// A formula that DuckDB can evaluate. An error closes the session.
pub struct Probe<'a> {
    session: &'a mut Session,
    sql: String,
    records: usize,
}

impl<'a> Probe<'a> {
    pub async fn new(session: &'a mut Session, formula: &Formula) -> Result<Probe<'a>, Error> {
        let sql = session.expression_sql(&formula.expression).await?;
        Ok(Probe { session, sql, records: formula.records.len() })
    }

    /// The length of an interval. `None` if it is null.
    pub async fn length_ms(&mut self) -> Result<Option<u64>, Error> {
        let select = format!("SELECT epoch_ms({ORIGIN}) - epoch_ms({ORIGIN} - ({})) AS ms", self.sql);
        Ok(self.row(&select).await?["ms"].as_i64().map(i64::unsigned_abs))
    }

    /// The least and the most by which a time follows those of its records. `None` if it is null or infinite.
    pub async fn delays_ms(&mut self) -> Result<Option<(i64, i64)>, Error> {
        let times = String::from_iter((0..self.records).map(|index| format!(", base AS time_{index}")));
        let bases = format!("(VALUES ({ORIGIN}), ({ORIGIN} - INTERVAL 1 MILLISECOND)) bases(base)");
        let delay = format!("epoch_ms(({})::TIMESTAMPTZ) - epoch_ms(base)", self.sql);
        let select = format!("SELECT min({delay}) AS low, max({delay}) AS high FROM (SELECT base{times} FROM {bases})");
        let row = self.row(&select).await?;
        Ok(row["low"].as_i64().zip(row["high"].as_i64()))
    }

    /// For a comparison of two records, if the one with the index `later` follows the other.
    pub async fn threshold(&mut self, later: usize) -> Result<Threshold, Error> {
        let holds_beyond = self.last_distance(later, FAR_MS..FAR_MS + 1, 1, true).await?.is_some();
        let mut range = 0..FAR_MS;
        while range.end - range.start > 1 {
            let step_ms = (range.end - range.start).div_ceil(SAMPLES);
            let Some(last_ms) = self.last_distance(later, range.clone(), step_ms, !holds_beyond).await? else { break };
            range = last_ms..range.end.min(last_ms + step_ms);
        }
        Ok(Threshold { distance_ms: range.start, holds_beyond })
    }

    /// The last of these distances at which the comparison has the result `holds`.
    async fn last_distance(
        &mut self,
        later: usize,
        Range { start, end }: Range<u64>,
        step_ms: u64,
        holds: bool,
    ) -> Result<Option<u64>, Error> {
        let earlier = 1 - later;
        let times = format!(
            "SELECT ms, {ORIGIN} AS time_{earlier}, make_timestamptz(epoch_us({ORIGIN}) + ms * 1000) AS time_{later} \
             FROM range({start}, {end}, {step_ms}) distances(ms)"
        );
        let select = format!("SELECT max(ms) FILTER (coalesce({}, false) = {holds}) AS ms FROM ({times})", self.sql);
        Ok(self.row(&select).await?["ms"].as_u64())
    }

    async fn row(&mut self, select: &str) -> Result<Value, Error> {
        let script = format!("FROM {}", subquery(select));
        Ok(self.session.rows(&script).await?.pop().unwrap_or_default())
    }
}
