//! Tests of the whole configuration: accepted input, and the exact error messages for refused input.

use super::memory::{SHARES, divide};
use super::*;

const THREE: &str = "id=1,zone=a,peer=one:7071,client=one:7070;\
                     id=2,zone=b,peer=two:7071,client=two:7070;\
                     id=3,zone=c,peer=three:7071,client=three:7070";

fn with(changes: &[(&str, &str)]) -> Result<NodeConfig, ConfigErrors> {
    let mut text = String::new();
    let base = [("node_id", "1"), ("zone", "a"), ("data_dir", "/d"), ("cluster", THREE)];
    for (name, value) in base.iter().filter(|(name, _)| !changes.iter().any(|(n, _)| n == name)).chain(changes) {
        if *value != "(absent)" {
            text += &format!("{name} = {value:?}\n");
        }
    }
    let is_set = changes.iter().any(|(name, _)| *name == "insecure");
    let insecure = (!is_set).then(|| ("BRAID_INSECURE".to_string(), "on".to_string()));
    NodeConfig::from_sources(Some((Path::new("braid.toml"), &text)), insecure, [])
}

#[test]
fn the_least_configuration_gets_the_defaults() {
    let config = with(&[]).unwrap();
    assert_eq!(config.node_id, NodeId(1));
    assert_eq!(config.client_advertise, "one:7070");
    assert_eq!(config.peer_advertise, "one:7071");
    assert_eq!(config.metrics_listen, None);
    assert_eq!(config.cluster.len(), 3);
    assert_eq!(config.cluster[2].zone.as_str(), "c");
    assert_eq!((config.data_groups, config.heartbeat_ms), (6, 250));
    assert_eq!((config.election_timeout_min_ms, config.election_timeout_max_ms), (750, 1200));
    assert_eq!(config.segment_bytes, 64 << 20);
    assert_eq!((config.default_retention_hours, config.retention_ceiling_hours), (24, 168));
    assert_eq!((config.index, config.throttle, config.shard_count_limit), (IndexKind::RocksDb, true, true));
}

#[test]
fn deprecated_settings_work_from_every_source_with_a_warning() {
    let base = format!("node_id = 1\nzone = 'a'\ndata_dir = '/d'\ninsecure = 'on'\ncluster = '{THREE}'\n");
    let old = [("kinesis_credentials", "/keys"), ("tls_ca", "/ca"), ("tls_certificate", "/c"), ("tls_key", "/k")];
    let file = Some((Path::new("braid.toml"), base.as_str()));
    let variables = old.map(|(name, value)| (format!("BRAID_{}", name.to_uppercase()), value.to_owned()));
    let config = with(&old).unwrap();
    assert_eq!(NodeConfig::from_sources(file, variables, []).unwrap(), config);
    assert_eq!(NodeConfig::from_sources(file, [], old.map(|(name, value)| (name, value.to_owned()))).unwrap(), config);
    assert_eq!((config.keys_file(), &config.tls_ca), (Some(&"/keys".into()), &Some("/ca".into())));
    let [keys, ca] = &config.deprecations()[..] else { panic!("one warning for each") };
    assert!(keys.ends_with("credentials = \"/keys\"") && ca.starts_with("tls_ca is deprecated"), "{keys}\n{ca}");
    assert_eq!(config.open_ports()[0].missing, "credentials", "gRPC is not protected");

    let error = with(&[old[0], old[1], ("credentials", "/other")]).unwrap_err().to_string();
    assert!(error.contains("remove kinesis_credentials") && error.contains("there is no tls_certificate"), "{error}");
}

#[test]
fn an_older_file_is_valid_with_the_line_that_its_error_gives() {
    let load = |text: &str| NodeConfig::from_sources(Some((Path::new("braid.toml"), text)), [], []);
    for settings in ["", "insecure = 'on'\ncache_bytes = '4GiB'\nmax_inflight_bytes = '64MiB'"] {
        let file = format!("node_id = 1\nzone = 'a'\ndata_dir = '/d'\ncluster = '{THREE}'\n{settings}");
        let error = load(&file).unwrap_err().to_string();
        let (_, line) = error.rsplit_once("the file: ").expect(&error);
        load(&format!("{line}\n{file}")).expect(line);
    }
}

