//! Devices as users meet them: real nodes and gateways, with mosquitto, paho, AWS's device SDK and boto3.
//!
//! `braid-gateway` must be built beside `braid`, which `scripts/test` does. To run one scenario:
//! `BRAID=target/debug/braid "$(scripts/pipeline-tools mqtt)/python" cli/tests/devices/test_mqtt.py WORD`

use std::path::Path;
use std::process::Stdio;

use braid_jepsen::cluster::command;

fn run(file: &str) {
    let cli = Path::new(env!("CARGO_MANIFEST_DIR"));
    let tools = command(cli.join("../scripts/pipeline-tools")).arg("mqtt").stderr(Stdio::inherit()).output().unwrap();
    assert!(tools.status.success(), "the MQTT clients can't be installed");
    let mut python = command(format!("{}/python", String::from_utf8_lossy(&tools.stdout).trim()));
    python.arg("-B").arg(cli.join("tests/devices").join(file)).env("BRAID", env!("CARGO_BIN_EXE_braid"));
    assert!(python.status().unwrap().success());
}

#[test]
fn mqtt_clients_work_unchanged_and_keep_to_their_rights() {
    run("test_mqtt.py");
}

#[test]
fn no_acknowledged_mqtt_message_is_lost_in_kills() {
    run("test_kills.py");
}

#[test]
fn mqtt_works_on_a_secured_cluster() {
    run("test_secured.py");
}
