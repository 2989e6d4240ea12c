//! The commands with which the README makes a cluster that nobody uses without a key, as they are written there; and then
//! boto3 with that key.

use std::net::TcpListener;
use std::path::{Path, PathBuf};

use braid_jepsen::cluster::command;
use libtest_mimic::{Failed, Trial};

use crate::clients::{has, root};

const BINARY: &str = env!("CARGO_BIN_EXE_braid");

/// The section of the README.
const TITLE: &str = "### With certificates and keys";

/// Reads the record that the README writes; then tries another key, and none of the cluster's certificates.
const READ: &str = r#"
import os, boto3
from botocore.exceptions import ClientError, SSLError
def kinesis(**more):
    return boto3.client("kinesis", endpoint_url=os.environ["BRAID_ENDPOINT"], **more)
mine = kinesis()
shard = mine.list_shards(StreamName="clicks")["Shards"][0]["ShardId"]
start = mine.get_shard_iterator(StreamName="clicks", ShardId=shard, ShardIteratorType="TRIM_HORIZON")["ShardIterator"]
(record,) = mine.get_records(ShardIterator=start)["Records"]
assert record["Data"] in (b"hello", b"aGVsbG8="), record  # version 1 of the AWS CLI does not take data as base64
try:
    kinesis(aws_access_key_id=os.environ["AWS_ACCESS_KEY_ID"], aws_secret_access_key="wrong").list_streams()
    raise SystemExit("a wrong secret was let in")
except ClientError as error:
    assert error.response["Error"]["Code"] == "InvalidSignatureException", error
del os.environ["AWS_CA_BUNDLE"]
try:
    kinesis().list_streams()
    raise SystemExit("the certificate is from nobody whom this machine trusts")
except SSLError:
    print("all is well")
"#;

/// The commands of the README's section, with these ports.
fn commands(readme: &str, ports: &[u16]) -> String {
    let section = readme.split_once(TITLE).expect("the section is there").1;
    let lines = section.split("```").nth(1).expect("it has commands").lines();
    let mut commands = lines.filter_map(|line| line.strip_prefix("$ ")).collect::<Vec<_>>().join("\n");
    for (written, port) in ["7070", "7170", "7270"].into_iter().zip(ports) {
        assert!(commands.contains(written), "{commands}");
        commands = commands.replace(written, &port.to_string());
    }
    commands
}

/// Ports that are free, each with the next one.
fn ports() -> Vec<u16> {
    let mut held = Vec::new();
    while held.len() < 3 {
        let first = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = first.local_addr().unwrap().port();
        if let Some(Ok(second)) = port.checked_add(1).map(|next| TcpListener::bind(("127.0.0.1", next))) {
            held.push((port, first, second));
        }
    }
    held.into_iter().map(|(port, ..)| port).collect()
}

fn the_readmes_commands_make_a_cluster_for_aws_clients(python: &str) -> Result<(), Failed> {
    let dir = tempfile::tempdir()?;
    let readme = std::fs::read_to_string(root().join("README.md"))?;
    let programs = [Path::new(BINARY), Path::new(python)].map(|it| it.parent().unwrap_or(it).to_path_buf());
    let path: Vec<PathBuf> =
        programs.into_iter().chain(std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())).collect();
    let script = format!(
        "set -eu\ntrap 'kill $(jobs -p); wait' EXIT\nexport BRAID_MEMORY_BYTES=1GiB\naws() {{ python -m awscli \"$@\"; }}\n\
         {}\npython -c \"$READ\"\n",
        commands(&readme, &ports())
    );
    let mut bash = command("bash");
    bash.args(["-c", &script]).current_dir(dir.path()).env("PATH", std::env::join_paths(path)?).env("READ", READ);
    bash.env("AWS_CONFIG_FILE", "/dev/null").env("AWS_SHARED_CREDENTIALS_FILE", "/dev/null");
    let ended = bash.output()?;
    let said = format!("{}{}", String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
    if ended.status.success() && said.contains("all is well") { Ok(()) } else { Err(said.into()) }
}

pub fn trials(found: Result<String, String>) -> Vec<Trial> {
    let there = has(&found, &[], &["bash"]);
    if let Err(why) = &there {
        eprintln!(
            "SKIPPED: the README's cluster is not tried with AWS's programs, since they can't be had here: {why}"
        );
    }
    let run = move || the_readmes_commands_make_a_cluster_for_aws_clients(&found.unwrap_or_default());
    vec![Trial::test("the_readmes_commands_make_a_cluster_for_aws_clients", run).with_ignored_flag(there.is_err())]
}