#[test]
fn settings_for_s3_are_refused_without_an_s3_url() {
    for (name, value) in [
        ("object_store_endpoint", "https://s3.invalid"),
        ("object_store_region", "north"),
        ("object_store_key_file", "/s3.key"),
        ("object_store_ambient_credentials", "on"),
        ("object_store_ca_file", "/ca.pem"),
        ("object_store_virtual_hosted", "on"),
        ("object_store_checksums", "on"),
        ("object_store_kms_key_id", "alias/braid"),
    ] {
        let error = with(&[(name, value)]).unwrap_err().to_string();
        assert!(error.contains(&format!("{name} is set")), "{error}");
        let error = with(&[(name, value), ("object_store", "file:///bucket")]).unwrap_err().to_string();
        assert!(error.contains(&format!("{name} applies only to s3://")), "{error}");
    }
}

#[test]
fn a_bucket_needs_one_source_of_credentials() {
    let bucket = [("object_store", "s3://lake"), ("object_store_endpoint", "https://s3.invalid")];
    let sources = [("object_store_key_file", "/s3.key"), ("object_store_ambient_credentials", "on")];
    for given in [&sources[..0], &sources[..1], &sources[1..], &sources] {
        assert_eq!(with(&[&bucket, given].concat()).is_ok(), given.len() == 1, "{given:?}");
    }
}

#[test]
fn the_example_files_are_valid_and_leave_no_port_open() {
    let blocks = include_str!("../../../docs/reference/configuration.md").split("```toml\n").skip(1);
    let mut examples: Vec<&str> = blocks.map(|block| block.split_once("```").unwrap().0).collect();
    assert!(!examples.is_empty());
    examples.push(include_str!("../../../packaging/node.toml"));
    for example in examples {
        let config = NodeConfig::from_sources(Some((Path::new("node.toml"), example)), [], []).expect(example);
        assert!(config.open_ports().is_empty() && config.deprecations().is_empty(), "{example}");
    }
}

#[test]
fn the_snippets_of_other_pages_are_valid() {
    let base = format!(
        "node_id = 1\nzone = 'a'\ndata_dir = '/d'\ninsecure = 'on'\ncredentials = '/c'\ncluster_key = '/k'\n\
         cluster = '{THREE}'\n"
    );
    for page in [include_str!("../../../docs/operate/security.md"), include_str!("../../../docs/use/browsers.md")] {
        assert!(page.contains("```toml\n"));
        for snippet in page.split("```toml\n").skip(1).map(|block| block.split_once("```").unwrap().0) {
            if snippet.starts_with("[[key]]") {
                assert!(!crate::access::parse_keys(snippet).expect(snippet).is_empty());
            } else {
                let text = format!("{base}{snippet}");
                NodeConfig::from_sources(Some((Path::new("node.toml"), &text)), [], []).expect(snippet);
            }
        }
    }
}

#[test]
fn a_joining_node_says_itself_where_it_is() {
    let joining = |changes: &[(&str, &str)]| {
        let all: Vec<_> = [("node_id", "4")].iter().chain(changes).copied().collect();
        with(&all)
    };
    let text = joining(&[]).unwrap_err().to_string();
    assert!(text.contains("client_advertise is not set"), "{text}");
    let config = joining(&[("client_listen", "10.0.0.4:1"), ("peer_advertise", "four:2")]).unwrap();
    assert_eq!((config.client_advertise.as_str(), config.peer_advertise.as_str()), ("10.0.0.4:1", "four:2"));
}

