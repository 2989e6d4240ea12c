//! Reads consumers' positions at a mirror's source, and writes them at the mirror: those of consumer groups, and KCL's leases.
//!
//! Not here: keeping a position within the mirrored records. The worker knows both sites, and does that.

use std::collections::{BTreeMap, BTreeSet};

use braid_stream::hash::{HashKey, HashRange};
use braid_stream::ids::ShardId;
use braid_stream::limits::ITEM_BYTES_MAX;
use braid_stream::mirror::calls::{GroupPlaces, KclLease, Reply};
use braid_stream::name::{ConsumerName, StreamName};
use braid_stream::tables::{
    Condition, Item, KeySchema, Number, Scan, TableAnswer, TableCommand, TableError, TableRead, TableSpec, Value, What,
    Write, devices,
};

use super::Mirrors;
use crate::access::Principal;
use crate::call::{Call, Error, GroupCall, GroupReply, Reason, TableCall, TableResult};
use crate::service::access::Target;
use crate::service::managed_groups::managing_resource;

const LEASE_KEY: &str = "leaseKey";
const CHECKPOINT: &str = "checkpoint";
const SUB_SEQUENCE: &str = "checkpointSubSequenceNumber";
const PARENTS: &str = "parentShardId";
const CHILDREN: &str = "childShardIds";
const FIRST_KEY: &str = "startingHashKey";
const LAST_KEY: &str = "endingHashKey";

/// Leases in one page of a scan, and in one write.
const PAGE: usize = 100;

impl Mirrors {
    /// Leaves out the groups of resources: a delivery at the other site has its own.
    pub(super) async fn read_consumer_groups(&self, call: &Call, stream: &StreamName) -> Result<Reply, Error> {
        let GroupReply::Described(groups) = self.consumer_groups.call(call, stream, None, &GroupCall::Describe).await?
        else {
            return Err(Error::new(Reason::Internal, "the consumer groups were not described"));
        };
        let own = groups.into_iter().filter(|described| managing_resource(&described.name).is_none());
        let places = own.map(|described| GroupPlaces {
            places: described.group.leases.iter().map(|(shard, lease)| (*shard, lease.place)).collect(),
            start: described.group.start,
            name: described.name,
        });
        Ok(Reply::ConsumerGroups(places.collect()))
    }

    pub(super) async fn write_consumer_group(
        &self,
        call: &Call,
        stream: &StreamName,
        GroupPlaces { name, start, places }: GroupPlaces,
    ) -> Result<(), Error> {
        if managing_resource(&name).is_some() {
            return Err(Error::invalid("name", "this consumer group belongs to a resource"));
        }
        self.consumer_groups.call(call, stream, Some(name), &GroupCall::Follow { start, places }).await.map(drop)
    }

    /// An application that has not started yet has no table, and so no leases.
    pub(super) async fn read_kcl_leases(
        &self,
        call: &Call,
        principal: &Principal,
        stream: &StreamName,
        application: &str,
    ) -> Result<Reply, Error> {
        let table = self.lease_table(principal, stream, application, &["dynamodb:Scan"])?;
        let mut leases = BTreeMap::new();
        let mut after = None;
        loop {
            let scan = Scan {
                table: table.clone(),
                index: None,
                keys: None,
                filter: Condition::All(Vec::new()),
                after,
                limit: PAGE,
                bytes: 16 * ITEM_BYTES_MAX,
                backwards: false,
            };
            let (items, last) = match self.tables.call(call, &TableCall::Read(TableRead::Scan(scan.into()))).await? {
                Ok(TableResult::Read(TableAnswer::Page { items, last, .. })) => (items, last),
                Err(TableError::NoTable(_)) => (Vec::new(), None),
                other => return Err(table_refused(application, other.err())),
            };
            for item in &items {
                let (shard, lease) = from_item(item).ok_or_else(|| not_leases(application))?;
                leases.insert(shard, lease);
            }
            if last.is_none() {
                return Ok(Reply::KclLeases(leases));
            }
            after = last;
        }
    }

    pub(super) async fn write_kcl_leases(
        &self,
        call: &Call,
        principal: &Principal,
        stream: &StreamName,
        application: &str,
        leases: BTreeMap<u32, Option<KclLease>>,
    ) -> Result<(), Error> {
        let actions = ["dynamodb:CreateTable", "dynamodb:PutItem", "dynamodb:DeleteItem"];
        let table = self.lease_table(principal, stream, application, &actions)?;
        let to_write = |(shard, lease): (&u32, &Option<KclLease>)| Write {
            table: table.clone(),
            what: lease.as_ref().map_or_else(|| What::Delete(key(*shard)), |lease| What::Put(to_item(*shard, lease))),
            condition: Condition::All(Vec::new()),
        };
        // Puts come first: KCL takes a shard without a lease for unread, unless its child has one.
        let mut writes = Vec::from_iter(leases.iter().map(to_write));
        writes.sort_by_key(|write| matches!(write.what, What::Delete(_)));
        for page in writes.chunks(PAGE) {
            let write = TableCall::Change(TableCommand::Write(page.to_vec()));
            let mut written = self.tables.call(call, &write).await?;
            if matches!(written, Err(TableError::NoTable(_))) {
                self.create_lease_table(call, application, &table).await?;
                written = self.tables.call(call, &write).await?;
            }
            written.map_err(|refused| table_refused(application, Some(refused)))?;
        }
        Ok(())
    }

