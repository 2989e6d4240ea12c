//! What a request is about to do, and the permissions that this takes.
//!
//! Invariant: permissions follow from the change, not from the name of the call that asks for it. One gRPC call can
//! shorten a retention and raise a limit; it needs the action of each.
//!
//! Not here: whether a caller has these permissions (`mod.rs`).

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use braid_pipeline::Location;
use braid_stream::catalog::{ResourceKey, Stream};
use braid_stream::catalog_command::AttributeChange;
use braid_stream::limits::Limits;
use braid_stream::name::{ConsumerName, StreamName};
use braid_stream::record::AGGREGATE_MAGIC;

use super::AccessControl;
use crate::access::{Operation, Who};
use crate::call::{Call, Error, Freshness, NewStream, Reader, Reason, StreamChange, resource_kind};

/// A request, as far as authorization is concerned. Each API translates its requests to this.
#[derive(Clone, Debug)]
pub enum Intent {
    /// Just what the operation's name says.
    On(Target),
    /// The same, on the stream of an iterator.
    OnIterator(String),
    /// A put by a user whose policy tests partition keys.
    Put(StreamName, PartitionKeys),
    /// Changes, lists or explains the users and roles of an account; empty for the caller's.
    Access(String),
    /// Reads the quota and usage of an account; empty for the caller's.
    DescribeAccount(String),
    /// Lists the streams of a namespace; without one, those that the caller may list.
    ListStreams(Option<String>),
    CreateStream(NewStream),
    UpdateStream(StreamName, StreamChange),
    ChangeAttribute(StreamName, AttributeChange),
    Subscribe(StreamName, Reader),
    /// An operator changes the throughput commitment of a namespace's account.
    Commit(String),
    /// The service itself checks the rights on what the spec uses, as it does while the resource runs.
    CreateResource {
        key: ResourceKey,
        is_tagged: bool,
    },
    /// The operation's own action, and the one to untag if it `removes` any.
    TagResource {
        key: ResourceKey,
        removes: bool,
    },
    /// As for streams.
    ListResources {
        kind: String,
        namespace: Option<String>,
    },
}

impl Intent {
    /// The same intent, if it is a put of records with these partition keys.
    pub fn with_keys(self, keys: Option<PartitionKeys>) -> Intent {
        match (self, keys) {
            (Intent::On(Target::Stream(stream)), Some(keys)) => Intent::Put(stream, keys),
            (intent, _) => intent,
        }
    }
}

/// The partition keys of a put: at least one.
#[derive(Clone, Debug)]
pub struct PartitionKeys(BTreeSet<String>);

impl PartitionKeys {
    /// Takes each record's key and data. `None` if a record is an aggregate: consumers would see the keys inside it.
    pub fn of<K: AsRef<str>, D: AsRef<[u8]>>(records: impl IntoIterator<Item = (K, D)>) -> Option<PartitionKeys> {
        let mut keys = BTreeSet::new();
        for (key, data) in records {
            if data.as_ref().starts_with(&AGGREGATE_MAGIC) {
                return None;
            }
            keys.insert(key.as_ref().to_owned());
        }
        (!keys.is_empty()).then_some(PartitionKeys(keys))
    }
}

/// What a call acts on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    Cluster,
    /// An account's users and roles (`root`), or one role (`role/NAME`).
    Iam {
        account: String,
        path: String,
    },
    /// All streams of an account in a region.
    Account {
        account: String,
        region: String,
    },
    Stream(StreamName),
    /// `created_s` is known if the request has the consumer's ARN.
    Consumer {
        stream: StreamName,
        name: String,
        created_s: Option<u64>,
    },
    Table(TableTarget),
    /// `thing/NAME`, `thinggroup/KEY=VALUE` or `endpoint`.
    Devices {
        account: String,
        region: String,
        path: String,
    },
    /// A delivery, a trigger or the like.
    Resource(ResourceKey),
    /// All resources of a kind in a namespace.
    Resources {
        kind: String,
        namespace: String,
    },
    /// A function in the workers' configuration, as the resources of a namespace invoke it.
    Function {
        namespace: String,
        name: String,
    },
    /// Where a delivery writes files.
    Destination(Location),
}

