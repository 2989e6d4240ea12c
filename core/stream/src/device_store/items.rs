//! The device store as a table of every account and region, with the conditions and updates of [`crate::tables`].
//!
//! ```text
//!  ACCOUNT.REGION │ 0 │ length u16 │ partition key │ sort key   ─▶ the item's other attributes, as postcard
//!  ACCOUNT.REGION │ 1 │ digest of an idempotency token          ─▶ digest of its transaction
//! ```
//! Invariant: a transaction has one partition key, so it needs one group. Its token is a row of the same partition, and moves with it.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use serde::{Deserialize, Serialize};

use super::{Partition, Purpose, Row, RowChange, RowKey, Rows, RowsError, StoreWrite};
use crate::limits::{
    STORE_ITEM_BYTES_MAX, STORE_KEY_BYTES_MAX, STORE_PARTITION_BYTES_MAX, STORE_WRITE_BYTES_MAX, TABLE_TOKEN_VALID_MS,
};
use crate::slot::Slot;
use crate::tables::{
    EXPIRY_AGE_S_MAX, Item, KeyRange, KeySchema, Receipt, Scan, TableError, Value, What, Write, Written, item_bytes,
    plan_writes,
};
use crate::versioned;

/// No other table can have this name.
pub const TABLE: &str = "braid-devices/store";

pub const PARTITION_KEY: &str = "p";
const SORT_KEY: &str = "n";
/// The attribute with an item's expiry time, in seconds since the Unix epoch.
const EXPIRY: &str = "x";

