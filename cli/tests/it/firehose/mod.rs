//! boto3 and the AWS CLI use the Firehose API and Kinesis' channels, down to the delivered objects. The scenarios are in
//! the Python files beside this one. They share three nodes that ask for keys, a worker and SeaweedFS.

use std::path::Path;
use std::process::Stdio;

use braid_jepsen::cluster::{Cluster, KEY, command};

const BINARY: &str = env!("CARGO_BIN_EXE_braid");
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// The path that an installing script prints.
fn install(script: &str, arguments: &[&str]) -> String {
    let output = command(format!("{ROOT}/scripts/{script}")).args(arguments).stderr(Stdio::inherit()).output().unwrap();
    assert!(output.status.success(), "{script} failed");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[tokio::test]
async fn boto3_delivers_to_seaweedfs_and_http() {
    let (tools, aws_cli) = (install("pipeline-tools", &["python"]), install("kinesis-clients", &[]));
    let dir = tempfile::tempdir().unwrap();
    let (keys, cluster_key) = (dir.path().join("keys.toml"), dir.path().join("cluster.key"));
    let (id, secret) = KEY.split_once(':').unwrap();
    let admin = format!("[[key]]\nid = '{id}'\nsecret = '{secret}'\naccount = '000000000000'\nuser = 'admin'\n");
    std::fs::write(&keys, admin + include_str!("keys.toml")).unwrap();
    std::fs::write(&cluster_key, braid_node::ClusterKeys::create()).unwrap();
    let settings = format!("credentials = {keys:?}\ncluster_key = {cluster_key:?}\ndata_groups = 2");
    let cluster = Cluster::start(Path::new(BINARY), &settings).await;
    let status = command(format!("{tools}/python"))
        .args(["-B", &format!("{ROOT}/cli/tests/it/firehose/run.py"), BINARY, &aws_cli, KEY])
        .args(cluster.endpoints())
        .env("PYTHONPATH", format!("{ROOT}/node/tests/kinesis"))
        .current_dir(dir.path())
        .status();
    assert!(status.unwrap().success());
}
