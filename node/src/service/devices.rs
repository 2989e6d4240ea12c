//! What a node does for the table of devices: it checks a rule's author, and encrypts the key of the devices' CA (ADR 27).
//!
//! Invariant: only a caller who may write the table gets that key decrypted. Such a caller can admit any device anyway.
//!
//! Not here: finding these in a request's items (`aws/dynamodb/devices.rs`).

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_stream::Level;
use braid_stream::catalog::{EncryptedSecret, ResourceKey};
use braid_stream::name::StreamName;
use braid_stream::tables::devices::{ENCRYPTED_KEY, split_encrypted_key};

use super::access::{AccessControl, AuthorizationError, Intent, Permission, TableTarget, Target};
use super::audit::AuditTrail;
use super::cluster::Cluster;
use crate::access::Operation;
use crate::audit::{Event, Parameters};
use crate::call::{Call, Error, Reason};
use crate::sealing::Sealing;

const WRITE: &str = "kinesis:PutRecords";

/// Guards the devices' table.
pub struct Devices {
    cluster: Arc<Cluster>,
    access: Arc<AccessControl>,
    audit: Arc<AuditTrail>,
    sealing: Sealing,
}

impl Devices {
    pub fn new(cluster: Arc<Cluster>, access: Arc<AccessControl>, audit: Arc<AuditTrail>, sealing: Sealing) -> Devices {
        Devices { cluster, access, audit, sealing }
    }

    /// Checks that the caller may write to a stream, so that a rule may do it for them. `delivery`: the one that the rule
    /// writes to through this stream.
    pub async fn authorize_rule_output(
        &self,
        call: &Call,
        stream: &StreamName,
        delivery: Option<StreamName>,
    ) -> Result<(), AuthorizationError> {
        let target = || Target::Stream(stream.clone());
        let Err(refusal) = self.access.authorize(call, Operation::get(WRITE), Intent::On(target())).await else {
            return Ok(());
        };
        let Some(key) = delivery.map(|name| ResourceKey::new("delivery", name)) else { return Err(refusal) };
        // As in Firehose's API, the right to put to a direct-put delivery is the right to its source.
        let source = self.cluster.current_catalog(call).await?.state(|c| Some(c.resources().get(&key)?.source.clone()));
        let needed =
            [Permission::new("firehose:PutRecordBatch", Target::Resource(key)), Permission::implied(WRITE, target())];
        let may_put = source.is_some_and(|source| source.is_managed && source.name == *stream)
            && needed.iter().all(|permission| self.access.check_permission(&call.principal, permission).is_ok());
        if may_put { Ok(()) } else { Err(refusal) }
    }

    /// Whether all nodes note rules' authors and decrypt the CA's key.
    pub async fn guards_devices(&self) -> Result<bool, Error> {
        // A new cluster is briefly at the first level.
        self.cluster.in_force(Level::TABLES).await?;
        match self.cluster.in_force(Level::BUDGETS).await {
            Err(error) if error.reason == Reason::NotPossible => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// The text to store in `table` for a CA's key. `None`: this node has no cluster key.
    pub fn encrypt_ca_key(&self, table: &str, key: &str) -> Option<String> {
        let EncryptedSecret { ciphertext, cluster_key } =
            self.sealing.encrypt_ca_key(table, key, self.cluster.active_cluster_key())?;
        Some(format!("{ENCRYPTED_KEY}{cluster_key}:{}", BASE64_STANDARD.encode(ciphertext)))
    }

    /// Whether the cluster encrypts with a key that this node lacks.
    pub fn lacks_active_cluster_key(&self) -> bool {
        self.cluster.active_cluster_key().is_some_and(|name| !self.sealing.has_cluster_key(name))
    }

    /// Whether a document has an encrypted key whose cluster key this node lacks.
    pub fn lacks_cluster_key_for(&self, document: &str) -> bool {
        split_encrypted_key(document).is_some_and(|(name, _)| !self.sealing.has_cluster_key(name))
    }

    /// The key that `stored` encrypts. `None`: it is not encrypted, or not for this caller, or this node can't decrypt it.
    pub async fn reveal_ca_key(&self, call: &Call, table: TableTarget, stored: &str) -> Result<Option<String>, Error> {
        let name = table.qualified_name();
        let Some(key) = self.decrypt_ca_key(&name, stored) else { return Ok(None) };
        match self.access.authorize(call, Operation::get("dynamodb:PutItem"), Intent::On(Target::Table(table))).await {
            Ok(()) => {}
            Err(AuthorizationError::Denied { .. }) => return Ok(None),
            Err(AuthorizationError::Unresolved(error)) => return Err(error),
        }
        let request = Parameters::new().with("keyOfDevicesCa", name);
        self.audit.note_event(Event::new(&call.principal, Operation::get("dynamodb:GetItem"), request));
        Ok(Some(key))
    }

    fn decrypt_ca_key(&self, table: &str, stored: &str) -> Option<String> {
        let (cluster_key, encoded) = split_encrypted_key(stored)?;
        let secret = EncryptedSecret { ciphertext: BASE64_STANDARD.decode(encoded).ok()?, cluster_key };
        self.sealing.decrypt_ca_key(table, &secret)
    }
}
