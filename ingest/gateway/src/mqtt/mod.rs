//! The life of an MQTT connection: `handshake`, `connection`, and what follows its end.

mod aliases;
mod conformance;
mod connection;
mod handshake;
mod in_flight;
mod inbound;
mod outbox;
mod packets;
mod releases;
mod sharing;
pub mod wire;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use serde_json::json;
use tracing::{debug, info, warn};

use self::connection::Connection;
use self::wire::{Transport, Wire};
use crate::gateway::Gateway;
use crate::message::Frame;
use crate::principal::Credential;
use crate::refusal::Refusal;
use crate::session::farewell::Farewell;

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
    #[error("a topic alias is at most {}", aliases::ALIASES_MAX)]
    TopicAlias,
    #[error("too many messages with QoS 2 await their PUBREL")]
    ReceiveMaximum,
    #[error("its session was closed elsewhere")]
    Superseded,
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
    #[error("QoS 2 is not supported until an operator runs `braid thing migrate`: use QoS 1")]
    Qos2,
}

impl End {
    /// AWS's `disconnectReason`.
    pub fn reason(&self) -> &'static str {
        match self {
            End::Disconnected => "CLIENT_INITIATED_DISCONNECT",
            End::Lost => "CONNECTION_LOST",
            End::KeepAlive => "MQTT_KEEP_ALIVE_TIMEOUT",
            End::Protocol(_)
            | End::Unsupported(_)
            | End::TopicAlias
            | End::ReceiveMaximum
            | End::TooLarge(_)
            | End::Refused(Refusal::Invalid(_)) => "CLIENT_ERROR",
            End::TakenOver(_) => "DUPLICATE_CLIENTID",
            End::Refused(Refusal::Denied(_)) => "AUTH_ERROR",
            End::Refused(Refusal::Quota(_)) => "THROTTLED",
            End::Refused(Refusal::Failed(_) | Refusal::Unavailable(_)) | End::Superseded => "SERVER_ERROR",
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

pub async fn serve(
    gateway: Arc<Gateway>,
    transport: Box<dyn Transport>,
    credential: Option<Credential>,
    address: IpAddr,
) {
    let mut wire = Wire::new(transport, gateway.config.packet_timeout());
    let who = format!("{} at {address}", credential.as_ref().and_then(Credential::thing).unwrap_or("a client"));
    // Boxed, so that an open connection does not hold the memory of the steps before and after it.
    let (session, accepted) = match Box::pin(handshake::accept(&gateway, &mut wire, credential, address)).await {
        Ok(accepted) => accepted,
        Err(end) => {
            end.log(&who);
            return wire.close(packets::connack_refusing(&end)).await;
        }
    };
    let link = session.link().clone();
    let connected =
        tokio::spawn(emit_connected(gateway.clone(), link.client_id().to_owned(), accepted.farewell.clone()));
    let mut connection = Connection::new(gateway.clone(), session, accepted);
    let Err(end) = connection.run(&mut wire).await;
    gateway.hub.release(&link);
    end.log(&format!(
        "{} at {address} with the client id {:?}",
        link.principal.thing().unwrap_or("a client"),
        link.client_id()
    ));
    Box::pin(async {
        if let End::TakenOver(rivals) = &end {
            // It only feeds the count of takeovers, so nobody waits for it.
            let frame = Frame::Takeover { client_id: link.client_id().to_owned(), rivals: rivals.clone() };
            drop(gateway.bus.broadcast(&frame).await);
        }
        let finish = async {
            let _ = connected.await;
            connection.finish(end.clone()).await;
        };
        tokio::join!(wire.close(packets::disconnect(&end)), finish);
    })
    .await;
}

async fn emit_connected(gateway: Arc<Gateway>, client_id: String, farewell: Farewell) {
    let event = json!({ "eventType": "connected", "ipAddress": farewell.address.to_string() });
    if let Err(refusal) = farewell.emit(&gateway, &client_id, event).await {
        warn!("the connect event of {client_id} may be lost: {refusal}");
    }
}
