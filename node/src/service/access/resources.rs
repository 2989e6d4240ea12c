//! The rights of a resource's owner, and those of workers.
//!
//! Invariant: nobody reads a stream through a resource that they may not read themselves, neither at its destination nor in
//! its error stream. And nobody writes through one to a stream, bucket or directory that their policy keeps them from.

use braid_pipeline::{Alert, Checked, Delivery, IamNames, Joins, Kind, Location, Spec};
use braid_stream::catalog::{Catalog, DocumentKind, Resource, ResourceKey};
use braid_stream::name::{ConsumerName, StreamName};

use super::AccessControl;
use super::intent::{Permission, Target};
use super::mirrors;
use crate::access::{self, Denied, Operation, Principal, arn};
use crate::call::{Call, Error, GroupCall, Reason};
use crate::service::managed_groups::{find_owner, joins, managing_resource};

const RUN: &str = "braid:RunResources";
const GET_RECORDS: &str = "kinesis:GetRecords";
const SUBSCRIBE: &str = "kinesis:SubscribeToShard";
const READ: [&str; 2] = [GET_RECORDS, "kinesis:GetShardIterator"];
const GET_REFERENCE: &str = "braid:GetReference";
const WRITE: &str = "kinesis:PutRecords";

/// What workers may do to sources and error streams, besides [`READ`].
const FOLLOW: [&str; 4] = [SUBSCRIBE, "kinesis:DescribeStream", "kinesis:ListShards", "braid:DescribeConsumerGroups"];

/// What workers may do to output streams. They read only those of alerts.
const PRODUCE: [&str; 3] = [WRITE, "kinesis:DescribeStream", "kinesis:ListShards"];

/// What a resource touches on its owner's behalf.
struct Reach<'a> {
    source: &'a StreamName,
    owns_source: bool,
    /// An error stream that is not managed.
    dead_letters: Option<&'a StreamName>,
    output: Option<&'a StreamName>,
    replays: bool,
    function: Option<&'a String>,
    locations: Vec<Location>,
    joins: Joins,
}

impl Reach<'_> {
    /// The permission for an action on the source. A managed source under its usual name is a part of the resource, as with
    /// Firehose's direct puts. Under any other name, it could be a stream that others expect to write to.
    fn on_source(&self, key: &ResourceKey, action: &str) -> Permission {
        let is_implied = self.owns_source && *self.source == key.own_source();
        Permission { is_implied, ..Permission::new(action, Target::Stream(self.source.clone())) }
    }

    fn permissions(&self, key: &ResourceKey) -> Vec<Permission> {
        let mut needed = Vec::from(READ.map(|action| self.on_source(key, action)));
        let is_own_source = |stream: &StreamName| self.owns_source && stream == self.source;
        if let Some(stream) = self.dead_letters.filter(|stream| !is_own_source(stream)) {
            if self.replays {
                needed.extend(READ.map(|action| Permission::new(action, Target::Stream(stream.clone()))));
            }
            needed.push(Permission::new(WRITE, Target::Stream(stream.clone())));
        }
        needed.extend(self.output.map(|stream| Permission::new(WRITE, Target::Stream(stream.clone()))));
        if let Some(stream) = &self.joins.stream {
            needed.extend(READ.map(|action| Permission::new(action, Target::Stream(stream.clone()))));
        }
        for name in &self.joins.references {
            let table = ResourceKey::new(DocumentKind::Reference.name(), name.clone());
            needed.push(Permission::new(GET_REFERENCE, Target::Resource(table)));
        }
        if let Some(name) = self.function {
            let function =
                Target::Function { namespace: key.name.namespace().unwrap_or_default().into(), name: name.clone() };
            needed.push(Permission::new("lambda:InvokeFunction", function));
        }
        for location in &self.locations {
            needed.push(Permission::new(Operation::to_write(location).id, Target::Destination(location.clone())));
        }
        needed
    }
}

