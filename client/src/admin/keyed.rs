//! Where keyed state is, and its migration between Raft groups. All calls need feature level 11.

use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_proto::v1;
use braid_stream::GroupId;

use crate::caller::Repeat;
use crate::client::Client;
use crate::error::{Error, ErrorKind};

/// Each look asks the leaders of all home groups.
const MIGRATION_POLL: Duration = Duration::from_millis(100);

/// A Raft group that holds keyed state: consumer groups, tables, or a part of the device store.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct HomeGroup {
    /// Its id.
    pub group: GroupId,
    /// How many of the 4,096 hash slots it serves.
    pub slots: u32,
    /// The migrations, queued or in progress, of which it is the source or the target.
    pub migrations: u32,
    /// `None`: its leader did not respond.
    pub usage: Option<HomeUsage>,
}

/// What the slots of a [`HomeGroup`] hold.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct HomeUsage {
    /// Consumer groups.
    pub consumer_groups: u64,
    /// Their leases: one for each shard that they have begun.
    pub leases: u64,
    /// Tables of leases and of devices.
    pub tables: u64,
    /// Their size.
    pub table_bytes: u64,
    /// Items and idempotency tokens in the device store.
    pub store_rows: u64,
    /// Their size.
    pub store_bytes: u64,
}

impl Client {
    /// Returns the Raft groups that hold keyed state, by id.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Unavailable. Refused: the feature level is too low.
    pub async fn keyed_state(&self) -> Result<Vec<HomeGroup>, Error> {
        let request = v1::DescribeKeyedStateRequest {};
        let call = self
            .caller
            .call(Repeat::Read, request, |mut node, request| async move { node.describe_keyed_state(request).await });
        let usage = |v1::KeyedStateUsage { consumer_groups, leases, tables, table_bytes, store_rows, store_bytes }| {
            HomeUsage { consumer_groups, leases, tables, table_bytes, store_rows, store_bytes }
        };
        let homes = call.await?.homes.into_iter().map(|home| HomeGroup {
            group: GroupId(home.group),
            slots: home.slots,
            migrations: home.migrations,
            usage: home.usage.map(usage),
        });
        Ok(homes.collect())
    }

    /// Migrates `percent` of a Raft group's slots to another group, and waits until they are there. Returns their number. They stay
    /// in use.
    ///
    /// Not cancel-safe: if it is dropped, the slots may still migrate.
    ///
    /// # Errors
    /// Refused: no such group, or the target is retired or has no room. `TimedOut`: the migration has begun, and the cluster will
    /// complete it.
    pub async fn move_keyed_state(&self, from: GroupId, to: GroupId, percent: u32) -> Result<u32, Error> {
        let (client, request) =
            (self.bounded(), v1::MoveKeyedStateRequest { from_group: from.0, to_group: to.0, percent });
        let call = client
            .caller
            .call(Repeat::Harmful, request, |mut node, request| async move { node.move_keyed_state(request).await });
        let slots = call.await?.slots;
        let has_ended = |homes: Vec<HomeGroup>| homes.iter().all(|home| home.group != from || home.migrations == 0);
        while !client.keyed_state().await.is_ok_and(has_ended) {
            if Instant::now() + MIGRATION_POLL >= client.caller.deadline() {
                let message =
                    format!("keyed state is still on its way to Raft group {to}: the cluster will complete the move");
                return Err(Error::new(ErrorKind::TimedOut, message).not_done(false));
            }
            time::sleep(MIGRATION_POLL).await;
        }
        Ok(slots)
    }
}
