//! What all of a gateway's tasks share, and how it starts and stops.

use std::sync::Arc;
use std::time::Duration;

use braid_client::{Client, ErrorKind, Reason};
use braid_devices::authority::Authority;
use braid_devices::registry::{BUS, Checked, GatewayReport, Registry, RegistryError};
use braid_devices::table::{Document, Table, TableError, Write};
use braid_env::random;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::Fatal;
use crate::config::Config;
use crate::hub::Hub;
use crate::message::Frame;
use crate::mqtt::End;
use crate::presence::LastSeen;
use crate::producers::Producers;
use crate::set_aside::SetAside;
use crate::snapshot::Snapshot;

/// Longer than an election, and shorter than devices wait for a CONNACK.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const START_POLL: Duration = Duration::from_millis(500);
/// For sessions to be saved and wills to be sent.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

pub struct Gateway {
    /// Different in each run.
    pub name: String,
    pub config: Config,
    pub registry: Registry,
    pub producers: Producers,
    pub hub: Hub,
    pub snapshot: watch::Sender<Snapshot>,
    pub checked: watch::Sender<Checked>,
    pub set_aside: SetAside,
    pub last_seen: LastSeen,
    /// Permits: one per connection.
    pub slots: Arc<Semaphore>,
}

impl Gateway {
    /// Waits for the cluster, and for its first thing or rule. Until then it creates nothing, so a cluster without devices
    /// shows no table or stream that its users didn't make.
    pub async fn start(config: Config) -> Result<(Arc<Gateway>, Authority), Fatal> {
        let mut reported = String::new();
        let mut pause = |why: String| {
            if why != reported {
                info!("waiting: {why}");
                reported = why;
            }
            sleep(START_POLL)
        };
        let registry = loop {
            match Client::builder().call_timeout(CALL_TIMEOUT).env().await?.connect().await {
                Ok(client) => break Registry::new(client)?,
                Err(error) if error.kind() == ErrorKind::InvalidArgument => return Err(error.into()),
                Err(error) => pause(error.to_string()).await,
            }
        };
        let producers = Producers::new(registry.client.clone());
        let (authority, hub) = loop {
            match join(&registry, &producers).await {
                Ok(joined) => break joined,
                Err(error) => pause(error.to_string()).await,
            }
        };
        let gateway = Gateway {
            name: format!("gateway-{:08x}", random::below(1 << 32)),
            slots: Arc::new(Semaphore::new(config.connections as usize)),
            config,
            registry,
            producers,
            hub,
            snapshot: watch::Sender::new(Snapshot::expired()),
            checked: watch::Sender::default(),
            set_aside: SetAside::default(),
            last_seen: LastSeen::default(),
        };
        Ok((Arc::new(gateway), authority))
    }

    pub fn table(&self) -> &Table {
        &self.registry.table
    }

    pub async fn stop(&self) {
        let drain = async {
            let _ = self.table().write([Write::delete(GatewayReport::KIND, &self.name)]).await;
            // Again and again, for connections that were still in their handshake.
            while let links @ [_, ..] = &self.hub.links()[..] {
                links.iter().for_each(|link| link.end(End::Stopping));
                sleep(Duration::from_millis(50)).await;
            }
            self.set_aside.write_tallies(self.table()).await;
            self.last_seen.write(self.table()).await;
        };
        if timeout(STOP_TIMEOUT, drain).await.is_err() {
            warn!("stopping before all sessions are saved: their devices may get messages twice");
        }
    }
}

async fn join(registry: &Registry, producers: &Producers) -> Result<(Authority, Hub), Fatal> {
    let authority = match registry.get::<Authority>(Authority::NAME).await {
        Err(RegistryError::NotFound(..)) => return Err(TableError::NoTable.into()),
        found => found?.document,
    };
    let shards = match registry.client.list_shards(BUS).await {
        Err(error) if error.reason() == Some(Reason::StreamNotFound) => {
            registry.create_bus().await?;
            registry.client.list_shards(BUS).await?
        }
        listed => listed?,
    };
    let Ok([shard]) = <[_; 1]>::try_from(shards) else {
        return Err(format!("the stream {BUS} must have one shard: delete it, and a gateway makes it again").into());
    };
    let start = producers.broadcast(&Frame::Start).await?.await?;
    Ok((authority, Hub::new(shard, start.sequence_number)))
}
