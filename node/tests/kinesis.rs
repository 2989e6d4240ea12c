//! Runs real Kinesis clients against a real cluster. Its three nodes run in this process. The clients run in others:
//! boto3, the AWS CLI, KCL, the SDKs for Java, JavaScript, Rust and Go, and tests of other projects; and Braid's own Python
//! package, which uses gRPC.
//!
//! `scripts/kinesis-clients` installs the clients once. If it can't install one (no network, no Python, no Java), this
//! program names it and counts its tests as skipped.
#![allow(clippy::disallowed_methods)]

#[path = "it/support/mod.rs"]
mod support;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use braid_client::{Client, ClientOptions, GroupId};
use libtest_mimic::{Arguments, Failed, Trial};
use support::TestCluster;

/// Functions of clients.py; each runs against its own cluster. With the suffix `_while_moving`, shards and keyed state keep moving.
const SCENARIOS: &[&str] = &[
    "table",
    "life_of_a_stream",
    "records",
    "numbered_records",
    "distribution",
    "iterators",
    "reshard",
    "scale",
    "namespaces",
    "refusals",
    "wire",
    "attributes",
    "consumers",
    "signatures",
    "command_line",
    "lease_tables",
    "device_store_while_moving",
    "web_identity",
    "key_service",
    "prior_knowledge",
];

/// Scenarios that need more than Python.
const JAVA_SCENARIOS: &[&str] = &["java_sdk", "kcl"];
const JAVASCRIPT_SCENARIOS: &[&str] = &["javascript_sdk", "javascript_sdk_over_http_1"];
const GRPC_SCENARIOS: &[&str] = &["grpc_in_python"];

/// Scenarios that are slow to run or to install, for `scripts/test-extended clients`.
const EXTENDED_SCENARIOS: &[&str] = &[
    "kcl_polling",
    "kcl_workers",
    "kcl_workers_while_moving",
    "kcl_2",
    "kcl_2_polling",
    "kcl_2_workers",
    "rust_sdk",
    "go_sdk_v1",
    "go_sdk_v2",
    "moto_suite",
];

/// Access keys of users: one may do anything in its account, one belongs to another account, two may only read.
const CREDENTIALS: &str = r#"
[[key]]
id = "AKIDOWNER"
secret = "owner's secret/+"
account = "000000000000"
user = "owner"

[[key]]
id = "AKIDSTRANGER"
secret = "stranger"
account = "123456789012"
user = "stranger"

[[key]]
id = "AKIDREADER"
secret = "reader"
account = "000000000000"
user = "reader"
policy = [{ effect = "Allow", action = ["kinesis:Get*", "kinesis:Describe*"], resource = ["*:stream/open*"] }]

[[key]]
id = "AKIDPROVIDED"
secret = "provided"
account = "000000000000"
user = "oidc=system=reader"
policy = [{ effect = "Allow", action = ["kinesis:Get*", "kinesis:Describe*"], resource = ["*:stream/open*"] }]
"#;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_path_buf()
}

/// The path of a Python that has the clients.
fn python() -> Result<String, String> {
    let made = Command::new(root().join("scripts/kinesis-clients")).output().map_err(|e| e.to_string())?;
    match made.status.success() {
        true => Ok(String::from_utf8_lossy(&made.stdout).trim().to_string()),
        false => Err(String::from_utf8_lossy(&made.stderr).trim().to_string()),
    }
}

/// Whether `scripts/kinesis-clients` has installed `what` next to that Python.
fn beside(python: &str, what: &str) -> Result<(), String> {
    let path = Path::new(python).ancestors().nth(2).unwrap_or(Path::new("")).join(what);
    if path.exists() { Ok(()) } else { Err(format!("{} is not there", path.display())) }
}

/// Whether a program can be run.
fn program(name: &str) -> Result<(), String> {
    let asked = Command::new(name).arg("--version").output().map_err(|e| format!("{name}: {e}"))?;
    if asked.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&asked.stderr).into_owned()) }
}

