//! Carries out a BatchWriteItem, whose items in the device store may belong to many Raft groups.
//!
//! Invariant: a refusal means that nothing was written. After a partial success, the rest is returned as unprocessed.

use std::collections::{BTreeMap, BTreeSet};

use braid_stream::device_store;
use braid_stream::tables::{TableCommand, What, Write};
use futures_util::future::join_all;
use serde_json::{Value as Json, json};

use super::json::of_item;
use super::{Answer, TableFault, TableRequest};

impl TableRequest<'_> {
    /// `writes`: each with its table's name in the request. Those to lease tables are one transaction, and so are those with one
    /// partition key of the device store.
    pub(super) async fn write_batch(&self, writes: Vec<(&str, Write)>) -> Answer {
        let (mut parts, mut keys) = (BTreeMap::<_, Vec<_>>::new(), BTreeSet::new());
        for (name, write) in writes {
            let mut partition = None;
            if device_store::is_table(&write.table) {
                device_store::slot_of_write(std::slice::from_ref(&write))?;
                if !keys.insert((write.table.clone(), device_store::key_of(write.what.item()))) {
                    return Err(TableFault::invalid("Provided list of item keys contains duplicates"));
                }
                partition = Some((write.table.clone(), write.what.item()[device_store::PARTITION_KEY].clone()));
            }
            parts.entry(partition).or_default().push((name, write));
        }
        let commands =
            parts.values().map(|part| TableCommand::Write(part.iter().map(|(_, write)| write.clone()).collect()));
        let results = join_all(Vec::from_iter(commands).into_iter().map(|command| self.change(command))).await;
        let is_partial = results.iter().any(|result| matches!(result, Ok(Ok(_))));
        let (mut unprocessed, mut faults) = (BTreeMap::<&str, Vec<Json>>::new(), Vec::new());
        for (part, result) in parts.values().zip(results) {
            let Err(fault) = result.and_then(|written| Ok(written?)) else { continue };
            faults.push(fault);
            part.iter().for_each(|(name, write)| unprocessed.entry(name).or_default().push(request(&write.what)));
        }
        match faults.into_iter().max_by_key(|fault| fault.status) {
            Some(fault) if fault.status >= 500 || !is_partial => Err(fault),
            _ => Ok(json!({ "UnprocessedItems": unprocessed })),
        }
    }
}

fn request(what: &What) -> Json {
    let item = of_item(what.item());
    if matches!(what, What::Put(_)) {
        json!({ "PutRequest": { "Item": item } })
    } else {
        json!({ "DeleteRequest": { "Key": item } })
    }
}
