//! Compares two nodes' values of the settings that should be the same on every node of a cluster.
//!
//! Deliberately absent: deciding which values are right. An operator sees both.

use std::collections::BTreeMap;
use std::fmt;

use braid_stream::ids::NodeId;

use super::NodeConfig;
use super::settings::{A_FILE, Alike, DefaultValue, SETTINGS, Setting};

/// Other nodes' values are shown up to this length. It has room for an OpenID issuer's URL.
const SHOWN_CHARS_MAX: usize = 256;

/// A node's values of these settings, by name. Empty if its version does not tell them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AlikeValues(pub BTreeMap<String, String>);

/// A setting that two nodes have different values of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    setting: &'static str,
    harm: &'static str,
    /// Whether it breaks a promise to clients.
    pub breaks_promise: bool,
    /// This node, and its value.
    here: (NodeId, String),
    /// The other node, and its value.
    there: (NodeId, String),
}

impl NodeConfig {
    /// The values that other nodes compare with their own.
    pub fn alike_values(&self) -> AlikeValues {
        let value = |(setting, alike): (&Setting, &Alike)| (setting.name.to_string(), (alike.value)(self));
        AlikeValues(alike_settings().map(value).collect())
    }

    /// Names and values of the settings that a new node of the same cluster needs, because they are not the defaults.
    /// Without those that name files, which only this machine has, and without `oidc_issuer` and a bucket, which are
    /// invalid without their files.
    pub fn to_share(&self) -> Vec<(&'static str, String)> {
        let share = |(setting, alike): (&'static Setting, &Alike)| {
            let DefaultValue::Text(default) = setting.default else { return None };
            let value = (alike.value)(self);
            let needs_file = setting.name == "oidc_issuer" || value.starts_with("s3://");
            (value != default && value != A_FILE && !needs_file).then_some((setting.name, value))
        };
        alike_settings().filter_map(share).collect()
    }
}

fn alike_settings() -> impl Iterator<Item = (&'static Setting, &'static Alike)> {
    SETTINGS.iter().filter_map(|setting| Some((setting, setting.alike.as_ref()?)))
}

