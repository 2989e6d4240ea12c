//! The table of all operations of all APIs: the action that each needs, its audit class and its admission class.
//!
//! Invariant: an operation that two APIs serve has one row, so they can't treat it differently. Policies, the audit log,
//! admission control, the labels of metrics and docs/reference/actions.md all follow from this table.
//!
//! Not here: the actions that depend on a request's content (`service/access/intent.rs`).

use std::sync::LazyLock;

use braid_pipeline::Location;
use braid_stream::Level;
use rustc_hash::FxHashMap;

use self::Scope::{
    Account, Cluster, Consumer, Destination, Devices, Function, Iam, Resource, Stream, StreamOrConsumer, Table,
};

/// An operation, and the rules for it.
#[derive(Debug, PartialEq, Eq)]
pub struct Operation {
    /// With its service, such as `kinesis:PutRecord`.
    pub id: &'static str,
    /// The action that policies have to allow: its id, unless it borrows another operation's.
    pub action: &'static str,
    pub scope: Scope,
    pub audit: Audit,
    pub admission: Admission,
    /// Whether a resource policy can allow it, as Kinesis documents. A resource policy can deny every action.
    pub is_shareable: bool,
    /// Whether users may do it to the cluster's own streams.
    pub on_system_streams: bool,
    /// A released action of the gRPC API that also stands for this one.
    pub alias: Option<Alias>,
    /// Nodes below this level refuse a policy that names it.
    pub since: Level,
    /// Only a policy that spells it out allows it, so that no broad policy gains it by an upgrade.
    pub by_name_only: bool,
    /// Its caller gains every right. So a wildcard allows it only to a user who may do `braid:ChangeAccess`, and could gain them anyway.
    pub gives_all_rights: bool,
}

/// The kind of resource that an operation acts on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Cluster,
    /// All streams of an account in a region.
    Account,
    Stream,
    Consumer,
    StreamOrConsumer,
    Table,
    /// A delivery, a trigger or the like, of this kind.
    Resource(&'static str),
    Function,
    /// A place in a bucket or in the workers' file system that a delivery writes to.
    Destination,
    /// An account's users and roles.
    Iam,
    /// A thing, or the things with an attribute.
    Devices,
}

/// Which calls of an operation the audit log records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audit {
    Always,
    Denials,
    /// Denials, unless the user may perform this other action: clients try the operation, and fall back to that one.
    DenialsWithout(&'static str),
    Never,
}

/// Whose permits and memory a call uses. Operators have their own, so that they can reach an overloaded node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Clients,
    Operators,
}

/// An action that stands for several others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Alias {
    pub action: &'static str,
    /// If not, it only counts in a Deny: the right to tag a stream must not include the right to give it away.
    pub grants: bool,
}

const UPDATE: &str = "braid:UpdateStream";
const CHANGE: &str = "braid:ChangeAttributes";
const DESCRIBE: &str = "braid:DescribeAttributes";

