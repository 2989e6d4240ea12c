//! Tables: takes each call to the home of its tables, or of its items in the device store.
//!
//! Invariant: a read sees everything that was acknowledged before it. A transaction is one log entry, so its tables migrate to one
//! group first.

mod device_store;
mod shares;

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;

use braid_probe::{Bug, planted};
use braid_stream::Level;
use braid_stream::command::GroupCommand;
use braid_stream::device_store::{is_table, slot_of};
use braid_stream::group::Applied;
use braid_stream::ids::GroupId;
use braid_stream::slot::{Slot, SlotSet};
use braid_stream::tables::{Item, TableAnswer, TableCommand, TableError, TableRead};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::try_join_all;

use super::cluster::{Cluster, Effect, Leader, serve_encoded, wrong_reply};
use super::homes::{Homes, elsewhere, tenure};
use crate::call::{Call, Error, Reason, SlotCall, SlotReply, TableCall, TableReply, TableResult};
use crate::maintenance::space::DiskSpace;
use crate::remote::ask_tables;
use crate::replication::GroupHandle;
use device_store::PartitionLocks;
pub use device_store::store_bytes;

/// Like `?`, for the inner result of a [`TableReply`].
macro_rules! or_refuse {
    ($result:expr) => {
        match $result {
            Ok(value) => value,
            Err(refused) => return Ok(Err(refused)),
        }
    };
}
use or_refuse;

/// The lease tables and the device store.
pub struct Tables {
    cluster: Arc<Cluster>,
    homes: Arc<Homes>,
    space: Arc<DiskSpace>,
    partition_locks: PartitionLocks,
}

impl Tables {
    pub fn new(cluster: Arc<Cluster>, homes: Arc<Homes>, space: Arc<DiskSpace>) -> Tables {
        Tables { cluster, homes, space, partition_locks: PartitionLocks::default() }
    }

    /// Asks the tables, or changes them.
    pub async fn call(&self, call: &Call, request: &TableCall) -> Result<TableReply, Error> {
        let downgraded = self.downgrade(request).await?;
        let request = downgraded.as_ref().unwrap_or(request);
        match request {
            TableCall::Read(TableRead::Get(keys)) => {
                self.homes.across_migrations(call, || self.get_items(call, keys).boxed()).await
            }
            TableCall::Read(TableRead::Scan(scan)) if request.is_for_store() => {
                self.scan_store(call, scan).boxed().await
            }
            _ => {
                let slots = or_refuse!(request.slots());
                let first = slots.iter().next().ok_or_else(|| Error::invalid("table", "it is needed"))?;
                let is_full = |result: &Result<_, _>| matches!(result, Ok(Err(TableError::Full(_))));
                self.homes.with_room(call, first, is_full, || self.call_tables(call, &slots, request).boxed()).await
            }
        }
    }

    async fn call_tables(&self, call: &Call, slots: &SlotSet, request: &TableCall) -> Result<TableReply, Error> {
        let homes = Vec::from_iter(self.homes.of_slots(slots)?);
        match request {
            TableCall::Read(list @ TableRead::List { limit, .. }) if homes.len() > 1 => {
                self.list_tables(call, homes, list, *limit).await
            }
            TableCall::Change(command) if homes.len() > 1 => {
                // A mistyped name must move nothing.
                for table in BTreeSet::from_iter(command.tables()) {
                    let describe = TableCall::Read(TableRead::Describe(table.into()));
                    or_refuse!(self.tables_at(call, self.homes.of_slot(Slot::of_table(table))?, &describe).await?);
                }
                let why = "the tables of one transaction must fit into the budget of one Raft group, and these don't";
                if self.homes.colocate(call, slots).await? {
                    Err(elsewhere())
                } else {
                    Ok(Err(TableError::Full(why.into())))
                }
            }
            _ => self.tables_at(call, homes[0].0, request).await,
        }
    }

    async fn list_tables(
        &self,
        call: &Call,
        homes: Vec<(GroupId, SlotSet)>,
        list: &TableRead,
        limit: usize,
    ) -> Result<TableReply, Error> {
        let parts = homes.into_iter().map(|(home, slots)| async move {
            let request = SlotCall::ListTables { slots: slots.clone(), list: list.clone() };
            let serve = |group| ready(read(&group, &slots, list).map(SlotReply::Tables)).boxed();
            match self.homes.ask_home(call, home, &request, &serve).await? {
                SlotReply::Tables(Ok(TableResult::Read(TableAnswer::Names(names, has_more)))) => Ok((names, has_more)),
                _ => Err(wrong_reply(home)),
            }
        });
        let (names, have_more): (Vec<_>, Vec<_>) = try_join_all(parts).await?.into_iter().unzip();
        let names = BTreeSet::from_iter(names.into_iter().flatten());
        let has_more = names.len() > limit || have_more.contains(&true);
        Ok(Ok(TableResult::Read(TableAnswer::Names(names.into_iter().take(limit).collect(), has_more))))
    }

