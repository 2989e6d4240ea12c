//! Users and their access keys: creates, lists and deletes them, and explains what a user may do.
//!
//! Invariant: a key's secret is given out once, to whoever creates the key, and stored nowhere.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use braid_env::time::Instant;
use braid_pipeline::Location;
use braid_stream::catalog::{AccessError, AccessTable, CatalogError, ResourceKey, UserId};
use braid_stream::catalog_command::{AccessChange, CatalogCommand, ChangeAccess};
use braid_stream::name::StreamName;

use super::intent::{TableTarget, Target};
use super::{AccessControl, Resolved};
use crate::access::{self, Denied, Keys, Operation, Policy, Principal, Scope, Who, random_word, single_action};
use crate::call::{Call, Error, Reason};
use crate::replication::CatalogHandle;

/// A new access key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewKey {
    pub id: String,
    pub secret: String,
}

impl AccessControl {
    /// Creates a user, or replaces the user's policy. `None`: the user may do everything in the account.
    pub async fn put_user(&self, call: &Call, user: UserId, policy: Option<String>) -> Result<(), Error> {
        self.check_not_in_file(&user, "change the policy there, on every node, or choose another name")?;
        if let Some(text) = &policy {
            self.accept_policy(Policy::of_user(text)).await?;
        }
        self.change_access(call, AccessChange::PutUser { user, policy }).await
    }

    /// Checks a new policy. All nodes have to understand it: an older one would deny everything, or miss a restriction.
    pub async fn accept_policy(&self, parsed: Result<Policy, String>) -> Result<(), Error> {
        let level = parsed.map_err(|why| Error::invalid("policy", why))?.level();
        self.cluster.in_force(level).await
    }

    /// Deletes a user and the user's access keys.
    pub async fn delete_user(&self, call: &Call, user: UserId) -> Result<(), Error> {
        let advice = "remove the user's keys there first, on every node; `braid access key delete` deletes other keys";
        self.check_not_in_file(&user, advice)?;
        self.change_access(call, AccessChange::DeleteUser { user }).await
    }

    /// A change in the catalog would reach only a namesake, and the keys in the file would keep their rights.
    fn check_not_in_file(&self, user: &UserId, advice: &str) -> Result<(), Error> {
        if self.keys.as_ref().is_some_and(|keys| keys.file_user(user).is_some()) {
            let why = format!("user {} is in the credentials file, so nothing was changed: {advice}", user.name);
            return Err(Error::new(Reason::NotPossible, why));
        }
        Ok(())
    }

    /// Creates an access key. `valid`: how long it can be used.
    pub async fn create_key(&self, call: &Call, user: UserId, valid: Option<Duration>) -> Result<NewKey, Error> {
        let id = format!("AKIB{}", random_word(16));
        let (secret, made_with) = self.keys()?.secret_of_new(&id, self.cluster.active_cluster_key()).ok_or_else(|| {
            let why =
                "this node has no cluster_key, or lacks the active one, which makes the secrets of access keys: see docs/operate/security.md";
            Error::new(Reason::NotPossible, why)
        })?;
        let until_ms = valid.map(|valid| self.cluster.now_ms().saturating_add(valid.as_millis() as u64));
        self.change_access(call, AccessChange::CreateKey { id: id.clone(), user, until_ms, made_with }).await?;
        Ok(NewKey { id, secret })
    }

    /// Deletes an access key. All nodes refuse it within a second, and a node that is cut off within five minutes.
    pub async fn delete_key(&self, call: &Call, id: String) -> Result<(), Error> {
        if id.contains(':') {
            // The catalog's refusal would repeat the secret, in its log and in the audit log.
            return Err(Error::invalid("id", "give only the key's id: the part before the colon"));
        }
        if self.tenant(call).is_some() && !self.users(call).await?.keys.contains_key(&id) {
            return Err(CatalogError::from(AccessError::NoSuchKey).into());
        }
        if let Some(how) = self.keys()?.revoked_otherwise(&id) {
            return Err(Error::new(Reason::NotPossible, format!("this key was not deleted; {how}")));
        }
        self.change_access(call, AccessChange::DeleteKey { id }).await
    }

