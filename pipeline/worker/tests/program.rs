//! The program's checks, which need no cluster.

// These tests run the program itself.
#![allow(clippy::disallowed_methods)]

use std::path::Path;
use std::process::{Command, Output};

const PACKAGING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging");

fn check(config: &Path) -> Output {
    Command::new(env!("CARGO_BIN_EXE_braid-worker")).args(["--check", "--config"]).arg(config).output().unwrap()
}

#[test]
fn the_packaged_configurations_are_valid() {
    for name in ["worker.toml", "compose-worker.toml"] {
        let output = check(&Path::new(PACKAGING).join(name));
        assert!(output.status.success(), "{name}: {output:?}");
    }
}

#[test]
fn a_misspelled_setting_is_refused_by_name_and_line() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "\u{feff}hosts = []\r\ndirectorys = []\r\n").unwrap();
    let output = check(file.path());
    let message = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2));
    assert!(message.contains("line 2") && message.contains("directorys"), "{message}");
}

#[test]
fn ambient_credentials_must_have_a_source() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "buckets.lake = { endpoint = 'http://127.0.0.1:1', ambient_credentials = true }").unwrap();
    let mut worker = Command::new(env!("CARGO_BIN_EXE_braid-worker"));
    worker.args(["--check", "--config"]).arg(file.path()).env_clear().env("AWS_EC2_METADATA_DISABLED", "true");

    let output = worker.output().unwrap();
    let message = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2));
    assert!(message.contains("buckets.lake: the environment has no credentials"), "{message}");

    let output = worker.env("AWS_ACCESS_KEY_ID", "id").env("AWS_SECRET_ACCESS_KEY", "secret").output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
