//! This version's worker, gateway and agent continue the work in which a release's were killed. The recording has the steps
//! that check it; `tests/releases/scenario*.py` explain them.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use braid_jepsen::cluster::{reserve_address, reserve_port};
use braid_node::Node;
use serde::Deserialize;
use serde_json::Value;

use super::fixture::Fixture;
use super::outputs::{assert_metrics, has_keys, has_values};
use super::{BOUND, ROOT, recorded, run_tool};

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

/// An empty PostgreSQL server. A recording's scripts load their dump into it.
struct Database(Child);

impl Database {
    fn start(port: u16) -> Database {
        let mut script = Command::new(format!("{ROOT}/scripts/pipeline-server"));
        script.arg("postgres").env("PIPELINE_SERVER_PORT", port.to_string());
        let mut database = Database(script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        BufReader::new(database.0.stdout.as_mut().unwrap()).lines().next().expect("PostgreSQL starts").unwrap();
        database
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        let _ = self.0.wait(); // closes its input, which ends it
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

/// `variables` has assignments that precede each script.
async fn continue_recording(recording: &Path, mut variables: String) {
    let fixture = Fixture::unpack(recording);
    let _database = fixture.manifest.database_port.map(Database::start);
    if let Some(port) = fixture.manifest.database_port {
        variables += &format!("export DATABASE=postgres://braid@127.0.0.1:{port}/postgres PGPASSWORD=secret\n");
    }
    let _clock = fixture.clock().enter();
    let (config, listeners) = fixture.configure("data-1").await;
    let node = fixture.start(config, listeners).await;
    for name in &fixture.manifest.ports {
        variables += &format!("{name}={}\n", reserve_port(0).unwrap());
    }
    let start = |(name, script): (&String, _)| Program::start(&fixture, &node, name, &format!("{variables}{script}"));
    let programs = Vec::from_iter(fixture.manifest.programs.iter().map(start));

    for line in fs::read_to_string(recording.join("steps.jsonl")).unwrap().lines() {
        serde_json::from_str::<Step>(line).unwrap().take(&fixture, &node, &variables).await;
    }
    fixture.replay(&node, &recording.join("keys.jsonl"), has_keys).await;
    for program in programs {
        if fixture.manifest.programs[&program.name].contains("$METRICS") {
            assert_metrics(&program.metrics, &recording.join(format!("{}-metrics.txt", program.name))).await;
        }
    }
    node.shutdown().await;
}

/// `scripts/test` builds the worker and the gateway, and installs DuckDB and mosquitto.
#[tokio::test]
async fn released_deliveries_queries_mqtt_sessions_and_agents_continue_exactly_once() {
    for recording in recorded("programs") {
        continue_recording(&recording, String::new()).await;
    }
}

#[tokio::test]
async fn released_mqtt_identities_qos_2_jobs_lwm2m_and_container_logs_continue() {
    for recording in recorded("fleet") {
        continue_recording(&recording, String::new()).await;
    }
}

#[tokio::test]
async fn released_postgres_sources_upserts_and_lookbacks_continue_and_pyiceberg_reads_each_row_once() {
    let tools = run_tool("bash", &["scripts/pipeline-tools", "iceberg"]);
    for recording in recorded("tables") {
        continue_recording(&recording, format!("ICEBERG_PYTHON='{}/python'\n", tools.trim())).await;
    }
}
