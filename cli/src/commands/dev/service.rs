//! The worker or the gateway of a development cluster. Unlike a node, it is restarted when it ends, as a service manager would do.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use tokio::process::{Child, Command};

use super::last_lines;
use super::member::{STOP_MAX, isolate};
use crate::exit::{Exit, Failure};
use crate::output::{print_line, print_stderr};

const RESTART_AFTER: Duration = Duration::from_secs(2);

pub struct Service {
    name: &'static str,
    command: Command,
    config: PathBuf,
    log: PathBuf,
    child: Option<Child>,
    started: Instant,
    announced: bool,
    /// Whether stdout has a list of processes, and not JSON.
    is_listed: bool,
    /// The last problem that was printed, so that a broken configuration doesn't flood the terminal.
    reported: String,
}

impl Service {
    /// Starts nothing yet. Its log is in `dir`.
    pub fn new(
        name: &'static str,
        mut command: Command,
        config: PathBuf,
        dir: &Path,
        endpoints: &[String],
    ) -> Result<Service, Failure> {
        command.args(["--exit-with-stdin", "--config"]).arg(&config);
        let log = dir.join(format!("{name}.log"));
        let file = File::options().create(true).append(true).open(&log);
        let file = file.map_err(|error| Failure::failed(format!("can't open {}: {error}", log.display())))?;
        isolate(&mut command);
        command.env("BRAID_ENDPOINT", endpoints.join(","));
        command.stdin(Stdio::piped()).stdout(file.try_clone()?).stderr(file);
        Ok(Service {
            name,
            command,
            config,
            log,
            child: None,
            started: Instant::now(),
            announced: false,
            is_listed: false,
            reported: String::new(),
        })
    }

    pub fn start(&mut self) {
        self.started = Instant::now();
        match self.command.spawn() {
            Ok(child) => self.child = Some(child),
            Err(error) => self.report(format!("can't start: {error}")),
        }
    }

    /// Prints its line in the list of processes.
    pub fn announce(&mut self) {
        self.announced = true;
        self.is_listed = true;
        if let Some(pid) = self.child.as_ref().and_then(Child::id) {
            let _ = print_line(&format!("  {}  configuration {}  pid {pid}", self.name, self.config.display()));
        }
    }

    pub fn keep_running(&mut self) {
        let Some(child) = &mut self.child else {
            if self.started.elapsed() >= RESTART_AFTER {
                self.start();
                self.announced = false;
            }
            return;
        };
        let pid = child.id().unwrap_or_default();
        let Ok(Some(status)) = child.try_wait() else {
            // Only now is it clear that it accepts its configuration.
            if !self.announced && self.started.elapsed() >= RESTART_AFTER {
                self.reported.clear();
                self.announced = true;
                if self.is_listed {
                    self.announce();
                }
            }
            return;
        };
        self.child = None;
        self.report(if status.code() == Some(Exit::Usage as i32) {
            let log = last_lines(&self.log);
            format!("starts once its configuration is fixed: {}", log.lines().last().unwrap_or_default())
        } else {
            format!("(pid {pid}) ended and is restarted: {status}. Its log: {}", self.log.display())
        });
    }

    fn report(&mut self, problem: String) {
        if problem != self.reported {
            print_stderr(&format!("\n*** The {} {problem}", self.name));
            self.reported = problem;
        }
    }

    /// Lets it finish its work, for which it needs the nodes. Without them, it is killed.
    pub async fn stop(self, nodes_serve: bool) {
        let Some(mut child) = self.child else { return };
        drop(child.stdin.take());
        if !nodes_serve || tokio::time::timeout(STOP_MAX, child.wait()).await.is_err() {
            let _ = child.kill().await;
        }
    }
}
