//! A *synchronization point*: a snapshot of the database, when the stream has exactly the changes before it.
//!
//! A temporary slot gives a snapshot together with its LSN. There, the source reads tables, judges migrations by the catalog, and
//! begins a comparison with a copy.
//!
//! ```text
//! create the slot ─▶ follow the changes up to its LSN ─▶ announce migrations ─▶ read the missing snapshots ─▶ begin a comparison
//! ```

use std::time::Duration;

use braid_env::time::wall_ms;
use braid_pipeline::{SourceTable, TableName};
use futures_util::FutureExt;
use serde::Deserialize;
use tokio::time::Instant;

use super::capture::Capture;
use super::catalog::Table;
use super::connection::{Connection, Mode};
use super::event::{Event, Relation};
use super::pgoutput::Malformed;
use super::shape::{self, Migration};
use super::slot::{Slot, not_created, parse_lsn};
use super::tables::{UNBOUND, is_intact, request_snapshot};
use super::{changes, snapshot, verify};
use crate::stall::Stall;

/// How long the changes wait while a new slot waits for open transactions. If rows are needed, it doubles up to the limit.
const SLOT_WAIT: Duration = Duration::from_secs(2);
const SLOT_WAIT_MAX: Duration = Duration::from_secs(32);
/// The oldest open transaction that has written, in any database, and its session.
const OLDEST_TRANSACTION: &str = "
    SELECT oldest, (SELECT min(pid) FROM pg_stat_activity WHERE backend_xid::text = (oldest % 4294967296)::text) AS pid
    FROM txid_snapshot_xmin(txid_current_snapshot()) AS oldest";
/// After a table was locked or altered.
const SNAPSHOT_RETRY: Duration = Duration::from_secs(1);
/// A copy that begins later learns of an idle table by then, or sooner if the stream's retention is short.
const ANNOUNCEMENT_INTERVAL_MAX: Duration = Duration::from_secs(3_600);

pub struct Point {
    /// In the snapshot's transaction.
    pub session: Connection,
    pub lsn: u64,
    /// As the snapshot sees it.
    pub catalog: Vec<Table>,
}

/// What the last attempt at a point has waited for. While that transaction is open, another attempt would fail too.
pub struct Obstacle {
    transaction: Transaction,
    waited: Duration,
}

#[derive(PartialEq, Deserialize)]
struct Transaction {
    oldest: u64,
    /// `None` if no session has it open.
    pid: Option<u32>,
}

impl Transaction {
    async fn oldest(sql: &mut Connection) -> Result<Transaction, Stall> {
        Ok(sql.select(OLDEST_TRANSACTION).await?.pop().ok_or(Malformed)?)
    }
}

/// `catalog` is today's.
pub fn has_work(capture: &Capture<'_>, catalog: &[Table]) -> bool {
    let Some(tracking) = capture.runner.spec.tracking else { return needs_rows(capture) };
    let has_migrated = |entry: &SourceTable| {
        let shape = entry.tracked.as_ref().and_then(|tracked| tracked.shape.as_ref());
        let table = capture.name(entry).and_then(|name| find(catalog, &name));
        if entry.is_waiting() {
            return table.is_none();
        }
        shape
            .zip(table)
            .is_none_or(|(shape, table)| shape::migration(shape, table, tracking.whole_rows) != Migration::None)
    };
    needs_rows(capture) || is_announcement_due(capture) || capture.output.front.tables.iter().any(has_migrated)
}

pub async fn run(capture: &mut Capture<'_>, is_new_slot: bool) -> Result<(), Stall> {
    let sent = snapshot::read_sent(capture.runner.candidate, &capture.output.front).await?;
    let Some(mut point) = create(capture).await? else { return Ok(()) };
    let is_unread = |table: &SourceTable| table.needs_snapshot && table.snapshot_key.is_empty();
    if is_new_slot && capture.output.front.tables.iter().all(is_unread) && sent.is_empty() {
        capture.output.front.lsn = point.lsn;
    } else {
        changes::follow(capture, point.lsn).boxed().await?;
    }
    capture.output.drain().await?;
    if capture.runner.spec.tracking.is_some() {
        announce_migrations(capture, &point).await?;
    }
    let skipped = snapshot::read_all(capture, &mut point, sent).boxed().await?;
    capture.postponed = skipped.map(|stall| (stall, Instant::now() + SNAPSHOT_RETRY));
    capture.output.drain().await?;
    if capture.output.front.snapshots_left() == 0 && verify::is_requested(capture) {
        verify::begin(capture, point).boxed().await?;
    }
    Ok(())
}

