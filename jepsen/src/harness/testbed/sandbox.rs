//! Runs the harness in its own network, mount and process namespaces.
//!
//! Invariant: a run leaves nothing behind, however it ends. When the sandbox's first process ends, the kernel kills the
//! others and removes their bridges, firewall rules, mounts and loop devices. The sandbox has no route to the outside.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tokio::process::Command;

use super::execute;

/// Tells the process inside the sandbox where its scratch directory is.
const SCRATCH: &str = "JEPSEN_SANDBOX";

/// Whether this is the first process of a sandbox.
pub fn is_inside() -> bool {
    std::process::id() == 1 && std::env::var_os(SCRATCH).is_some()
}

/// Runs this program again with the same arguments, in a sandbox. Returns whether it succeeded. Dropping the future
/// kills the sandbox.
pub async fn run(scratch: &Path) -> Result<bool> {
    let namespaces = ["--net", "--mount", "--pid", "--mount-proc", "--kill-child"];
    let trial = execute(Command::new("unshare").args(namespaces).arg("true")).await;
    trial.context("can't create namespaces; --rootless runs without them")?;
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "unshare"]).args(namespaces);
    command.arg(std::env::current_exe()?).args(std::env::args_os().skip(1)).env(SCRATCH, scratch).kill_on_drop(true);
    Ok(command.status().await.context("can't run setpriv")?.success())
}

/// Prepares the sandbox from inside, and returns the scratch directory.
pub async fn enter() -> Result<PathBuf> {
    ensure!(is_inside(), "this process is not in a sandbox");
    std::fs::create_dir_all("/run/netns")?;
    execute(Command::new("mount").args(["-t", "tmpfs", "tmpfs", "/run/netns"])).await?;
    execute(Command::new("ip").args(["link", "set", "lo", "up"])).await?;
    Ok(std::env::var_os(SCRATCH).context("the sandbox has no scratch directory")?.into())
}