#[test]
fn toml_numbers_and_booleans_are_taken_as_they_are() {
    let text = "node_id = 1\nzone = 'a'\ndata_dir = '/d'\ninsecure = true\nthrottle = false\nsegment_bytes = 67108864\n\
                [[cluster]]\nid = 1\nzone = 'a'\npeer = 'h:1'\nclient = 'h:2'\n";
    let config = NodeConfig::from_sources(Some((Path::new("b.toml"), text)), [], []).unwrap();
    assert!(!config.throttle);
    assert_eq!(config.cluster.len(), 1);
}

/// (changes, what the message must contain)
const REFUSED: &[(&[(&str, &str)], &str)] = &[
    (
        &[("node_id", "0")],
        "node_id = \"0\" (from file braid.toml, line 4) is not allowed; allowed: a whole number from 1 to \
         18446744073709551615; never used by another node of the cluster",
    ),
    (
        &[("node_id", "(absent)")],
        "node_id is not set; set node_id in the file, BRAID_NODE_ID in the environment or --node-id; allowed: a whole number",
    ),
    (
        &[("zone", "two words")],
        "zone = \"two words\" (from file braid.toml, line 4) is not allowed; allowed: 1 to 64 of [a-zA-Z0-9_.-]",
    ),
    (
        &[("zone", "b")],
        "zone = \"b\" (from file braid.toml, line 4) does not fit: cluster says that node 1 is in zone \"a\"",
    ),
    (&[("data_dir", "")], "data_dir = \"\" (from file braid.toml, line 4) is not allowed; allowed: a directory"),
    (
        &[("client_listen", "localhost:7070")],
        "client_listen = \"localhost:7070\" (from file braid.toml, line 5) is not allowed; allowed: an ip address and a port",
    ),
    (&[("client_advertise", "0.0.0.0:7070")], "is not allowed; allowed: host:port as others reach this node"),
    (&[("client_advertise", "other:7070")], "does not fit: cluster says \"one:7070\" of this node"),
    (&[("peer_listen", "0.0.0.0:7070")], "does not fit: client_listen is 0.0.0.0:7070"),
    (&[("metrics_listen", "127.0.0.1:7071")], "does not fit: peer_listen is 0.0.0.0:7071"),
    (&[("cluster", "")], "0 initial members; have 3 or more, or 1 to try things out"),
    (&[("cluster", "id=1,zone=a,peer=x:1")], "because node \"id=1,zone=a,peer=x:1\" lacks id, zone, peer or client"),
    (&[("cluster", "id=1,zone=a,peer=x,client=x:2")], "because of \"peer\" in node \"id=1,zone=a,peer=x,client=x:2\""),
    (&[("cluster", "id=1,zone=a,pear=x:1,client=x:2")], "because of \"pear\" in node"),
    (&[("cluster", "id=1,id=2,zone=a,peer=x:1,client=x:2")], "because of \"id\" in node"),
    (
        &[(
            "cluster",
            "id=1,zone=a,peer=x:1,client=x:2;id=1,zone=b,peer=x:3,client=x:4;id=2,zone=c,peer=x:5,client=x:6",
        )],
        "two initial members have the same id",
    ),
    (&[("cluster", "id=1,zone=a,peer=x:1,client=x:1")], "an address is used twice"),
    (
        &[(
            "cluster",
            "id=1,zone=a,peer=x:1,client=x:2;id=2,zone=b,peer=x:3,client=x:4;id=3,zone=a,peer=x:5,client=x:6",
        )],
        "its nodes are in 2 zones; a Raft group's 3 replicas need one zone each",
    ),
    (
        &[("data_groups", "many")],
        "data_groups = \"many\" (from file braid.toml, line 5) is not allowed; allowed: a whole number from 1 to 1000",
    ),
    (&[("heartbeat_ms", "9")], "allowed: milliseconds from 10 to 10000"),
    (&[("election_timeout_min_ms", "600")], "have at least 3 × heartbeat_ms = 750"),
    (&[("election_timeout_max_ms", "1100")], "have at least 1.5 × election_timeout_min_ms = 1125"),
    (
        &[("segment_bytes", "64XB")],
        "segment_bytes = \"64XB\" (from file braid.toml, line 5) is not allowed; allowed: a size from 32MiB",
    ),
    (&[("cache_bytes", "-1")], "cache_bytes = \"-1\""),
    (&[("max_inflight_bytes", "1KiB")], "max_inflight_bytes = \"1KiB\""),
    (&[("memory_bytes", "100MiB")], "allowed: a size from 256MiB"),
    (
        &[("memory_bytes", "1GiB"), ("cache_bytes", "900MiB"), ("max_request_bytes", "256MiB")],
        "memory_bytes = \"1GiB\" (from file braid.toml, line 5) does not fit: the parts need at least 1197MiB = \
         max_request_bytes 256MiB + max_answer_bytes 16MiB + max_inflight_bytes 6 × 1MiB + \
         max_queue_bytes 7 × 1MiB + cache_bytes 900MiB + max_snapshot_bytes 8MiB + operator_bytes 4MiB",
    ),
    (&[("default_retention_hours", "200")], "does not fit: retention_ceiling_hours is 168"),
    (&[("retention_ceiling_hours", "8761")], "allowed: hours from 24 to 8760"),
    (
        &[("index", "sled")],
        "index = \"sled\" (from file braid.toml, line 5) is not allowed; allowed: rocksdb or memory",
    ),
    (&[("throttle", "maybe")], "allowed: on or off"),
    (&[("log_level", "loud=very")], "log_level = \"loud=very\""),
    (&[("request_deadline_ms", "5")], "allowed: milliseconds from 100 to 600000"),
    (&[("max_concurrent_requests", "0")], "allowed: a whole number from 1 to 1000000"),
    (&[("data_group", "5")], "data_group (from file braid.toml, line 5) is not a setting; did you mean data_groups?"),
    (&[("colour", "red")], "colour (from file braid.toml, line 5) is not a setting"),
];

