//! `replay`: asks the workers to send the failures again, and follows their progress.
//!
//! The request is a time in the spec, so it survives this command, and asking twice sends nothing twice.

use std::collections::BTreeMap;
use std::time::Instant;

use braid_client::{Client, Resource, ResourceUpdate, SequenceNumber};
use braid_pipeline::{Counts, Delivery, Message, Query, Spec, SpecError, Trigger};
use serde_json::json;

use super::progress::Positions;
use super::state::State;
use super::{Admin, Change, POLL, failures, too_new};
use crate::commands::describe::counted;
use crate::exit::{Exit, Failure};
use crate::output::{Format, print_json, print_line, waiting};

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    change: Change,
    /// For a delivery whose jq program makes several outputs of a record: find a failed one by its position
    ///
    /// Use it only if the program makes as many outputs as when they failed, in the same order. Otherwise, some are
    /// stored twice and others never.
    #[arg(long)]
    by_position: bool,
}

/// A replay that the workers were asked for.
pub struct Requested {
    pub failures: u64,
    /// The totals of earlier replays.
    before: Counts,
    /// The last failure in each shard of the error stream.
    last_records: Vec<SequenceNumber>,
}

/// Asks the workers to replay the failures that wait now. Changes nothing if there are none.
pub async fn request(client: &Client, resource: &Resource) -> Result<Requested, Failure> {
    request_with(client, resource, false).await
}

async fn request_with(client: &Client, resource: &Resource, by_position: bool) -> Result<Requested, Failure> {
    let Resource { kind, name, .. } = resource;
    if by_position && kind != Delivery::KIND {
        return Err(Failure::usage(format!("--by-position applies only to deliveries: a {kind} has no jq program")));
    }
    if kind == Query::KIND {
        let message = "a query can't replay its failures: the results of their windows are final";
        return Err(
            Failure::new(Exit::Refused, message).hint("To compute them again, create another query with --from.")
        );
    }
    if resource.paused {
        let message = format!("{kind} {name} is paused: nothing was replayed");
        return Err(Failure::new(Exit::Refused, message).hint(format!("First: braid {kind} resume {name}")));
    }
    let before = Positions::in_error_stream(client, resource).await?;
    let (mut newest_ms, mut last_by_shard) = (0, BTreeMap::new());
    let failures = failures::scan(client, resource, &before, None, |entry| {
        newest_ms = entry.arrival_ms.max(newest_ms);
        last_by_shard.insert(entry.number.shard_index, entry.number);
        Ok(())
    })
    .await?;
    if failures > 0 {
        let spec = with_replay(resource, newest_ms, by_position).map_err(too_new)?;
        client.resources(kind).update(name, ResourceUpdate::new(resource.version, spec)).await?;
    }
    Ok(Requested { failures, before: before.totals, last_records: last_by_shard.into_values().collect() })
}

impl Admin {
    pub(super) async fn replay(&self, Args { change, by_position }: &Args) -> Result<(), Failure> {
        let (kind, Change { name, no_wait }) = (self.kind, change);
        let Requested { failures: count, before, last_records } =
            request_with(&self.client, &self.fetch(name).await?, *by_position).await?;
        if count == 0 {
            return self.print_replay(name, 0, Some(Counts::default()));
        }
        if *no_wait {
            return self.print_replay(name, count, None);
        }
        let done = self.until_passed(name, last_records);
        let after = waiting(format!("replaying {}", counted(count, "failure")), done).await?;
        let outcome = Counts {
            delivered: after.delivered.saturating_sub(before.delivered),
            failed: after.failed.saturating_sub(before.failed),
            filtered: after.filtered.saturating_sub(before.filtered),
            expired: after.expired.saturating_sub(before.expired),
        };
        self.print_replay(name, count, Some(outcome))?;
        if outcome.failed > 0 {
            return Err(Failure::failed(format!("{} failed again", counted(outcome.failed, "record")))
                .hint(format!("`braid {kind} errors {name}` says why.")));
        }
        Ok(())
    }

    /// Waits for as long as the workers run. Returns the totals of all replays.
    async fn until_passed(&self, name: &str, records: Vec<SequenceNumber>) -> Result<Counts, Failure> {
        let mut last_running = Instant::now();
        loop {
            let resource = self.fetch(name).await?;
            let positions = Positions::in_error_stream(&self.client, &resource).await?;
            if records.iter().all(|record| positions.has_passed(record)) {
                return Ok(positions.totals);
            }
            let state = State::new(&resource);
            if state == State::Running {
                last_running = Instant::now();
            } else if last_running.elapsed() >= self.timeout() {
                return Err(Failure::new(Exit::Unknown, format!("the replay is not finished ({state})"))
                    .hint("It continues when the workers do. Repeating this command is safe."));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    fn print_replay(&self, name: &str, count: u64, outcome: Option<Counts>) -> Result<(), Failure> {
        if self.format == Format::Json {
            return Ok(print_json(
                &json!({ "kind": self.kind, "name": name, "failures": count, "replayed": outcome }),
            )?);
        }
        let failures = counted(count, "failure");
        Ok(print_line(&match outcome {
            _ if count == 0 => "No failures wait for a replay.".to_owned(),
            None => format!("Asked the workers to replay {failures}."),
            Some(outcome) => format!("Replayed {failures}: {}.", super::report::counts_text(outcome, "failed again")),
        })?)
    }
}

fn with_replay(resource: &Resource, until_ms: u64, by_position: bool) -> Result<Vec<u8>, SpecError> {
    if resource.kind == Trigger::KIND {
        let spec = Trigger::from_bytes(&resource.spec)?;
        Ok(Trigger { replay_until_ms: until_ms.max(spec.replay_until_ms), ..spec }.encode_to_vec())
    } else {
        let mut spec = Delivery::from_bytes(&resource.spec)?;
        spec.replay_until_ms = until_ms.max(spec.replay_until_ms);
        // Workers of an earlier release refuse a spec with this field, so the next plain replay removes it.
        spec.replay_by_position_until_ms = if by_position { spec.replay_until_ms } else { 0 };
        Ok(spec.encode_to_vec())
    }
}