    /// The users, keys and roles of the catalog that the caller may see.
    pub async fn users(&self, call: &Call) -> Result<AccessTable, Error> {
        let mut table = self.cluster.current_catalog(call).await?.state(|c| c.access().clone());
        if let Some(own) = self.tenant(call) {
            table.users.retain(|user, _| user.account == own);
            table.keys.retain(|_, key| key.user.account == own);
            table.roles.retain(|role, _| role.account == own);
        }
        Ok(table)
    }

    /// The users who may deliver to any bucket or directory only because no policy says otherwise, each with that action.
    pub fn unscoped_users(&self, call: &Call) -> BTreeSet<(UserId, &'static str)> {
        let Some(keys) = &self.keys else { return BTreeSet::new() };
        self.cluster.in_catalog(|catalog| keys.learn(catalog.access(), None));
        let mut found = BTreeSet::new();
        let is_visible = |account: &str| self.tenant(call).is_none_or(|own| own == account);
        for user in keys.users().into_iter().filter(|user| is_visible(&user.account)) {
            let id = || UserId { account: user.account.clone(), name: user.name.clone() };
            found.extend(user.unscoped_destinations(&self.home.account).into_iter().map(|action| (id(), action)));
        }
        found
    }

    /// Why a user may, or may not, perform `action`, such as `kinesis:PutRecord`, on the resource `name`. `from`: where the user
    /// would call from; if it is not given, the reason begins with the networks from which the user may.
    pub async fn explain_access(
        &self,
        call: &Call,
        user: &UserId,
        action: &str,
        name: &str,
        from: Option<IpAddr>,
    ) -> Result<Result<String, Denied>, Error> {
        let action = single_action(action).map_err(|why| Error::invalid("action", why))?;
        let known = self.keys()?.user(user).ok_or_else(|| {
            Error::new(Reason::UserNotFound, format!("account {} has no user {}", user.account, user.name))
        })?;
        let mut target = self.named_target(&user.account, action, name)?;
        self.catch_up_on(call, &target).await?;
        let principal = |from| Principal { who: Who::User(known.clone()), from };
        self.load_table_tags(call, &principal(from), &mut target).await?;
        let explain = |from| -> Result<String, Denied> {
            let Resolved { resource, policy } = match self.verdict(&principal(from), action, &target, self.context()) {
                Err(denied) if self.is_workers_job(&principal(from), action, &target, &denied) => {
                    return Ok("the user may braid:RunResources, and a resource needs this".into());
                }
                verdict => verdict?,
            };
            Ok(access::allowed_by(&principal(from), action, &resource, policy.as_ref(), self.context()))
        };
        let verdict = explain(from);
        if from.is_some() {
            return Ok(verdict);
        }
        let theirs = self.resolve(&principal(None), action, &target).policy;
        let networks: BTreeSet<_> = known.policy().into_iter().chain(&theirs).flat_map(Policy::networks).collect();
        let (exceptions, mut verdicts): (Vec<_>, Vec<_>) = networks
            .iter()
            .map(|network| (network.to_string(), explain(Some(network.addr()))))
            .filter(|(_, there)| there.is_ok() != verdict.is_ok())
            .unzip();
        Ok(match (verdict, verdicts.pop()) {
            (Ok(why), Some(_)) => Ok(format!("from anywhere but {}: {why}", exceptions.join(", "))),
            (Err(_), Some(Ok(why))) => Ok(format!("from {}: {why}", exceptions.join(", "))),
            (verdict, _) => verdict,
        })
    }

