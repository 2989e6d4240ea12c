//! Serves the [device store](braid_stream::device_store), expires its items, and compacts it.
//!
//! Invariant: rows are read outside the lock of the group's state, so a slow disk holds up no record. The result counts only if
//! this node has led the group, and the group has served their slots, both before and after.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::{Arc, Mutex};

use braid_stream::device_store::{self, ItemsError, Page, Partition, Rows, RowsError, StoreWrite};
use braid_stream::ids::GroupId;
use braid_stream::migration::MigrationId;
use braid_stream::slot::{Slot, SlotSet, StateKind};
use braid_stream::tables::{Item, Scan, TableAnswer, TableError, What, Write, Written, account, item_bytes};
use braid_stream::{Applied, Group, GroupCommand};
use futures_util::FutureExt;

use super::{Tables, or_refuse};
use crate::call::{Call, Error, Reason, SlotCall, SlotReply, TableReply, TableResult};
use crate::index::GroupRows;
use crate::maintenance::trim;
use crate::replication::GroupHandle;
use crate::service::cluster::wrong_reply;
use crate::service::homes::{elsewhere, tenure};

/// Makes a partition's writers take turns. Otherwise all but one would conflict, after a commit each.
#[derive(Default)]
pub struct PartitionLocks(Mutex<BTreeMap<Slot, Arc<tokio::sync::Mutex<()>>>>);

/// Runs on a group's leader: what an account has in its part of the device store.
pub fn store_bytes(group: &GroupHandle, account: &str) -> SlotReply {
    let sum = |state: &Group| state.device_store().partitions().map(|(_, partition)| partition.bytes_of(account)).sum();
    SlotReply::StoreBytes(group.state(sum))
}

fn grows(written: &[Written]) -> bool {
    let size = |item: &Option<Item>| item.as_ref().map_or(0, item_bytes);
    written.iter().any(|Written { before, after }| size(after) > size(before))
}

impl Tables {
    /// A query, or a scan of all partitions in the order of their slots.
    pub(super) async fn scan_store(&self, call: &Call, scan: &Scan) -> Result<TableReply, Error> {
        let mut left = or_refuse!(slots_to_scan(scan));
        let mut items = Vec::new();
        let mut page = Page::default();
        while page.last.is_none() && !left.is_empty() {
            let (count, filled) =
                self.homes.across_migrations(call, || self.scan_run(call, &left, scan, &page).boxed()).await?;
            page = or_refuse!(filled);
            items.append(&mut page.items);
            left.drain(..count);
        }
        Ok(Ok(TableResult::Read(TableAnswer::Page { items, seen: page.seen, last: page.last })))
    }

    /// Fills the page from as many of the first slots as have one home. Also returns their number.
    async fn scan_run(
        &self,
        call: &Call,
        slots: &[Slot],
        scan: &Scan,
        page: &Page,
    ) -> Result<(usize, Result<Page, TableError>), Error> {
        let (home, slots) = self.cluster.catalog()?.state(|catalog| {
            let home = catalog.home(slots[0]);
            (home, SlotSet::from_iter(slots.iter().copied().take_while(|slot| catalog.home(*slot) == home)))
        });
        let slots = &slots;
        let request = SlotCall::FillPage { slots: slots.clone(), scan: Box::new(scan.clone()), page: page.clone() };
        let fill = |group| async move { self.fill_page(&group, slots, scan, page).await.map(SlotReply::Page) }.boxed();
        let SlotReply::Page(page) = self.homes.ask_home(call, home, &request, &fill).await? else {
            return Err(wrong_reply(home));
        };
        Ok((slots.len(), page))
    }