/// All operations, by id.
#[rustfmt::skip] // one line per operation
pub const OPERATIONS: &[Operation] = &[
    logged("braid:AcceptLoss", Cluster).for_operators().since(Level::OPERATIONS),
    logged("braid:AcceptTime", Cluster).for_operators(),
    quiet("braid:AppendSlices", Stream).needs("kinesis:PutRecords"),
    logged("braid:ChangeAccess", Cluster),
    logged("braid:ChangeAttributes", Stream),
    logged("braid:ChangeConsumerGroup", Stream),
    per_kind("braid:ChangeDocument"),
    per_kind("braid:ChangeResourceTags"),
    quiet("braid:ClusterStatus", Cluster).for_operators(),
    quiet("braid:CommitLease", Stream).needs("kinesis:GetRecords"),
    logged("braid:ConfigureBalancer", Cluster).for_operators().since(Level::EXTENTS),
    logged("braid:ConfigureTiering", Cluster).for_operators().since(Level::OPERATIONS),
    quiet("braid:ConsumerGroupHeartbeat", Stream).needs("kinesis:GetRecords"),
    logged("braid:CreateAlert", Resource("alert")).since(Level::ALERTS),
    logged("braid:CreateMirror", Resource("mirror")).since(Level::MIRRORS),
    logged("braid:CreateQuery", Resource("query")).since(Level::RESOURCES),
    per_kind("braid:CreateResource"),
    logged("braid:CreateSource", Resource("source")).since(Level::SOURCES),
    logged("braid:CreateTrigger", Resource("trigger")).since(Level::RESOURCES),
    quiet("braid:DebugNode", Cluster).for_operators(),
    logged("braid:DeleteAlert", Resource("alert")).since(Level::ALERTS),
    logged("braid:DeleteDashboard", Resource("dashboard")).since(Level::DOCUMENTS),
    logged("braid:DeleteMirror", Resource("mirror")).since(Level::MIRRORS),
    logged("braid:DeleteQuery", Resource("query")).since(Level::RESOURCES),
    logged("braid:DeleteReference", Resource("reference")).since(Level::DOCUMENTS),
    per_kind("braid:DeleteResource"),
    logged("braid:DeleteSchema", Stream).since(Level::DOCUMENTS),
    logged("braid:DeleteSource", Resource("source")).since(Level::SOURCES),
    logged("braid:DeleteTrigger", Resource("trigger")).since(Level::RESOURCES),
    quiet("braid:DescribeAccess", Cluster),
    quiet("braid:DescribeAlert", Resource("alert")).since(Level::ALERTS),
    optional("braid:DescribeAttributes", Stream, "kinesis:DescribeStream").system(),
    quiet("braid:DescribeBalancer", Cluster).for_operators().since(Level::EXTENTS),
    quiet("braid:DescribeConsumerGroups", Stream),
    quiet("braid:DescribeDashboard", Resource("dashboard")).since(Level::DOCUMENTS),
    quiet("braid:DescribeKeyedState", Cluster).for_operators().since(Level::SLOTS),
    quiet("braid:DescribeMirror", Resource("mirror")).since(Level::MIRRORS),
    quiet("braid:DescribeNodeKeys", Cluster).for_operators().since(Level::OPERATIONS),
    quiet("braid:DescribeQuery", Resource("query")).since(Level::RESOURCES),
    per_kind("braid:DescribeResource"),
    quiet("braid:DescribeSchema", Stream).needs("kinesis:ListShards"),
    optional("braid:DescribeShardContents", Stream, "kinesis:DescribeStream").system(),
    optional("braid:DescribeShardLoads", Stream, "kinesis:DescribeStream").system(),
    quiet("braid:DescribeSource", Resource("source")).since(Level::SOURCES),
    quiet("braid:DescribeStorage", Cluster).for_operators().since(Level::TIERS),
    quiet("braid:DescribeStreamStorage", Stream).needs("kinesis:DescribeStream"),
    quiet("braid:DescribeTrigger", Resource("trigger")).since(Level::RESOURCES),
    logged("braid:DrainNode", Cluster).for_operators(),
    quiet("braid:ExplainAccess", Cluster),
    quiet("braid:FetchRecords", Stream).needs("kinesis:SubscribeToShard"),
    per_kind("braid:GetDocument"),
    quiet("braid:GetReference", Resource("reference")).since(Level::DOCUMENTS),
    // The response has the keys of the CA, the cluster and the administrator.
    logged("braid:JoinCluster", Cluster).gives_all_rights(),
    quiet("braid:ListAlerts", Resource("alert")).since(Level::ALERTS),
    quiet("braid:ListDashboards", Resource("dashboard")).since(Level::DOCUMENTS),
    per_kind("braid:ListDocuments"),
    quiet("braid:ListMirrors", Resource("mirror")).since(Level::MIRRORS),
    quiet("braid:ListObjects", Cluster).needs("braid:ReadLog"),
    quiet("braid:ListQueries", Resource("query")).since(Level::RESOURCES),
    quiet("braid:ListReferences", Resource("reference")).since(Level::DOCUMENTS),
    per_kind("braid:ListResources"),
    quiet("braid:ListSchemas", Account).needs("kinesis:ListStreams"),
    quiet("braid:ListSources", Resource("source")).since(Level::SOURCES),
    quiet("braid:ListTagsForAlert", Resource("alert")).since(Level::ALERTS),
    quiet("braid:ListTagsForMirror", Resource("mirror")).since(Level::MIRRORS),
    quiet("braid:ListTagsForQuery", Resource("query")).since(Level::RESOURCES),
    quiet("braid:ListTagsForSource", Resource("source")).since(Level::SOURCES),
    quiet("braid:ListTagsForTrigger", Resource("trigger")).since(Level::RESOURCES),
    quiet("braid:ListTriggers", Resource("trigger")).since(Level::RESOURCES),
    // What ChangeAccess, DescribeAccess and ExplainAccess need in another account than the cluster's.
    logged("braid:ManageAccess", Iam).since(Level::TENANTS).by_name_only(),
    logged("braid:MoveKeyedState", Cluster).for_operators().since(Level::SLOTS),
    logged("braid:MoveShards", Cluster).for_operators().since(Level::EXTENTS),
    // Every Braid client calls it when it connects, whether it may or not.
    row("braid:NodeStatus", Cluster, Audit::Never).for_operators(),
    logged("braid:OpenProducer", Stream).needs("kinesis:PutRecords"),
    logged("braid:PauseAlert", Resource("alert")).since(Level::ALERTS),
    logged("braid:PauseChannel", Resource("channel")).since(Level::RESOURCES),
    logged("braid:PauseDelivery", Resource("delivery")).since(Level::RESOURCES),
    logged("braid:PauseMirror", Resource("mirror")).since(Level::MIRRORS),
    logged("braid:PauseQuery", Resource("query")).since(Level::RESOURCES),
    per_kind("braid:PauseResource"),
    logged("braid:PauseSource", Resource("source")).since(Level::SOURCES),
    logged("braid:PauseTrigger", Resource("trigger")).since(Level::RESOURCES),
    quiet("braid:PlanReplacement", Cluster).for_operators(),
    logged("braid:PutDashboard", Resource("dashboard")).since(Level::DOCUMENTS),
    logged("braid:PutReference", Resource("reference")).since(Level::DOCUMENTS),
    logged("braid:PutSchema", Stream).since(Level::DOCUMENTS),
    logged("braid:ReadCatalog", Cluster),
    logged("braid:ReadLog", Cluster),
    quiet("braid:ReadMirror", Stream).since(Level::MIRRORS),
    logged("braid:ReadObject", Cluster).needs("braid:ReadLog"),
    logged("braid:Rebalance", Cluster).for_operators(),
    logged("braid:RecordBackup", Cluster).needs("braid:ReadLog"),
    logged("braid:RemoveNode", Cluster).for_operators(),
    logged("braid:ReplaceNode", Cluster).for_operators(),
    logged("braid:Replicate", Cluster).for_operators().since(Level::OPERATIONS),
    logged("braid:ResumeAlert", Resource("alert")).since(Level::ALERTS),
    logged("braid:ResumeChannel", Resource("channel")).since(Level::RESOURCES),
    logged("braid:ResumeDelivery", Resource("delivery")).since(Level::RESOURCES),
    logged("braid:ResumeMirror", Resource("mirror")).since(Level::MIRRORS),
    logged("braid:ResumeQuery", Resource("query")).since(Level::RESOURCES),
    per_kind("braid:ResumeResource"),
    logged("braid:ResumeSource", Resource("source")).since(Level::SOURCES),
    logged("braid:ResumeTrigger", Resource("trigger")).since(Level::RESOURCES),
    quiet("braid:RunResources", Cluster).since(Level::RESOURCES).by_name_only(),
    quiet("braid:SafeToStop", Cluster).for_operators(),
    logged("braid:SetDeletionProtection", Stream).since(Level::OPERATIONS),
    logged("braid:StopNode", Cluster).for_operators(),
    quiet("braid:StoreResourceState", Cluster).needs("braid:RunResources"),
    logged("braid:SwitchMirror", Stream).since(Level::MIRRORS),
    logged("braid:TagAlert", Resource("alert")).since(Level::ALERTS),
    logged("braid:TagMirror", Resource("mirror")).since(Level::MIRRORS),
    logged("braid:TagQuery", Resource("query")).since(Level::RESOURCES),
    logged("braid:TagSource", Resource("source")).since(Level::SOURCES),
    logged("braid:TagTrigger", Resource("trigger")).since(Level::RESOURCES),
    logged("braid:TransferLeader", Cluster).for_operators(),
    logged("braid:UntagAlert", Resource("alert")).since(Level::ALERTS),
    logged("braid:UntagMirror", Resource("mirror")).since(Level::MIRRORS),
    logged("braid:UntagQuery", Resource("query")).since(Level::RESOURCES),
    logged("braid:UntagSource", Resource("source")).since(Level::SOURCES),
    logged("braid:UntagTrigger", Resource("trigger")).since(Level::RESOURCES),
    logged("braid:UpdateAccount", Cluster),
    logged("braid:UpdateAlert", Resource("alert")).since(Level::ALERTS),
    logged("braid:UpdateMirror", Resource("mirror")).since(Level::MIRRORS),
    logged("braid:UpdateQuery", Resource("query")).since(Level::RESOURCES),
    per_kind("braid:UpdateResource"),
    logged("braid:UpdateSource", Resource("source")).since(Level::SOURCES),
    logged("braid:UpdateStream", Stream),
    logged("braid:UpdateTrigger", Resource("trigger")).since(Level::RESOURCES),
    logged("braid:UpgradeCluster", Cluster).for_operators(),
    quiet("braid:VerifyReplicas", Cluster).needs("braid:ReadLog"),
    quiet("braid:WatchShards", Stream).needs("kinesis:SubscribeToShard"),
    quiet("braid:WorkerHeartbeat", Cluster).needs("braid:RunResources"),
    quiet("braid:WriteMirror", Stream).since(Level::MIRRORS),
    quiet("dynamodb:BatchGetItem", Table),
    quiet("dynamodb:BatchWriteItem", Table),
    // Only a part of a transaction.
    quiet("dynamodb:ConditionCheckItem", Table),
    logged("dynamodb:CreateTable", Table),
    quiet("dynamodb:DeleteItem", Table),
    logged("dynamodb:DeleteTable", Table),
    quiet("dynamodb:DescribeContinuousBackups", Table),
    quiet("dynamodb:DescribeTable", Table),
    quiet("dynamodb:DescribeTimeToLive", Table).since(Level::FENCING),
    quiet("dynamodb:GetItem", Table),
    quiet("dynamodb:ListTables", Table),
    quiet("dynamodb:ListTagsOfResource", Table),
    quiet("dynamodb:PutItem", Table),
    quiet("dynamodb:Query", Table),
    quiet("dynamodb:Scan", Table),
    logged("dynamodb:TagResource", Table),
    // Each part needs its own action.
    quiet("dynamodb:TransactWriteItems", Table).needs("dynamodb:*Item"),
    logged("dynamodb:UntagResource", Table),
    logged("dynamodb:UpdateContinuousBackups", Table),
    quiet("dynamodb:UpdateItem", Table),
    logged("dynamodb:UpdateTable", Table),
    logged("dynamodb:UpdateTimeToLive", Table).since(Level::FENCING),
    quiet("file:PutObject", Destination).since(Level::RESOURCES),
    logged("firehose:CreateDeliveryStream", Resource("delivery")).since(Level::RESOURCES),
    logged("firehose:DeleteDeliveryStream", Resource("delivery")).since(Level::RESOURCES),
    quiet("firehose:DescribeDeliveryStream", Resource("delivery")).since(Level::RESOURCES),
    quiet("firehose:ListDeliveryStreams", Resource("delivery")).since(Level::RESOURCES),
    quiet("firehose:ListTagsForDeliveryStream", Resource("delivery")).since(Level::RESOURCES),
    quiet("firehose:PutRecord", Resource("delivery")).since(Level::RESOURCES),
    quiet("firehose:PutRecordBatch", Resource("delivery")).since(Level::RESOURCES),
    logged("firehose:StartDeliveryStreamEncryption", Resource("delivery")).since(Level::RESOURCES),
    logged("firehose:StopDeliveryStreamEncryption", Resource("delivery")).since(Level::RESOURCES),
    logged("firehose:TagDeliveryStream", Resource("delivery")).since(Level::RESOURCES),
    logged("firehose:UntagDeliveryStream", Resource("delivery")).since(Level::RESOURCES),
    logged("firehose:UpdateDestination", Resource("delivery")).since(Level::RESOURCES),
    // These stand in for rights on the devices' table (`aws/dynamodb/delegation/`). Older nodes take them for another service's.
    logged("iot:CancelJob", Devices).since(Level::FENCING).by_name_only(),
    logged("iot:CreateJob", Devices).since(Level::FENCING).by_name_only(),
    logged("iot:DeleteJob", Devices).since(Level::FENCING).by_name_only(),
    quiet("iot:DescribeEndpoint", Devices).since(Level::FENCING).by_name_only(),
    quiet("iot:DescribeJob", Devices).since(Level::FENCING).by_name_only(),
    logged("iot:OpenTunnel", Devices).since(Level::FENCING).by_name_only(),
    logged("kinesis:AddTagsToStream", Stream).alias(CHANGE),
    logged("kinesis:CreateChannel", Resource("channel")).since(Level::RESOURCES),
    logged("kinesis:CreateStream", Stream),
    logged("kinesis:DecreaseStreamRetentionPeriod", Stream).alias(UPDATE),
    logged("kinesis:DeleteChannel", Resource("channel")).since(Level::RESOURCES),
    logged("kinesis:DeleteResourcePolicy", StreamOrConsumer).denied_with(CHANGE),
    logged("kinesis:DeleteStream", Stream),
    logged("kinesis:DeregisterStreamConsumer", Consumer).alias(CHANGE),
    quiet("kinesis:DescribeAccountSettings", Account),
    quiet("kinesis:DescribeChannel", Resource("channel")).since(Level::RESOURCES),
    quiet("kinesis:DescribeLimits", Account),
    quiet("kinesis:DescribeStream", Stream).shareable().system(),
    quiet("kinesis:DescribeStreamConsumer", Consumer).shareable(),
    quiet("kinesis:DescribeStreamSummary", Stream).shareable(),
    logged("kinesis:DisableEnhancedMonitoring", Stream).alias(CHANGE),
    logged("kinesis:EnableEnhancedMonitoring", Stream).alias(CHANGE),
    quiet("kinesis:GetRecords", Stream).shareable().system(),
    quiet("kinesis:GetResourcePolicy", StreamOrConsumer).alias(DESCRIBE),
    quiet("kinesis:GetShardIterator", Stream).shareable().system(),
    logged("kinesis:IncreaseStreamRetentionPeriod", Stream).alias(UPDATE).system(),
    quiet("kinesis:ListChannels", Resource("channel")).since(Level::RESOURCES),
    quiet("kinesis:ListShards", Stream).shareable().system(),
    quiet("kinesis:ListStreamConsumers", Stream).alias(DESCRIBE),
    quiet("kinesis:ListStreams", Account),
    quiet("kinesis:ListTagsForResource", StreamOrConsumer).alias(DESCRIBE),
    quiet("kinesis:ListTagsForStream", Stream).alias(DESCRIBE),
    logged("kinesis:MergeShards", Stream),
    quiet("kinesis:PutRecord", Stream).shareable(),
    quiet("kinesis:PutRecords", Stream).shareable(),
    logged("kinesis:PutResourcePolicy", StreamOrConsumer).denied_with(CHANGE),
    logged("kinesis:RegisterStreamConsumer", Stream).alias(CHANGE),
    logged("kinesis:RemoveTagsFromStream", Stream).alias(CHANGE),
    logged("kinesis:SplitShard", Stream),
    logged("kinesis:StartStreamEncryption", Stream).alias(CHANGE),
    logged("kinesis:StopStreamEncryption", Stream).denied_with(CHANGE),
    optional("kinesis:SubscribeToShard", StreamOrConsumer, "kinesis:GetRecords").shareable().system(),
    logged("kinesis:TagResource", StreamOrConsumer).alias(CHANGE),
    logged("kinesis:UntagResource", StreamOrConsumer).alias(CHANGE),
    logged("kinesis:UpdateAccountSettings", Account),
    logged("kinesis:UpdateChannel", Resource("channel")).since(Level::RESOURCES),
    logged("kinesis:UpdateMaxRecordSize", Stream).alias(UPDATE),
    logged("kinesis:UpdateShardCount", Stream),
    logged("kinesis:UpdateStreamMode", Stream).alias(CHANGE),
    logged("kinesis:UpdateStreamRecordDistributionStrategy", Stream).alias(CHANGE).since(Level::ZONES),
    logged("kinesis:UpdateStreamWarmThroughput", Stream).alias(CHANGE),
    quiet("lambda:InvokeFunction", Function).since(Level::RESOURCES),
    quiet("s3:PutObject", Destination).since(Level::RESOURCES),
    logged("sts:AssumeRole", Iam).since(Level::RESOURCES).by_name_only(),
];

