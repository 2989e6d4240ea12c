//! Keeps one idle line to a gateway. When a tunnel takes that line, it opens the next.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use braid_remote::dial::{Address, Dialer, Stream};
use braid_remote::relay;
use braid_remote::wire::{self, Call, HELLO_TIMEOUT, Hello, PING_EVERY, Reply};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::{info, warn};

use crate::backoff::Backoff;

/// Each takes up to a quarter of a MiB.
const CONNECTIONS_MAX: usize = 32;

pub async fn offer_forever(dialer: Dialer, gateway: Address, thing: String, services: BTreeMap<String, Address>) {
    let hello = Hello::Offer { thing: Some(thing) };
    let (permits, mut backoff) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), Backoff { failures: 1 });
    loop {
        let offer = async {
            let mut line = dialer.connect(&gateway).await?;
            match wire::request(&mut line, &hello, HELLO_TIMEOUT).await? {
                Reply::Refused(why) | Reply::Unavailable(why) => return Err(io::Error::other(why)),
                Reply::Ok if backoff.failures > 0 => info!("ready for tunnels"),
                Reply::Ok => {}
            }
            backoff = Backoff::default();
            answer(line, &services, &permits).await
        };
        if let Err(error) = offer.await {
            warn!("no tunnels through {gateway}: {:?}", error.to_string());
            backoff.pause().await;
        }
    }
}

/// Returns when the line is taken.
async fn answer(mut line: Stream, services: &BTreeMap<String, Address>, permits: &Arc<Semaphore>) -> io::Result<()> {
    let (tunnel, service, is_probe) = loop {
        match wire::receive(&mut line, PING_EVERY + HELLO_TIMEOUT).await? {
            Call::Ping => wire::send(&mut line, &Reply::Ok).await?,
            Call::Connect { tunnel, service, is_probe } => break (tunnel, service, is_probe),
        }
    };
    let reply = match (services.get(&service), permits.clone().try_acquire_owned()) {
        (None, _) => Reply::Refused(format!("the device offers no service {service}")),
        _ if is_probe => Reply::Ok,
        (_, Err(_)) => Reply::Refused(format!("the device has {CONNECTIONS_MAX} connections, which is the limit")),
        (Some(address), Ok(permit)) => {
            info!("the tunnel {tunnel:?} connects to {service}");
            tokio::spawn(connect(line, address.clone(), permit));
            return Ok(());
        }
    };
    wire::send(&mut line, &reply).await
}

async fn connect(mut line: Stream, address: Address, _permit: OwnedSemaphorePermit) -> io::Result<()> {
    match address.connect().await {
        Ok(local) => {
            wire::send(&mut line, &Reply::Ok).await?;
            relay::local(local, line).await
        }
        Err(error) => {
            wire::send(&mut line, &Reply::Refused(format!("the device can't reach {address}: {error}"))).await
        }
    }
}
