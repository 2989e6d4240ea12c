//! Says which tables of a database copy differ from the source's, and which command reloads them.

use std::time::Duration;

use braid_pipeline::{Blocker, Delivery};
use braid_runner::sinks::NO_SNAPSHOT;

use super::Runner;
use crate::change::reload_command;
use crate::context::Worker;
use crate::stall::{Stall, one_line};

/// A reason to wait has 1,000 bytes.
const TABLES_NAMED_MAX: usize = 3;
const REASON_BYTES_MAX: usize = 190;
/// A source that has just been created needs some time for its first event.
const FIRST_TABLE_TIMEOUT: Duration = Duration::from_secs(20);

/// `tables` has the name of each of the copy's tables, and why it has stopped, if it has.
pub fn describe(
    worker: &Worker,
    spec: &Delivery,
    runner: &Runner,
    tables: Vec<(String, Option<&str>)>,
) -> Option<Stall> {
    let source = spec.copied_source().unwrap_or_default();
    if worker.peers.source(source).is_none() {
        return Some(Stall(format!("source {source} does not exist, so the copy gets no changes")));
    }
    let timeout = FIRST_TABLE_TIMEOUT + Duration::from_millis(spec.interval_ms());
    if tables.is_empty() && runner.resource.updated.elapsed().is_ok_and(|age| age >= timeout) {
        let (blocker, command) = (Blocker::StoppedTables, reload_command(source, []));
        return Some(Stall(format!(
            "{blocker}: none has come from source {source}, which must run with --track. \
             If it does, its snapshots have expired, or came before the delivery's start: `{command}`"
        )));
    }
    // Nobody can reload a table that the source no longer reads.
    let tracked = worker.peers.tracked_tables(source);
    let is_read = |name: &str| tracked.as_ref().is_none_or(|tracked| tracked.contains(name));
    let stopped = tables.into_iter().filter_map(|(name, reason)| Some((name, reason?)));
    let stopped = Vec::from_iter(stopped.filter(|(name, _)| is_read(name)));
    let named = &stopped[..stopped.len().min(TABLES_NAMED_MAX)];
    let reasons =
        Vec::from_iter(named.iter().map(|(name, reason)| format!("{name}: {}", one_line(reason, REASON_BYTES_MAX))));
    let (more, command) = if stopped.len() > named.len() {
        let list = if spec.iceberg().is_some() { "" } else { " (see braid.tables)" };
        (format!("; {} tables in all{list}", stopped.len()), reload_command(source, []))
    } else if named.iter().any(|(_, reason)| *reason == NO_SNAPSHOT) {
        // It may also have missed tables that it does not know of.
        (String::new(), reload_command(source, []))
    } else {
        (String::new(), reload_command(source, named.iter().map(|(name, _)| name.clone())))
    };
    (!stopped.is_empty())
        .then(|| Stall(format!("{}: {}{more}. Then run `{command}`", Blocker::StoppedTables, reasons.join("; "))))
}
