//! Asks the workers to send a resource's failures again, and follows their progress.
//!
//! The request is a time in the spec, so it survives its caller, and asking twice sends nothing twice.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use braid_client::{Client, Resource, ResourceUpdate, SequenceNumber};
use braid_pipeline::{Alert, Counts, Delivery, Message, Query, Source, Spec, SpecError, Trigger};

use super::{Positions, State, failures};
use crate::Error;

/// Workers report twice a second.
const POLL: Duration = Duration::from_millis(200);

/// A replay that the workers were asked for.
#[derive(Debug)]
pub struct Replay {
    /// How many failures they will send.
    pub failures: u64,
    kind: String,
    name: String,
    uid: String,
    /// The totals of earlier replays.
    before: Counts,
    /// The last failure in each shard of the error stream.
    last_records: Vec<SequenceNumber>,
}

impl Replay {
    /// Asks for the failures that wait now, and changes nothing if there are none. A query with windows, and a paused resource, refuse.
    pub async fn request(client: &Client, resource: &Resource) -> Result<Replay, Error> {
        Replay::store(client, resource, false).await
    }

    /// The same for a delivery, which then finds a failed output of its jq program by the output's position. The program
    /// must make as many outputs as when they failed, in the same order.
    pub async fn request_by_position(client: &Client, resource: &Resource) -> Result<Replay, Error> {
        let kind = &resource.kind;
        if kind != Delivery::KIND {
            return Err(Error::Invalid(format!(
                "--by-position applies only to deliveries: a {kind} has no jq program"
            )));
        }
        Replay::store(client, resource, true).await
    }

    /// Waits for as long as the workers run, and returns what became of the failures. [`Error::Unfinished`]: they have
    /// not run for the client's call timeout. [`Error::NotFound`]: another resource has the name by now.
    pub async fn wait(&self, client: &Client) -> Result<Counts, Error> {
        if self.failures == 0 {
            return Ok(Counts::default());
        }
        let mut last_running = Instant::now();
        loop {
            let resource = client.resources(&self.kind).describe(&self.name).await?;
            if resource.uid != self.uid {
                let Replay { kind, name, .. } = self;
                return Err(Error::NotFound(format!("{kind} {name} was deleted during the replay, and created again")));
            }
            let positions = Positions::in_error_stream(client, &resource).await?;
            if self.last_records.iter().all(|record| positions.has_passed(record)) {
                let (before, after) = (self.before, positions.totals);
                return Ok(Counts {
                    delivered: after.delivered.saturating_sub(before.delivered),
                    failed: after.failed.saturating_sub(before.failed),
                    filtered: after.filtered.saturating_sub(before.filtered),
                    expired: after.expired.saturating_sub(before.expired),
                });
            }
            let state = State::new(&resource);
            if state == State::Running {
                last_running = Instant::now();
            } else if last_running.elapsed() >= client.options().call_timeout {
                return Err(Error::Unfinished(format!("the replay is not finished ({state})")));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn store(client: &Client, resource: &Resource, by_position: bool) -> Result<Replay, Error> {
        let Resource { kind, name, .. } = resource;
        if kind == Query::KIND && Query::from_bytes(&resource.spec)?.window.is_some() {
            let message = "this query can't replay its failures: the results of their windows are final".into();
            let advice = Some("To compute them again, create another query with --backfill.".into());
            return Err(Error::Refused { message, advice });
        }
        if kind == Alert::KIND {
            let message = "an alert has no replay: an old record would report a state that has passed".into();
            return Err(Error::Refused { message, advice: None });
        }
        if kind == Source::KIND {
            let message = "a source has no replay: its failures are values that fit into no record".into();
            return Err(Error::Refused { message, advice: None });
        }
        if resource.paused {
            let message = format!("{kind} {name} is paused: nothing was replayed");
            return Err(Error::Refused { message, advice: Some(format!("First: braid {kind} resume {name}")) });
        }
        let before = Positions::in_error_stream(client, resource).await?;
        let (mut newest_ms, mut last_by_shard) = (0, BTreeMap::new());
        let failures = failures::visit_after::<Error>(client, resource, &before, None, |entry| {
            newest_ms = entry.arrival_ms.max(newest_ms);
            last_by_shard.insert(entry.number.shard_index, entry.number);
            Ok(())
        })
        .await?;
        if failures > 0 {
            let spec = with_replay(resource, newest_ms, by_position)?;
            client.resources(kind).update(name, ResourceUpdate::new(resource.version, spec)).await?;
        }
        let last_records = last_by_shard.into_values().collect();
        Ok(Replay {
            failures,
            kind: kind.clone(),
            name: name.clone(),
            uid: resource.uid.clone(),
            before: before.totals,
            last_records,
        })
    }
}

fn with_replay(resource: &Resource, until_ms: u64, by_position: bool) -> Result<Vec<u8>, SpecError> {
    if resource.kind == Trigger::KIND {
        let spec = Trigger::from_bytes(&resource.spec)?;
        Ok(Trigger { replay_until_ms: until_ms.max(spec.replay_until_ms), ..spec }.encode_to_vec())
    } else if resource.kind == Query::KIND {
        let spec = Query::from_bytes(&resource.spec)?;
        Ok(Query { replay_until_ms: until_ms.max(spec.replay_until_ms), ..spec }.encode_to_vec())
    } else {
        let mut spec = Delivery::from_bytes(&resource.spec)?;
        spec.replay_until_ms = until_ms.max(spec.replay_until_ms);
        // Workers of an earlier release refuse a spec with this field, so the next plain replay removes it.
        spec.replay_by_position_until_ms = if by_position { spec.replay_until_ms } else { 0 };
        Ok(spec.encode_to_vec())
    }
}
