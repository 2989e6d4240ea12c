//! Compares the database with its copy, at one position of the WAL.
//!
//! The source stands still at a synchronization point until the copy has applied all of the stream. A transaction in the copy then
//! sees what the point's snapshot sees. The changes flow again while the two are compared.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_client::Assignment;
use braid_pipeline::{Delivery, Destination, Difference, Message, Spec, Verification, VerifyRequest};
use tokio::time::{sleep, timeout};

use super::capture::Capture;
use super::comparison::{Compared, Comparison};
use super::connection::{Connection, Mode};
use super::event::Relation;
use super::synchronization::{Point, find};
use super::{SourceRunner, reading};
use crate::runner::barrier;
use crate::sinks::postgres::Config;
use crate::sinks::postgres::database::{self, NamedState};
use crate::stall::{Stall, one_line};

/// How long the source waits for the copy. Meanwhile the database keeps its WAL.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The result is stored in the resource's state.
const DIFFERENCES_MAX: usize = 100;
const RESULT_BYTES_MAX: usize = 8 << 10;
const TEXT_BYTES_MAX: usize = 400;

/// A session in a long transaction, and the connection that watches it.
struct Reader {
    session: Connection,
    watcher: Connection,
    pid: u32,
}

pub fn is_requested(capture: &Capture<'_>) -> bool {
    let done = capture.output.front.verification.as_ref().map_or(0, |verification| verification.version);
    capture.runner.spec.verify.as_ref().is_some_and(|request| request.version > done)
}

/// Returns once both sides have their snapshots. The result comes through [`Capture::comparisons`].
pub async fn begin(capture: &mut Capture<'_>, Point { session, lsn, catalog }: Point) -> Result<(), Stall> {
    let runner = capture.runner;
    let front = &capture.output.front;
    let VerifyRequest { version, delivery } = runner.spec.verify.clone().unwrap_or_default();
    let copy = timeout(CATCH_UP_TIMEOUT, open_copy(runner, &delivery)).await.unwrap_or_else(|_| {
        Err(Stall(format!("delivery {delivery} has not caught up within {} s", CATCH_UP_TIMEOUT.as_secs())))
    });
    let source = Reader::new(session, runner.connect(Mode::Sql).await?).await?;
    let mut result = Verification { version, delivery, lsn, ..Verification::default() };
    let mut tables = Vec::new();
    for entry in front.tables.iter().filter(|entry| !entry.is_waiting()) {
        let table = capture.name(entry).and_then(|name| find(&catalog, &name));
        tables.extend(table.map(|table| Compared::new(table, &Relation::of_table(capture, entry, table))));
    }
    for problem in capture.problems.iter().filter(|problem| !problem.is_loss) {
        add_table(&mut result, vec![whole_table(&problem.table.to_string(), &problem.text)]);
    }
    capture.comparisons.spawn(async move {
        let compared = async {
            let (copy, reasons) = copy?;
            compare_all(source, copy, &tables, &reasons, &mut result).await
        };
        if let Err(Stall(error)) = compared.await {
            result.error = one_line(&error, TEXT_BYTES_MAX);
        }
        shorten(&mut result);
        result
    });
    Ok(())
}

