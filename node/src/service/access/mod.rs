//! Authorization: the one place that decides whether a call may go ahead, for every API and for `braid access explain`.
//!
//! ```text
//!  an API: request ─▶ Intent ─▶ permissions ─▶ each target's ARN, tags and policy ─▶ access::authorize
//! ```
//! Invariant: the verdict depends on the resolved resource, whether a request names it, or has its ARN, an iterator or a page
//! token. If this node can't resolve it yet, the call fails.
//!
//! Tags and policies come from this node's copy of the catalog, which lags by a heartbeat at most: every record needs this
//! check, so it must be cheap.

mod intent;
mod mirrors;
mod resources;
mod revocation;
mod roles;
mod users;

use std::collections::BTreeMap;
use std::sync::Arc;

use braid_stream::catalog::Consumer;
use braid_stream::name::StreamName;
use braid_stream::tables::{TableAnswer, TableError, TableRead};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::audit::AuditTrail;
use super::cluster::Cluster;
use super::tables::Tables;
use crate::access::{
    self, Audit, Because, Context, Denied, Home, Keys, Operation, Policy, Principal, Resource, Scope, Who, iam_arn,
    stream_arn, table_arn,
};
use crate::call::{Call, Carried, Error, Reason, TableCall, TableResult};
use crate::config::NodeConfig;

pub use intent::{Intent, PartitionKeys, Permission, TableTarget, Target};

/// Why a call may not go ahead.
#[derive(Debug)]
pub enum AuthorizationError {
    Denied {
        denied: Box<Denied>,
        /// A client has only tried whether it may, and has another way: see [`Audit::DenialsWithout`].
        is_probe: bool,
    },
    /// The request is malformed, or its resource can't be resolved.
    Unresolved(Error),
}

impl From<Error> for AuthorizationError {
    fn from(error: Error) -> AuthorizationError {
        AuthorizationError::Unresolved(error)
    }
}

impl From<AuthorizationError> for Error {
    fn from(error: AuthorizationError) -> Error {
        match error {
            AuthorizationError::Denied { denied, .. } => Error::new(Reason::Denied, denied.to_string()),
            AuthorizationError::Unresolved(error) => error,
        }
    }
}

/// A target as policies see it, and its resource policy.
struct Resolved {
    pub resource: Resource,
    pub policy: Option<Policy>,
}

/// Knows the users, and decides what a caller may do.
pub struct AccessControl {
    cluster: Arc<Cluster>,
    /// For the tags of tables.
    tables: Arc<Tables>,
    audit: Arc<AuditTrail>,
    /// `None`: everybody may call.
    keys: Option<Keys>,
    home: Home,
    /// Whether clients reach this node over TLS.
    serves_tls: bool,
    default_retention_ms: u64,
    /// The issuer whose keys are in the nodes' settings.
    oidc_issuer: Option<String>,
}

impl AccessControl {
    pub fn new(
        config: &NodeConfig,
        cluster: Arc<Cluster>,
        tables: Arc<Tables>,
        audit: Arc<AuditTrail>,
        keys: Option<Keys>,
    ) -> AccessControl {
        AccessControl {
            cluster,
            tables,
            audit,
            keys,
            home: Home::of(config),
            serves_tls: config.tls.is_some(),
            default_retention_ms: config.default_retention_hours * 3_600_000,
            oidc_issuer: config.oidc_issuer.clone(),
        }
    }