const ITEMS: u8 = 0;
const TOKENS: u8 = 1;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ItemsError {
    #[error(transparent)]
    Refused(#[from] TableError),
    #[error(transparent)]
    Rows(#[from] RowsError),
}

/// A page of a query or a scan, which several partitions may fill.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Page {
    pub items: Vec<Item>,
    /// How many items were looked at, and their size.
    pub seen: usize,
    pub bytes: usize,
    /// The key of the item with which it became full.
    pub last: Option<Item>,
}

/// Whether this is the cluster's name for an account's device store.
pub fn is_table(table: &str) -> bool {
    table.split_once('/').is_some_and(|(_, name)| name == TABLE)
}

/// The item without its other attributes.
pub fn key_of(item: &Item) -> Item {
    schema().only(item)
}

pub fn slot_of(table: &str, key: &Item) -> Result<Slot, TableError> {
    locate(table, key, true).map(|(slot, _)| slot)
}

/// Also checks all that does not depend on stored items.
pub fn slot_of_write(writes: &[Write]) -> Result<Slot, TableError> {
    let mut found = Err(TableError::Invalid("a transaction has at least one item".into()));
    for Write { table, what, .. } in writes {
        if *table != writes[0].table || what.item().get(PARTITION_KEY) != writes[0].what.item().get(PARTITION_KEY) {
            let why = format!("in a transaction on {TABLE}, all items must have the same table and partition key");
            return Err(TableError::Invalid(why));
        }
        if item_bytes(what.item()) > STORE_ITEM_BYTES_MAX {
            return Err(TableError::item_too_large(STORE_ITEM_BYTES_MAX));
        }
        found = Ok(locate(table, what.item(), !matches!(what, What::Put(_)))?.0);
    }
    found
}

/// The slot of a query. `None` for a scan of all slots.
pub fn slot_of_query(scan: &Scan) -> Result<Option<Slot>, TableError> {
    if let Some(name) = &scan.index {
        return Err(TableError::Invalid(format!("The table does not have the specified index: {name}")));
    }
    Ok(query_range(scan)?.map(|(slot, _)| slot))
}

impl Rows<'_> {
    pub fn get_item(&self, table: &str, key: &Item) -> Result<Option<Item>, ItemsError> {
        let (slot, key) = locate(table, key, true)?;
        Ok(self.get(slot, &key)?.map(|stored| decode(&key, &stored.row)).transpose()?)
    }

    /// Adds one partition's items to `page`, until that is full.
    pub fn fill(&self, page: &mut Page, slot: Slot, scan: &Scan) -> Result<(), ItemsError> {
        let whole = || prefix(&scan.table, ITEMS)..prefix(&scan.table, TOKENS);
        let mut keys = query_range(scan)?.map_or_else(whole, |(_, keys)| keys);
        let after = scan.after.as_ref().map(|after| locate(&scan.table, after, true)).transpose()?;
        match after.filter(|(after, _)| *after == slot) {
            Some((_, after)) if scan.backwards => keys.end = keys.end.min(after.0),
            Some((_, after)) => keys.start = keys.start.max(after.successor()),
            None => {}
        }
        Ok(self.scan(slot, &keys, scan.backwards, |key, stored| {
            let item = decode(&key, &stored.row)?;
            if scan.keys.as_ref().is_none_or(|keys| keys.holds(&item)) {
                (page.seen, page.bytes) = (page.seen + 1, page.bytes + item_bytes(&item));
                page.last = (page.seen >= scan.limit || page.bytes >= scan.bytes).then(|| key_of(&item));
                page.items.extend(Some(item).filter(|item| scan.filter.holds(item)));
            }
            Ok(if page.last.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?)
    }

    /// Prepares a transaction for its partition, and says what each write will change. With a token that was committed before,
    /// there is nothing to write.
    pub fn transact(
        &self,
        partition: &Partition,
        writes: &[Write],
        token: Option<&str>,
        now_s: u64,
    ) -> Result<(Option<StoreWrite>, Vec<Written>), ItemsError> {
        let (slot, mut changes) = (slot_of_write(writes)?, Vec::new());
        let table = &writes[0].table;
        if let Some(receipt) = token.map(|token| Receipt::new(token, writes)) {
            let key = RowKey([&prefix(table, TOKENS)[..], &receipt.token].concat());
            let old = self.get(slot, &key)?;
            if let Some(valid) = old.as_ref().filter(|old| old.row.expires_s >= Some(now_s)) {
                return if valid.row.value == receipt.writes {
                    Ok((None, Vec::new()))
                } else {
                    Err(TableError::TokenReused.into())
                };
            }
            let row = Row { value: receipt.writes.to_vec(), expires_s: Some(now_s + TABLE_TOKEN_VALID_MS / 1_000) };
            changes.push(RowChange::new(old.as_ref(), key, Some(row)));
        }
        let (schema, mut old_rows, mut old_items) = (schema(), Vec::new(), BTreeMap::new());
        for Write { what, .. } in writes {
            let (_, key) = locate(table, what.item(), false)?;
            let old = self.get(slot, &key)?;
            if let Some(old) = &old {
                old_items.insert(schema.checked(what.item(), false)?, decode(&key, &old.row)?);
            }
            old_rows.push((key, old));
        }
        let planned = plan_writes(writes, STORE_ITEM_BYTES_MAX, |_| Ok((&schema, &old_items)))?;
        let written = Vec::from_iter(planned.into_iter().map(|(.., written)| written));
        let used = partition.bytes.get(&old_rows[0].0.account()).copied().unwrap_or(0);
        check_sizes(&written, used)?;
        for ((key, old), Written { after, .. }) in
            old_rows.into_iter().zip(&written).filter(|(_, item)| item.before != item.after)
        {
            changes.push(RowChange::new(old.as_ref(), key, after.as_ref().map(|item| encode(item, now_s))));
        }
        Ok(((!changes.is_empty()).then(|| self.write(slot, changes, Purpose::Write)), written))
    }
}

/// `used`: the account's bytes in the partition.
fn check_sizes(written: &[Written], used: u64) -> Result<(), TableError> {
    let before: usize = written.iter().filter_map(|item| item.before.as_ref()).map(item_bytes).sum();
    let after: usize = written.iter().filter_map(|item| item.after.as_ref()).map(item_bytes).sum();
    if after > STORE_WRITE_BYTES_MAX {
        return Err(TableError::Invalid(format!(
            "the transaction's items have {after} bytes; the limit is {STORE_WRITE_BYTES_MAX}"
        )));
    }
    if after > before && used + (after - before) as u64 > STORE_PARTITION_BYTES_MAX {
        return Err(TableError::Full(format!(
            "this key's partition of {TABLE} is full: it allows an account {STORE_PARTITION_BYTES_MAX} bytes; delete items, or \
             spread them over more partition keys"
        )));
    }
    Ok(())
}

fn schema() -> KeySchema {
    KeySchema { hash: (PARTITION_KEY.into(), "S".into()), range: Some((SORT_KEY.into(), "S".into())) }
}

fn prefix(table: &str, space: u8) -> Vec<u8> {
    [table.split('/').next().unwrap_or_default().as_bytes(), &[space]].concat()
}

/// The slot of a partition key, and the beginning of its rows' keys.
fn locate_partition(table: &str, key: &str) -> Result<(Slot, Vec<u8>), TableError> {
    let encoded = [&prefix(table, ITEMS)[..], &key_length(key)?.to_be_bytes(), key.as_bytes()].concat();
    Ok((Slot::of_partition(&encoded), encoded))
}

fn key_length(key: &str) -> Result<u16, TableError> {
    let too_long = || TableError::Invalid(format!("a key has {} bytes; the limit is {STORE_KEY_BYTES_MAX}", key.len()));
    u16::try_from(key.len()).ok().filter(|_| key.len() <= STORE_KEY_BYTES_MAX).ok_or_else(too_long)
}

/// `is_key`: the item may have no other attributes.
fn locate(table: &str, item: &Item, is_key: bool) -> Result<(Slot, RowKey), TableError> {
    let Ok((Value::S(partition), Some(Value::S(name)))) = schema().checked(item, is_key) else {
        return Err(TableError::Invalid(format!(
            "The provided key element does not match the schema: {TABLE} has the partition key {PARTITION_KEY} and the sort key \
             {SORT_KEY}, both strings that are not empty"
        )));
    };
    key_length(&name)?;
    let (slot, prefix) = locate_partition(table, &partition)?;
    Ok((slot, RowKey([&prefix, name.as_bytes()].concat())))
}

type QueryRange = (Slot, Range<Vec<u8>>);

/// The row keys that a query may want, on all of its pages.
fn query_range(scan: &Scan) -> Result<Option<QueryRange>, TableError> {
    if scan.keys.is_none() {
        return Ok(None);
    }
    let KeyRange { first: Some((Value::S(partition), least)), last: Some((_, most)) } =
        KeyRange::of_query(&schema(), scan)
    else {
        return Err(TableError::Invalid(format!("Query condition missed key schema element: {PARTITION_KEY}")));
    };
    if scan.after.as_ref().is_some_and(|after| after.get(PARTITION_KEY) != Some(&Value::S(partition.clone()))) {
        return Err(TableError::Invalid("The provided starting key is invalid".into()));
    }
    let (slot, prefix) = locate_partition(&scan.table, &partition)?;
    let key = |name: Option<Value>| {
        if let Some(Value::S(name)) = name { Some(RowKey([&prefix, name.as_bytes()].concat())) } else { None }
    };
    // No UTF-8 has the byte 0xff.
    let end = key(most).map_or_else(|| [&prefix[..], &[0xff]].concat(), |last| last.successor());
    Ok(Some((slot, key(least).map_or_else(|| prefix.clone(), |first| first.0)..end)))
}

fn encode(item: &Item, now_s: u64) -> Row {
    let others = Vec::from_iter(item.iter().filter(|(name, _)| ![PARTITION_KEY, SORT_KEY].contains(&name.as_str())));
    let expires_s = if let Some(Value::N(time)) = item.get(EXPIRY) { time.whole() } else { None };
    let oldest_s = now_s.saturating_sub(EXPIRY_AGE_S_MAX as u64);
    Row { value: versioned::encode(&[], &others), expires_s: expires_s.filter(|expires_s| *expires_s >= oldest_s) }
}

pub(super) fn decode(key: &RowKey, row: &Row) -> Result<Item, RowsError> {
    let decoded = || {
        let (length, rest) = key.0.splitn(2, |byte| *byte == ITEMS).nth(1)?.split_first_chunk()?;
        let (partition, name) = str::from_utf8(rest).ok()?.split_at_checked(u16::from_be_bytes(*length).into())?;
        let mut item: Item = versioned::decode_body(&row.value).ok()?;
        item.extend(
            [(PARTITION_KEY, partition), (SORT_KEY, name)].map(|(key, value)| (key.into(), Value::S(value.into()))),
        );
        Some(item)
    };
    decoded().ok_or_else(|| RowsError("an item can't be decoded".into()))
}
