//! Devices as users meet them: real nodes and gateways, with mosquitto, paho, AWS's device SDK and boto3.
//!
//! `braid-gateway` must be built beside `braid`, which `scripts/test` does. To run one scenario:
//! `BRAID=target/debug/braid "$(scripts/pipeline-tools mqtt)/python" cli/tests/it/devices/test_mqtt.py WORD`

use std::path::Path;
use std::process::Stdio;

use braid_jepsen::cluster::command;

fn run(file: &str) {
    let cli = Path::new(env!("CARGO_MANIFEST_DIR"));
    let tools = command(cli.join("../scripts/pipeline-tools")).arg("mqtt").stderr(Stdio::inherit()).output().unwrap();
    assert!(tools.status.success(), "the MQTT clients can't be installed");
    let mut python = command(format!("{}/python", String::from_utf8_lossy(&tools.stdout).trim()));
    python.arg("-B").arg(cli.join("tests/it/devices").join(file)).env("BRAID", env!("CARGO_BIN_EXE_braid"));
    let status = python.status().unwrap();
    assert!(status.success(), "{file} ended with {status}");
}

#[test]
fn mqtt_clients_work_unchanged_and_keep_to_their_rights() {
    run("test_mqtt.py");
}

#[test]
fn mqtt_keeps_the_musts_of_its_standard() {
    run("test_standard.py");
}

#[test]
fn one_bad_mqtt_message_rule_policy_or_thing_fails_alone() {
    run("test_bad_items.py");
}

#[test]
#[ignore = "slow: scripts/test-devices"]
fn no_acknowledged_mqtt_message_is_lost_in_kills() {
    run("test_kills.py");
}

#[test]
#[ignore = "slow: scripts/test-devices"]
fn a_full_partition_holds_up_no_other_mqtt_device() {
    run("test_full_partition.py");
}

#[test]
fn mqtt_devices_keep_all_their_state_in_a_migration() {
    run("test_migration.py");
}

#[test]
fn mqtt_devices_keep_their_passwords_keys_and_certificates() {
    run("test_identities.py");
}

#[test]
fn tunnels_through_mqtt_gateways_keep_to_their_terms() {
    run("test_tunnels.py");
}

#[test]
fn lwm2m_devices_are_managed_through_any_mqtt_gateway() {
    run("test_lwm2m.py");
}

#[test]
#[ignore = "slow: scripts/test-devices"]
fn ssh_reaches_an_mqtt_device_that_accepts_no_connections() {
    run("test_ssh.py");
}

#[test]
#[ignore = "slow: scripts/test-devices"]
fn mqtt_jobs_of_braid_device_survive_restarts() {
    run("test_handlers.py");
}

#[test]
#[ignore = "slow: scripts/test-devices"]
fn lwm2m_clients_work_and_get_no_acknowledgment_in_an_outage() {
    run("test_lwm2m_clients.py");
}

#[test]
fn boto3_manages_the_registry_of_mqtt_devices() {
    run("test_iot_api.py");
}

#[test]
#[ignore = "slow: scripts/test-devices"]
fn mqtt_qos_2_wills_and_shared_subscriptions_hold_in_kills() {
    run("test_exactly_once.py");
}

#[test]
#[ignore = "slow: scripts/test-devices"]
fn opentofu_manages_the_registry_of_mqtt_devices() {
    run("test_opentofu.py");
}

#[test]
fn mqtt_devices_get_only_their_own_jobs_and_files() {
    run("test_jobs.py");
}

#[test]
#[ignore = "slow: scripts/test-devices"]
fn a_large_file_reaches_every_mqtt_device_in_kills() {
    run("test_job_kills.py");
}

#[test]
#[ignore = "slow: scripts/test-devices"]
fn each_way_into_an_mqtt_gateway_agrees_with_a_model() {
    run("test_model.py");
}

#[test]
#[ignore = "slow: scripts/test-devices"]
fn mqtt_telemetry_arrives_once_through_kills_and_power_cuts() {
    run("test_telemetry.py");
}

#[test]
#[ignore = "slow: scripts/test-devices"]
fn shared_mqtt_subscriptions_choose_a_member_that_can_receive() {
    run("test_sharing.py");
}

#[test]
#[ignore = "slow: scripts/test-devices"]
fn a_user_gets_only_the_delegated_jobs_and_tunnels_of_mqtt_devices() {
    run("test_delegation.py");
}

#[test]
fn mqtt_works_on_a_secured_cluster() {
    run("test_secured.py");
}

#[test]
fn the_farm_waters_only_its_dry_bed_with_mqtt_python_and_duckdb() {
    let mut farm = command(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/examples/farm/run"));
    farm.env("BRAID", env!("CARGO_BIN_EXE_braid")).env("FARM_PORT", "20770").stderr(Stdio::inherit());
    let output = farm.output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{printed}");
    assert!(printed.contains("The dashboard is at http://127.0.0.1:20779/dashboard?name=farm\n"), "{printed}");
    assert!(printed.contains("The north sprinkler is on.\nThe north sprinkler is off.\n"), "{printed}");
    assert!(!printed.contains("The south sprinkler"), "{printed}");
    assert!(printed.contains("bed,state\nnorth,firing\nnorth,resolved\n"), "{printed}");
    assert!(printed.contains("bed,was_dry\nnorth,true\nsouth,false\n"), "{printed}");
    assert!(printed.ends_with("The job model-7 is completed: 1 succeeded.\n"), "{printed}");
}