    /// Checks that the caller has every permission that `intent` takes. Boxed, because every call's future contains it.
    pub fn authorize<'a>(
        &'a self,
        call: &'a Call,
        operation: &'a Operation,
        intent: Intent,
    ) -> BoxFuture<'a, Result<(), AuthorizationError>> {
        async move {
            // Every client asks for a node's status when it connects, and a refusal costs nothing.
            if operation.audit != Audit::Never
                && let Some(session) = call.principal.session()
            {
                session.charge_call().map_err(Error::from)?;
            }
            for mut permission in self.permissions(call, operation, intent).await? {
                self.catch_up_on(call, &permission.target).await?;
                self.load_table_tags(call, &call.principal, &mut permission.target).await?;
                let Err(denied) = self.check_permission(&call.principal, &permission) else { continue };
                // The resource that gives a worker this right may be newer than this node's catalog.
                if !denied.is_explicit() && self.is_worker(&call.principal) {
                    self.cluster.current_catalog(call).await?;
                    if self.check_permission(&call.principal, &permission).is_ok() {
                        continue;
                    }
                }
                let is_probe = match (operation.audit, permission.target) {
                    (Audit::DenialsWithout(fallback), stream @ Target::Stream(_)) => {
                        !denied.is_explicit() && self.may(call, fallback, stream)
                    }
                    _ => false,
                };
                return Err(AuthorizationError::Denied { denied: Box::new(denied), is_probe });
            }
            Ok(())
        }
        .boxed()
    }

    /// Checks one action on a target, without waiting for the catalog.
    fn authorize_action(&self, principal: &Principal, action: &str, target: Target) -> Result<(), Denied> {
        self.check_permission(principal, &Permission::new(action, target))
    }

    /// Leaves out the attributes that the Kinesis API would not show to the caller.
    pub fn visible_attributes(&self, call: &Call, stream: &StreamName, mut all: Carried) -> Carried {
        let attributes = &mut all.attributes;
        let target = || Target::Stream(stream.clone());
        if !self.may(call, "kinesis:ListTagsForStream", target()) {
            attributes.tags.clear();
        }
        if attributes.policy.is_some() && !self.may(call, "kinesis:GetResourcePolicy", target()) {
            attributes.policy = None;
        }
        if !self.may(call, "kinesis:ListStreamConsumers", target()) {
            attributes.consumers.clear();
        }
        for (name, consumer) in &mut attributes.consumers {
            let target = || Target::consumer(stream, name.as_str());
            if !self.may(call, "kinesis:ListTagsForResource", target()) {
                consumer.tags.clear();
            }
            if consumer.policy.is_some() && !self.may(call, "kinesis:GetResourcePolicy", target()) {
                consumer.policy = None;
            }
        }
        all
    }

    /// A stream's tags for its description; none if a policy denies them to the caller.
    pub fn visible_tags(&self, call: &Call, stream: &StreamName) -> BTreeMap<String, String> {
        let permission = Permission::implied("kinesis:ListTagsForStream", Target::Stream(stream.clone()));
        let shown = self.check_permission(&call.principal, &permission).map(|()| self.tags_and_policy(stream).0);
        shown.unwrap_or_default()
    }

    /// The only namespace that the caller may list with `action`; `None`: the whole cluster's.
    pub fn visible_namespace(&self, call: &Call, action: &str) -> Option<String> {
        let Who::User(user) = &call.principal.who else { return None };
        let sees_all = self.may(call, action, Target::Cluster);
        (!sees_all).then(|| self.home.namespace(&user.account, &self.home.region).unwrap_or_default())
    }

    fn may(&self, call: &Call, action: &str, target: Target) -> bool {
        self.authorize_action(&call.principal, action, target).is_ok()
    }

    pub fn check_permission(&self, principal: &Principal, permission: &Permission) -> Result<(), Denied> {
        if !principal.is_user() {
            return Ok(()); // no policy applies
        }
        let context = Context { partition_key: permission.partition_key.as_deref(), ..self.context() };
        match self.verdict(principal, permission.action, &permission.target, context) {
            Err(denied) if self.is_workers_job(principal, permission.action, &permission.target, &denied) => Ok(()),
            Err(denied) if !permission.is_implied || denied.is_explicit() => Err(denied),
            _ => Ok(()),
        }
    }

    /// Returns the resource on which policies allow the action: the target, or what it is a part of.
    fn verdict(
        &self,
        principal: &Principal,
        action: &Operation,
        target: &Target,
        context: Context<'_>,
    ) -> Result<Resolved, Denied> {
        let decide = |target: &Target| {
            let resolved = self.resolve(principal, action, target);
            let Resolved { resource, policy } = &resolved;
            if !action.on_system_streams && target.stream().is_some_and(StreamName::is_system) {
                return Err(Denied::new(principal, action, resource, Because::SystemStream));
            }
            access::authorize(principal, action, resource, policy.as_ref(), context)?;
            self.check_error_stream(principal, action, target)?;
            Ok(resolved)
        };
        let Some((whole, inherits)) = self.enclosing(action, target) else { return decide(target) };
        match (decide(target), decide(&whole)) {
            (Err(denied), _) | (_, Err(denied)) if denied.is_explicit() => Err(denied),
            (Err(_), Ok(resolved)) if inherits => Ok(resolved),
            (own, _) => own,
        }
    }

    /// What a target is a part of. A Deny on the whole holds for the part; the flag says whether an Allow does, too. It does
    /// where the request names the whole, because users' policies rely on that.
    fn enclosing(&self, action: &Operation, target: &Target) -> Option<(Target, bool)> {
        match target {
            Target::Consumer { stream, created_s, .. } => {
                Some((Target::Stream(stream.clone()), action.scope == Scope::Consumer && created_s.is_none()))
            }
            Target::Table(table) if table.index.is_some() => {
                Some((Target::Table(TableTarget { index: None, ..table.clone() }), true))
            }
            Target::Account { account, .. } if *account == self.home.account => Some((Target::Cluster, true)),
            Target::Cluster | Target::Iam { .. } | Target::Account { .. } | Target::Stream(_) | Target::Table(_) => {
                None
            }
            Target::Resource(_) | Target::Resources { .. } | Target::Function { .. } | Target::Destination(_) => None,
            Target::Devices { .. } => None,
        }
    }

    /// The target, with the part of its resource policy that counts for this caller and action.
    fn resolve(&self, principal: &Principal, action: &Operation, target: &Target) -> Resolved {
        let (resource, text) = self.resource(target);
        // As with S3's bucket policies, the account's owner can repair a policy that locks everybody out.
        let repairs = action.name().ends_with("ResourcePolicy") && principal.owns(&resource.account);
        let policy = if repairs { None } else { text.map(|text| Policy::stored(&text)) };
        let policy = policy.map(|policy| if action.is_shareable { policy } else { policy.denials() });
        Resolved { resource, policy }
    }

    /// A target as policies see it, and the text of its resource policy.
    pub fn resource(&self, target: &Target) -> (Resource, Option<String>) {
        let bare = |arn, account: &str| (Resource { arn, account: account.into(), tags: BTreeMap::new() }, None);
        let Home { account, region } = &self.home;
        match target {
            Target::Cluster => bare(format!("arn:aws:braid:{region}:{account}:cluster"), account),
            Target::Iam { account, path } => bare(iam_arn(account, path), account),
            Target::Account { account, region } => bare(stream_arn(account, region, "*"), account),
            Target::Table(TableTarget { account, region, name, index, tags }) => {
                let index = index.as_ref().map(|index| format!("/index/{index}")).unwrap_or_default();
                let arn = table_arn(account, region, name) + &index;
                (Resource { arn, account: account.clone(), tags: tags.clone() }, None)
            }
            Target::Devices { account, region, path } => {
                bare(format!("arn:aws:iot:{region}:{account}:{path}"), account)
            }
            Target::Resource(key) => (self.resource_in_policies(key), None),
            Target::Resources { kind, namespace } => (self.kind_in_policies(kind, namespace, "*"), None),
            Target::Function { namespace, name } => {
                (self.in_policies("lambda", namespace, &format!("function:{name}")), None)
            }
            Target::Destination(location) => bare(self.home.destination_arn(location), ""),
            Target::Stream(stream) if stream.is_system() => {
                bare(format!("arn:aws:braid:{region}:{account}:{stream}"), account)
            }
            Target::Stream(stream) => {
                // If its namespace is not that of an account, it belongs to no user.
                let account = self.home.owner(stream).map(|(account, _)| account.to_string()).unwrap_or_default();
                let arn = self.home.arn_of(stream).unwrap_or_else(|| format!("arn:aws:kinesis:::stream/{stream}"));
                let (tags, policy) = self.tags_and_policy(stream);
                (Resource { arn, account, tags }, policy)
            }
            Target::Consumer { stream, name, created_s } => {
                let (Resource { arn, account, .. }, _) = self.resource(&Target::Stream(stream.clone()));
                let found = self.known_consumer(stream, name, *created_s);
                // KCL asks for its consumer before it registers it, and must get "not found", not "denied".
                let created_s = created_s.or(found.as_ref().map(|consumer| consumer.created_ms / 1000)).unwrap_or(0);
                let (tags, policy) = found.map(|consumer| (consumer.tags, consumer.policy)).unwrap_or_default();
                (Resource { arn: format!("{arn}/consumer/{name}:{created_s}"), account, tags }, policy)
            }
        }
    }

    fn context(&self) -> Context<'static> {
        Context { now_ms: self.cluster.now_ms(), is_tls: self.serves_tls, partition_key: None }
    }

    /// Waits until this node knows the target, or is sure that it does not exist: it may have tags and a policy.
    async fn catch_up_on(&self, call: &Call, target: &Target) -> Result<(), Error> {
        let is_known = match target {
            Target::Stream(stream) => self.cluster.router.stream(stream).is_ok(),
            Target::Consumer { stream, name, created_s } => self.known_consumer(stream, name, *created_s).is_some(),
            Target::Cluster | Target::Iam { .. } | Target::Account { .. } | Target::Table(_) => true,
            Target::Resource(key) => self.cluster.in_catalog(|catalog| catalog.resources().contains_key(key)),
            Target::Resources { .. } | Target::Function { .. } | Target::Destination(_) | Target::Devices { .. } => {
                true
            }
        };
        if !is_known {
            self.cluster.current_catalog(call).await?;
        }
        Ok(())
    }

    /// Reads a table's tags from its Raft group, if the policy of `principal` depends on tags.
    async fn load_table_tags(&self, call: &Call, principal: &Principal, target: &mut Target) -> Result<(), Error> {
        let (Who::User(user), Target::Table(table)) = (&principal.who, target) else { return Ok(()) };
        if !user.policy().is_some_and(Policy::tests_tags) {
            return Ok(());
        }
        let read = TableCall::Read(TableRead::DescribeWithSettings(table.qualified_name()));
        match self.tables.call(call, &read).boxed().await? {
            Ok(TableResult::Read(TableAnswer::TableWithSettings(_, settings))) => table.tags = settings.tags,
            // Below level 7, tables have no tags.
            Ok(TableResult::Read(TableAnswer::Table(_))) | Err(TableError::NoTable(_)) => {}
            _ => return Err(Error::new(Reason::Internal, "the table's tags can't be read")),
        }
        Ok(())
    }

    fn tags_and_policy(&self, stream: &StreamName) -> (BTreeMap<String, String>, Option<String>) {
        let Ok(catalog) = self.cluster.catalog() else { return Default::default() };
        let found = catalog.state(|c| c.stream(stream).map(|stream| (c.tags(stream.id), c.policy(stream.id))));
        found.unwrap_or_default()
    }

    /// The consumer of this name that was registered in this second, or whenever.
    fn known_consumer(&self, stream: &StreamName, name: &str, created_s: Option<u64>) -> Option<Consumer> {
        let attributes = self.cluster.catalog().ok()?.state(|c| Some(c.attributes(c.stream(stream)?.id)))?;
        let (_, consumer) = attributes.consumers.into_iter().find(|(known, _)| known.as_str() == name)?;
        created_s.is_none_or(|second| second == consumer.created_ms / 1000).then_some(consumer)
    }
}
