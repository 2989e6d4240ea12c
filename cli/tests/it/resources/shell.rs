//! A user's shell: a working directory, variables, and `braid` on the PATH.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use braid_jepsen::cluster::BOUND;
use serde_json::Value;
use tempfile::TempDir;

pub const BRAID: &str = env!("CARGO_BIN_EXE_braid");
pub const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

pub struct Shell {
    directory: TempDir,
    pub variables: BTreeMap<&'static str, String>,
}

/// Killed when dropped.
pub struct Process(pub Child);

/// Repeats `attempt` until it succeeds. Its error says what it saw instead.
#[track_caller]
pub fn eventually<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let start = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(seen) => assert!(start.elapsed() < BOUND, "{seen}"),
        }
        std::thread::sleep(Duration::from_millis(300));
    }
}

/// One JSON record for each id.
pub fn records(ids: Range<u32>) -> Vec<String> {
    ids.map(|id| format!(r#"{{"id":{id}}}"#)).collect()
}

impl Shell {
    pub fn new() -> Shell {
        let programs = Path::new(BRAID).parent().unwrap();
        assert!(programs.join("braid-worker").exists(), "first: cargo build --workspace --bin braid-worker");
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
        Shell { directory: tempfile::tempdir().unwrap(), variables: [("PATH", path), ("ROOT", ROOT.into())].into() }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).unwrap();
    }

    pub fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("bash");
        command.args(["--norc", "-euo", "pipefail", "-c", script]).current_dir(&self.directory);
        command.env_clear().envs(&self.variables);
        command
    }

    /// Starts one command, with its output in the file `log`.
    pub fn spawn(&self, command: &str, log: &str) -> Process {
        let log = File::create(self.path(log)).unwrap();
        let mut command = self.command(&format!("exec {command}"));
        Process(command.stdin(Stdio::piped()).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap())
    }

    /// The exit code, and stdout followed by stderr.
    pub fn try_run(&self, script: &str) -> (Option<i32>, String) {
        let output = self.command(script).output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }

    #[track_caller]
    pub fn expect(&self, script: &str, exit_code: i32, text: &str) -> String {
        let (code, output) = self.try_run(script);
        assert!(code == Some(exit_code) && output.contains(text), "{script}\nexit code {code:?}: {output}");
        output
    }

    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        self.expect(script, 0, "")
    }

    /// Repeats a command until its output has all `texts`.
    #[track_caller]
    pub fn until(&self, script: &str, texts: &[&str]) {
        eventually(|| {
            let (_, output) = self.try_run(script);
            let missing = texts.iter().find(|text| !output.contains(**text));
            missing.map_or(Ok(()), |text| Err(format!("{script}\nlacks {text:?}: {output}")))
        });
    }

    pub fn describe(&self, delivery: &str) -> Value {
        serde_json::from_str(&self.run(&format!("braid delivery describe {delivery} -o json"))).unwrap()
    }

    pub fn create_stream(&self, name: &str, records: &[String]) {
        self.run(&format!("braid stream create {name} --shards 2"));
        self.put(name, records);
    }

    /// Exactly once, also if a leader changes.
    pub fn put(&self, stream: &str, records: &[String]) {
        let (lines, producer) = (records.join("\n"), braid_env::random::u64());
        self.run(&format!("braid put {stream} --producer p{producer} <<'END'\n{lines}\nEND"));
    }

    /// Delivers the stream `name` to the directory `name`.
    pub fn create_delivery(&self, name: &str, flags: &str) -> String {
        self.run(&format!("braid delivery create {name} --stream {name} --to file://$PWD/{name} --every 200ms {flags}"))
    }

    /// Waits until the delivery has committed these records, and compares the files in the directory of its name.
    #[track_caller]
    pub fn assert_delivered(&self, name: &str, records: &[String]) {
        self.until(&format!("braid delivery describe {name}"), &[&format!(" {} delivered", records.len())]);
        self.assert_files(name, records);
    }

    /// The files that are not hidden hold exactly these lines, in any order.
    #[track_caller]
    pub fn assert_files(&self, directory: &str, records: &[String]) {
        let text = self.run(&format!("find {directory}/ -mindepth 1 -name '[._]*' -prune -o -type f -exec cat {{}} +"));
        let (mut found, mut expected) = (Vec::from_iter(text.lines()), records.to_vec());
        found.sort();
        expected.sort();
        assert_eq!(found, expected, "{directory}");
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.try_run("tail -n 40 *.log braid-data/worker.log").1);
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
