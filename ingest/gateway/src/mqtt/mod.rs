//! The life of an MQTT connection: `handshake`, `connection`, and what follows its end.

mod conformance;
mod connection;
mod handover;
mod handshake;
mod in_flight;
mod outbox;
mod packets;
mod sent;
mod session;
pub mod wire;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use braid_env::time::wall_ms;
use serde_json::{Value, json};
use tracing::{debug, info, warn};

use self::connection::Connection;
use self::wire::{Transport, Wire};
use crate::gateway::Gateway;
use crate::hub::link::Link;
use crate::message::{Frame, Message};
use crate::principal::Credential;
use crate::refusal::Refusal;
use crate::router::{self, Sender};

/// Why a connection ends.
#[derive(Clone, Debug, thiserror::Error)]
pub enum End {
    #[error("the client disconnected")]
    Disconnected,
    #[error("the connection was lost")]
    Lost,
    #[error("no packet came within the keep-alive time")]
    KeepAlive,
    #[error("{0}")]
    Protocol(String),
    #[error(transparent)]
    Unsupported(#[from] Unsupported),
    #[error("a packet has {0} bytes; the limit is {max}", max = wire::PACKET_BYTES_MAX)]
    TooLarge(usize),
    /// With the names of both clients.
    #[error("another connection has taken its client id")]
    TakenOver(BTreeSet<String>),
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("the gateway is stopping")]
    Stopping,
}

/// What the gateway lacks. MQTT has a reason code for each.
#[derive(Copy, Clone, Debug, thiserror::Error)]
pub enum Unsupported {
    #[error("protocol level {0} is not supported")]
    Version(u8),
    #[error("enhanced authentication is not supported")]
    Authentication,
    #[error("QoS 2 is not supported: use QoS 1")]
    Qos2,
    #[error("topic aliases are not supported")]
    TopicAlias,
    #[error("subscription identifiers are not supported")]
    SubscriptionId,
}

impl End {
    /// AWS's `disconnectReason`.
    fn reason(&self) -> &'static str {
        match self {
            End::Disconnected => "CLIENT_INITIATED_DISCONNECT",
            End::Lost => "CONNECTION_LOST",
            End::KeepAlive => "MQTT_KEEP_ALIVE_TIMEOUT",
            End::Protocol(_) | End::Unsupported(_) | End::TooLarge(_) | End::Refused(Refusal::Invalid(_)) => {
                "CLIENT_ERROR"
            }
            End::TakenOver(_) => "DUPLICATE_CLIENTID",
            End::Refused(Refusal::Denied(_)) => "AUTH_ERROR",
            End::Refused(Refusal::Quota(_)) => "THROTTLED",
            End::Refused(Refusal::Failed(_) | Refusal::Unavailable(_)) => "SERVER_ERROR",
            End::Stopping => "SERVER_INITIATED_DISCONNECT",
        }
    }

    fn log(&self, who: &str) {
        metrics::counter!("braid_gateway_disconnects_total", "reason" => self.reason()).increment(1);
        match self {
            End::Disconnected | End::Lost | End::Stopping => debug!("{who}: {self}"),
            _ => info!("{who} is disconnected: {self}"),
        }
    }
}

pub async fn serve(gateway: Arc<Gateway>, transport: Box<dyn Transport>, credential: Credential, address: IpAddr) {
    let mut wire = Wire::new(transport, gateway.config.packet_timeout());
    let who = format!("{} at {address}", credential.thing().unwrap_or("a client"));
    // Boxed, so that an open connection does not hold the memory of the steps before and after it.
    let accepted = match Box::pin(handshake::accept(&gateway, &mut wire, credential, address)).await {
        Ok(accepted) => accepted,
        Err(end) => {
            end.log(&who);
            return wire.close(packets::connack_refusing(&end)).await;
        }
    };
    let (link, version) = (accepted.session.link().clone(), accepted.version);
    let event = json!({ "eventType": "connected", "ipAddress": address.to_string() });
    let connected = tokio::spawn(emit_presence(gateway.clone(), link.clone(), version, event));
    let mut connection = Connection::new(gateway.clone(), accepted);
    let end = tokio::select! {
        biased;
        end = link.ended() => end,
        Err(end) = connection.run(&mut wire) => end,
    };
    gateway.hub.release(&link);
    end.log(&who);
    Box::pin(async {
        if let End::TakenOver(rivals) = &end {
            // It only feeds the count of takeovers, so nobody waits for it.
            let frame = Frame::Takeover { client_id: link.client_id().to_owned(), rivals: rivals.clone() };
            drop(gateway.producers.broadcast(&frame).await);
        }
        let event = json!({
            "eventType": "disconnected",
            "clientInitiatedDisconnect": matches!(end, End::Disconnected),
            "disconnectReason": end.reason(),
        });
        let finish = async {
            let (closed, in_flight) = connection.finish().await;
            let report = async {
                in_flight.drain().await;
                let _ = connected.await;
                emit_presence(gateway.clone(), link.clone(), version, event).await;
            };
            tokio::join!(closed.hand_over(&end), report);
        };
        tokio::join!(wire.close(packets::disconnect(&end)), finish);
    })
    .await;
}

async fn emit_presence(gateway: Arc<Gateway>, link: Arc<Link>, version: u64, mut event: Value) {
    event["clientId"] = link.client_id().into();
    event["thingName"] = link.principal.thing().into();
    event["principalIdentifier"] = link.principal.id().into();
    event["sessionIdentifier"] = format!("{:016x}", link.id).into();
    event["versionNumber"] = version.into();
    event["timestamp"] = wall_ms().into();
    let topic =
        format!("$aws/events/presence/{}/{}", event["eventType"].as_str().unwrap_or_default(), link.client_id());
    let message = Message::new(topic.clone(), event.to_string());
    if let Err(refusal) = router::emit(&gateway, link.principal.id(), message, Sender::Gone).await {
        warn!("the event {topic:?} may be lost: {refusal}");
    }
}