#[test]
fn every_refusal_says_what_where_and_what_is_allowed() {
    for (changes, expected) in REFUSED {
        let text = with(changes).expect_err(&format!("{changes:?} was accepted")).to_string();
        assert!(text.contains(expected), "{changes:?} says\n  {text}\nand not\n  {expected}");
        assert_eq!(text.lines().count(), 1, "{changes:?} says more than one thing:\n{text}");
    }
}

#[test]
fn the_source_is_named() {
    let env = [("BRAID_DATA_GROUPS".to_string(), "x".to_string()), ("BRAID_NODE_IDD".into(), "1".into())];
    let flags = [("heartbeat_ms", "x".to_string())];
    let text = NodeConfig::from_sources(None, env, flags).unwrap_err().to_string();
    for expected in [
        "data_groups = \"x\" (from environment variable BRAID_DATA_GROUPS)",
        "node_idd (from environment variable BRAID_NODE_IDD) is not a setting; did you mean node_id?",
        "heartbeat_ms = \"x\" (from flag --heartbeat-ms)",
        "node_id is not set",
        "cluster is not set",
    ] {
        assert!(text.contains(expected), "{text}\nlacks\n{expected}");
    }
}

#[test]
fn a_file_that_is_not_toml_says_where() {
    let text = NodeConfig::from_sources(Some((Path::new("b.toml"), "zone = = 3")), [], []).unwrap_err().to_string();
    assert!(text.starts_with("b.toml is not a configuration file"), "{text}");
    assert!(text.contains("line 1"), "{text}");
}

#[test]
fn a_syntax_error_is_the_only_error() {
    let errors = NodeConfig::from_sources(Some((Path::new("node.toml"), "node_id = 1\nzone = a")), [], []).unwrap_err();
    assert!(matches!(errors.0[..], [ConfigError::NotToml { .. }]), "{errors}");
}