    async fn create_lease_table(&self, call: &Call, application: &str, table: &str) -> Result<(), Error> {
        let schema = KeySchema { hash: (LEASE_KEY.into(), "S".into()), range: None };
        let spec = TableSpec { schema, indexes: BTreeMap::new(), is_protected: false };
        let create = TableCommand::Create { at_ms: self.cluster.now_ms(), table: table.to_owned(), spec };
        match self.tables.call(call, &TableCall::Change(create)).await? {
            Ok(_) | Err(TableError::Exists(_)) => Ok(()),
            Err(refused) => Err(table_refused(application, Some(refused))),
        }
    }

    /// The stored name of the application's table, which is in its stream's account and region.
    fn lease_table(
        &self,
        principal: &Principal,
        stream: &StreamName,
        application: &str,
        actions: &[&str],
    ) -> Result<String, Error> {
        ConsumerName::parse(application).map_err(|error| Error::invalid("application", error.to_string()))?;
        let Some(table) = self.access.table_beside(stream, application) else {
            return Err(Error::invalid("application", format!("stream {stream} belongs to no account")));
        };
        let name = table.qualified_name();
        if devices::is_table(&name) {
            return Err(not_leases(application));
        }
        self.access.authorize_mirroring(principal, actions, &Target::Table(table))?;
        Ok(name)
    }
}

fn not_leases(application: &str) -> Error {
    Error::new(Reason::NotPossible, format!("table {application} does not hold the leases of KCL for a single stream"))
}

fn table_refused(application: &str, refused: Option<TableError>) -> Error {
    match refused {
        Some(TableError::Full(why) | TableError::Invalid(why)) => {
            Error::new(Reason::NotPossible, format!("table {application}: {why}"))
        }
        _ => not_leases(application),
    }
}

fn key(shard: u32) -> Item {
    Item::from([(LEASE_KEY.into(), Value::S(ShardId::name_of(shard)))])
}

/// `None` if the item is no lease of a shard.
fn from_item(item: &Item) -> Option<(u32, KclLease)> {
    let text = |attribute| devices::text(item, attribute);
    let shard = |name: &str| name.strip_prefix("shardId-")?.parse::<u32>().ok();
    let shards = |attribute| match item.get(attribute) {
        Some(Value::Ss(names)) => names.iter().map(|name| shard(name)).collect(),
        _ => Some(BTreeSet::new()),
    };
    let hash_key = |attribute| text(attribute)?.parse().ok().map(HashKey);
    let sub_sequence = match item.get(SUB_SEQUENCE) {
        Some(Value::N(number)) => number.to_string().parse().ok()?,
        _ => 0,
    };
    let lease = KclLease {
        checkpoint: text(CHECKPOINT)?.to_owned(),
        sub_sequence,
        parents: shards(PARENTS)?,
        children: shards(CHILDREN)?,
        range: hash_key(FIRST_KEY).zip(hash_key(LAST_KEY)).and_then(|(first, last)| HashRange::new(first, last).ok()),
    };
    Some((shard(text(LEASE_KEY)?)?, lease))
}

/// The lease has no owner, so any worker may take it at once.
fn to_item(shard: u32, lease: &KclLease) -> Item {
    let mut item = key(shard);
    item.insert(CHECKPOINT.into(), Value::S(lease.checkpoint.clone()));
    item.insert(SUB_SEQUENCE.into(), Value::N(Number::from(lease.sub_sequence as usize)));
    for counter in ["leaseCounter", "ownerSwitchesSinceCheckpoint"] {
        item.insert(counter.into(), Value::N(Number::from(0)));
    }
    for (attribute, shards) in [(PARENTS, &lease.parents), (CHILDREN, &lease.children)] {
        if !shards.is_empty() {
            item.insert(attribute.into(), Value::Ss(shards.iter().copied().map(ShardId::name_of).collect()));
        }
    }
    if let Some(range) = lease.range {
        item.insert(FIRST_KEY.into(), Value::S(range.start().0.to_string()));
        item.insert(LAST_KEY.into(), Value::S(range.end().0.to_string()));
    }
    item
}