    /// The target that `STREAM`, `STREAM/consumer/NAME`, `TABLE`, `TABLE/index/NAME`, `THING`, `KEY=VALUE` or a
    /// destination's URL names. No name
    /// means all of them.
    fn named_target(&self, account: &str, action: &Operation, name: &str) -> Result<Target, Error> {
        let scope = action.scope;
        let account = account.to_string();
        let region = self.home.region.clone();
        let stream = |name| StreamName::parse(name).map_err(|e| Error::invalid("stream_name", e));
        let namespace = self.home.namespace(&account, &region).unwrap_or_default();
        Ok(match (scope, name.split_once("/consumer/")) {
            (Scope::Cluster, _) => Target::Cluster,
            (Scope::Iam, _) if name.is_empty() => Target::Iam { account, path: "root".into() },
            (Scope::Iam, _) => Target::Iam { account, path: format!("role/{name}") },
            (Scope::Resource(kind), _) if name.is_empty() => Target::Resources { kind: kind.into(), namespace },
            (Scope::Resource(kind), _) => Target::Resource(ResourceKey::new(kind, stream(name)?)),
            (Scope::Function, _) => {
                Target::Function { namespace, name: if name.is_empty() { "*" } else { name }.into() }
            }
            (Scope::Destination, _) => Target::Destination(named_destination(action, name)?),
            (Scope::Devices, _) => {
                let path = match name {
                    _ if action.id == "iot:DescribeEndpoint" => "endpoint".into(),
                    "" => "thinggroup/*".into(),
                    _ if name.contains('=') => format!("thinggroup/{name}"),
                    _ => format!("thing/{name}"),
                };
                Target::Devices { account, region, path }
            }
            (Scope::Table, _) => {
                let (table, index) = name.split_once("/index/").map_or((name, None), |(a, b)| (a, Some(b)));
                Target::Table(TableTarget::new(&account, &region, if table.is_empty() { "*" } else { table }, index))
            }
            _ if scope == Scope::Account || name.is_empty() => Target::Account { account, region },
            (Scope::Consumer | Scope::StreamOrConsumer, Some((name, consumer))) => {
                Target::consumer(&stream(name)?, consumer)
            }
            _ => Target::Stream(stream(name)?),
        })
    }

    /// Whether clients need an access key.
    pub fn asks_for_keys(&self) -> bool {
        self.keys.is_some()
    }

    /// Takes over the catalog's users and keys, and asks the catalog's leader now and then whether there are newer ones.
    pub async fn learn_keys(&self, catalog: &CatalogHandle) {
        let Some(keys) = &self.keys else { return };
        catalog.state(|c| keys.learn(c.access(), None));
        let asked = Instant::now();
        if keys.need_confirmation() && catalog.is_current().await {
            catalog.state(|c| keys.learn(c.access(), Some(asked)));
        }
    }

    pub(super) async fn change_access(&self, call: &Call, change: AccessChange) -> Result<(), Error> {
        self.keys()?;
        let command = ChangeAccess { at_ms: self.cluster.now_ms(), change };
        self.cluster.at_catalog(call, CatalogCommand::ChangeAccess(command)).await?;
        self.learn_keys(&self.cluster.catalog()?).await;
        Ok(())
    }

    fn keys(&self) -> Result<&Keys, Error> {
        self.keys.as_ref().ok_or_else(|| {
            let why = "this node asks nobody for an access key: set `credentials` first, see docs/operate/security.md";
            Error::new(Reason::NotPossible, why)
        })
    }
}

/// The location that a URL names, as in `--to`. A prefix may follow its path, if it has an expression.
fn named_destination(action: &Operation, name: &str) -> Result<Location, Error> {
    let last_slash = name.find("!{").and_then(|expression| name[..expression].rfind('/'));
    let (url, prefix) = name.split_at(last_slash.map_or(name.len(), |slash| slash + 1));
    let location = Location::parse(url, prefix).map_err(|error| Error::invalid("stream_name", error))?;
    match Operation::to_write(&location) {
        needed if needed == action => Ok(location),
        needed => Err(Error::invalid("action", format!("this destination needs {}, not {}", needed.id, action.id))),
    }
}
