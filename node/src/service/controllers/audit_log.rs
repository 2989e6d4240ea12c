//! Creates the audit log's stream, and appends this node's events to it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::catalog::StreamMode;
use braid_stream::limits::LimitOverrides;
use braid_stream::name::{AUDIT_STREAM, PartitionKey, StreamName};
use braid_stream::record::Record;
use bytes::Bytes;

use crate::audit::AuditLog;
use crate::call::{Call, Error, NewStream, PutOptions, Reason};
use crate::replication::CatalogHandle;
use crate::service::audit::AuditTrail;
use crate::service::cluster::Cluster;
use crate::service::streams::Streams;
use crate::service::write::Writes;

/// How long one attempt to write or to create the stream may take.
const ATTEMPT: Duration = Duration::from_secs(10);

/// Events in one request. Even the largest, all of whose bytes JSON escapes, stay below a request's limit.
const BATCH: usize = 100;

/// Writes this node's events to the audit log's stream.
pub struct AuditWriter {
    cluster: Arc<Cluster>,
    audit: Arc<AuditTrail>,
    writes: Arc<Writes>,
    streams: Arc<Streams>,
}

impl AuditWriter {
    pub fn new(
        cluster: Arc<Cluster>,
        audit: Arc<AuditTrail>,
        writes: Arc<Writes>,
        streams: Arc<Streams>,
    ) -> AuditWriter {
        AuditWriter { cluster, audit, writes, streams }
    }

    /// Appends the events that wait. What fails is tried again: an event may be in the stream twice.
    pub async fn write_audit(&self) {
        let Some(audit) = self.audit.log() else { return };
        while let Ok(true) = self.write_events(audit).await {}
    }

    /// Returns whether there may be more.
    async fn write_events(&self, audit: &AuditLog) -> Result<bool, Error> {
        let lines = audit.waiting(BATCH);
        if lines.is_empty() {
            return Ok(false);
        }
        let partition_key = PartitionKey::parse(&format!("node-{}", self.cluster.router.me()?)).expect("a valid key");
        let record = |line: &String| Record::new(partition_key.clone(), Bytes::copy_from_slice(line.as_bytes()));
        let records = lines.iter().map(record).collect();
        let options = PutOptions { keep_order: true, ..PutOptions::default() };
        let verdicts =
            self.writes.put(&Call::of_node(Instant::now() + ATTEMPT), &audit_stream(), records, &options).await?;
        let written = verdicts.iter().take_while(|verdict| verdict.outcome.is_ok()).count();
        audit.written(&lines[..written]);
        Ok(written == lines.len())
    }

    /// Creates the stream of the audit log, as the catalog's leader. Keeps it as long as any stream may be kept.
    pub async fn create_audit(&self, catalog: &CatalogHandle) {
        let name = audit_stream();
        let (exists, retention_ms) = catalog.state(|c| {
            let longest = c.cluster().map(|cluster| cluster.settings.retention_ms_max);
            (c.stream(&name).is_some(), longest)
        });
        if exists {
            return;
        }
        let new = NewStream {
            local_retention_ms: None,
            name,
            shards: 1,
            retention_ms,
            mode: StreamMode::Provisioned,
            limits: LimitOverrides::default(),
            tags: BTreeMap::new(),
        };
        let created = self.streams.create_stream(&Call::of_node(Instant::now() + ATTEMPT), new).await;
        if let Err(error) = created.or_else(|e| if e.reason == Reason::StreamExists { Ok(()) } else { Err(e) }) {
            tracing::warn!("the audit log has no stream yet: {}", error.message);
        }
    }
}

fn audit_stream() -> StreamName {
    StreamName::parse(AUDIT_STREAM).expect("a valid name")
}
