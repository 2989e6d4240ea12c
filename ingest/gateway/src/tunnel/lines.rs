//! Devices' idle lines: one for each thing, under the name that its certificate proves.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, OnceLock};

use braid_devices::table::{Layout, Write};
use braid_devices::tunnel::LineLocation;
use braid_remote::wire::{self, Call, PING_EVERY, Reply};
use tokio::io::AsyncReadExt;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::{CALL_TIMEOUT, Leg, Stream, refuse};
use crate::access::Way;
use crate::gateway::Gateway;
use crate::principal::Principal;
use crate::refusal::Refusal;
use crate::snapshot::Rights;

/// Where the task that holds a line is to send it.
type Claim = oneshot::Sender<Leg>;

#[derive(Default)]
pub struct Lines {
    idle: Mutex<HashMap<String, oneshot::Sender<Claim>>>,
    /// Of the gateway's certificate. It is set before the port opens.
    pub fingerprint: OnceLock<String>,
}

impl Lines {
    pub(super) async fn take(&self, thing: &str) -> Option<Leg> {
        let (claim, leg) = oneshot::channel();
        self.idle.lock().unwrap().remove(thing)?.send(claim).ok()?;
        leg.await.ok()
    }
}

/// Returns when the line is closed, so that it counts as a connection until then.
pub async fn hold(gateway: &Gateway, mut stream: Stream, device: Principal) -> io::Result<()> {
    if let Err(refusal) = announce(gateway, &device, stream.get_ref().0.local_addr()?).await {
        return refuse(stream, refusal).await;
    }
    wire::send(&mut stream, &Reply::Ok).await?;
    let (thing, (sender, claimed)) = (device.name(), oneshot::channel());
    // This ends the thing's earlier line.
    gateway.lines.idle.lock().unwrap().insert(thing.clone(), sender);
    let Some(claim) = wait(gateway, &mut stream, &device, claimed).await else {
        let mut idle = gateway.lines.idle.lock().unwrap();
        if idle.get(&thing).is_some_and(oneshot::Sender::is_closed) {
            idle.remove(&thing);
        }
        return Ok(());
    };
    authorize_again(gateway, &device).await.map_err(io::Error::other)?;
    let (slot, freed) = oneshot::channel();
    let _ = claim.send(Leg { stream: Box::new((*stream).into()), device: Some(device), _slot: Some(slot) });
    let _ = freed.await;
    Ok(())
}

/// `local` is where the device's connection has arrived. Behind a load balancer, that is this gateway's own address.
async fn announce(gateway: &Gateway, device: &Principal, local: SocketAddr) -> Result<(), Refusal> {
    authorize(gateway, &*gateway.rights().await?, device).await?;
    if gateway.table().layout().await? == Layout::Single {
        return Err(Refusal::Denied("tunnels need the device store: run `braid thing migrate`".into()));
    }
    gateway.last_seen.note(&device.name());
    let local = SocketAddr::new(local.ip().to_canonical(), local.port());
    let location = LineLocation {
        gateway: gateway.name.clone(),
        address: gateway.config.peer_address.as_ref().map_or_else(|| local.to_string(), ToString::to_string),
        fingerprint: gateway.lines.fingerprint.get().expect("the port is open").clone(),
    };
    Ok(gateway.table().write([Write::put(&device.name(), &location)]).await?)
}

/// `None`: the line is broken, replaced or revoked.
async fn wait(
    gateway: &Gateway,
    stream: &mut Stream,
    device: &Principal,
    mut claimed: oneshot::Receiver<Claim>,
) -> Option<Claim> {
    loop {
        tokio::select! {
            claim = &mut claimed => return claim.ok(),
            _ = stream.read_u8() => return None, // a device only replies
            () = sleep(PING_EVERY) => {}
        }
        wire::request(stream, &Call::Ping, CALL_TIMEOUT).await.ok()?;
        authorize_again(gateway, device).await.ok()?;
    }
}

/// Whether the device may have a line.
pub async fn authorize(gateway: &Gateway, rights: &Rights, device: &Principal) -> Result<(), Refusal> {
    device.recheck(gateway.table(), rights).await?;
    device.authorize(rights, Way::TunnelLine, &device.name()).map(drop)
}

/// By the last known rights, so that an outage of the cluster does not end every line.
async fn authorize_again(gateway: &Gateway, device: &Principal) -> Result<(), Refusal> {
    let rights = gateway.snapshot.borrow().rights.clone();
    authorize(gateway, &rights, device).await
}
