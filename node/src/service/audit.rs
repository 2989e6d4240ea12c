//! Decides which calls go into the audit log.
//!
//! Not here: how the events get into their stream (`controllers/audit_log.rs`).

use std::sync::Arc;

use braid_stream::catalog::Catalog;
use braid_stream::name::StreamName;

use super::cluster::Cluster;
use crate::access::{Audit, Operation, Who};
use crate::audit::{AuditLog, Event};
use crate::call::Call;

/// The tag of a stream whose records nobody reads or writes unnoticed, and its value.
const WATCHED: (&str, &str) = ("braid:audit", "on");

/// Collects the events that this node audits.
pub struct AuditTrail {
    cluster: Arc<Cluster>,
    /// `None`: auditing is off.
    log: Option<AuditLog>,
}

impl AuditTrail {
    pub fn new(cluster: Arc<Cluster>, log: Option<AuditLog>) -> AuditTrail {
        AuditTrail { cluster, log }
    }

    /// The events that wait to be written. `None`: auditing is off.
    pub fn log(&self) -> Option<&AuditLog> {
        self.log.as_ref()
    }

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
        self.log.is_some()
    }

    /// Writes down a call.
    pub fn note_event(&self, event: Event) {
        let Some(audit) = &self.log else { return };
        // A role has any number of subjects. Their events must not crowd out the users'.
        if event.principal.session().is_some() {
            audit.add_use(self.cluster.now_ms(), event);
        } else {
            audit.add(self.cluster.now_ms(), event);
        }
    }

    /// Writes down that a client has written or read records, if the stream has the tag for that. `action`: as in policies.
    pub fn note_use(&self, call: &Call, action: &str, stream: &StreamName, records: Option<usize>) {
        let Some(audit) = &self.log else { return };
        if call.is_forwarded() || call.principal.who == Who::Node || records == Some(0) {
            return;
        }
        let Ok(catalog) = self.cluster.catalog() else { return };
        let is_watched = |c: &Catalog| c.stream(stream).is_some_and(|stream| c.has_tag(stream.id, WATCHED));
        if catalog.state(is_watched) {
            audit.add_use(self.cluster.now_ms(), Event::of_use(&call.principal, action, stream, records));
        }
    }
}