impl AlikeValues {
    /// The settings of which the node `other` has another value than this one, `me`. Skips those that only one of them
    /// knows.
    pub fn differences(&self, me: NodeId, other: NodeId, theirs: &AlikeValues) -> Vec<Difference> {
        let compare = |(setting, alike): (&'static Setting, &'static Alike)| {
            let (mine, theirs) = (self.0.get(setting.name)?, theirs.0.get(setting.name)?);
            (mine != theirs).then(|| Difference {
                setting: setting.name,
                harm: alike.harm,
                breaks_promise: alike.required,
                here: (me, mine.clone()),
                there: (other, theirs.chars().take(SHOWN_CHARS_MAX).collect()),
            })
        };
        alike_settings().filter_map(compare).collect()
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Difference { setting, harm, here: (me, mine), there: (other, theirs), .. } = self;
        write!(
            f,
            "{setting} is {theirs:?} on node {other} and {mine:?} on node {me}. {harm}. Correct the configuration of the \
             node that is wrong, and restart it"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(changed: &[(&str, &dyn ToString)]) -> NodeConfig {
        let alone = "id=1,zone=a,peer=h:1,client=h:2";
        let mut settings: Vec<(&str, &dyn ToString)> =
            vec![("node_id", &1), ("zone", &"a"), ("data_dir", &"/d"), ("insecure", &"on"), ("cluster", &alone)];
        settings.extend(changed);
        NodeConfig::of(&settings).unwrap()
    }

    fn differences(changed: &[(&str, &dyn ToString)]) -> Vec<Difference> {
        let (mine, theirs) = (config(&[]).alike_values(), config(changed).alike_values());
        mine.differences(NodeId(1), NodeId(4), &theirs)
    }

    /// One other value for each of the settings, and whether a new node with it is refused.
    const OTHERS: &[(&str, &str, bool)] = &[
        ("data_groups", "12", false),
        ("shards_per_group", "0", false),
        ("replace_after", "1800s", false),
        ("heartbeat_ms", "200", false),
        ("election_timeout_min_ms", "760", false),
        ("election_timeout_max_ms", "1300", false),
        ("default_retention_hours", "48", false),
        ("retention_ceiling_hours", "8760", false),
        ("object_store", "file:///bucket", false),
        ("default_local_retention_hours", "1", false),
        ("group_expiry_hours", "720", false),
        ("backup_max_age_hours", "2", false),
        ("throttle", "off", false),
        ("shard_count_limit", "off", false),
        ("read_lease", "off", false),
        ("kinesis_account", "000000000001", true),
        ("kinesis_region", "eu-central-1", true),
        ("credentials", "/etc/braid/keys", true),
        ("kinesis_clock_skew_s", "0", false),
        ("kinesis_call_limits", "on", false),
        ("cluster_key", "/k", false),
        ("oidc_audience", "braid", false),
        ("audit", "on", false),
        ("kinesis_allowed_origins", "https://a", false),
    ];

    /// What a node tells new ones has to be what a configuration file can say.
    #[test]
    fn a_new_node_with_the_shared_settings_differs_in_nothing_but_files() {
        let mine = config(&OTHERS.iter().map(|(name, value, _)| (*name, value as &dyn ToString)).collect::<Vec<_>>());
        let shared = mine.to_share();
        let new = config(&shared.iter().map(|(name, value)| (*name, value as &dyn ToString)).collect::<Vec<_>>());
        let differences = mine.alike_values().differences(NodeId(1), NodeId(4), &new.alike_values());
        let names: Vec<_> = differences.iter().map(|it| it.setting).collect();
        assert_eq!(names, ["credentials", "cluster_key", "audit"], "{shared:?}");
    }

    #[test]
    fn each_difference_names_the_setting_and_both_values() {
        for (name, value, required) in OTHERS {
            let found = differences(&[(name, value)]);
            // A node that asks for keys also writes an audit log.
            let most = if *name == "credentials" { 2 } else { 1 };
            let Some(difference) = found.first().filter(|_| found.len() <= most) else { panic!("{name}: {found:?}") };
            assert_eq!((difference.setting, difference.breaks_promise), (*name, *required));
        }
        let tls = differences(&[("tls_certificate", &"c"), ("tls_key", &"k")]);
        assert!(tls.len() == 1 && !tls[0].breaks_promise, "{tls:?}");
        let keys = differences(&[("kinesis_credentials", &"k")]);
        assert!(keys.len() == 1 && keys[0].breaks_promise, "{keys:?}");
        assert_eq!(alike_settings().count(), OTHERS.len() + 4, "one is missing here");
        assert_eq!(
            differences(&[("heartbeat_ms", &200)])[0].to_string(),
            "heartbeat_ms is \"200\" on node 4 and \"250\" on node 1. A node whose election timeout does not fit the \
             others' heartbeats holds needless elections. Each interrupts writes. Correct the configuration of the node \
             that is wrong, and restart it"
        );
    }

    #[test]
    fn the_openid_provider_is_compared_only_with_nodes_that_report_it() {
        let mine = config(&[("credentials", &"c"), ("oidc_issuer", &"https://id"), ("oidc_keys", &"k")]).alike_values();
        let mut theirs = config(&[("credentials", &"c")]).alike_values();
        let found = mine.differences(NodeId(1), NodeId(2), &theirs);
        assert_eq!(Vec::from_iter(found.iter().map(|difference| difference.setting)), ["oidc_issuer", "oidc_keys"]);
        theirs.0.retain(|name, _| !name.starts_with("oidc_"));
        assert_eq!(mine.differences(NodeId(1), NodeId(2), &theirs), []);
    }

    #[test]
    fn what_belongs_to_one_machine_may_differ_and_so_may_what_is_not_told() {
        let own: &[(&str, &dyn ToString)] =
            &[("segment_bytes", &"32MiB"), ("log_level", &"warn"), ("data_dir", &"/e"), ("max_subscriptions", &9)];
        assert_eq!(differences(own), []);
        let older = AlikeValues::default();
        assert_eq!(config(&[]).alike_values().differences(NodeId(1), NodeId(2), &older), []);
        let long = AlikeValues(BTreeMap::from([("kinesis_region".to_string(), "x".repeat(1 << 20))]));
        let found = config(&[]).alike_values().differences(NodeId(1), NodeId(2), &long);
        assert!(found[0].to_string().len() < 500, "an answer does not repeat everything that was sent");
    }
}
