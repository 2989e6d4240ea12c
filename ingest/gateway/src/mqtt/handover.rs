//! Orders a client's new connection after its old one, which may be on another gateway and may not know that it is dead.
//!
//! ```text
//! old: Handovers · Claim ····················· saves its session, publishes its will · HandedOver
//! new:                     Claim · Awaited ······················································ opens the session · CONNACK
//! ```
//! Without the wait, an "offline" will would overtake the "online" of the device that has returned. So an old connection
//! that was taken over publishes its will only while it is awaited. Gateways of the release 0c94f23 skip these records: they
//! await nothing, and nobody awaits them.

use std::time::Duration;

use braid_client::SequenceNumber;
use tokio::time::timeout;
use tracing::debug;

use crate::gateway::Gateway;
use crate::hub::link::Link;
use crate::message::Frame;
use crate::refusal::Refusal;

/// The old gateway may be dead. Devices wait only some seconds for a CONNACK.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Precedes the claim of a connection that has a will or a persistent session. It must end with [`complete`].
pub async fn announce(gateway: &Gateway, link: &Link) -> Result<(), Refusal> {
    gateway.producers.broadcast(&Frame::Handovers(vec![(link.client_id().to_owned(), link.id)])).await.map(drop)
}

pub async fn complete(gateway: &Gateway, client_id: &str, link: u64) {
    let frame = Frame::HandedOver { client_id: client_id.to_owned(), link };
    if let Err(refusal) = async { gateway.producers.broadcast(&frame).await?.await }.await {
        debug!("the next connection of {client_id} may have to wait: {refusal}");
    }
}

/// Waits for the connections that had the client id before this claim.
pub async fn await_predecessors(gateway: &Gateway, link: &Link, claim: SequenceNumber) -> Result<(), Refusal> {
    let Ok(mut predecessors) = timeout(TIMEOUT, gateway.hub.handovers_before(link.client_id(), claim)).await else {
        return Ok(());
    };
    predecessors.retain(|other| *other != link.id);
    if predecessors.is_empty() {
        return Ok(());
    }
    for other in &predecessors {
        gateway.producers.broadcast(&Frame::Awaited { link: *other }).await?.await?;
    }
    if timeout(TIMEOUT, gateway.hub.handed_over(link.client_id(), &predecessors)).await.is_err() {
        for other in predecessors {
            complete(gateway, link.client_id(), other).await;
        }
    }
    Ok(())
}

/// Whether the connection that has taken this link's client id waits for its will.
pub async fn is_awaited(gateway: &Gateway, link: &Link) -> bool {
    timeout(TIMEOUT, link.awaited()).await.is_ok() && gateway.hub.expects_handover(link)
}
