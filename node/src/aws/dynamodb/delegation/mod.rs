//! Lets a user who has no right on the devices' table run the jobs of a group of things, or open a thing's tunnels (ADR 46).
//!
//! The `braid` command makes the same calls as for anybody. The node then judges each item by an `iot:` action: `reads` hides
//! what the user may not see, and `writes` refuses what they may not change.
//!
//! Invariant: every read and every change of such a call passes through here, and an item of an unknown kind is refused.

mod reads;
mod writes;

use std::collections::BTreeMap;

use braid_stream::device_store;
use braid_stream::tables::devices::{self, DOCUMENT, KIND, NAME, THING};
use braid_stream::tables::{Item, Scan, TableAnswer, TableRead, Value};
use serde_json::{Map, Value as Json};

use super::{ITEMS_MAX, TableFault, TableRequest};
use crate::access::{Denied, Operation};
use crate::aws::denial::denied;
use crate::service::{Permission, TableTarget};

pub const TUNNEL: &str = "tunnel";
const JOB: &str = "job";
const TARGETS: &str = "job-targets";
const EXECUTION: &str = "execution";
const REVISION: &str = "revision";

const CREATE_JOB: &str = "iot:CreateJob";
const DESCRIBE_JOB: &str = "iot:DescribeJob";
const OPEN_TUNNEL: &str = "iot:OpenTunnel";

/// The calls that `braid job` and `braid tunnel` make.
const OPERATIONS: [&str; 5] = ["BatchGetItem", "DeleteItem", "GetItem", "PutItem", "Query"];
/// The group of all things.
const ALL_THINGS: &str = "thinggroup/*";
/// Into how many partitions `braid-devices` hashes each kind.
const BUCKETS: u32 = 256;

pub struct Delegation {
    table: TableTarget,
    /// Why the user may not use the whole table.
    denied: Denied,
}

impl TableRequest<'_> {
    /// Lets a denied call go on, item by item, if the caller has delegated rights. An explicit Deny is final.
    pub(super) fn delegate(&self, operation: &Operation, table: TableTarget, why: Denied) -> Result<(), TableFault> {
        let is_item_call = devices::is_table(&table.qualified_name()) && OPERATIONS.contains(&operation.name());
        let delegation = Delegation { table, denied: why };
        if !is_item_call || delegation.denied.is_explicit() {
            return Err(delegation.refusal());
        }
        delegation.check(self, "iot:DescribeEndpoint", &["endpoint".into()]).map_err(|_| delegation.refusal())?;
        let table = delegation.table.clone();
        let first = self.delegation.get_or_init(|| delegation);
        if first.table == table { Ok(()) } else { Err(first.refusal()) }
    }
}

impl Delegation {
    fn refusal(&self) -> TableFault {
        denied(self.denied.clone()).into()
    }

    /// One of the resources must be allowed, and none denied.
    fn check(&self, request: &TableRequest, action: &str, paths: &[String]) -> Result<(), TableFault> {
        let access = &request.api.service.access;
        let verdict = |path: &String| {
            access.check_permission(&request.call.principal, &Permission::new(action, self.table.devices(path))).err()
        };
        let mut refusals = Vec::from_iter(paths.iter().filter_map(verdict));
        match refusals.iter().position(Denied::is_explicit) {
            Some(index) => Err(denied(refusals.swap_remove(index)).into()),
            None if refusals.len() == paths.len() => Err(denied(refusals.swap_remove(0)).into()),
            None => Ok(()),
        }
    }

    /// A job belongs to the attributes that chose its things. Gateways keep a continuous job to those that it `follows`, and
    /// `writes` checks another job's targets.
    fn check_job(&self, request: &TableRequest, action: &str, job: &Item) -> Result<(), TableFault> {
        let job = document(job).ok_or_else(|| self.refusal())?;
        let selector = job.get("follows").filter(|follows| !follows.is_null()).or(job.get("group"));
        self.check(request, action, &groups(selector))
    }

    fn check_thing(&self, request: &TableRequest, action: &str, thing: &Item) -> Result<(), TableFault> {
        let attributes = document(thing).and_then(|mut thing| thing.remove("attributes"));
        let mut paths = vec![format!("thing/{}", name(thing))];
        paths.extend(groups(attributes.as_ref()));
        self.check(request, action, &paths)
    }