    async fn get_items(&self, call: &Call, keys: &[(String, Item)]) -> Result<TableReply, Error> {
        let mut parts = BTreeMap::<_, Vec<usize>>::new();
        for (nth, (table, key)) in keys.iter().enumerate() {
            let is_store = is_table(table);
            let slot = if is_store { or_refuse!(slot_of(table, key)) } else { Slot::of_table(table) };
            parts.entry((self.homes.of_slot(slot)?, is_store)).or_default().push(nth);
        }
        let replies = parts.into_iter().map(|((home, _), part)| async move {
            let get = TableCall::Read(TableRead::Get(part.iter().map(|nth| keys[*nth].clone()).collect()));
            self.tables_at(call, home, &get).await.map(|reply| (home, part, reply))
        });
        let mut items = vec![None; keys.len()];
        for (home, part, reply) in try_join_all(replies).await? {
            let TableResult::Read(TableAnswer::Items(found)) = or_refuse!(reply) else { return Err(wrong_reply(home)) };
            part.into_iter().zip(found).for_each(|(nth, item)| items[nth] = item);
        }
        Ok(Ok(TableResult::Read(TableAnswer::Items(items))))
    }

    async fn tables_at(&self, call: &Call, home: GroupId, request: &TableCall) -> Result<TableReply, Error> {
        let catalog = &self.cluster.catalog()?;
        let effect = if matches!(request, TableCall::Read(_)) { Effect::Reads } else { Effect::Changes };
        let there = |leader: Leader| ask_tables(catalog, (leader.node, home), request, call.deadline);
        self.cluster.at_leader(home, effect, call, || self.tables_here(home, request), there).await
    }

    /// The call to make instead of `request` until an upgrade is finalized; `None` if it needs no change. SDKs put a token on
    /// every transaction, and libraries a capacity on every table: refusing those would stop programs that worked before.
    async fn downgrade(&self, request: &TableCall) -> Result<Option<TableCall>, Error> {
        if request.level() == Level::TABLES {
            return Ok(None);
        }
        // A new cluster is briefly at the first level. It must not drop settings that it can store a moment later.
        self.cluster.in_force(Level::TABLES).await?;
        match self.cluster.in_force(request.level()).await {
            Ok(()) => Ok(None),
            Err(error) if matches!(error.reason, Reason::NotPossible) => {
                request.clone().downgraded().map(Some).ok_or(error)
            }
            Err(error) => Err(error),
        }
    }

    /// Deletes the items whose time to live has ended. Runs on the group's leader.
    pub async fn expire_items(&self, group: GroupId) {
        let Ok(group) = self.cluster.group(group) else { return };
        let at_ms = self.cluster.clock.deletion_ms();
        if group.state(|state| state.tables().expired(at_ms).next().is_some())
            && let Err(error) = group.propose(GroupCommand::Tables(TableCommand::Expire { at_ms })).await
        {
            tracing::debug!("expired items stay until the next attempt: {error}");
        }
    }

    /// Runs on the leader of `home`, for a call that came to another node. Returns the encoded [`TableReply`].
    pub async fn on_tables(&self, home: GroupId, request: &[u8]) -> Result<Bytes, Error> {
        serve_encoded(request, |request| async move { self.tables_here(home, &request).await }).await
    }

    async fn tables_here(&self, home: GroupId, request: &TableCall) -> Result<TableReply, Error> {
        let group = &self.cluster.group(home)?;
        let slots = &or_refuse!(request.slots());
        self.cluster.needs_level(group, request.level()).await?;
        self.homes.enter(group, slots).await?;
        let store_slot = if request.is_for_store() { slots.iter().next() } else { None };
        match (request, store_slot) {
            (TableCall::Read(TableRead::Get(keys)), Some(_)) => self.get_from_store(group, slots, keys).await,
            (TableCall::Change(TableCommand::Write(writes)), Some(slot)) => {
                self.write_to_store(group, slot, writes, None).await
            }
            (TableCall::Change(TableCommand::WriteOnce { token, writes, .. }), Some(slot)) => {
                self.write_to_store(group, slot, writes, Some(token)).await
            }
            (TableCall::Read(request), _) => {
                if !planted(Bug::TableOnBelief) {
                    self.cluster.confirm_leader(group).await?;
                }
                read(group, slots, request)
            }
            (TableCall::Change(command), _) => {
                let _turn = or_refuse!(self.admit(group, command).await);
                match self
                    .homes
                    .propose_keyed(group, GroupCommand::Tables(command.clone().at(self.cluster.now_ms())))
                    .await?
                {
                    Applied::Tables(done) => Ok(done.map(TableResult::Written)),
                    other => panic!("a change of the tables was answered with {other:?}"),
                }
            }
        }
    }
}

/// As the group's confirmed leader.
pub fn read(group: &GroupHandle, slots: &SlotSet, request: &TableRead) -> Result<TableReply, Error> {
    group.state(|state| tenure(state, slots).map(|_| state.tables().read(request).map(TableResult::Read)))
}
