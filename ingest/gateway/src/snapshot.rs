//! The gateway's copy of the rules and policies, and the lease on it.
//!
//! Invariant: no message is taken on a copy that was last found current more than [`LEASE`] ago. `braid rule create` and
//! `braid thing revoke` wait that long, so what they changed holds on every gateway when they return.
//!
//! What the gateway can't parse fails alone: a rule's messages are set aside, and a policy or a thing has no rights.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use braid_devices::policy::{Policy, PolicyText};
use braid_devices::registry::{LEASE, Thing};
use braid_devices::rule::{Rule, RuleSpec};
use braid_devices::sql::outline::{self, Topics};
use braid_devices::table::{Revision, Table, Tag};
use braid_devices::topic::{direct_to_rule, matches};
use braid_table_client::BATCH_MAX;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{info, warn};

use crate::Fatal;
use crate::access::Way;
use crate::gateway::Gateway;
use crate::mqtt::End;
use crate::refusal::Refusal;
use crate::trie::Trie;

const POLL: Duration = Duration::from_millis(200);
/// How long a message waits for the lease. An election takes less.
const LEASE_TIMEOUT: Duration = Duration::from_secs(10);
const BATCHES_AT_ONCE: usize = 8;

#[derive(Default)]
pub struct Rights {
    pub rules: BTreeMap<String, Arc<Rule>>,
    pub rules_by_filter: Trie<String>,
    pub unparsable: BTreeMap<String, UnparsableRule>,
    pub policies: BTreeMap<String, Policy>,
    /// Those that the rules append to.
    pub streams: BTreeSet<String>,
    pub revision: Option<Tag>,
}

impl Rights {
    /// Whether this is `$aws/rules/RULE/TOPIC`, for a rule whose FROM does not select TOPIC. Only a policy can grant that,
    /// because a rule trusts its FROM to limit the senders.
    pub fn bypasses_from(&self, topic: &str) -> bool {
        let Some((name, topic)) = direct_to_rule(topic) else { return false };
        match self.rules.get(name) {
            Some(rule) => rule.query.filter.as_ref().is_none_or(|filter| !matches(filter, topic)),
            None => self.unparsable.get(name).is_some_and(|rule| !rule.may_select(topic)),
        }
    }
}

pub struct UnparsableRule {
    topics: Topics,
    pub why: String,
}

impl UnparsableRule {
    pub fn may_select(&self, topic: &str) -> bool {
        match &self.topics {
            Topics::None => false,
            Topics::Filter(filter) => matches(filter, topic),
            Topics::Unknown => true,
        }
    }
}

pub struct Snapshot {
    pub rights: Arc<Rights>,
    valid_until: Instant,
}

impl Snapshot {
    pub fn expired() -> Snapshot {
        Snapshot { rights: Arc::default(), valid_until: Instant::now() }
    }

    fn is_current(&self) -> bool {
        Instant::now() < self.valid_until
    }
}

impl Gateway {
    /// Waits for the lease.
    pub async fn rights(&self) -> Result<Arc<Rights>, Refusal> {
        if let Some(current) = Some(self.snapshot.borrow()).filter(|snapshot| snapshot.is_current()) {
            return Ok(current.rights.clone());
        }
        let mut snapshots = self.snapshot.subscribe();
        match timeout(LEASE_TIMEOUT, snapshots.wait_for(Snapshot::is_current)).await {
            Ok(Ok(snapshot)) => Ok(snapshot.rights.clone()),
            _ => Err(Refusal::Unavailable("the gateway can't read its rules from the cluster".into())),
        }
    }
}

pub async fn refresh_forever(gateway: Arc<Gateway>) {
    let (mut loaded, mut problem) = (None, None);
    loop {
        let started = Instant::now();
        let result = refresh(&gateway, &mut loaded, started).await.err().map(|error| error.to_string());
        match (&problem, &result) {
            (None, Some(why)) => warn!("acknowledging nothing: {why}"),
            (Some(_), None) => info!("the rules are current again"),
            _ => {}
        }
        metrics::gauge!("braid_gateway_ready").set(u8::from(result.is_none()));
        problem = result;
        sleep_until(started + POLL).await;
    }
}