/// Moves half of a group's keyed state, and now and then the shards of the stream `s`, until it is dropped.
async fn keep_moving(cluster: &TestCluster) {
    let endpoints = cluster.configs.iter().map(|config| config.client_advertise.clone()).collect();
    let admin = Client::connect(endpoints, ClientOptions::default()).await.unwrap();
    for round in 0..u32::MAX {
        let [from, to] = [round, round + 1].map(|nth| GroupId(1 + nth % 3));
        admin.move_keyed_state(from, to, 50).await.unwrap();
        if round % 20 == 0
            && let Ok(shards) = admin.list_shards("s").await
        {
            admin.move_shards("s", &Vec::from_iter(shards.iter().map(|shard| shard.id)), to).await.unwrap();
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

fn run(python: &str, name: &str) -> Result<(), Failed> {
    let scenario = name.trim_end_matches("_while_moving");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        let dir = tempfile::tempdir()?;
        let credentials = dir.path().join("credentials.toml");
        std::fs::write(&credentials, CREDENTIALS)?;
        let (cluster_key, provider_keys) = (dir.path().join("cluster.key"), dir.path().join("provider.json"));
        std::fs::write(&cluster_key, braid_node::ClusterKeys::create())?;
        std::fs::write(&provider_keys, r#"{"keys":[]}"#)?;
        let mut cluster = TestCluster::start_with(|config| {
            config.throttle = scenario == "refusals";
            config.credentials = ["signatures", "web_identity"].contains(&scenario).then(|| credentials.clone());
            if scenario == "web_identity" {
                config.cluster_key = Some(cluster_key.clone());
                config.oidc_issuer = Some("https://id.example".into());
                config.oidc_keys = Some(provider_keys.clone());
            }
        })
        .await;
        let nodes = cluster.configs.iter().map(|it| format!("http://{}", it.client_advertise));
        let nodes = nodes.collect::<Vec<_>>().join(",");
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kinesis/clients.py");
        let mut command = Command::new(python);
        command
            .arg(script)
            .arg(scenario)
            .arg(nodes)
            .env("CREDENTIALS", &credentials)
            .env("PROVIDER_KEYS", &provider_keys)
            .env("PYTHONDONTWRITEBYTECODE", "1");
        let ended = tokio::select! {
            ended = tokio::task::spawn_blocking(move || command.output()) => ended??,
            () = keep_moving(&cluster), if name != scenario => unreachable!("it never ends"),
        };
        cluster.stop_all().await;
        let said = format!("{}{}", String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
        println!("{said}");
        if ended.status.success() { Ok(()) } else { Err(Failed::from(said)) }
    })
}

fn main() {
    let arguments = Arguments::from_args();
    let found = python();
    let python = found.clone().unwrap_or_default();
    let has = |what: &str| found.as_ref().map_err(Clone::clone).and_then(|python| beside(python, what));
    let clients = [
        ("boto3, the AWS CLI and HTTP by hand", SCENARIOS, has("")),
        // Needs Java 11 or newer, which can run programs from their source.
        ("the Java SDK and KCL", JAVA_SCENARIOS, has("").and_then(|()| program("java"))),
        ("the JavaScript SDK", JAVASCRIPT_SCENARIOS, has("js").and_then(|()| program("node"))),
        ("Braid's Python package", GRPC_SCENARIOS, has("grpc/newest/braid")),
    ];
    let mut trials = Vec::new();
    for (client, scenarios, there) in clients {
        if let Err(why) = &there {
            eprintln!("SKIPPED: no test with {client} runs, since that can't be had here: {why}");
        }
        trials.extend(scenarios.iter().map(|scenario| {
            let python = python.clone();
            Trial::test(format!("client_{scenario}"), move || run(&python, scenario)).with_ignored_flag(there.is_err())
        }));
    }
    trials.extend(EXTENDED_SCENARIOS.iter().map(|scenario| {
        let found = found.clone();
        Trial::test(format!("extended::client_{scenario}"), move || run(&found?, scenario)).with_ignored_flag(true)
    }));
    libtest_mimic::run(&arguments, trials).exit();
}
