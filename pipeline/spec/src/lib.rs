//! The specs of deliveries, triggers, queries, alerts, sources and mirrors: their defaults, limits and checks, and the formats that workers store.
//!
//! Nodes, workers and the CLI share this crate, so they agree on what a spec means. It does no I/O. Specs gain fields,
//! so end a struct literal with `..Default::default()`.

pub mod alert;
mod blocker;
#[doc(hidden)]
pub mod change;
mod copy;
mod dashboard;
mod delivery;
mod destination;
mod document;
mod failure;
#[doc(hidden)]
pub mod harm;
mod iam;
mod iceberg;
mod kind;
mod kinesis;
pub mod limits;
mod location;
pub mod metadata;
mod mirror;
pub mod pattern;
mod postgres;
pub mod prefix;
mod progress;
mod query;
mod remote;
pub mod schema;
pub mod secret;
mod source;
mod source_state;
mod table_name;
#[doc(hidden)]
pub mod trial;
mod trigger;

mod generated {
    include!(concat!(env!("OUT_DIR"), "/braid.pipeline.v1.rs"));
}

pub use alert::Transition;
pub use blocker::Blocker;
pub use dashboard::{Chart, ChartHeight, ChartKind, ChartWidth, Dashboard};
pub use document::{DocumentActions, check_document};
pub use failure::Failure;
pub use generated::delivery::Destination;
pub use generated::trigger::Handler;
pub use generated::{
    Alert, AlertProgress, Column, Compression, Counts, DatabaseCopy, Decision, DeclaredSchema, Delivery, Difference,
    Files, Format, Http, Iceberg, JoinedStream, KeyRenaming, KinesisProgress, KinesisShard, Loaded, Mirror,
    MirrorProgress, OpenSearch, PendingBatch, PendingStep, Postgres, Progress, Promotion, Query, QueryProgress,
    QueryShard, RecordMark, ReferenceMark, RemoteCluster, RemoteStream, Reset, Resolutions, Rotation, Session, Source,
    SourceProgress, SourceTable, TableShape, TrackedTable, Tracking, Transform, Trigger, Upsert, Verification,
    VerifyRequest, Window,
};
pub use iam::IamNames;
pub use iceberg::PartitionField;
pub use kind::{Checked, KINDS, Kind, Spec, SpecError, Uses};
pub use kinesis::{KINESIS_GAP, KinesisStream};
pub use location::Location;
pub use prost::Message;
pub use query::Joins;
pub use source::{Lsn, Selection};
pub use source_state::{SourceState, TableDefinition, TableDefinitions};
pub use table_name::{ColumnName, TableName, TablePattern};