#[test]
fn a_configuration_made_in_code_is_checked_as_well() {
    let alone = "id=1,zone=a,peer=h:1,client=h:2";
    let settings: [(&str, &dyn ToString); 5] =
        [("node_id", &1), ("zone", &"a"), ("data_dir", &"/d"), ("insecure", &"on"), ("cluster", &alone)];
    let config = NodeConfig::of(&settings).unwrap();
    assert_eq!(config.node_id, NodeId(1));
    let text = NodeConfig::of(&[("data_group", &1)]).unwrap_err().to_string();
    assert!(text.contains("data_group (from flag --data-group) is not a setting"), "{text}");
}

#[test]
fn tls_takes_all_of_its_files_or_none() {
    assert_eq!(with(&[]).unwrap().tls, None);
    let all = [("tls_certificate", "c"), ("tls_key", "k")];
    let files = TlsFiles { certificate: "c".into(), key: "k".into() };
    assert_eq!(with(&all).unwrap().tls, Some(files));
    let text = with(&all[..1]).unwrap_err().to_string();
    assert!(
        text.starts_with("tls_key is not set; set tls_key in the file, BRAID_TLS_KEY in the environment"),
        "{text}"
    );
    assert!(text.ends_with("allowed: a PEM file; together with tls_certificate"), "{text}");
    let text = with(&[("peer_tls_key", "k")]).unwrap_err().to_string();
    assert!(text.contains("peer_tls_certificate is not set") && text.contains("peer_tls_ca is not set"), "{text}");
}

#[test]
fn a_port_that_believes_everybody_is_for_this_machine_only() {
    let for_nodes = [("peer_tls_certificate", "c"), ("peer_tls_key", "k"), ("peer_tls_ca", "a")];
    let for_clients = [("tls_certificate", "c"), ("tls_key", "k"), ("credentials", "keys.toml")];
    let local = |name| [(name, "127.0.0.1:0")];
    let safe: [[&[(&str, &str)]; 2]; 4] = [
        [&local("client_listen"), &local("peer_listen")],
        [&[("client_listen", "[::1]:7070")], &[("peer_listen", "[::1]:7071")]],
        [&local("client_listen"), &for_nodes],
        [&for_clients, &for_nodes],
    ];
    for changes in safe {
        with(&[&[("insecure", "off")], &changes.concat()[..]].concat()).unwrap();
    }
    type Row<'a> = (&'a str, &'a [(&'a str, &'a str)], &'a str, &'a str);
    let refused: [Row<'_>; 6] = [
        ("peer_listen", &for_clients, "0.0.0.0:7071", "can pose as a node. Set peer_tls_certificate;"),
        ("peer_listen", &for_clients, "[::]:7071", "set peer_listen to 127.0.0.1:7071"),
        ("client_listen", &for_nodes, "10.0.0.1:7070", "can use the streams, or read what others send"),
        ("client_listen", &[for_nodes, for_clients].concat()[..5], "0.0.0.0:7070", "Set credentials;"),
        ("client_listen", &[for_nodes.as_slice(), &for_clients[2..]].concat(), "0.0.0.0:7070", "Set tls_certificate;"),
        ("kinesis_listen", &[for_nodes.as_slice(), &local("client_listen")].concat(), "0.0.0.0:9", "127.0.0.1:9"),
    ];
    for (name, others, listen, part) in refused {
        let text = with(&[&[("insecure", "off"), (name, listen)], others].concat()).unwrap_err().to_string();
        assert!(text.contains(&format!("{name} = {listen:?}")) && text.contains(part), "{text}");
        with(&[&[(name, listen)], others].concat()).unwrap();
    }
}

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// The configuration on a machine with this much memory, in a control group with this limit.
fn on(memory: Option<u64>, limit: Option<u64>, changes: &[(&str, &str)]) -> Result<NodeConfig, ConfigErrors> {
    let base = [("node_id", "1"), ("zone", "a"), ("data_dir", "/d"), ("insecure", "on"), ("cluster", THREE)];
    let flags = base.iter().chain(changes).map(|(name, value)| (*name, value.to_string()));
    NodeConfig::on(&Machine { memory, limit, cores: Some(4) }, None, [], flags)
}