    /// Runs on the leader of the slots' home: adds their items to the page.
    pub async fn fill_page(
        &self,
        group: &GroupHandle,
        slots: &SlotSet,
        scan: &Scan,
        page: &Page,
    ) -> Result<Result<Page, TableError>, Error> {
        let fill = |rows: &Rows<'_>| {
            let used = group.state(|state| SlotSet::from_iter(state.device_store().partitions().map(|(slot, _)| slot)));
            let mut page = page.clone();
            for slot in (&used & slots).iter() {
                if page.last.is_none() {
                    rows.fill(&mut page, slot, scan)?;
                }
            }
            Ok(page)
        };
        self.read_rows(group, |state| tenure(state, slots), |rows| split(fill(rows))).await
    }

    pub(super) async fn get_from_store(
        &self,
        group: &GroupHandle,
        slots: &SlotSet,
        keys: &[(String, Item)],
    ) -> Result<TableReply, Error> {
        let get = |rows: &Rows<'_>| split(keys.iter().map(|(table, key)| rows.get_item(table, key)).collect());
        Ok(self
            .read_rows(group, |state| tenure(state, slots), get)
            .await?
            .map(|items| TableResult::Read(TableAnswer::Items(items))))
    }

    pub(super) async fn write_to_store(
        &self,
        group: &GroupHandle,
        slot: Slot,
        writes: &[Write],
        token: Option<&str>,
    ) -> Result<TableReply, Error> {
        let adds = writes.iter().any(|write| matches!(write.what, What::Put(_) | What::Update(..)));
        if adds && let Some(why) = self.space.full() {
            return Err(Error::disk_full(why));
        }
        let owner = account(&writes[0].table);
        let is_full =
            self.cluster.in_catalog(|catalog| catalog.storage_quotas().get(owner).is_some_and(|quota| quota.is_full));
        self.write_rows(group, slot, |rows, partition| {
            Ok(match split(rows.transact(partition, writes, token, self.cluster.now_ms() / 1_000))? {
                Ok((_, written)) if is_full && grows(&written) => {
                    (None, Err(TableError::Full(format!("account {owner} has reached its quota on stored bytes"))))
                }
                Ok((write, written)) => (write, Ok(TableResult::Written(written))),
                Err(refused) => (None, Err(refused)),
            })
        })
        .await
    }

    /// What an account has in the device store, in the slots of one home.
    pub async fn store_bytes_in(&self, call: &Call, home: GroupId, account: &str) -> Result<u64, Error> {
        let request = SlotCall::StoreBytes { account: account.into() };
        let measure = |group| ready(Ok(store_bytes(&group, account))).boxed();
        match self.homes.ask_home(call, home, &request, &measure).await? {
            SlotReply::StoreBytes(bytes) => Ok(bytes),
            _ => Err(wrong_reply(home)),
        }
    }

    /// As a group's leader: deletes expired rows, and compacts the partitions that keep too much of the log.
    pub async fn tend_device_store(&self, group: GroupId) {
        let Ok(group) = self.cluster.group(group) else { return };
        if let Err(error) = self.expire_rows(&group).await.and(self.compact(&group).await) {
            tracing::info!(group = group.id().0, "the device store is left to the next round: {}", error.message);
        }
    }

    async fn expire_rows(&self, group: &GroupHandle) -> Result<(), Error> {
        let now_s = self.cluster.clock.deletion_ms() / 1_000;
        let due = |partition: &Partition| partition.next_expiry_s.filter(|next_s| *next_s < now_s);
        for slot in served(group, |partition| due(partition).is_some()) {
            let expire = |rows: &Rows<'_>, partition: &Partition| {
                let write = due(partition).map(|from_s| rows.expire(slot, from_s, now_s)).transpose()?;
                Ok((write, due(partition).is_some()))
            };
            while self.write_rows(group, slot, expire).await? {}
        }
        Ok(())
    }

    /// Compaction frees at least twice what it writes. It needs room for that on the disk first.
    async fn compact(&self, group: &GroupHandle) -> Result<(), Error> {
        let Some((through, kept_bytes)) = trim::kept_for_rows(group, &self.cluster.clock) else { return Ok(()) };
        let live_bytes = group.state(|state| state.device_store().usage().bytes);
        if kept_bytes <= 2 * live_bytes || self.space.now().is_some_and(|space| space.free < 2 * live_bytes) {
            return Ok(());
        }
        for slot in served(group, |partition| partition.floor <= through) {
            let mut after = None;
            loop {
                let rewrite = |rows: &Rows<'_>, _: &Partition| {
                    rows.compact(slot, after.as_ref()).map(|(write, next)| (Some(write), next))
                };
                after = self.write_rows(group, slot, rewrite).await?;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Commits the write that `prepare` makes, if any, and returns its other result. Runs it again after a conflict.
    async fn write_rows<R>(
        &self,
        group: &GroupHandle,
        slot: Slot,
        prepare: impl Fn(&Rows<'_>, &Partition) -> Result<(Option<StoreWrite>, R), RowsError>,
    ) -> Result<R, Error> {
        let lock = self.partition_locks.0.lock().expect("no panic while locked").entry(slot).or_default().clone();
        let _turn = lock.lock().await;
        let slots = SlotSet::from(slot);
        let partition = || group.state(|state| state.device_store().partition(slot));
        loop {
            // Rows follow the state. `read_rows` waits until the index has those of this partition.
            let before = partition();
            let read = |rows: &Rows<'_>| {
                // A caller that gave up may have left a write in flight. If its retry missed the token and then saw the items,
                // it would report a failed condition for a committed transaction.
                prepare(rows, &before).map(|prepared| (partition() == before).then_some(prepared))
            };
            let Some((write, result)) = self.read_rows(group, |state| tenure(state, &slots), read).await? else {
                continue;
            };
            let Some(write) = write else { return Ok(result) };
            if self.homes.propose_keyed(group, GroupCommand::DeviceStore(write)).await? == Applied::DeviceStore(Ok(()))
            {
                return Ok(result);
            }
        }
    }

    /// `check` must succeed with the same result before and after `read`.
    pub async fn read_rows<R>(
        &self,
        group: &GroupHandle,
        check: impl Fn(&Group) -> Result<MigrationId, Error>,
        read: impl FnOnce(&Rows<'_>) -> Result<R, RowsError>,
    ) -> Result<R, Error> {
        let term = group.term();
        let at_first = group.state(&check).ok();
        let mut applied = self.cluster.confirm_leader(group).await?;
        let before = group.state(&check)?;
        if at_first != Some(before) {
            // The slots have just arrived, and the index may still lack their last rows.
            applied = self.cluster.confirm_leader(group).await?;
        }
        let result = read(&Rows { index: &GroupRows(group.index(), group.id()), applied });
        if group.state(&check)? != before {
            return Err(elsewhere());
        }
        // A snapshot clears a follower's index, and a removal that of a stopped replica.
        let has_led = group.is_leader() && group.term() == term && group.replica().running().is_ok();
        match result {
            Ok(result) if has_led => Ok(result),
            Err(error) if has_led && !group.replica().found_damage(&error.to_string(), None).await => {
                Err(Error::new(Reason::Damaged, error.to_string()).of_group(group.id()))
            }
            _ => Err(Error::not_leader(group.id(), None)),
        }
    }
}

fn slots_to_scan(scan: &Scan) -> Result<Vec<Slot>, TableError> {
    if let Some(slot) = device_store::slot_of_query(scan)? {
        return Ok(vec![slot]);
    }
    let first = scan.after.as_ref().map(|after| device_store::slot_of(&scan.table, after)).transpose()?;
    Ok(StateKind::DeviceStore.slots().filter(|slot| Some(*slot) >= first).collect())
}

/// The slots that the group serves, and whose partitions are `wanted`.
fn served(group: &GroupHandle, wanted: impl Fn(&Partition) -> bool) -> Vec<Slot> {
    group.state(|state| {
        let partitions = state.device_store().partitions();
        partitions.filter(|(slot, partition)| state.serves(*slot) && wanted(partition)).map(|(slot, _)| slot).collect()
    })
}

/// Tells a refusal, which is the caller's result, from a failure of this replica.
fn split<R>(result: Result<R, ItemsError>) -> Result<Result<R, TableError>, RowsError> {
    match result {
        Ok(result) => Ok(Ok(result)),
        Err(ItemsError::Refused(refused)) => Ok(Err(refused)),
        Err(ItemsError::Rows(error)) => Err(error),
    }
}
