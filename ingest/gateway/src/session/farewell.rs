//! What is published when a connection ends: its will, and its lifecycle event. The session stores both, so any gateway can do it.

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_env::time::wall_ms;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tracing::info;

use crate::access::Identity;
use crate::gateway::Gateway;
use crate::message::{Message, Properties};
use crate::mqtt::End;
use crate::principal::{Credential, Principal};
use crate::refusal::Refusal;
use crate::router::{self, Sender};

#[derive(Clone, Serialize, Deserialize)]
pub struct Farewell {
    pub credential: Credential,
    pub address: IpAddr,
    pub link: u64,
    /// Grows with each connection: the offset of its claim on the bus.
    pub version: u64,
    /// AWS's `disconnectReason`. `None`: the event is published.
    pub reason: Option<String>,
    pub will: Option<Will>,
    /// Set when the connection has ended.
    pub will_due_ms: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Will {
    /// In base64.
    pub message: String,
    pub delay_s: u32,
    /// It counts from the publication.
    expiry_s: Option<u32>,
}

impl Will {
    pub fn new(message: Message, delay_s: u32, expiry_s: Option<u32>) -> Will {
        Will { message: BASE64_STANDARD.encode(Arc::new(message).encode()), delay_s, expiry_s }
    }

    fn message(&self) -> Option<Message> {
        let mut message = Arc::unwrap_or_clone(Message::decode(&BASE64_STANDARD.decode(&self.message).ok()?)?);
        message.properties.expires_ms = self.expiry_s.map(Properties::expiry_after);
        Some(message)
    }
}

impl Farewell {
    /// Publishes what is due, and removes it. Fails only if a retry may succeed.
    pub async fn publish(&mut self, gateway: &Arc<Gateway>, client_id: &str) -> Result<(), Refusal> {
        if let Some(will) = self.will.as_ref().filter(|_| self.will_due_ms <= Some(wall_ms())) {
            let principal = self.principal(client_id);
            // A revoked device's will is refused like its other messages.
            let publish = async {
                let message = will.message().ok_or_else(|| Refusal::Invalid("it can't be decoded".into()))?;
                principal.authenticate(gateway.table()).await?;
                router::publish(gateway, &principal, message, Sender::Gone, None).await.receipt.await
            };
            unless_final(publish.await, "will", client_id)?;
            self.will = None;
        }
        if let Some(reason) = &self.reason {
            let event = json!({
                "eventType": "disconnected",
                "clientInitiatedDisconnect": reason == End::Disconnected.reason(),
                "disconnectReason": reason,
            });
            unless_final(self.emit(gateway, client_id, event).await, "disconnect event", client_id)?;
            self.reason = None;
        }
        Ok(())
    }

    /// Completes a lifecycle event, and publishes it.
    pub async fn emit(&self, gateway: &Arc<Gateway>, client_id: &str, mut event: Value) -> Result<(), Refusal> {
        let principal = self.principal(client_id);
        event["clientId"] = client_id.into();
        event["thingName"] = principal.thing().into();
        event["principalIdentifier"] = principal.id().into();
        event["sessionIdentifier"] = format!("{:016x}", self.link).into();
        event["versionNumber"] = self.version.into();
        event["timestamp"] = wall_ms().into();
        let topic = format!("$aws/events/presence/{}/{client_id}", event["eventType"].as_str().unwrap_or_default());
        router::emit(gateway, Identity::for_event(&principal), Message::new(topic, event.to_string()), Sender::Gone)
            .await
    }

    fn principal(&self, client_id: &str) -> Principal {
        Principal::new(self.credential.clone(), self.address, Some(client_id.to_owned()))
    }
}

fn unless_final(result: Result<(), Refusal>, what: &str, client_id: &str) -> Result<(), Refusal> {
    match result {
        Ok(()) | Err(Refusal::Unavailable(_)) => result,
        Err(refusal) => {
            info!("the {what} of {client_id} is not wholly published: {refusal}");
            Ok(())
        }
    }
}
