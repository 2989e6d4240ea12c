//! Moves a cluster's devices from [`Layout::Single`] to [`Layout::Partitioned`].
//!
//! ```text
//!  mark it as migrating ─▶ gateways save their sessions and wait ─▶ move the items ─▶ shard the bus ─▶ mark it as partitioned
//! ```
//! Invariant: an item leaves the lease table only when the device store has it. So an interrupted migration can run again.
//! Sessions keep their positions in the bus's first shard, which stays readable.

use std::time::{Duration, Instant};

use braid_client::{ErrorKind, StreamDescription, StreamSettings};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::registry::{BUS, BUS_RETENTION, BUS_SHARDS, GatewayReport, Registry, RegistryError, Thing};
use crate::table::{Document, Layout, PARTITIONED_KINDS, Revision, Stored, Table, TableError, Write};

/// For gateways to stop, and for the bus to be split.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(250);
const ITEMS_AT_ONCE: usize = 64;

impl Registry {
    /// Returns how many items it has moved.
    pub async fn migrate(&self) -> Result<usize, RegistryError> {
        let layout = self.table.stored_layout().await?;
        if layout != Layout::Partitioned {
            self.pause_gateways().await?;
        }
        let mut moved = 0;
        for kind in PARTITIONED_KINDS {
            // Until none is left: a command may have been under way.
            while let count @ 1.. = self.table.move_items(kind, layout != Layout::Partitioned).await? {
                moved += count;
            }
        }
        if self.active_bus().await?.open_shards != BUS_SHARDS {
            self.client.update_shard_count(BUS, BUS_SHARDS).await?;
            self.active_bus().await?;
        }
        self.set_layout(Layout::Partitioned).await?;
        Ok(moved)
    }

    /// First does all that the cluster may refuse while the gateways still run.
    async fn pause_gateways(&self) -> Result<(), RegistryError> {
        if !self.table.has_store().await? {
            let why = "the nodes lack the device store: upgrade them, and run `braid cluster upgrade --finalize`";
            return Err(RegistryError::Refused(why.into()));
        }
        if let Some(old) = self.list::<GatewayReport>().await?.iter().find(|gateway| gateway.document.lane.is_none()) {
            return Err(RegistryError::Refused(format!("{} runs an old version: upgrade or stop it", old.title())));
        }
        self.create_bus_for(Layout::Single).await?;
        self.client.update_stream(BUS, StreamSettings::default().retention(BUS_RETENTION)).await?;
        self.set_layout(Layout::Migrating).await?;
        let started = Instant::now();
        while let Some(running) = self.list::<GatewayReport>().await?.first() {
            if started.elapsed() > STEP_TIMEOUT {
                return Err(RegistryError::Refused(format!("{} still runs: stop it, and try again", running.title())));
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }

    async fn active_bus(&self) -> Result<StreamDescription, braid_client::Error> {
        let started = Instant::now();
        loop {
            match self.client.wait_active(BUS).await {
                Err(error) if error.kind() == ErrorKind::TimedOut && started.elapsed() < STEP_TIMEOUT => {}
                result => return result,
            }
        }
    }

    pub(crate) async fn set_layout(&self, layout: Layout) -> Result<(), TableError> {
        self.table.write([Write::put(Layout::NAME, &layout), Write::announce(Revision::RIGHTS)]).await
    }
}

impl Table {
    /// Reads a thing. If the release 0c94f23's `braid thing create` has left it in the lease table, it is moved first.
    pub async fn thing(&self, name: &str) -> Result<Option<Stored<Thing>>, TableError> {
        let found = self.get(name).await?;
        if found.is_some() || self.layout().await? == Layout::Single {
            return Ok(found);
        }
        let stray = self.with_layout(Layout::Single).item(Thing::KIND, name).await?;
        if !stray.is_null() {
            self.move_item(stray, false).await?;
        }
        self.get(name).await
    }

    async fn move_items(&self, kind: &str, overwrites: bool) -> Result<usize, TableError> {
        let (single, mut count) = (self.with_layout(Layout::Single), 0);
        let mut pages = single.pages(kind, "").await?;
        while let Some(serde_json::Value::Array(items)) = pages.try_next().await? {
            count += items.len();
            let moves = stream::iter(items).map(|item| self.move_item(item, overwrites));
            moves.buffer_unordered(ITEMS_AT_ONCE).try_collect::<()>().await?;
        }
        Ok(count)
    }

    /// It stays in the lease table if it has changed there since it was read.
    async fn move_item(&self, item: serde_json::Value, overwrites: bool) -> Result<(), TableError> {
        let (put, delete) = Write::moving(item);
        for (layout, write) in
            [(Layout::Partitioned, if overwrites { put } else { put.if_still(None) }), (Layout::Single, delete)]
        {
            match self.with_layout(layout).write([write]).await {
                Ok(()) | Err(TableError::Conflict) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
