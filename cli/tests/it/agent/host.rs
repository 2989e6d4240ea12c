//! A machine with log files, an agent, and a cluster that has the stream `s`.

use std::fs::{self, OpenOptions};
use std::io::{Read, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::thread::sleep;
use std::time::{Duration, Instant};

use braid_jepsen::cluster::{BOUND, Cluster, command, reserve_address, signal};
use rustix::process::Signal;
use serde_json::{Value, json};

const BRAID: &str = env!("CARGO_BIN_EXE_braid");

pub struct Host {
    pub cluster: Cluster,
    directory: tempfile::TempDir,
    metrics: String,
    agent: Option<Agent>,
}

struct Agent(Child);

/// Numbered lines.
pub fn lines(numbers: Range<u32>) -> String {
    numbers.map(|number| format!("line {number}\n")).collect()
}

impl Host {
    /// `flow`: options that add to or replace those of a quick flow from `app.log` to `s`.
    pub async fn new(shards: u32, flow: Value) -> Host {
        let settings = "disk_reserve_bytes = 0\ndata_groups = 1\nthrottle = false";
        let cluster = Cluster::start(Path::new(BRAID), settings).await;
        let (directory, metrics) = (tempfile::tempdir().unwrap(), reserve_address().unwrap());
        let host = Host { cluster, directory, metrics, agent: None };
        host.braid(&["stream", "create", "s", "--shards", &shards.to_string()]);
        host.configure(&[flow]);
        host
    }

    pub fn configure(&self, flows: &[Value]) {
        let flows = flows.iter().map(|options| {
            let mut flow = json!({
                "filePattern": "app.log", "kinesisStream": "s", "initialPosition": "START_OF_FILE",
                "maxBufferAgeMillis": 10, "minTimeBetweenFilePollsMillis": 10, "rotateWaitMillis": 500,
            });
            flow.as_object_mut().unwrap().extend(options.as_object().unwrap().clone());
            flow
        });
        let (endpoints, flows) = (self.cluster.endpoints().join(","), flows.collect::<Value>());
        let config = json!({"kinesis.endpoint": endpoints, "metrics.listen": self.metrics, "flows": flows});
        fs::write(self.path("agent.json"), config.to_string()).unwrap();
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn open(&self, name: &str) -> fs::File {
        OpenOptions::new().create(true).append(true).open(self.path(name)).unwrap()
    }

    pub fn append(&self, name: &str, text: impl AsRef<[u8]>) {
        self.open(name).write_all(text.as_ref()).unwrap();
    }

    /// Rotates `app.log` once, with these directives.
    pub fn logrotate(&self, directives: &str) {
        self.logrotate_files(&[self.path("app.log")], directives);
    }

    pub fn logrotate_files(&self, logs: &[PathBuf], directives: &str) {
        let directives = directives.replace(", ", "\n");
        let config: String =
            logs.iter().map(|log| format!("{} {{\nrotate 50\n{directives}\n}}\n", log.display())).collect();
        fs::write(self.path("rotate.conf"), config).unwrap();
        fs::set_permissions(self.path("rotate.conf"), std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        let mut logrotate = Command::new("logrotate");
        logrotate.env("PATH", format!("{}:/usr/sbin", std::env::var("PATH").unwrap())).current_dir(self.path(""));
        let output = logrotate.args(["--force", "--state", "rotate.state", "rotate.conf"]).output();
        let output = output.expect("logrotate is installed: scripts/pipeline-tools logrotate");
        assert!(output.status.success(), "{output:?}");
    }

    /// `braid agent` with these further arguments.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut agent = command(BRAID);
        agent.current_dir(self.path("")).args(["agent", "--config", "agent.json", "--timeout", "2s"]).args(arguments);
        agent
    }

    /// Starts the agent, and waits for each flow's first checkpoint.
    pub fn start(&mut self) {
        let starts = |host: &Host| host.log().matches(" files\n").count();
        let before = starts(self);
        self.agent = Some(Agent(self.command(&[]).stderr(self.open("agent.out")).spawn().unwrap()));
        let flows = fs::read_to_string(self.path("agent.json")).unwrap().matches("filePattern").count();
        self.wait_until("the agent starts", || starts(self) >= before + flows);
    }

    /// `kill -9`
    pub fn kill(&mut self) {
        self.agent = None;
    }

    pub fn signal(&self, which: Signal) {
        signal(self.agent.as_ref().unwrap().0.id(), which);
    }

    pub fn stop(&mut self) {
        self.signal(Signal::TERM);
        assert_eq!(self.agent.take().unwrap().0.wait().unwrap().code(), Some(0), "{}", self.log());
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.path("agent.out")).unwrap_or_default()
    }

    /// Whether the agent has warned of nothing but calls that timed out, as they do on a busy machine.
    pub fn is_calm(&self) -> bool {
        self.log().lines().all(|line| line.contains(" INFO ") || line.contains("can't send to stream"))
    }

    /// The sum over all flows of `braid_agent_NAME`.
    pub fn metric(&self, name: &str) -> f64 {
        let (mut socket, mut page) = (std::net::TcpStream::connect(&self.metrics).unwrap(), String::new());
        socket.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        socket.read_to_string(&mut page).unwrap();
        let samples = page.lines().filter(|line| line.starts_with(&format!("braid_agent_{name}{{")));
        let values = samples.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap());
        values.reduce(|sum, value| sum + value).unwrap_or_else(|| panic!("no {name} in {page}"))
    }

    pub fn braid(&self, arguments: &[&str]) -> Vec<u8> {
        let output = self.cluster.braid(arguments).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        output.stdout
    }

    /// The exit code of `braid agent status`, and the state of the file.
    pub fn status(&self, name: &str) -> (Option<i32>, String) {
        let Output { status, stdout, .. } = self.command(&["status", name, "-o", "json"]).output().unwrap();
        let report: Value = serde_json::from_slice(&stdout).unwrap();
        (status.code(), report["files"][0]["state"].as_str().unwrap().to_owned())
    }

    /// Waits until all files are sent, and returns the records of `s`, shard by shard.
    pub fn sent(&self) -> Vec<String> {
        let output = self.command(&["status", "--wait", "60s"]).output().unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{report}{}{}", String::from_utf8_lossy(&output.stderr), self.log());
        self.records("s")
    }

    /// Waits until no file is unsent, and returns the relative path and the state of each.
    pub fn settled(&self) -> Vec<(String, String)> {
        let output = self.command(&["status", "--wait", "60s", "-o", "json"]).output().unwrap();
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(output.status.code(), Some(if report["sent"] == true { 0 } else { 4 }));
        let root = format!("{}/", self.path("").canonicalize().unwrap().display());
        let text = |file: &Value, key: &str| file[key].as_str().unwrap().replace(&root, "");
        report["files"].as_array().unwrap().iter().map(|file| (text(file, "path"), text(file, "state"))).collect()
    }

    pub fn records(&self, stream: &str) -> Vec<String> {
        let printed = String::from_utf8(self.braid(&["get", stream, "-o", "json"])).unwrap();
        let data = |line| serde_json::from_str::<Value>(line).unwrap()["data"].as_str().expect(line).to_owned();
        printed.lines().map(data).collect()
    }

    pub fn wait_for_metric(&self, name: &str, value: f64) {
        self.wait_until(&format!("{name} is {value}"), || self.metric(name) == value);
    }

    pub fn wait_until(&self, what: &str, condition: impl Fn() -> bool) {
        let started = Instant::now();
        while !condition() {
            assert!(started.elapsed() < BOUND, "waited in vain until {what}:\n{}", self.log());
            sleep(Duration::from_millis(10));
        }
    }

    /// Asserts that the records are these lines, each once, in any order.
    pub fn assert_once(&self, records: &[String], expected: &str) {
        let mut counts = std::collections::BTreeMap::<&str, i32>::new();
        records.iter().for_each(|record| *counts.entry(record).or_default() += 1);
        expected.split_inclusive('\n').for_each(|line| *counts.entry(line).or_default() -= 1);
        counts.retain(|_, surplus| *surplus != 0);
        let some: Vec<_> = counts.iter().take(10).collect();
        assert!(counts.is_empty(), "{} lines are doubled or lost: {some:?}\n{}", counts.len(), self.log());
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.0.kill(); // it may have ended
        let _ = self.0.wait();
    }
}