/// Also returns why the copy has stopped tables, by their names.
async fn open_copy(runner: &SourceRunner<'_>, name: &str) -> Result<(Reader, BTreeMap<String, String>), Stall> {
    let candidate = runner.candidate;
    let Assignment { resource, secrets, .. } = candidate
        .context
        .worker
        .peers
        .delivery(name)
        .filter(|peer| peer.resource.source_arn == candidate.resource.source_arn)
        .ok_or_else(|| Stall(format!("no delivery {name} reads the source's stream")))?;
    let spec = Delivery::from_bytes(&resource.spec)?;
    let url = match &spec.destination {
        Some(Destination::Postgres(copy)) if spec.copied_source() == Some(&candidate.resource.name) => &copy.url,
        _ => return Err(Stall(format!("delivery {name} does not copy this source to PostgreSQL"))),
    };
    if resource.paused || resource.denied.is_some() {
        return Err(Stall(format!("delivery {name} is paused or denied")));
    }
    let config = Config::new(&candidate.context.worker, url, &secrets)?;
    let mut session = runner.connect_to(&config, Mode::Sql).await?;
    barrier::wait(&candidate.client, &resource, &spec).await?;
    let select = database::select_states(&database::delivery_key(&resource.uid, spec.pass()));
    let states = loop {
        session.query("BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ").await?;
        let states: Vec<NamedState> = session.select(&select).await?;
        if !states.iter().any(|table| table.state.awaits_barrier()) {
            break states;
        }
        session.query("ROLLBACK").await?;
        sleep(POLL_INTERVAL).await;
    };
    let reasons =
        states.into_iter().filter_map(|NamedState { name, state }| Some((name, state.reason()?.to_owned()))).collect();
    Ok((Reader::new(session, runner.connect_to(&config, Mode::Sql).await?).await?, reasons))
}

async fn compare_all(
    mut source: Reader,
    mut copy: Reader,
    tables: &[Compared],
    reasons: &BTreeMap<String, String>,
    result: &mut Verification,
) -> Result<(), Stall> {
    let compare = async {
        let mut comparison = Comparison::new(&mut source.session, &mut copy.session).await?;
        for table in tables {
            let name = table.name.to_string();
            let stopped = reasons.get(&name).map(|reason| whole_table(&name, &format!("it is stopped: {reason}")));
            let mut differences = Vec::from_iter(stopped);
            match comparison.compare(table).await? {
                Ok(outcome) => {
                    result.rows += outcome.rows;
                    result.has_more |= outcome.has_more;
                    let of_key = |(key, reason): (String, &str)| Difference {
                        table: name.clone(),
                        key: one_line(&key, TEXT_BYTES_MAX),
                        reason: reason.into(),
                    };
                    differences.extend(outcome.keys.into_iter().map(of_key));
                }
                Err(stall) => differences.push(whole_table(&name, &format!("it was not compared: {stall}"))),
            }
            add_table(result, differences);
        }
        Ok(())
    };
    reading::giving_way(source.watcher, source.pid, reading::giving_way(copy.watcher, copy.pid, compare)).await
}

fn add_table(result: &mut Verification, differences: Vec<Difference>) {
    result.tables += 1;
    result.differing_tables += u32::from(!differences.is_empty());
    result.has_more |= differences.len() > DIFFERENCES_MAX;
    result.differences.extend(differences.into_iter().take(DIFFERENCES_MAX));
}

/// Takes from the tables with the most differences, so that one table's keys don't hide another table.
fn shorten(result: &mut Verification) {
    let all = std::mem::take(&mut result.differences);
    let tables = all.chunk_by(|left, right| left.table == right.table);
    let mut ranked = Vec::from_iter(tables.flat_map(|table| table.iter().enumerate()));
    ranked.sort_by_key(|(rank, _)| *rank);
    for (_, difference) in ranked {
        if result.differences.len() == DIFFERENCES_MAX || result.encoded_len() >= RESULT_BYTES_MAX {
            result.has_more = true;
            break;
        }
        result.differences.push(difference.clone());
    }
    result.differences.sort_by(|left, right| left.table.cmp(&right.table));
}

fn whole_table(table: &str, reason: &str) -> Difference {
    Difference { table: table.into(), key: String::new(), reason: one_line(reason, TEXT_BYTES_MAX) }
}

impl Reader {
    async fn new(mut session: Connection, watcher: Connection) -> Result<Reader, Stall> {
        Ok(Reader { pid: reading::backend_pid(&mut session).await?, session, watcher })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_with_many_differences_hides_no_other() {
        let mut result = Verification::default();
        add_table(&mut result, vec![whole_table("a", "many"); 5_000]);
        add_table(&mut result, vec![whole_table("b", "one")]);
        shorten(&mut result);
        assert_eq!((result.differences.len(), result.has_more), (DIFFERENCES_MAX, true));
        assert_eq!(result.differences.last(), Some(&whole_table("b", "one")));
    }
}