/// A lease table, or one of its indexes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableTarget {
    pub(super) account: String,
    pub(super) region: String,
    pub(super) name: String,
    pub(super) index: Option<String>,
    /// Tables are not in the catalog, so their tags are read only for a policy that tests tags.
    pub(super) tags: BTreeMap<String, String>,
}

impl TableTarget {
    /// The table as a request names it.
    pub fn new(account: &str, region: &str, name: &str, index: Option<&str>) -> TableTarget {
        let account = account.into();
        let region = region.into();
        let name = name.into();
        TableTarget { account, region, name, index: index.map(Into::into), tags: BTreeMap::new() }
    }

    /// Some of the devices of the table's account and region.
    pub fn devices(&self, path: &str) -> Target {
        Target::Devices { account: self.account.clone(), region: self.region.clone(), path: path.into() }
    }

    /// The cluster's name for the table.
    pub fn qualified_name(&self) -> String {
        format!("{}.{}/{}", self.account, self.region, self.name)
    }
}

/// An action on a target.
#[derive(Clone, Debug)]
pub struct Permission {
    pub action: &'static Operation,
    pub target: Target,
    /// A side effect of another permission needs no Allow of its own, but a Deny holds.
    pub is_implied: bool,
    /// For a put, if the user's policy tests it.
    pub partition_key: Option<String>,
}

impl Permission {
    pub fn new(action: &str, target: Target) -> Permission {
        Permission { action: Operation::get(action), target, is_implied: false, partition_key: None }
    }

    pub fn implied(action: &str, target: Target) -> Permission {
        Permission { is_implied: true, ..Permission::new(action, target) }
    }
}

impl Target {
    /// The consumer of this name, whenever it was registered.
    pub fn consumer(stream: &StreamName, name: &str) -> Target {
        Target::Consumer { stream: stream.clone(), name: name.into(), created_s: None }
    }

    pub(super) fn stream(&self) -> Option<&StreamName> {
        match self {
            Target::Stream(stream) | Target::Consumer { stream, .. } => Some(stream),
            Target::Cluster | Target::Iam { .. } | Target::Account { .. } | Target::Table(_) => None,
            Target::Resource(_) | Target::Resources { .. } | Target::Function { .. } | Target::Destination(_) => None,
            Target::Devices { .. } => None,
        }
    }
}

impl AccessControl {
    /// All permissions that a call of `operation` needs: at least one that is not implied.
    pub(super) async fn permissions(
        &self,
        call: &Call,
        operation: &Operation,
        intent: Intent,
    ) -> Result<Vec<Permission>, Error> {
        let own = |target| Permission::new(operation.action, target);
        Ok(match intent {
            Intent::On(target) => vec![own(target)],
            Intent::OnIterator(token) => {
                vec![own(Target::Stream(self.cluster.stream_with(self.cluster.read_iterator(&token)?.shard).await?))]
            }
            Intent::Put(stream, PartitionKeys(keys)) => {
                let with_key = |key| Permission { partition_key: Some(key), ..own(Target::Stream(stream.clone())) };
                keys.into_iter().map(with_key).collect()
            }
            Intent::Access(account) => vec![match self.own_tenant(call, &account) {
                Some(account) => Permission::new("braid:ManageAccess", Target::Iam { account, path: "root".into() }),
                None => own(Target::Cluster),
            }],
            Intent::DescribeAccount(account) => vec![match self.own_tenant(call, &account) {
                Some(account) => Permission::new(
                    "kinesis:DescribeLimits",
                    Target::Account { account, region: self.home.region.clone() },
                ),
                None => own(Target::Cluster),
            }],
            Intent::ListStreams(namespace) => vec![own(self.listed(call, namespace.as_deref()))],
            Intent::CreateStream(new) => to_create(&new, self.default_retention_ms),
            Intent::UpdateStream(name, change) => {
                let found = match self.cluster.stream(call, &name, Freshness::Fresh).await {
                    Ok(routes) => Some(routes),
                    Err(error) if error.reason == Reason::StreamNotFound => None,
                    Err(error) => return Err(error),
                };
                to_update(&name, found.as_ref().map(|routes| &routes.stream), &change)
            }
            Intent::ChangeAttribute(stream, change) => to_change(&stream, &change),
            Intent::Subscribe(stream, reader) => {
                if let Reader::Consumer(name) = &reader {
                    self.catch_up_on(call, &Target::consumer(&stream, name)).await?;
                }
                vec![own(self.subscribed(&stream, &reader))]
            }
            Intent::CreateResource { key, is_tagged } => {
                on_resource(&key, operation, is_tagged.then_some(resource_kind(&key.kind)?.iam.tag))
            }
            Intent::TagResource { key, removes } => {
                on_resource(&key, operation, removes.then_some(resource_kind(&key.kind)?.iam.untag))
            }
            Intent::ListResources { kind, namespace } => vec![own(match self.listed(call, namespace.as_deref()) {
                Target::Account { account, region } => {
                    Target::Resources { kind, namespace: self.home.namespace(&account, &region).unwrap_or_default() }
                }
                cluster => cluster,
            })],
            Intent::Commit(namespace) => {
                let account = self.account_target(&namespace);
                vec![own(Target::Cluster), Permission::implied("kinesis:UpdateAccountSettings", account)]
            }
        })
    }

