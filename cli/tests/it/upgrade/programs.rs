//! This version's worker, gateway and agent continue the work in which a release's were killed. The recording has the steps
//! that check it; `tests/releases/scenario.py` explains them.

use std::fs::{self, File};
use std::path::Path;
use std::process::Child;
use std::time::{Duration, Instant};

use braid_jepsen::cluster::reserve_address;
use braid_node::Node;
use serde::Deserialize;
use serde_json::Value;

use super::fixture::Fixture;
use super::outputs::{assert_metrics, has_keys, has_values};
use super::{BOUND, recorded};

#[derive(Deserialize)]
struct Step {
    script: String,
    /// A document or a string for each line.
    prints: Value,
    /// Whether to repeat the script until it prints that.
    waits: bool,
}

/// Killed when dropped.
struct Program {
    name: String,
    metrics: String,
    process: Child,
}

impl Program {
    fn start(fixture: &Fixture, node: &Node, name: &str, script: &str) -> Program {
        let (log, metrics) = (File::create(fixture.path(&format!("{name}.log"))).unwrap(), reserve_address().unwrap());
        let mut shell = fixture.shell(node, script);
        let process = shell.env("METRICS", &metrics).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        Program { name: name.to_owned(), metrics, process }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Step {
    async fn take(&self, fixture: &Fixture, node: &Node, variables: &str) {
        let Step { script, prints, waits } = self;
        let started = Instant::now();
        loop {
            let output = fixture.run(node, &format!("{variables}{script}")).await;
            let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
            let lines: Value =
                out.lines().map(|line| serde_json::from_str(line).unwrap_or(Value::from(line))).collect();
            if output.status.success() && has_values(prints, &lines) {
                return;
            }
            assert!(*waits && started.elapsed() < BOUND, "{script}\nexpected: {prints}\nnow: {lines}\n{err}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

async fn continue_recording(recording: &Path) {
    let fixture = Fixture::unpack(recording);
    let _clock = fixture.clock().enter();
    let (config, listeners) = fixture.configure("data-1").await;
    let node = fixture.start(config, listeners).await;
    let variables = format!("MQTT_PORT={}\n", reserve_address().unwrap().rsplit(':').next().unwrap());
    let start = |(name, script): (&String, _)| Program::start(&fixture, &node, name, &format!("{variables}{script}"));
    let programs = Vec::from_iter(fixture.manifest.programs.iter().map(start));

    for line in fs::read_to_string(recording.join("steps.jsonl")).unwrap().lines() {
        serde_json::from_str::<Step>(line).unwrap().take(&fixture, &node, &variables).await;
    }
    fixture.replay(&node, &recording.join("keys.jsonl"), has_keys).await;
    for program in programs {
        assert_metrics(&program.metrics, &recording.join(format!("{}-metrics.txt", program.name))).await;
    }
    node.shutdown().await;
}

/// `scripts/test` builds the worker and the gateway, and installs DuckDB and mosquitto.
#[tokio::test]
async fn released_deliveries_queries_mqtt_sessions_and_agents_continue_exactly_once() {
    for recording in recorded("programs") {
        continue_recording(&recording).await;
    }
}
