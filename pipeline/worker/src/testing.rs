//! Builds the inputs of unit tests, and finds the real servers that they run against.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;

pub use braid_runner::testing::*;

use crate::config::Config;
use crate::context::{Context, Worker};

/// The directory of a tool's programs, from `scripts/pipeline-tools`.
pub fn tool(name: &str) -> PathBuf {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/pipeline-tools");
    let output = Command::new(script).arg(name).stderr(Stdio::inherit()).output().unwrap();
    assert!(output.status.success(), "{name} could not be installed");
    String::from_utf8(output.stdout).unwrap().trim().into()
}

/// A configuration that allows loopback.
pub fn config() -> Config {
    Config { hosts: vec!["127.0.0.0/8".into(), "localhost".into()], ..Config::default() }
}

pub fn context(config: Config) -> Context {
    braid_runner::testing::context(Arc::new(Worker::new(config).unwrap()))
}
