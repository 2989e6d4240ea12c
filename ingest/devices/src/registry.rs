//! The things, rules and policies of a cluster, and the operations that change them.
//!
//! Invariant: a change that gateways must obey is followed by a new revision. A gateway takes no
//! message on a revision that it read more than [`LEASE`] ago, so the change is in force everywhere after that time.

mod deletion;
mod policies;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use braid_client::{Client, LimitSettings, Reason, StreamSettings};
use braid_stream::limits::{OWN_BYTES_PER_S_MAX, OWN_COUNT_PER_S_MAX, RETENTION_MS_MAX, RETENTION_MS_MIN};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use ts_rs::TS;

use crate::authority::Authority;
use crate::credentials::{CredentialChange, Credentials};
use crate::features::{self, Features};
use crate::rule::{Rule, RulePayload, RuleSpec};
use crate::shadow::Shadow;
use crate::table::{Document, Layout, Listing, Revision, Stored, Table, TableError, Tag, Write};
use crate::thing_id::ThingId;
use crate::topic::check_name;

/// The stream that carries messages between gateways, and queues them for persistent sessions.
pub const BUS: &str = "braid-mqtt";
/// In the partitioned layout. Its retention is as long as a session may last.
pub const BUS_SHARDS: u32 = 128;
pub const BUS_RETENTION: Duration = Duration::from_millis(RETENTION_MS_MAX);
pub const LEASE: Duration = Duration::from_secs(1);
/// Every gateway reads all of them after each change.
pub const RULES_MAX: usize = 1_000;
const ATTRIBUTES_BYTES_MAX: usize = 2_048;

/// Its JSON is short, because 100,000 of them must fit into an account's tables.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Thing {
    #[serde(default, rename = "cert")]
    pub credentials: Credentials,
    #[serde(rename = "created")]
    pub created_s: u64,
    /// See [`Thing::id`].
    #[serde(default, rename = "id", skip_serializing_if = "Option::is_none")]
    pub random_id: Option<ThingId>,
    #[serde(rename = "seen")]
    pub seen_s: Option<u64>,
    /// `None`: its own topics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: BTreeMap<String, String>,
}

/// What the `braid` command and the console show of a thing.
#[derive(Serialize, TS)]
#[ts(rename = "Thing")]
pub struct ThingSummary {
    name: String,
    revoked: bool,
    certificate_id: Option<String>,
    policy: Option<String>,
    attributes: BTreeMap<String, String>,
    created_ms: u64,
    last_seen_ms: Option<u64>,
}

impl Thing {
    pub fn summary(&self, name: &str) -> ThingSummary {
        ThingSummary {
            name: name.to_owned(),
            revoked: self.is_revoked(),
            certificate_id: self.certificates().pop().map(str::to_owned),
            policy: self.policy.clone(),
            attributes: self.attributes.clone(),
            created_ms: self.created_s * 1000,
            last_seen_ms: self.seen_s.map(|seen_s| seen_s * 1000),
        }
    }

    pub fn to_json(&self, name: &str) -> Value {
        let mut json = json!(self.summary(name));
        json["id"] = json!(self.id().to_uuid(name));
        json["certificate_ids"] = json!(self.certificates());
        json["has_password"] = json!(self.password().is_some());
        json
    }

    /// Does not check that the policy exists.
    pub fn changed(mut self, change: &ThingChange) -> Result<Thing, RegistryError> {
        self.policy = change.policy.clone().unwrap_or(self.policy);
        change.credentials.iter().try_for_each(|change| self.credentials.change(change))?;
        self.attributes.extend(change.attributes.iter().cloned());
        self.attributes.retain(|_, value| !value.is_empty());
        let bytes: usize = self.attributes.iter().map(|(key, value)| key.len() + value.len()).sum();
        if bytes > ATTRIBUTES_BYTES_MAX {
            let why = format!("the attributes have {bytes} bytes; the limit is {ATTRIBUTES_BYTES_MAX}");
            return Err(RegistryError::Invalid(why));
        }
        Ok(self)
    }
}

impl Document for Thing {
    const KIND: &'static str = "thing";
}

