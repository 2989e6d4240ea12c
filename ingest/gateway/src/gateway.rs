//! What all of a gateway's tasks share, and how it starts and stops.

use std::sync::Arc;
use std::time::Duration;

use braid_client::{Client, ErrorKind};
use braid_devices::authority::Authority;
use braid_devices::registry::{Checked, GatewayReport, Registry, RegistryError};
use braid_devices::table::{Document, Table, TableError, Write};
use braid_env::random;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::Fatal;
use crate::bus::Bus;
use crate::bus::dispatch::{self, Dispatcher};
use crate::bus::pages::Pages;
use crate::config::Config;
use crate::hub::Hub;
use crate::login::Logins;
use crate::message::Frame;
use crate::mqtt::End;
use crate::presence::LastSeen;
use crate::producers::Producers;
use crate::qos2::Writers;
use crate::session::reaper;
use crate::set_aside::SetAside;
use crate::snapshot::Snapshot;
use crate::tunnel::Lines;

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
    pub writers: Writers,
    pub bus: Bus,
    pub dispatcher: Dispatcher,
    pub pages: Pages,
    pub hub: Hub,
    pub lines: Lines,
    /// `braid thing migrate` has begun.
    pub layout_changed: Notify,
    pub snapshot: watch::Sender<Snapshot>,
    pub checked: watch::Sender<Checked>,
    pub set_aside: SetAside,
    pub last_seen: LastSeen,
    pub logins: Logins,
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
        let name = format!("gateway-{:08x}", random::below(1 << 32));
        let (registry, authority, bus, hub) = loop {
            match join(registry.clone(), &name).await {
                Ok(joined) => break joined,
                Err(error) => pause(error.to_string()).await,
            }
        };
        let (dispatcher, jobs) = Dispatcher::new();
        let gateway = Arc::new(Gateway {
            name,
            slots: Arc::new(Semaphore::new(config.connections as usize)),
            config,
            producers: Producers::new(registry.client.clone()),
            writers: Writers::new(registry.client.clone()),
            registry,
            bus,
            dispatcher,
            pages: Pages::default(),
            layout_changed: Notify::new(),
            hub,
            lines: Lines::default(),
            snapshot: watch::Sender::new(Snapshot::expired()),
            checked: watch::Sender::default(),
            set_aside: SetAside::default(),
            last_seen: LastSeen::default(),
            logins: Logins::default(),
        });
        tokio::spawn(dispatch::run(gateway.clone(), jobs));
        Ok((gateway, authority))
    }

    pub fn table(&self) -> &Table {
        &self.registry.table
    }

    pub async fn stop(&self) {
        let drain = async {
            // Again and again, for connections that were still in their handshake.
            while let links @ [_, ..] = &self.hub.links()[..] {
                links.iter().for_each(|link| link.end(End::Stopping));
                sleep(Duration::from_millis(50)).await;
            }
            self.set_aside.write_tallies(self.table()).await;
            self.last_seen.write(self.table()).await;
            // Last: a migration waits for it.
            let _ = self.table().write([Write::delete(GatewayReport::KIND, &self.name)]).await;
        };
        if timeout(STOP_TIMEOUT, drain).await.is_err() {
            warn!(
                "stopping before all sessions are saved: another gateway will close them, and their devices may get messages twice"
            );
        }
    }
}

async fn join(mut registry: Registry, name: &str) -> Result<(Registry, Authority, Bus, Hub), Fatal> {
    let authority = match registry.get::<Authority>(Authority::NAME).await {
        Err(RegistryError::NotFound(..)) => return Err(TableError::NoTable.into()),
        found => found?.document,
    };
    let layout = registry.table.layout().await?;
    registry.table = registry.table.with_layout(layout);
    let bus = Bus::open(&registry, layout, name).await?;
    // A route is saved before it is announced. So each is in the table, or after this record.
    let start = bus.broadcast(&Frame::Start).await?.await?.sequence_number;
    let routes = reaper::load_routes(&registry.table, &bus).await?;
    let tip = if bus.is_sharded() { bus.tip(bus.lane_start()).await? } else { start };
    Ok((registry, authority, bus, Hub::new(start, tip, routes)))
}
