//! `braid consumer list`, and `list` and `describe` of deliveries, triggers and queries.

use std::collections::BTreeMap;

use braid_client::{Resource, WorkerReport};
use braid_env::time::unix_ms;
use braid_pipeline::{Alert, AlertProgress, Counts, Spec};
use serde::Serialize;
use serde_json::Value;
use ts_rs::TS;

use super::{Partial, ms};
use crate::consumers;
use crate::resources::{Description, State, spec_json, stored_schema};

/// A reader of a stream.
#[derive(Serialize, TS)]
#[ts(rename = "Reader")]
pub struct Consumer {
    consumer: String,
    #[ts(type = r#""registered" | "program" | "unnamed" | "unknown""#)]
    kind: &'static str,
    shards: usize,
    #[serde(flatten)]
    lag: Lag,
}

#[derive(Serialize, TS)]
pub struct Lag {
    silent_ms: Option<u64>,
    behind_ms: u64,
    unread_records: u64,
    unread_bytes: u64,
    lost_in_ms: Option<u64>,
    lost_records: u64,
}

/// A delivery, trigger, query or channel.
#[derive(Serialize, TS)]
#[ts(rename = "Resource")]
pub struct Pipeline {
    kind: String,
    name: String,
    #[ts(type = r#""running" | "starting" | "waiting" | "denied" | "no_worker" | "pausing" | "paused" | "hidden""#)]
    state: &'static str,
    reason: Option<String>,
    waiting_since_ms: Option<u64>,
    stream: String,
    error_stream: String,
    consumer_group: String,
    #[ts(type = "Record<string, unknown> | null")]
    spec: Option<Value>,
    schema: Option<String>,
    secrets: Vec<String>,
    workers: Vec<Worker>,
    uid: String,
    arn: String,
    owner: String,
    version: u64,
    created_ms: u64,
    updated_ms: u64,
    tags: BTreeMap<String, String>,
    /// A list has none.
    #[serde(flatten)]
    progress: Partial<Progress>,
    #[serde(flatten)]
    query: Partial<QueryResults>,
    #[serde(flatten)]
    source: Partial<Slot>,
    #[serde(flatten)]
    alert: Partial<AlertPart>,
}

#[derive(Serialize, TS)]
pub struct Worker {
    name: String,
    version: u64,
    shards: u32,
    ready: bool,
    waiting: Option<String>,
}

/// Each is null if it could not be fetched.
#[derive(Serialize, TS)]
pub struct Progress {
    lag: Option<Consumer>,
    totals: Option<Counts>,
    replayed: Option<Counts>,
}

#[derive(Serialize, TS)]
pub struct QueryResults {
    results: u64,
    watermark_ms: Option<i64>,
    complete: bool,
    warnings: Vec<String>,
}

#[derive(Serialize, TS)]
pub struct AlertPart {
    #[ts(inline)]
    alert: AlertStatus,
}

/// The numbers are those of its last checkpoint.
#[derive(Serialize, TS)]
pub struct AlertStatus {
    condition: String,
    firing: u64,
    keys: u64,
    /// The records and windows that it has ignored, because it had too many keys.
    untracked: u64,
}

/// A source's replication slot.
#[derive(Serialize, TS)]
pub struct Slot {
    slot: String,
    confirmed_lsn: String,
    retained_wal_bytes: u64,
    /// The number of tables whose snapshot is not complete.
    snapshots_left: usize,
}

impl From<&consumers::Lag> for Consumer {
    fn from(lag: &consumers::Lag) -> Consumer {
        let consumer = lag.name().unwrap_or_default().to_owned();
        Consumer { consumer, kind: lag.kind(), shards: lag.shards, lag: lag.into() }
    }
}

impl From<&consumers::Lag> for Lag {
    fn from(lag: &consumers::Lag) -> Lag {
        Lag {
            silent_ms: lag.silent.map(ms),
            behind_ms: ms(lag.behind),
            unread_records: lag.unread_records,
            unread_bytes: lag.unread_bytes,
            lost_in_ms: lag.lost_in.map(ms),
            lost_records: lag.lost_records,
        }
    }
}

impl Pipeline {
    /// Without its progress.
    pub fn new(resource: &Resource, state: &State) -> Pipeline {
        let worker = |report: &WorkerReport| Worker {
            name: report.worker.clone(),
            version: report.version,
            shards: report.shards,
            ready: report.ready,
            waiting: report.waiting.clone(),
        };
        Pipeline {
            kind: resource.kind.clone(),
            name: resource.name.clone(),
            state: state.name(),
            reason: state.reason().map(String::from),
            waiting_since_ms: state.since().map(unix_ms),
            stream: resource.source.clone(),
            error_stream: resource.error_stream.clone(),
            consumer_group: resource.consumer_group.clone(),
            spec: spec_json(resource),
            schema: stored_schema(resource),
            secrets: resource.secret_names.clone(),
            workers: resource.workers.iter().map(worker).collect(),
            uid: resource.uid.clone(),
            arn: resource.arn.clone(),
            owner: resource.owner.clone(),
            version: resource.version,
            created_ms: unix_ms(resource.created),
            updated_ms: unix_ms(resource.updated),
            tags: resource.tags.clone(),
            progress: Partial(None),
            query: Partial(None),
            source: Partial(None),
            alert: Partial(None),
        }
    }
}

impl From<&Description> for Pipeline {
    fn from(description: &Description) -> Pipeline {
        let progress = Progress {
            lag: description.lag.as_ref().ok().map(Consumer::from),
            totals: description.totals.as_ref().ok().copied(),
            replayed: description.replayed.as_ref().ok().copied(),
        };
        let query = description.query.as_ref().map(|query| QueryResults {
            results: query.results,
            watermark_ms: query.watermark_ms,
            complete: query.is_complete,
            warnings: query.warnings.clone(),
        });
        let source = description.source.as_ref().map(|source| Slot {
            slot: braid_pipeline::Source::slot_name(&description.resource.uid),
            confirmed_lsn: braid_pipeline::Lsn(source.lsn).to_string(),
            retained_wal_bytes: source.retained_wal_bytes,
            snapshots_left: source.snapshots_left(),
        });
        let listed = Pipeline::new(&description.resource, &description.state);
        let alert = Partial(AlertStatus::new(description).map(|alert| AlertPart { alert }));
        Pipeline { progress: Partial(Some(progress)), query: Partial(query), source: Partial(source), alert, ..listed }
    }
}

impl AlertStatus {
    fn new(Description { resource, alert, .. }: &Description) -> Option<AlertStatus> {
        if resource.kind != Alert::KIND {
            return None;
        }
        let condition = Alert::from_bytes(&resource.spec).ok()?.condition_text();
        let AlertProgress { firing, keys, untracked, .. } = alert.unwrap_or_default();
        Some(AlertStatus { condition, firing, keys, untracked })
    }
}
