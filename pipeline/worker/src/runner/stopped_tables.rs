//! Says which tables of a database copy differ from the source's, and which command reloads them.

use braid_pipeline::{Blocker, Delivery};
use braid_runner::sinks::{NO_SNAPSHOT, SHARED_TABLE};

use crate::change::reload_command;
use crate::context::Worker;
use crate::stall::{Stall, one_line};

/// A reason to wait has 1,000 bytes.
const TABLES_NAMED_MAX: usize = 3;
const REASON_BYTES_MAX: usize = 190;

/// `tables` has the name of each of the copy's tables, and why it has stopped, if it has.
pub fn describe(worker: &Worker, spec: &Delivery, tables: Vec<(String, Option<&str>)>) -> Option<Stall> {
    let source = spec.copied_source().unwrap_or_default();
    match worker.peers.source(source) {
        None => return Some(Stall(format!("source {source} does not exist, so the copy gets no changes"))),
        Some(spec) if spec.tracking.is_none() => {
            return Some(Stall(format!(
                "the copy gets no changes until you run `braid source update {source} --track`"
            )));
        }
        Some(_) => {}
    }
    // Nobody can reload a table that the source no longer reads.
    let tracked = worker.peers.tracked_tables(source);
    let is_read = |name: &str| tracked.as_ref().is_none_or(|tracked| tracked.contains_key(name));
    let stopped = tables.into_iter().filter_map(|(name, reason)| Some((name, reason?)));
    let stopped = Vec::from_iter(stopped.filter(|(name, _)| is_read(name)));
    if let Some((name, reason)) = stopped.iter().find(|(_, reason)| *reason == SHARED_TABLE) {
        return Some(Stall(format!("{name}: {reason}: give each database its own --to, and then reload both")));
    }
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