    /// What a subscription reads through: a registered consumer, or else the stream itself.
    pub fn subscribed(&self, stream: &StreamName, reader: &Reader) -> Target {
        let Reader::Consumer(name) = reader else { return Target::Stream(stream.clone()) };
        match self.known_consumer(stream, name, None) {
            Some(found) => Target::Consumer {
                stream: stream.clone(),
                name: name.clone(),
                created_s: Some(found.created_ms / 1000),
            },
            None => Target::Stream(stream.clone()),
        }
    }

    /// The caller's account, unless that is the cluster's. Such a caller sees and changes no other account.
    pub fn tenant<'a>(&self, call: &'a Call) -> Option<&'a str> {
        self.cluster.shares.tenant(&call.principal)
    }

    /// The same, if `account` is that one, or empty.
    fn own_tenant(&self, call: &Call, account: &str) -> Option<String> {
        self.tenant(call).filter(|own| account.is_empty() || account == *own).map(str::to_owned)
    }

    /// To list another account's streams is an action on the cluster.
    fn listed(&self, call: &Call, namespace: Option<&str>) -> Target {
        let Who::User(user) = &call.principal.who else { return Target::Cluster };
        let own = self.home.namespace(&user.account, &self.home.region).unwrap_or_default();
        match self.account_target(namespace.unwrap_or(&own)) {
            Target::Account { account, .. } if account != user.account => Target::Cluster,
            target => target,
        }
    }

    /// A namespace that is not an account's belongs to the cluster.
    fn account_target(&self, namespace: &str) -> Target {
        match self.home.namespace_owner(namespace) {
            Some((account, region)) => Target::Account { account: account.into(), region: region.into() },
            None => Target::Cluster,
        }
    }
}

const INCREASE: &str = "kinesis:IncreaseStreamRetentionPeriod";
const DECREASE: &str = "kinesis:DecreaseStreamRetentionPeriod";
const RECORD_SIZE: &str = "kinesis:UpdateMaxRecordSize";
/// For the settings that Kinesis does not have.
const UPDATE: &str = "braid:UpdateStream";

fn on_resource(key: &ResourceKey, operation: &Operation, further: Option<&str>) -> Vec<Permission> {
    let actions = [operation.action].into_iter().chain(further);
    actions.map(|action| Permission::new(action, Target::Resource(key.clone()))).collect()
}

fn to_create(new: &NewStream, default_retention_ms: u64) -> Vec<Permission> {
    let stream = || Target::Stream(new.name.clone());
    let mut needed = vec![Permission::new("kinesis:CreateStream", stream())];
    if !new.tags.is_empty() {
        needed.push(Permission::new("kinesis:AddTagsToStream", stream()));
    }
    // In the Kinesis API, these settings take a second call.
    let retention = new.retention_ms.and_then(|ms| retention_action(default_retention_ms, ms));
    let rates = rates_differ(Limits::DEFAULT, new.limits.resolve()).then_some(UPDATE);
    needed.extend(retention.into_iter().chain(rates).map(|action| Permission::implied(action, stream())));
    needed
}