/// Asks for an event when the thing of the same name is silent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Watch {
    pub silent_after_s: u64,
    /// When the last reported silence began.
    pub reported_s: Option<u64>,
}

impl Document for Watch {
    const KIND: &'static str = "watch";
}

/// The kinds and names of the shadows and sessions that count against a thing's quota. Gateways of the release 0c94f23 add
/// its retained messages.
#[derive(Default, Serialize, Deserialize)]
pub struct Owned(pub BTreeSet<(String, String)>);

impl Document for Owned {
    const KIND: &'static str = "owned";
}

/// What a running gateway says about itself.
#[derive(Serialize, Deserialize)]
pub struct GatewayReport {
    pub host: String,
    pub mqtt_port: u16,
    pub connections: usize,
    pub fights: Vec<ClientIdConflict>,
    pub expires_s: u64,
    /// `None`: it is of the release 0c94f23, and acknowledges nothing while one rule or policy is beyond it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub features: Option<Features>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checked: Option<Checked>,
    /// Which of the bus's shards it reads. `None`: its version knows only [`Layout::Single`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lane: Option<usize>,
    /// Where it reads the files of jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<String>,
}

/// What a gateway has found wrong with the rules: some names, each with a reason.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Checked {
    /// Of the rules that it has checked.
    pub revision: Option<Tag>,
    pub unparsable_rules: BTreeMap<String, String>,
    pub refused_streams: BTreeMap<String, String>,
}

impl GatewayReport {
    /// Why the gateway can't parse this rule, as far as its features tell.
    pub fn lack(&self, spec: &RuleSpec) -> Option<String> {
        let understood = self.features.clone().unwrap_or_else(features::unannounced);
        let lacking = Vec::from_iter(features::needed_by(spec).difference(&understood).cloned());
        (!lacking.is_empty()).then(|| format!("its version lacks {}", lacking.join(", ")))
    }
}

impl Stored<GatewayReport> {
    /// How messages name the gateway.
    pub fn title(&self) -> String {
        format!("{} at {}:{}", self.name, self.document.host, self.document.mqtt_port)
    }
}

impl Document for GatewayReport {
    const KIND: &'static str = "gateway";

    fn expires_s(&self) -> Option<u64> {
        Some(self.expires_s)
    }
}

/// Clients that keep disconnecting each other, because they have one client id.
#[derive(Serialize, Deserialize, TS)]
pub struct ClientIdConflict {
    pub client_id: String,
    /// In the last minute.
    pub takeovers: usize,
    /// Each is `THING at ADDRESS`.
    pub rivals: BTreeSet<String>,
}

/// The former name.
pub type Fight = ClientIdConflict;

/// What `create` and `update` set. `None` changes nothing.
#[derive(Clone, Default)]
pub struct ThingChange {
    /// An empty value removes the attribute.
    pub attributes: Vec<(String, String)>,
    pub policy: Option<Option<String>>,
    pub silent_after_s: Option<Option<u64>>,
    pub credentials: Vec<CredentialChange>,
}