async fn refresh(gateway: &Gateway, loaded: &mut Option<Option<Tag>>, started: Instant) -> Result<(), Fatal> {
    let revision = gateway.table().revision(Revision::RIGHTS).await?;
    if Some(&revision) != loaded.as_ref() {
        if gateway.table().stored_layout().await? != gateway.table().layout().await? {
            gateway.layout_changed.notify_one();
        }
        let rights = Arc::new(Rights { revision: revision.clone(), ..load(gateway.table()).await? });
        gateway.snapshot.send_modify(|snapshot| snapshot.rights = rights.clone());
        recheck_connections(gateway, &rights).await?;
        *loaded = Some(revision);
    }
    gateway.snapshot.send_modify(|snapshot| snapshot.valid_until = started + LEASE);
    Ok(())
}

async fn load(table: &Table) -> Result<Rights, Fatal> {
    let mut rights = Rights::default();
    let rules = table.list_each::<RuleSpec>("").await?;
    let mut unparsable =
        Vec::from_iter(rules.unreadable.into_iter().map(|rule| (rule.field("sql"), rule.name, rule.why)));
    for rule in rules.readable {
        match Rule::compile(&rule.name, &rule.document) {
            Ok(compiled) => {
                rights.streams.extend(rule.document.streams().into_iter().map(str::to_owned));
                compiled
                    .query
                    .filter
                    .iter()
                    .for_each(|filter| rights.rules_by_filter.insert(filter, rule.name.clone()));
                rights.rules.insert(rule.name, Arc::new(compiled));
            }
            Err(why) => unparsable.push((Some(rule.document.sql), rule.name, why)),
        }
    }
    for (sql, name, why) in unparsable {
        warn!("the rule {name} can't be parsed, so its messages are set aside: {why:?}");
        let topics = sql.map_or(Topics::Unknown, |sql| outline::topics(&sql));
        rights.unparsable.insert(name, UnparsableRule { topics, why });
    }
    let policies = table.list_each::<PolicyText>("").await?;
    let readable = policies.readable.into_iter().map(|policy| (policy.name, Policy::parse(&policy.document.text)));
    for (name, parsed) in readable.chain(policies.unreadable.into_iter().map(|policy| (policy.name, Err(policy.why)))) {
        match parsed {
            Ok(policy) => drop(rights.policies.insert(name, policy)),
            Err(why) => warn!("the policy {name} can't be parsed, so it grants nothing: {why:?}"),
        }
    }
    Ok(rights)
}

/// A connection joins the hub before it looks its thing up, so either it or this function sees a revocation.
async fn recheck_connections(gateway: &Gateway, rights: &Rights) -> Result<(), Fatal> {
    let links = gateway.hub.links();
    let names = BTreeSet::from_iter(links.iter().filter_map(|link| link.principal.thing()));
    let names = Vec::from_iter(names.into_iter().map(str::to_owned));
    let batches = Vec::from_iter(names.chunks(BATCH_MAX).map(|names| gateway.table().get_many::<Thing>(names)));
    let found: Vec<_> = stream::iter(batches).buffer_unordered(BATCHES_AT_ONCE).try_collect().await?;
    found.iter().flat_map(|batch| &batch.unreadable).for_each(|thing| warn!("{thing}"));
    let things = found.into_iter().flat_map(|batch| batch.readable);
    let things = BTreeMap::from_iter(things.map(|stored| (stored.name, stored.document)));
    crate::principal::recheck_certificates(gateway.table(), links.iter().map(|link| &link.principal).collect()).await?;
    for link in links {
        link.principal.update(link.principal.thing().and_then(|name| things.get(name)));
        if !link.principal.allows(rights, Way::Connect, link.client_id()) {
            link.end(End::Refused(Refusal::Denied("its certificate or its right to connect is revoked".into())));
        }
    }
    Ok(())
}