fn needs_rows(capture: &Capture<'_>) -> bool {
    let needs_snapshot = |entry: &SourceTable| entry.needs_snapshot && entry.oid != UNBOUND;
    capture.output.front.tables.iter().any(needs_snapshot) || verify::is_requested(capture)
}

fn is_announcement_due(capture: &Capture<'_>) -> bool {
    let interval = ANNOUNCEMENT_INTERVAL_MAX.min(capture.output.retention / 4);
    wall_ms() >= capture.output.front.announced_ms + interval.as_millis() as u64
}

/// `None` if the slot can't be created now.
async fn create(capture: &mut Capture<'_>) -> Result<Option<Point>, Stall> {
    let runner = capture.runner;
    let before = Transaction::oldest(&mut capture.sql).await?;
    let wait = match &capture.obstacle {
        Some(obstacle) if obstacle.transaction == before && before.pid.is_some() => return Ok(None),
        Some(obstacle) if needs_rows(capture) => SLOT_WAIT_MAX.min(obstacle.waited * 2),
        _ => SLOT_WAIT,
    };
    let name = format!("{}_snapshot", runner.slot);
    Slot::evict(&mut capture.sql, &name).await?;
    let mut session = runner.connect(Mode::Replication).await?;
    Slot::verify(&mut session, &runner.slot, &mut capture.output.front).await?;
    session.query(&format!("SET lock_timeout = {}", wait.as_millis())).await?;
    session.query("BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ").await?;
    let command = format!("CREATE_REPLICATION_SLOT {name} TEMPORARY LOGICAL pgoutput USE_SNAPSHOT");
    let lsn = match session.try_query(&command).await? {
        Ok(rows) => parse_lsn(rows.concat().get(1).ok_or(Malformed)?)?,
        Err(refusal) => {
            let transaction = Transaction::oldest(&mut capture.sql).await?;
            let blocker = transaction.pid.filter(|_| refusal.is_lock_timeout());
            let session = blocker.map(|pid| format!(" (the oldest has pid {pid})")).unwrap_or_default();
            let stall = Stall(format!("{}{session}", not_created(refusal.stall)));
            capture.postponed = Some((stall, Instant::now() + wait));
            capture.obstacle = blocker.map(|_| Obstacle { transaction, waited: wait });
            return Ok(None);
        }
    };
    capture.obstacle = None;
    let catalog = Table::read(&mut session, runner.publication(), &runner.selection).await?;
    Ok(Some(Point { session, lsn, catalog }))
}

/// Stores each table's shape, and tells readers of those that have changed or are gone.
async fn announce_migrations(capture: &mut Capture<'_>, point: &Point) -> Result<(), Stall> {
    let runner = capture.runner;
    let announces_all = is_announcement_due(capture);
    let whole_rows = runner.spec.tracking.is_some_and(|tracking| tracking.whole_rows);
    capture.output.follow_clock().await?;
    let mut entries = Vec::new();
    for mut entry in capture.output.front.tables.clone() {
        let name = capture.name(&entry).expect("a tracked table has its name");
        let Some(table) = find(&point.catalog, &name) else {
            let relation = Relation::dropped(capture, &name, &entry);
            announce(capture, point, &relation)?;
            continue;
        };
        // A table that has replaced the entry's gets its own entry after the next inspection.
        if is_intact(&entry, table) {
            let tracked = entry.tracked.as_mut().expect("the source tracks all its tables");
            let before = tracked.shape.replace(shape::of_table(table));
            let migration = before.map_or(Migration::Definition, |before| shape::migration(&before, table, whole_rows));
            match migration {
                Migration::Parts if !entry.needs_truncation => tracked.lacks_changes = true,
                Migration::Rewrite => request_snapshot(&mut entry, &runner.spec),
                _ => {}
            }
            if (announces_all || migration != Migration::None) && !entry.needs_truncation {
                let relation = Relation::of_table(capture, &entry, table);
                announce(capture, point, &relation)?;
            }
        }
        entries.push(entry);
    }
    capture.output.front.tables = entries;
    if announces_all {
        capture.output.front.announced_ms = wall_ms();
    }
    capture.output.drain().await
}

fn announce(capture: &mut Capture<'_>, point: &Point, relation: &Relation) -> Result<(), Stall> {
    let event = Event::outside_of_wal(b'm', capture.output.next_number(), point.lsn);
    capture.output.push(relation, event)
}

pub fn find<'a>(catalog: &'a [Table], name: &TableName) -> Option<&'a Table> {
    catalog.iter().find(|table| table.is_named(name))
}
