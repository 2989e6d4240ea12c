//! Findings about sources. A source that does not read makes its database keep WAL, until the disk is full.

use std::collections::BTreeSet;

use braid_client::{Client, Resource};
use braid_pipeline::{Source, SourceProgress, Spec};
use tokio::time::{Instant, timeout_at};

use super::{Finding, Step, Urgency};
use crate::resources::{Positions, State, remedies};
use crate::text::{bytes_text, counted};

pub async fn examine(client: &Client, resource: &Resource, deadline: Instant) -> Vec<Finding> {
    let positions = timeout_at(deadline, Positions::in_source(client, resource)).await.ok().and_then(Result::ok);
    let progress = positions.and_then(|positions| positions.source).unwrap_or_default();
    let findings = [slot(resource, &progress), failures(&resource.name, &progress), differences(resource, &progress)];
    findings.into_iter().flatten().collect()
}

fn failures(name: &str, progress: &SourceProgress) -> Option<Finding> {
    let failed = progress.unresolved_failures();
    (failed > 0).then(|| {
        Finding::new(
            Urgency::Soon,
            format!("Source {name} has left values out of {}.", counted(failed, "record")),
            "They were too large for any stream, or no valid text. Copies lack them.".into(),
            vec![
                Step::run("See which:", format!("braid source errors {name}")),
                Step::run("Correct them in the database. Then:", format!("braid source resolve {name} --reload")),
                Step::run("Or go on without them:", format!("braid source resolve {name} --accept-loss")),
            ],
        )
    })
}

/// A reload since the comparison may have removed them.
fn differences(Resource { name, spec, .. }: &Resource, progress: &SourceProgress) -> Option<Finding> {
    let spec = Source::from_bytes(spec).ok()?;
    let last = progress.verification.as_ref()?;
    if spec.resolutions.unwrap_or_default().reload_version > last.version {
        return None;
    }
    let named = BTreeSet::from_iter(last.differences.iter().map(|difference| &difference.table));
    let reloaded = named.iter().filter(|table| spec.reload_version(table) > last.version).count();
    let left = u64::from(last.differing_tables).saturating_sub(reloaded as u64);
    (left > 0).then(|| {
        Finding::new(
            Urgency::Soon,
            format!("The copy of source {name} differs in {}.", counted(left, "table")),
            format!("The last comparison with delivery {} has found that.", last.delivery),
            vec![
                Step::run("See which keys:", format!("braid source verify {name} --last")),
                Step::run("Reload each table:", format!("braid source resolve {name} --reload --table TABLE")),
            ],
        )
    })
}

fn slot(resource: &Resource, progress: &SourceProgress) -> Option<Finding> {
    let (Resource { name, source: stream, .. }, state) = (resource, State::new(resource));
    let holds_much = Source::from_bytes(&resource.spec).is_ok_and(|spec| spec.holds_much_wal(progress));
    let is_running = matches!(state, State::Running | State::Starting);
    if is_running && !holds_much {
        return None;
    }
    let mut steps = match (state.blocker(), state.advice(resource)) {
        (Some(_), _) => {
            remedies(&state, name).into_iter().map(|(instruction, command)| Step::run(instruction, command)).collect()
        }
        (None, Some(advice)) if !is_running => vec![Step::manual(advice)],
        _ => vec![
            Step::run("If the stream throttles it, add shards:", format!("braid stream describe {stream}")),
            Step::manual("An open transaction holds WAL too: see xact_start in pg_stat_activity."),
        ],
    };
    steps.push(Step::run("To drop the slot for good:", format!("braid source delete {name}")));
    let limit = progress.safe_wal_bytes.map_or_else(
        || "Without max_slot_wal_keep_size, that grows until the database's disk is full.".into(),
        |bytes| format!("After {} more, the database invalidates the slot, and changes are lost.", bytes_text(bytes)),
    );
    let (slot, held) = (Source::slot_name(&resource.uid), bytes_text(progress.retained_wal_bytes));
    Some(Finding::new(
        if state.blocker().is_some() || (holds_much && !is_running) { Urgency::Now } else { Urgency::Soon },
        if is_running {
            format!("Source {name} holds much of its database's WAL.")
        } else {
            format!("Source {name} is not running ({state}).")
        },
        if progress.lsn == 0 {
            "It has read nothing yet.".into()
        } else {
            format!("When a worker last looked, the slot {slot} held {held} of WAL. {limit}")
        },
        steps,
    ))
}
