//! `braid dev` in a shell's directory.

use std::process::ExitStatus;

use braid_jepsen::cluster::signal;
use rustix::process::Signal;

use super::shell::{Process, Shell, eventually};

pub struct Dev {
    process: Process,
    pub shell: Shell,
}

impl Dev {
    pub fn start(mut shell: Shell) -> Dev {
        let (process, port) = eventually(|| {
            // It needs a block of ports. The kernel gives none of these to other tests, and `braid dev` checks them.
            let port = 24_000 + braid_env::random::below(7_000);
            shell.run("rm -rf braid-data");
            let mut process = shell.spawn(&format!("braid dev --port {port}"), "dev.log");
            let ready = eventually(|| match (process.0.try_wait().unwrap(), shell.read("dev.log")) {
                (Some(_), _) => Ok(false),
                (None, log) if log.contains("Stop: Ctrl-C") => Ok(true),
                (None, log) => Err(log),
            });
            ready.then_some((process, port)).ok_or_else(|| shell.read("dev.log"))
        });
        shell.variables.insert("BRAID_ENDPOINT", format!("127.0.0.1:{port}"));
        Dev { process, shell }
    }

    /// The process id that it printed last for its worker.
    pub fn worker(&self) -> u32 {
        let log = self.shell.read("dev.log");
        let line = log.lines().rfind(|line| line.starts_with("  worker")).unwrap();
        line.rsplit(' ').next().unwrap().parse().unwrap()
    }

    pub fn stop(&mut self) -> ExitStatus {
        if self.process.0.try_wait().unwrap().is_none() {
            signal(self.process.0.id(), Signal::TERM);
        }
        self.process.0.wait().unwrap()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        self.stop();
    }
}

#[test]
fn dev_says_when_the_shell_names_another_cluster() {
    let mut shell = Shell::new();
    shell.variables.insert("BRAID_ENDPOINT", "127.0.0.1:1".into());
    let mut process = shell.spawn("braid dev --throwaway --no-worker --exit-with-stdin", "dev.log");
    shell.until("cat dev.log", &["Braid is ready", "names 127.0.0.1:1, but this cluster is at 127.0.0.1:"]);
    drop(process.0.stdin.take());
    assert!(process.0.wait().unwrap().success(), "{}", shell.read("dev.log"));
}