#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    #[error("{0}")]
    Invalid(String),
    #[error("there is no {0} {1:?}")]
    NotFound(&'static str, String),
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Table(#[from] TableError),
    #[error(transparent)]
    Cluster(#[from] braid_client::Error),
    #[error("can't make a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
}

#[derive(Clone)]
pub struct Registry {
    pub client: Client,
    pub table: Table,
}

impl Registry {
    pub fn new(client: Client) -> Result<Registry, braid_client::Error> {
        Ok(Registry { table: Table::new(&client)?, client })
    }

    /// Creates what the first thing, rule or policy needs. The CA comes last, so gateways that find it find the rest.
    pub async fn prepare(&self) -> Result<Authority, RegistryError> {
        match self.get::<Authority>(Authority::NAME).await {
            Err(RegistryError::NotFound(..)) => {}
            found => return Ok(found?.document),
        }
        self.table.create().await?;
        if self.table.has_store().await? {
            match self.create_bus_for(Layout::Partitioned).await {
                Ok(BUS_SHARDS) => self.set_layout(Layout::Partitioned).await?,
                Err(error) if error.reason() != Some(Reason::LimitExceeded) => return Err(error.into()),
                // An older version has made the bus, or the account may not have so many shards.
                _ => {}
            }
        }
        self.create_bus().await?;
        let new = Authority::generate()?;
        let keep_first =
            |old: Option<Authority>| old.map_or_else(|| (Some(new.clone()), new.clone()), |old| (None, old));
        Ok(self.table.update(Authority::NAME, keep_first).await?)
    }

    /// Does nothing if it exists.
    pub async fn create_bus(&self) -> Result<(), braid_client::Error> {
        self.create_bus_for(Layout::Single).await.map(drop)
    }

    /// Does nothing if it exists. Returns its number of shards.
    pub async fn create_bus_for(&self, layout: Layout) -> Result<u32, braid_client::Error> {
        match layout {
            Layout::Single => self.create_stream(BUS, 1, Duration::from_millis(RETENTION_MS_MIN)).await,
            Layout::Migrating | Layout::Partitioned => self.create_stream(BUS, BUS_SHARDS, BUS_RETENTION).await,
        }
    }

    /// One shard, with the highest limits. Does nothing if it exists.
    pub async fn create_own_stream(&self, name: &str, retention: Duration) -> Result<(), braid_client::Error> {
        self.create_stream(name, 1, retention).await.map(drop)
    }

    async fn create_stream(&self, name: &str, shards: u32, retention: Duration) -> Result<u32, braid_client::Error> {
        let (bytes, count) = (Some(OWN_BYTES_PER_S_MAX), Some(OWN_COUNT_PER_S_MAX));
        let limits =
            LimitSettings::default().write_bytes_per_s(bytes).write_records_per_s(count).read_bytes_per_s(bytes);
        let settings = StreamSettings::of_limits(limits).retention(retention);
        match self.client.create_stream(name, shards, settings).await {
            Err(error) if error.reason() != Some(Reason::StreamExists) => Err(error),
            _ => self.client.wait_active(name).await.map(|stream| stream.open_shards),
        }
    }

    pub async fn get<D: Document>(&self, name: &str) -> Result<Stored<D>, RegistryError> {
        check_name(name).map_err(RegistryError::Invalid)?;
        match self.table.get(name).await {
            Ok(None) | Err(TableError::NoTable) => Err(RegistryError::NotFound(D::KIND, name.into())),
            found => Ok(found?.expect("it was found")),
        }
    }

    /// Succeeds also for an item that this version can't read.
    pub async fn require<D: Document>(&self, name: &str) -> Result<(), RegistryError> {
        check_name(name).map_err(RegistryError::Invalid)?;
        match self.table.exists(D::KIND, name).await {
            Ok(false) | Err(TableError::NoTable) => Err(RegistryError::NotFound(D::KIND, name.into())),
            found => Ok(found.map(drop)?),
        }
    }

    /// Those that this version can read.
    pub async fn list<D: Document>(&self) -> Result<Vec<Stored<D>>, TableError> {
        Ok(self.list_each().await?.readable)
    }

    pub async fn list_each<D: Document>(&self) -> Result<Listing<D>, TableError> {
        match self.table.list_each("").await {
            Err(TableError::NoTable) => Ok(Listing::default()),
            listed => listed,
        }
    }

    /// The thing's classic shadow.
    pub async fn shadow(&self, thing: &str) -> Result<Option<Shadow>, TableError> {
        let stored = self.table.get::<Shadow>(&format!("{thing}/")).await?;
        Ok(stored.map(|stored| stored.document).filter(|shadow| !shadow.is_deleted()))
    }

    pub async fn create_thing(&self, name: &str, change: &ThingChange) -> Result<(), RegistryError> {
        check_name(name).map_err(RegistryError::Invalid)?;
        // The release 0c94f23 would drop the id from the lease table's item.
        let random_id = (self.table.layout().await? == Layout::Partitioned).then(ThingId::random);
        let thing = self.changed(Thing { created_s: crate::now_s(), random_id, ..Thing::default() }, change).await?;
        // No announcement: gateways look a thing up when it connects.
        let writes = [Write::put(name, &thing).if_still(None)].into_iter().chain(watch(name, change));
        self.table.write(writes).await.map_err(|error| exists(error, Thing::KIND, name))
    }

    pub async fn update_thing(&self, name: &str, change: &ThingChange) -> Result<(), RegistryError> {
        loop {
            let old = self.get::<Thing>(name).await?;
            let put = Write::replace(&old, &self.changed(old.document.clone(), change).await?);
            match self.announce([put].into_iter().chain(watch(name, change))).await {
                Err(TableError::Conflict) => {} // a gateway has noted that it was seen
                written => return Ok(written?),
            }
        }
    }

    async fn changed(&self, thing: Thing, change: &ThingChange) -> Result<Thing, RegistryError> {
        if let Some(Some(policy)) = &change.policy {
            self.require_policy(policy).await?;
        }
        let before = thing.credentials.list().len();
        let thing = thing.changed(change)?;
        if thing.credentials.list().len() > before.max(1) {
            self.refuse_old_gateways("would lock out a thing with two credentials").await?;
        }
        Ok(thing)
    }

    /// Fails while a gateway of the release 0c94f23 runs.
    async fn refuse_old_gateways(&self, harm: &str) -> Result<(), RegistryError> {
        self.require_of_gateways(|gateway| gateway.features.is_some(), harm).await
    }

    /// Fails while a gateway runs that lacks one of the [`features`].
    pub async fn require_feature(&self, feature: &str, harm: &str) -> Result<(), RegistryError> {
        let has_it = |gateway: &GatewayReport| gateway.features.as_ref().is_some_and(|all| all.contains(feature));
        self.require_of_gateways(has_it, harm).await
    }

    async fn require_of_gateways(
        &self,
        is_fit: impl Fn(&GatewayReport) -> bool,
        harm: &str,
    ) -> Result<(), RegistryError> {
        match self.list::<GatewayReport>().await?.iter().find(|gateway| !is_fit(&gateway.document)) {
            Some(old) => Err(RegistryError::Refused(format!("{} {harm}; upgrade or stop it first", old.title()))),
            None => Ok(()),
        }
    }

    pub async fn put_rule(&self, name: &str, spec: &RuleSpec, replace: bool) -> Result<(), RegistryError> {
        check_name(name).map_err(RegistryError::Invalid)?;
        Rule::compile(name, spec).map_err(RegistryError::Invalid)?;
        for stream in spec.streams() {
            self.client.describe_stream(stream).await?;
        }
        for gateway in self.list::<GatewayReport>().await? {
            if let Some(lack) = gateway.document.lack(spec) {
                let why = format!("{} can't parse the rule: {lack}; upgrade or stop it first", gateway.title());
                return Err(RegistryError::Refused(why));
            }
        }
        self.prepare().await?;
        if self.list::<RuleSpec>().await?.iter().filter(|rule| rule.name != name).count() >= RULES_MAX {
            return Err(RegistryError::Refused(format!("the cluster has {RULES_MAX} rules, which is the limit")));
        }
        let put = if replace { Write::put(name, spec) } else { Write::put(name, spec).if_still(None) };
        self.announce([put]).await.map_err(|error| exists(error, RuleSpec::KIND, name))
    }

    pub async fn delete_rule(&self, name: &str) -> Result<(), RegistryError> {
        self.delete::<RuleSpec>(name).await?;
        Ok(self.table.write([Write::delete(RulePayload::KIND, name)]).await?)
    }

    async fn delete<D: Document>(&self, name: &str) -> Result<(), RegistryError> {
        self.require::<D>(name).await?;
        Ok(self.announce([Write::delete(D::KIND, name)]).await?)
    }

    /// Returns when every gateway obeys the writes.
    pub async fn announce(&self, writes: impl IntoIterator<Item = Write>) -> Result<(), TableError> {
        self.table.write(writes.into_iter().chain([Write::announce(Revision::RIGHTS)])).await?;
        tokio::time::sleep(LEASE).await;
        Ok(())
    }
}

fn watch(name: &str, change: &ThingChange) -> Vec<Write> {
    let write = match change.silent_after_s {
        Some(Some(silent_after_s)) => Write::put(name, &Watch { silent_after_s, reported_s: None }),
        Some(None) => Write::delete(Watch::KIND, name),
        None => return Vec::new(),
    };
    vec![write, Write::announce(Revision::WATCHES)]
}

fn exists(error: TableError, kind: &str, name: &str) -> RegistryError {
    match error {
        TableError::Conflict => RegistryError::Refused(format!("the {kind} {name} exists already")),
        error => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificate::Certificate;
    use crate::policy::PolicyText;
    use crate::retained::Usage;
    use crate::tunnel::LineLocation;

    #[test]
    fn stored_documents_keep_their_form() {
        fn golden<D: Document>(text: &str) {
            assert_eq!(serde_json::to_string(&serde_json::from_str::<D>(text).unwrap()).unwrap(), text);
        }
        golden::<Thing>(r#"{"cert":"ab","created":1,"seen":2,"policy":"p","attributes":{"a":"b"}}"#);
        golden::<Thing>(r#"{"cert":null,"created":1,"seen":null}"#);
        golden::<Thing>(r#"{"cert":null,"created":1,"id":4503599627370497,"seen":null}"#);
        golden::<crate::tunnel::Tunnel>(r#"{"thing":"t","thing_id":3,"service":"ssh","ends_s":2,"renewed_s":1}"#);
        golden::<Certificate>(
            r#"{"pem":"c","common_name":"n","status":"ACTIVE","created_s":1,"thing":"t","thing_id":2,"policies":null}"#,
        );
        golden::<Watch>(r#"{"silent_after_s":60,"reported_s":null}"#);
        golden::<crate::tunnel::Tunnel>(r#"{"thing":"t","service":"ssh","ends_s":2,"renewed_s":1}"#);
        golden::<LineLocation>(r#"{"gateway":"g","address":"h:1","fingerprint":"f"}"#);
        golden::<Owned>(r#"[["shadow","a/"]]"#);
        golden::<Usage>(r#"{"bytes":256,"messages":1,"recounted_s":1}"#);
        golden::<GatewayReport>(r#"{"host":"h","mqtt_port":1,"connections":2,"fights":[],"expires_s":3}"#);
        golden::<GatewayReport>(concat!(
            r#"{"host":"h","mqtt_port":1,"connections":2,"fights":[],"expires_s":3,"features":["abs()"],"#,
            r#""checked":{"revision":"t","unparsable_rules":{"r":"why"},"refused_streams":{"s":"why"}}}"#
        ));
        golden::<crate::set_aside::Tally>(r#"{"count":1,"first_s":2,"last_s":3,"last_reason":"why"}"#);
        golden::<crate::set_aside::BacklogSize>(r#"{"messages":1,"bytes":2}"#);
        golden::<crate::set_aside::Part>(r#"{"key":"k","parts":2,"text":"{"}"#);
        golden::<Authority>(r#"{"certificate":"c","key":"k"}"#);
        golden::<Authority>(r#"{"certificate":"c","key":"k","rsa_certificate":"r"}"#);
        golden::<Certificate>(
            r#"{"pem":"c","common_name":"n","status":"ACTIVE","created_s":1,"thing":"t","policies":["p"]}"#,
        );
        golden::<crate::own_ca::OwnCas>(r#"{"factory":{"pem":"c","policy":null}}"#);
        golden::<crate::own_ca::UsedName>("{}");
        golden::<RulePayload>(r#"{"payload":{"sql":"s"},"spec":{"sql":"s","actions":[],"error_action":null}}"#);
        golden::<PolicyText>(r#"{"text":"{}","version":2}"#);
        golden::<PolicyText>(r#"{"text":"{}"}"#);
        golden::<crate::shadow::Shadow>(r#"{"state":{},"metadata":{},"version":3,"deleted_s":9}"#);
        golden::<RuleSpec>(concat!(
            r#"{"sql":"s","actions":[{"stream":{"stream":"a","key":"k"}},{"delivery":{"delivery":"d","stream":"e"}}],"#,
            r#""error_action":{"republish":{"topic":"t"}}}"#
        ));
    }
}
