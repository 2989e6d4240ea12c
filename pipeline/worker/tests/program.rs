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