/// A setting that a request repeats needs a permission, too: another call may change it before this one is applied.
fn to_update(name: &StreamName, current: Option<&Stream>, change: &StreamChange) -> Vec<Permission> {
    let mut actions = Vec::new();
    if let Some(ms) = change.retention_ms {
        actions.push(current.and_then(|stream| retention_action(stream.retention_ms, ms)).unwrap_or(INCREASE));
    }
    if let Some(limits) = change.limits {
        let before = current.map(|stream| stream.limits).unwrap_or_default();
        let after = if change.keeps_other_limits { limits.over(before) } else { limits };
        let before = before.resolve();
        let after = after.resolve();
        let changes_rates = rates_differ(before, after) || (change.keeps_other_limits && limits.has_rates());
        actions.extend(changes_rates.then_some(UPDATE));
        actions.extend((before.record_bytes_max != after.record_bytes_max || !changes_rates).then_some(RECORD_SIZE));
    }
    if change.autoscale.is_some() || change.local_retention_ms.is_some() || actions.is_empty() {
        actions.push(UPDATE);
    }
    let stream = || Target::Stream(name.clone());
    let scales = change.autoscale.flatten().map(|_| Permission::implied("kinesis:UpdateShardCount", stream()));
    actions.into_iter().map(|action| Permission::new(action, stream())).chain(scales).collect()
}

fn retention_action(before_ms: u64, after_ms: u64) -> Option<&'static str> {
    match after_ms.cmp(&before_ms) {
        Ordering::Less => Some(DECREASE),
        Ordering::Equal => None,
        Ordering::Greater => Some(INCREASE),
    }
}

fn rates_differ(before: Limits, after: Limits) -> bool {
    before != Limits { record_bytes_max: before.record_bytes_max, ..after }
}

fn to_change(stream: &StreamName, change: &AttributeChange) -> Vec<Permission> {
    let on = |action: &str, consumer: Option<&ConsumerName>| {
        let consumer = consumer.map(|name| Target::consumer(stream, name.as_str()));
        Permission::new(action, consumer.unwrap_or_else(|| Target::Stream(stream.clone())))
    };
    // A change that neither adds nor removes anything counts as an addition.
    let both = |(add, adds): (&str, bool), (remove, removes): (&str, bool), consumer: Option<&ConsumerName>| {
        let add = (adds || !removes).then(|| on(add, consumer));
        add.into_iter().chain(removes.then(|| on(remove, consumer))).collect()
    };
    match change {
        AttributeChange::Tags { consumer, set, remove } => {
            let (tag, untag) = match consumer {
                None => ("kinesis:AddTagsToStream", "kinesis:RemoveTagsFromStream"),
                Some(_) => ("kinesis:TagResource", "kinesis:UntagResource"),
            };
            both((tag, !set.is_empty()), (untag, !remove.is_empty()), consumer.as_ref())
        }
        AttributeChange::Policy { consumer, policy: Some(_) } => {
            vec![on("kinesis:PutResourcePolicy", consumer.as_ref())]
        }
        AttributeChange::Policy { consumer, policy: None } => {
            vec![on("kinesis:DeleteResourcePolicy", consumer.as_ref())]
        }
        AttributeChange::Encryption { key: Some(_) } => vec![on("kinesis:StartStreamEncryption", None)],
        AttributeChange::Encryption { key: None } => vec![on("kinesis:StopStreamEncryption", None)],
        AttributeChange::ShardMetrics { enable, disable } => both(
            ("kinesis:EnableEnhancedMonitoring", !enable.is_empty()),
            ("kinesis:DisableEnhancedMonitoring", !disable.is_empty()),
            None,
        ),
        AttributeChange::Mode { .. } => vec![on("kinesis:UpdateStreamMode", None)],
        AttributeChange::WarmThroughput { .. } => vec![on("kinesis:UpdateStreamWarmThroughput", None)],
        AttributeChange::Register { name, tags } => {
            let tag = (!tags.is_empty()).then(|| on("kinesis:TagResource", Some(name)));
            [on("kinesis:RegisterStreamConsumer", None)].into_iter().chain(tag).collect()
        }
        AttributeChange::Deregister { name } => vec![on("kinesis:DeregisterStreamConsumer", Some(name))],
        AttributeChange::Distribution { .. } => vec![on("kinesis:UpdateStreamRecordDistributionStrategy", None)],
        AttributeChange::OnlyProducer { .. } | AttributeChange::Compression { .. } => {
            vec![on("braid:ChangeAttributes", None)]
        }
    }
}