#[test]
fn uploads_follow_the_cores_as_far_as_memory_allows() {
    let uploads = |memory, changes| on(Some(memory), None, changes).unwrap().max_object_uploads;
    assert_eq!([GIB, 2 * GIB, 8 * GIB, 64 * GIB].map(|memory| uploads(memory, &[])), [2, 2, 10, 20]);
    assert_eq!(uploads(8 * GIB, &[("segment_bytes", "128MiB")]), 5);
    assert_eq!(uploads(GIB, &[("max_object_uploads", "30")]), 30);
}

#[test]
fn a_new_clusters_groups_follow_its_cores_and_memory_unless_they_are_set() {
    let groups = |cores, memory, changes: &[(&'static str, &str)]| {
        let base = [("node_id", "1"), ("zone", "a"), ("data_dir", "/d"), ("insecure", "on"), ("cluster", THREE)];
        let flags = base.iter().chain(changes).map(|(name, value)| (*name, value.to_string()));
        let machine = Machine { memory: Some(memory * GIB), limit: None, cores: Some(cores) };
        NodeConfig::on(&machine, None, [], flags).unwrap().founding_groups
    };
    assert_eq!([2, 8, 16, 32, 192].map(|cores| groups(cores, 512, &[])), [0, 6, 12, 24, 48]);
    assert_eq!([8, 32].map(|memory| groups(32, memory, &[])), [3, 12]);
    assert_eq!(groups(32, 512, &[("data_groups", "6")]), 0);
}

#[test]
fn memory_is_half_of_what_the_machine_and_the_group_allow() {
    for (memory, limit, set, expected) in [
        (Some(16 * GIB), None, None, 8 * GIB),
        (Some(16 * GIB), Some(2 * GIB), None, GIB),
        (Some(2 * GIB), Some(i64::MAX as u64), None, GIB),
        (Some(256 * MIB), None, None, 256 * MIB),
        (None, None, None, GIB),
        (Some(16 * GIB), Some(2 * GIB), Some("3GiB"), 3 * GIB),
    ] {
        let set: Vec<_> = set.iter().map(|size| ("memory_bytes", *size)).collect();
        let config = on(memory, limit, &set).unwrap();
        assert_eq!(config.memory_bytes, expected, "{memory:?}, {limit:?}, {set:?}");
        let parts: u64 = SHARES.iter().map(|part| part.total(&config)).sum();
        assert!(parts <= expected, "{parts} bytes of {expected}");
    }
}

#[test]
fn reading_ahead_gets_what_the_parts_leave() {
    let size = |machine, changes: &[(&str, &str)]| read_ahead_bytes(&on(Some(machine), None, changes).unwrap()) / MIB;
    assert_eq!([size(2 * GIB, &[]), size(16 * GIB, &[]), size(16 * GIB, &[("direct_io", "off")])], [57, 256, 0]);
}

#[test]
fn explicit_sizes_win_and_the_others_share_the_rest() {
    let sizes = |changes: &[(&str, &str)]| {
        let config = on(Some(2 * GIB), None, changes).unwrap();
        SHARES.iter().map(|part| part.total(&config) / MIB).collect::<Vec<_>>()
    };
    // requests, answers, proposals, queues, cache, snapshots, operators
    assert_eq!(sizes(&[]), [255, 255, 96, 101, 153, 102, 4]);
    assert_eq!(sizes(&[("cache_bytes", "8MiB")]), [297, 297, 96, 119, 8, 119, 4]);
    assert_eq!(sizes(&[("cache_bytes", "900MiB")]), [35, 35, 21, 14, 900, 14, 4]);
    assert_eq!(sizes(&[("max_inflight_bytes", "64MiB")]), [187, 187, 384, 74, 112, 74, 4]);
}

#[test]
fn the_parts_fit_whatever_is_set() {
    let sizes = [256, 300, 1_000, 5_000, 100_000, 10_000_000];
    for (memory, groups) in sizes.iter().flat_map(|memory| [1, 6, 50, 1_000].map(|groups| (memory * MIB, groups))) {
        for set in 0..1 << SHARES.len() {
            let is_set = |nth: usize| set & (1 << nth) != 0;
            let given =
                SHARES.iter().enumerate().filter(|(nth, _)| is_set(*nth)).map(|(_, part)| (part.field, 20 * MIB));
            let Ok(sizes) = divide(memory, groups, &given.collect()) else { continue };
            let count = |field: &str| match field {
                "max_inflight_bytes" => groups,
                "max_queue_bytes" => groups + 1,
                _ => 1,
            };
            assert_eq!(sizes.len(), SHARES.len());
            let sum: u64 = sizes.iter().map(|(field, size)| size * count(field)).sum();
            assert!(sum <= memory, "{sum} of {memory}, {groups} groups: {sizes:?}");
        }
    }
}

/// The table of the memory's parts in docs/reference/configuration.md.
fn memory_rows() -> String {
    let mut rows =
        String::from("| part | size | setting | what it holds | when it is used up |\n|---|---|---|---|---|\n");
    for part in SHARES {
        let setting = if SETTINGS.iter().any(|it| it.name == part.field) { part.field } else { "" };
        let setting = if setting.is_empty() { "–".to_string() } else { format!("`{setting}`") };
        rows +=
            &format!("| {} | {} | {setting} | {} | {} |\n", part.name, part.default_size(), part.holds, part.when_full);
    }
    rows
}

/// The table of settings in docs/reference/configuration.md.
fn page_rows() -> String {
    let mut rows = String::from("| setting | default | meaning | allowed |\n|---|---|---|---|\n");
    for setting in SETTINGS {
        let default = match setting.default {
            DefaultValue::Required => "*required*".to_string(),
            DefaultValue::Text(text) => format!("`{text}`"),
            DefaultValue::Otherwise(words) => words.to_string(),
        };
        let note = if setting.note.is_empty() { String::new() } else { format!(". {}", setting.note) };
        rows += &format!("| `{}` | {default} | {}{note} | {} |\n", setting.name, setting.about, setting.allowed());
    }
    rows
}

/// The table of the settings that should be the same on every node.
fn alike_rows() -> String {
    let mut rows = String::from("| setting | if nodes differ | a new node with another value |\n|---|---|---|\n");
    for (setting, alike) in SETTINGS.iter().filter_map(|setting| Some((setting, setting.alike.as_ref()?))) {
        let newcomer = if alike.required { "is refused" } else { "joins with a warning" };
        rows += &format!("| `{}` | {}. | {newcomer} |\n", setting.name, alike.harm);
    }
    rows
}

/// If `REFRESH_DOCS` is set in the environment, this writes the page instead.
#[test]
#[allow(clippy::disallowed_methods)] // the page belongs to the documentation, not to a node
fn configuration_page_is_up_to_date() {
    const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/configuration.md");
    const END: &str = "<!-- End of what is generated -->\n";
    let page = std::fs::read_to_string(PAGE).unwrap();
    let mut fresh = page.clone();
    for (source, rows) in [("settings.rs", page_rows()), ("memory.rs", memory_rows()), ("alike.rs", alike_rows())] {
        let begin = format!("<!-- Generated from node/src/config/{source} -->\n");
        let (before, rest) = fresh.split_once(&begin).expect("the page has a place for the table");
        let (_, after) = rest.split_once(END).expect("the table has an end");
        fresh = [before, &begin, &rows, END, after].concat();
    }
    if std::env::var_os("REFRESH_DOCS").is_some() {
        return std::fs::write(PAGE, fresh).unwrap();
    }
    assert!(
        page == fresh,
        "docs/reference/configuration.md is not what the table of settings says; to refresh it:\n\n  \
         REFRESH_DOCS=1 cargo test -p braid-node --lib configuration_page\n"
    );
}
