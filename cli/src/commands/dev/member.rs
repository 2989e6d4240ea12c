//! One node of a development cluster, as a child process.

use std::fs::OpenOptions;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::{Child, Command};

use super::layout::Layout;
use crate::exit::Failure;

/// A graceful stop takes seconds at most. A node that takes longer is killed, which must do no harm
/// anyway.
pub const STOP_MAX: Duration = Duration::from_secs(20);

pub struct Member {
    pub node: u64,
    pub pid: u32,
    child: Child,
    ended: bool,
}

impl Member {
    pub async fn start(layout: &Layout, node: u64) -> Result<Member, Failure> {
        let log_path = layout.log(node);
        let failed = |what: &str, e: std::io::Error| Failure::failed(format!("can't {what}: {e}"));
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&log_path)
            .map_err(|e| failed(&format!("open {}", log_path.display()), e))?;
        let log_too = log.try_clone().map_err(|e| failed("open the log twice", e))?;
        let program = std::env::current_exe().map_err(|e| failed("find this program", e))?;
        let mut command = Command::new(program);
        command
            .args(["node", "--while-stdin-open", "--config"])
            .arg(layout.config(node))
            .stdin(Stdio::piped())
            .stdout(log)
            .stderr(log_too);
        isolate(&mut command);
        let child = command.spawn().map_err(|e| failed("start a node", e))?;
        let pid = child.id().expect("it was not waited for");
        Ok(Member { node, pid, child, ended: false })
    }

    /// How the process ended, if it did. Reported only once.
    pub fn ended(&mut self) -> Option<String> {
        if self.ended {
            return None;
        }
        let how = match self.child.try_wait() {
            Ok(None) => return None,
            Ok(Some(status)) => status.to_string(),
            Err(e) => format!("it can't be watched: {e}"),
        };
        self.ended = true;
        Some(how)
    }

    pub fn runs(&self) -> bool {
        !self.ended
    }

    /// Stops the node gracefully: a node stops when its standard input ends.
    pub async fn stop(mut self) {
        drop(self.child.stdin.take());
        if tokio::time::timeout(STOP_MAX, self.child.wait()).await.is_err() {
            eprintln!("node {} did not stop within {} s and is killed", self.node, STOP_MAX.as_secs());
            let _ = self.child.kill().await;
        }
    }
}

/// Shields a child from this terminal's signals and variables.
pub fn isolate(command: &mut Command) {
    // Ctrl-C in a terminal signals a whole process group. Only `braid dev` should get it: it stops
    // the nodes gracefully, and a second Ctrl-C must not end them at once.
    command.process_group(0);
    // The nodes' files have the variables' settings, and a key or a CA is for another cluster.
    let is_passed_on = |name: &str| !name.starts_with("BRAID_") || ["BRAID_DUCKDB", "BRAID_LIBJQ"].contains(&name);
    for (name, _) in super::variables().filter(|(name, _)| !is_passed_on(name)) {
        command.env_remove(name);
    }
}
