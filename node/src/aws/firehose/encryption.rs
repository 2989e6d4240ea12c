//! Server-side encryption of DirectPut: that of the two streams in which the cluster holds the delivery's records.

use std::time::Duration;

use braid_env::time;
use braid_stream::catalog::{Resource, StreamStatus};
use braid_stream::catalog_command::AttributeChange;
use braid_stream::name::StreamName;
use serde_json::{Value, json};

use super::FirehoseCall;
use crate::aws::wire::fault::Fault;
use crate::aws::wire::members::{Member, word};
use crate::call::{Error, Freshness};

pub(super) const MEMBER: &str = "DeliveryStreamEncryptionConfigurationInput";

/// Whether a type has a KeyARN.
const KEY_TYPES: &[(&str, bool)] = &[("AWS_OWNED_CMK", false), ("CUSTOMER_MANAGED_CMK", true)];
/// The streams' key id for AWS_OWNED_CMK.
const OWNED_KEY: &str = "alias/aws/firehose";
const UPDATING_POLL: Duration = Duration::from_millis(20);

/// The id of the key that a request asks for.
pub(super) fn read_key(request: &Member) -> Result<Option<String>, Fault> {
    let config = request.get(MEMBER);
    if !config.is_present() {
        return Ok(None);
    }
    if config.get("KeyType").required()?.choice(KEY_TYPES)? == Some(true) {
        return Ok(Some(config.get("KeyARN").required_text(1..=512)?.to_owned()));
    }
    config.get("KeyARN").refuse("it needs the KeyType CUSTOMER_MANAGED_CMK")?;
    Ok(Some(OWNED_KEY.to_owned()))
}

impl FirehoseCall<'_> {
    pub(super) async fn start_encryption(&self) -> Result<Value, Fault> {
        self.change_encryption(self.read(read_key)?.or(Some(OWNED_KEY.to_owned()))).await
    }

    pub(super) async fn stop_encryption(&self) -> Result<Value, Fault> {
        self.change_encryption(self.read(|_| Ok(None))?).await
    }

    async fn change_encryption(&self, key_id: Option<String>) -> Result<Value, Fault> {
        let resource = self.direct_put(Freshness::Fresh).await?;
        self.set_encryption(&resource, key_id).await.map_err(|error| self.fault(error))?;
        Ok(json!({}))
    }

    /// Returns when the change is in force. A retry completes a call that ended between the two streams.
    pub(super) async fn set_encryption(&self, resource: &Resource, key_id: Option<String>) -> Result<(), Error> {
        let (source, errors) = (&resource.source.name, &resource.errors.name);
        // The coordinator encrypts a plain error stream whose source is encrypted, so that state must not occur.
        let streams = if key_id.is_some() { [errors, source] } else { [source, errors] };
        self.wait_until_active(streams).await?;
        for stream in streams {
            if self.key_id(stream).await? != key_id {
                let change = AttributeChange::Encryption { key: key_id.clone() };
                self.api.service.streams.change_attributes(&self.call, stream, change).await?;
            }
        }
        self.wait_until_active(streams).await
    }

    async fn wait_until_active(&self, streams: [&StreamName; 2]) -> Result<(), Error> {
        for stream in streams {
            while self.api.service.cluster.stream(&self.call, stream, Freshness::Fresh).await?.stream.status
                != StreamStatus::Active
            {
                time::sleep(UPDATING_POLL).await;
            }
        }
        Ok(())
    }

    pub(super) async fn describe_encryption(&self, resource: &Resource) -> Result<Value, Error> {
        let key_id = self.key_id(&resource.source.name).await?.filter(|_| resource.source.is_managed);
        let Some(key_id) = key_id else { return Ok(json!({"Status": "DISABLED"})) };
        let arn = Some(key_id).filter(|id| id != OWNED_KEY);
        Ok(json!({
            "Status": "ENABLED",
            "KeyType": word(KEY_TYPES, arn.is_some()),
            "KeyARN": arn,
        }))
    }

    async fn key_id(&self, stream: &StreamName) -> Result<Option<String>, Error> {
        Ok(self.api.service.streams.attributes(&self.call, stream).await?.attributes.encryption_key)
    }
}