    fn store(&self) -> String {
        self.table.qualified_name().replace(devices::TABLE, device_store::TABLE)
    }

    /// The kind of an item or a key. `None` if it is of another table, which the caller has a right on.
    fn kind<'a>(&self, table: &str, item: &'a Item) -> Option<Kind<'a>> {
        if table == self.table.qualified_name() {
            Some(Kind::InTable(devices::text(item, KIND).unwrap_or_default()))
        } else if table == self.store() {
            let partition = devices::text(item, device_store::PARTITION_KEY).unwrap_or_default();
            Some(Kind::InStore(partition.split_once('/').map_or("", |(kind, _)| kind)))
        } else {
            None
        }
    }

    async fn get(
        &self,
        request: &TableRequest<'_>,
        keys: Vec<(String, Item)>,
    ) -> Result<Vec<Option<Item>>, TableFault> {
        let mut found = Vec::new();
        for batch in keys.chunks(ITEMS_MAX) {
            let TableAnswer::Items(items) = request.read_all(TableRead::Get(batch.to_vec())).await? else {
                return Err(TableFault::internal("items were answered as something else"));
            };
            found.extend(items);
        }
        Ok(found)
    }

    /// Its items, and the key at which the next page begins.
    async fn page(&self, request: &TableRequest<'_>, scan: Box<Scan>) -> Result<(Vec<Item>, Option<Item>), TableFault> {
        match request.read_all(TableRead::Scan(scan)).await? {
            TableAnswer::Page { items, last, .. } => Ok((items, last)),
            _ => Err(TableFault::internal("a page was answered as something else")),
        }
    }

    async fn things(&self, request: &TableRequest<'_>, names: &[String]) -> Result<Vec<Option<Item>>, TableFault> {
        let key = |name: &String| {
            (self.store(), texts([(device_store::PARTITION_KEY, &partition(THING, name)), (NAME, name)]))
        };
        self.get(request, names.iter().map(key).collect()).await
    }

    /// The job of this name. `known` keeps it for the call's other items.
    async fn job<'a>(
        &self,
        request: &TableRequest<'_>,
        known: &'a mut KnownJobs,
        name: &str,
    ) -> Result<Option<&'a Item>, TableFault> {
        if !known.contains_key(name) {
            let key = (self.table.qualified_name(), texts([(KIND, JOB), (NAME, name)]));
            known.insert(name.into(), self.get(request, vec![key]).await?.pop().flatten());
        }
        Ok(known[name].as_ref())
    }
}

type KnownJobs = BTreeMap<String, Option<Item>>;

#[derive(Copy, Clone, PartialEq)]
enum Kind<'a> {
    InTable(&'a str),
    InStore(&'a str),
}

/// The name of the job that an execution or a list of targets belongs to.
fn job_name<'a>(kind: Kind, item: &'a Item) -> Option<&'a str> {
    match (kind, &Vec::from_iter(name(item).split('/'))[..]) {
        (Kind::InStore(TARGETS), [job, _, _]) | (Kind::InStore(EXECUTION), [_, "e", _, job]) => Some(job),
        _ => None,
    }
}

/// As `braid-devices` derives it from an item's kind and name.
fn partition(kind: &str, name: &str) -> String {
    let head = name.split_once('/').map_or(name, |(head, _)| head);
    format!("{kind}/{}", crc32fast::hash(head.as_bytes()) % BUCKETS)
}

/// The groups of a thing with these attributes.
fn groups(attributes: Option<&Json>) -> Vec<String> {
    let pairs = attributes.and_then(Json::as_object).into_iter().flatten();
    let named = pairs.filter_map(|(key, value)| Some(format!("thinggroup/{key}={}", value.as_str()?)));
    named.chain([ALL_THINGS.into()]).collect()
}

fn name(item: &Item) -> &str {
    devices::text(item, NAME).unwrap_or_default()
}

/// `None` unless it is a JSON object. A gateway would also read an array as a job.
fn document(item: &Item) -> Option<Map<String, Json>> {
    serde_json::from_str(devices::text(item, DOCUMENT)?).ok()
}

fn texts<const N: usize>(attributes: [(&str, &str); N]) -> Item {
    attributes.into_iter().map(|(name, text)| (name.into(), Value::S(text.into()))).collect()
}