impl AccessControl {
    /// Checks that the caller may own a resource with this spec.
    pub fn authorize_owner(
        &self,
        call: &Call,
        key: &ResourceKey,
        Checked { spec, uses }: &Checked,
        is_new: bool,
    ) -> Result<(), Error> {
        if call.principal.session().is_some() {
            let why =
                format!("the subject of a role can't own a {}: it would stop when the subject's key expires", key.kind);
            return Err(Error::new(Reason::Denied, why));
        }
        let reach = Reach {
            source: &uses.source,
            owns_source: uses.owns_source,
            dead_letters: uses.error_stream.as_ref(),
            output: uses.output_stream.as_ref(),
            replays: uses.replays,
            function: uses.function.as_ref(),
            locations: locations(key, spec).map_err(|why| Error::invalid("spec", why))?,
            joins: Joins::new(&key.kind, spec),
        };
        let mut needed = reach.permissions(key);
        needed.extend((is_new && uses.owns_source).then(|| reach.on_source(key, "kinesis:CreateStream")));
        self.check_all(&call.principal, &needed).map_err(|why| Error::new(Reason::Denied, why))
    }

    /// Checks that a resource's owner still has the rights for it. The error says why not.
    pub fn check_owner(&self, key: &ResourceKey, resource: &Resource) -> Result<(), String> {
        let Some(keys) = &self.keys else { return Ok(()) };
        let Resource { source, errors, output, definition, .. } = resource;
        let owner = definition.owner.as_ref().ok_or("it was defined without an access key");
        let owner =
            owner.and_then(|owner| keys.owner(owner)).map_err(|why| format!("{why}: update it to become its owner"))?;
        let reach = Reach {
            source: &source.name,
            owns_source: source.is_managed,
            dead_letters: (!errors.is_managed).then_some(&errors.name),
            output: output.as_ref().map(|output| &output.name),
            replays: definition.replays,
            function: definition.function.as_ref(),
            locations: locations(key, &definition.spec)?,
            joins: joins(key, resource),
        };
        self.check_all(&owner, &reach.permissions(key))
    }

    fn check_all(&self, principal: &Principal, needed: &[Permission]) -> Result<(), String> {
        let checked = needed.iter().try_for_each(|permission| self.check_permission(principal, permission));
        checked.map_err(|denied| denied.to_string())
    }

    /// Whether the caller is a worker, and a resource needs this action on this target. So a worker serves every account,
    /// but reaches no stream that no resource uses. A Deny still holds.
    pub(super) fn is_workers_job(
        &self,
        principal: &Principal,
        action: &Operation,
        target: &Target,
        denied: &Denied,
    ) -> bool {
        let is_joined = |has: &dyn Fn(Joins) -> bool| {
            self.cluster
                .in_catalog(|catalog| catalog.resources().iter().any(|(key, resource)| has(joins(key, resource))))
        };
        // `is_worker` asks about the cluster, and comes back here.
        if matches!(target, Target::Cluster) || denied.is_explicit() || !self.is_worker(principal) {
            return false;
        }
        match target {
            Target::Resource(key) if action.id == GET_REFERENCE => {
                is_joined(&|joins| joins.references.contains(&key.name))
            }
            Target::Resource(key) => iam(&key.kind).is_some_and(|names| names.describe == action.id),
            // The service then checks the rights of the mirror's owner.
            Target::Stream(stream) if mirrors::ACTIONS.contains(&action.id) => {
                let has_owner = |(_, resource): (&ResourceKey, &Resource)| resource.definition.owner.is_some();
                self.cluster.in_catalog(|catalog| mirrors::mirrors_of(catalog, stream).any(has_owner))
            }
            Target::Stream(stream) => {
                let reads = READ.contains(&action.id) || FOLLOW.contains(&action.id);
                let needs = |(key, resource): (&ResourceKey, &Resource)| {
                    let uses_output = PRODUCE.contains(&action.id) || reads && key.kind == Alert::KIND;
                    (reads && resource.source.name == *stream)
                        || ((reads || action.id == WRITE) && resource.errors.name == *stream)
                        || (uses_output && resource.output.as_ref().is_some_and(|used| used.name == *stream))
                };
                self.cluster.in_catalog(|catalog| catalog.resources().iter().any(needs))
                    || reads && is_joined(&|joins| joins.stream.as_ref() == Some(stream))
            }
            _ => false,
        }
    }

    pub(super) fn is_worker(&self, principal: &Principal) -> bool {
        self.authorize_action(principal, RUN, Target::Cluster).is_ok()
    }