const fn row(id: &'static str, scope: Scope, audit: Audit) -> Operation {
    Operation {
        id,
        action: id,
        scope,
        audit,
        admission: Admission::Clients,
        is_shareable: false,
        on_system_streams: false,
        alias: None,
        since: Level::FIRST,
        by_name_only: false,
        gives_all_rights: false,
    }
}

const fn logged(id: &'static str, scope: Scope) -> Operation {
    row(id, scope, Audit::Always)
}

const fn quiet(id: &'static str, scope: Scope) -> Operation {
    row(id, scope, Audit::Denials)
}

const fn optional(id: &'static str, scope: Scope, fallback: &'static str) -> Operation {
    row(id, scope, Audit::DenialsWithout(fallback))
}

/// A gRPC call that is authorized and audited as an operation of the kind that it names.
const fn per_kind(id: &'static str) -> Operation {
    row(id, Cluster, Audit::Never).needs("braid:*")
}

impl Operation {
    /// The operation `name` of a service.
    pub fn find(service: &str, name: &str) -> Option<&'static Operation> {
        static INDEX: LazyLock<FxHashMap<(&str, &str), &Operation>> =
            LazyLock::new(|| OPERATIONS.iter().map(|row| ((row.service(), row.name()), row)).collect());
        INDEX.get(&(service, name)).copied()
    }

    /// The operation of a gRPC method.
    pub fn grpc(method: &str) -> Option<&'static Operation> {
        Operation::find("kinesis", method).or_else(|| Operation::find("braid", method))
    }

    /// The operation with an id that the code names. Panics if the table lacks it.
    pub fn get(id: &str) -> &'static Operation {
        let found = id.split_once(':').and_then(|(service, name)| Operation::find(service, name));
        found.unwrap_or_else(|| panic!("{id} has no row in the table of operations"))
    }

    /// The action that a delivery's owner needs for a location.
    pub fn to_write(location: &Location) -> &'static Operation {
        Operation::get(if location.bucket.is_some() { "s3:PutObject" } else { "file:PutObject" })
    }

    /// The operations that are actions, which policies can name.
    pub fn actions() -> impl Iterator<Item = &'static Operation> {
        OPERATIONS.iter().filter(|row| row.action == row.id)
    }

    /// Whether it writes records to a stream.
    pub fn is_put(&self) -> bool {
        matches!(self.action, "kinesis:PutRecord" | "kinesis:PutRecords")
    }

    /// Such as `kinesis`.
    pub fn service(&self) -> &'static str {
        self.id.split_once(':').map_or("", |(service, _)| service)
    }

    /// Such as `PutRecord`.
    pub fn name(&self) -> &'static str {
        self.id.split_once(':').map_or(self.id, |(_, name)| name)
    }

    const fn needs(self, action: &'static str) -> Operation {
        Operation { action, ..self }
    }

    const fn since(self, since: Level) -> Operation {
        Operation { since, ..self }
    }

    const fn by_name_only(self) -> Operation {
        Operation { by_name_only: true, ..self }
    }

    const fn gives_all_rights(self) -> Operation {
        Operation { gives_all_rights: true, ..self }
    }

    const fn for_operators(self) -> Operation {
        Operation { admission: Admission::Operators, ..self }
    }

    const fn shareable(self) -> Operation {
        Operation { is_shareable: true, ..self }
    }

    const fn system(self) -> Operation {
        Operation { on_system_streams: true, ..self }
    }

    const fn alias(self, action: &'static str) -> Operation {
        Operation { alias: Some(Alias { action, grants: true }), ..self }
    }

    const fn denied_with(self, action: &'static str) -> Operation {
        Operation { alias: Some(Alias { action, grants: false }), ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page_rows() -> String {
        let mut rows = String::from("| action | resource | audit log | notes |\n|---|---|---|---|\n");
        for row in Operation::actions() {
            let resource = match row.scope {
                Cluster => "cluster",
                Account => "account",
                Stream => "stream",
                Consumer => "consumer",
                StreamOrConsumer => "stream, consumer",
                Table => "table",
                Resource(kind) => kind,
                Function => "function",
                Destination => "destination",
                Iam => "users, roles",
                Devices => "thing, thing group",
            };
            let audit = match row.audit {
                Audit::Always => "always".into(),
                Audit::Denials => "denials".into(),
                Audit::DenialsWithout(action) => format!("denials without `{}`", Operation::get(action).id),
                Audit::Never => "never".into(),
            };
            let borrowers = OPERATIONS.iter().filter(|other| other.action == row.id && other.id != row.id);
            let mut notes: Vec<String> = borrowers.map(|other| format!("also {}", other.name())).collect();
            notes.extend(row.is_shareable.then(|| "shareable".into()));
            notes.extend(row.by_name_only.then(|| "no wildcard allows it".into()));
            notes.extend(row.gives_all_rights.then(|| "a wildcard allows it only with `braid:ChangeAccess`".into()));
            notes.extend(row.alias.map(|Alias { action, grants }| {
                format!("{} `{}`", if grants { "alias" } else { "denied with" }, Operation::get(action).id)
            }));
            rows += &format!("| `{}` | {resource} | {audit} | {} |\n", row.id, notes.join("; "));
        }
        rows
    }

    #[test]
    fn rows_are_sorted_and_unique() {
        assert!(OPERATIONS.is_sorted_by(|a, b| a.id < b.id));
    }

    /// If `REFRESH_DOCS` is set in the environment, this writes the page first.
    #[test]
    #[allow(clippy::disallowed_methods)] // the page belongs to the documentation, not to a node
    fn actions_page_is_up_to_date() {
        const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/actions.md");
        const BEGIN: &str = "<!-- Generated from node/src/access/operations.rs -->\n";
        let read = || std::fs::read_to_string(PAGE).unwrap();
        let fresh = [read().split_once(BEGIN).unwrap().0, BEGIN, &page_rows()].concat();
        if std::env::var_os("REFRESH_DOCS").is_some() {
            std::fs::write(PAGE, &fresh).unwrap();
        }
        assert!(read() == fresh, "to refresh the page: REFRESH_DOCS=1 cargo test -p braid-node --lib actions_page");
    }
}
