//! What goes into the audit log from here, and how it gets into its stream.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::catalog::{Catalog, StreamMode};
use braid_stream::limits::LimitOverrides;
use braid_stream::name::{AUDIT_STREAM, PartitionKey, StreamName};
use braid_stream::record::Record;
use bytes::Bytes;

use super::{NewStream, Service};
use crate::access::{Audit, Operation, Who};
use crate::audit::{AuditLog, Event};
use crate::call::{Call, Error, PutOptions, Reason};
use crate::replication::CatalogHandle;

/// How long one attempt to write or to create the stream may take.
const ATTEMPT: Duration = Duration::from_secs(10);

/// Events in one request. Even the largest, all of whose bytes JSON escapes, stay below a request's limit.
const BATCH: usize = 100;

/// The tag of a stream whose records nobody reads or writes unnoticed, and its value.
const WATCHED: (&str, &str) = ("braid:audit", "on");

impl Service {
    /// Whether this node writes down a call. Another node has written down a call that it forwards.
    pub fn audits(&self, call: &Call, operation: &Operation, is_denied: bool) -> bool {
        let is_wanted = match operation.audit {
            Audit::Always => true,
            Audit::Denials | Audit::DenialsWithout(_) => is_denied,
            Audit::Never => false,
        };
        is_wanted && self.has_audit_log() && !call.is_forwarded()
    }

    /// Whether this node writes down who did what.
    pub fn has_audit_log(&self) -> bool {
        self.audit.is_some()
    }

    /// Writes down a call.
    pub fn note_event(&self, event: Event) {
        if let Some(audit) = &self.audit {
            audit.add(self.clock.now_ms(), event);
        }
    }

    /// Writes down that a client has written or read records, if the stream has the tag for that. `action`: as in policies.
    pub(super) fn note_use(&self, call: &Call, action: &str, stream: &StreamName, records: Option<usize>) {
        let Some(audit) = self.audit.as_ref().filter(|_| !call.is_forwarded() && records != Some(0)) else { return };
        if call.principal.who == Who::Node {
            return;
        }
        let Ok(catalog) = self.router.catalog() else { return };
        let is_watched = |c: &Catalog| c.stream(stream).is_some_and(|it| c.has_tag(it.id, WATCHED));
        if catalog.state(is_watched) {
            audit.add_use(self.clock.now_ms(), Event::of_use(&call.principal, action, stream, records));
        }
    }

    /// Appends the events that wait. What fails is tried again: an event may be in the stream twice.
    pub async fn write_audit(&self) {
        let Some(audit) = &self.audit else { return };
        while let Ok(true) = self.write_events(audit).await {}
    }

    /// Returns whether there may be more.
    async fn write_events(&self, audit: &AuditLog) -> Result<bool, Error> {
        let lines = audit.waiting(BATCH);
        if lines.is_empty() {
            return Ok(false);
        }
        let partition_key = PartitionKey::parse(&format!("node-{}", self.router.me()?)).expect("a valid key");
        let record = |line: &String| Record {
            partition_key: partition_key.clone(),
            explicit_hash: None,
            data: Bytes::copy_from_slice(line.as_bytes()),
        };
        let records = lines.iter().map(record).collect();
        let options = PutOptions { keep_order: true, ..PutOptions::default() };
        let verdicts = self.put(&Call::of_node(Instant::now() + ATTEMPT), &audit_stream(), records, &options).await?;
        let written = verdicts.iter().take_while(|it| it.outcome.is_ok()).count();
        audit.written(&lines[..written]);
        Ok(written == lines.len())
    }

    /// Creates the stream of the audit log, as the catalog's leader. Keeps it as long as any stream may be kept.
    pub async fn create_audit(&self, catalog: &CatalogHandle) {
        let name = audit_stream();
        let (exists, retention_ms) = catalog.state(|c| {
            let longest = c.cluster().map(|it| it.settings.retention_ms_max);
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
        let created = self.create_stream(&Call::of_node(Instant::now() + ATTEMPT), new).await;
        if let Err(error) = created.or_else(|e| if e.reason == Reason::StreamExists { Ok(()) } else { Err(e) }) {
            tracing::warn!("the audit log has no stream yet: {}", error.message);
        }
    }
}

fn audit_stream() -> StreamName {
    StreamName::parse(AUDIT_STREAM).expect("a valid name")
}