    /// A managed error stream holds records of its source, and of a joined stream. To read it takes the right to read those, too.
    pub(super) fn check_error_stream(
        &self,
        principal: &Principal,
        action: &Operation,
        target: &Target,
    ) -> Result<(), Denied> {
        if ![GET_RECORDS, SUBSCRIBE].contains(&action.id) {
            return Ok(());
        }
        let Some(stream) = target.stream() else { return Ok(()) };
        let sources = self.cluster.in_catalog(|catalog| {
            catalog
                .owner_of_errors(stream)
                .map(|(key, resource)| [Some(resource.source.name.clone()), joins(key, resource).stream])
        });
        let mut sources = sources.into_iter().flatten().flatten();
        sources.try_for_each(|source| self.authorize_action(principal, GET_RECORDS, Target::Stream(source)))
    }

    /// Only workers move a resource's consumer group: anybody else would make it skip or repeat records.
    pub fn check_group_call(
        &self,
        call: &Call,
        stream: &StreamName,
        group: Option<&ConsumerName>,
        request: &GroupCall,
    ) -> Result<(), Error> {
        let Some((kind, uid)) = group.and_then(managing_resource) else { return Ok(()) };
        let refused = |reason, why| Error::new(reason, format!("this consumer group belongs to a {kind}: {why}"));
        let is_replaced = |catalog: &Catalog| Some(find_owner(catalog, catalog.stream(stream)?.id, uid)?.1);
        match request {
            GroupCall::Describe | GroupCall::DescribeWithMetadata => Ok(()),
            GroupCall::Reset { .. } if kind == Delivery::KIND => {
                Err(refused(Reason::NotPossible, "use `braid delivery reset`".into()))
            }
            GroupCall::Reset { .. } | GroupCall::GoOn { .. } | GroupCall::Delete { .. } => {
                Err(refused(Reason::NotPossible, format!("delete the {kind}, or create one with another start")))
            }
            _ if self.cluster.in_catalog(is_replaced) == Some(true) => {
                Err(refused(Reason::NotPossible, "it was reset".into()))
            }
            _ => self
                .authorize_action(&call.principal, RUN, Target::Cluster)
                .map_err(|denied| refused(Reason::Denied, denied.to_string())),
        }
    }

    /// Checks that the caller may see a resource's description, and returns whether that includes its tags.
    pub fn resource_visibility(&self, call: &Call, key: &ResourceKey) -> Result<bool, Denied> {
        let Some(names) = iam(&key.kind) else { return Ok(false) };
        let target = || Target::Resource(key.clone());
        self.authorize_action(&call.principal, names.describe, target())?;
        Ok(self.check_permission(&call.principal, &Permission::implied(names.list_tags, target())).is_ok())
    }

    /// A resource's name in policies and in the AWS APIs.
    pub fn resource_arn(&self, key: &ResourceKey) -> String {
        self.kind_in_policies(&key.kind, key.name.namespace().unwrap_or_default(), key.name.local()).arn
    }

    /// A resource as policies see it.
    pub(super) fn resource_in_policies(&self, key: &ResourceKey) -> access::Resource {
        let tags =
            self.cluster.in_catalog(|catalog| Some(catalog.resources().get(key)?.tags.clone())).unwrap_or_default();
        let namespace = key.name.namespace().unwrap_or_default();
        access::Resource { tags, ..self.kind_in_policies(&key.kind, namespace, key.name.local()) }
    }

    /// The same without tags. `name` may be `*`.
    pub(super) fn kind_in_policies(&self, kind: &str, namespace: &str, name: &str) -> access::Resource {
        let (service, resource_type) = iam(kind).map_or(("braid", kind), |names| (names.service, names.resource_type));
        self.in_policies(service, namespace, &format!("{resource_type}/{name}"))
    }

    /// If the namespace is not that of an account, the result belongs to no user.
    pub(super) fn in_policies(&self, service: &str, namespace: &str, path: &str) -> access::Resource {
        let (account, region, path) = match self.home.namespace_owner(namespace) {
            Some((account, region)) => (account, region, path.into()),
            None => ("", "", path.replacen('/', &format!("/{namespace}/"), 1)),
        };
        access::Resource {
            arn: arn(service, account, region, &path),
            account: account.into(),
            tags: Default::default(),
        }
    }
}

fn iam(kind: &str) -> Option<&'static IamNames> {
    Kind::named(kind).map(|kind| &kind.iam)
}

fn locations(key: &ResourceKey, spec: &[u8]) -> Result<Vec<Location>, String> {
    Kind::named(&key.kind).map_or(Ok(Vec::new()), |kind| kind.locations(spec).map_err(|error| error.to_string()))
}
