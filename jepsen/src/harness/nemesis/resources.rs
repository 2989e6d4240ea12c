//! Takes file descriptors or memory away from running nodes.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use tokio::net::TcpStream;

use super::Turn;
use super::process::{kill_together, start};
use crate::harness::history::Effect;

pub(super) async fn exhaust_descriptors(turn: &mut Turn<'_>) -> Result<Effect> {
    let testbed = turn.testbed;
    let mut starved = Vec::new();
    for node in turn.victims().into_iter().map(|id| testbed.node(id)) {
        let errors = node.logged("Too many open files")?.len();
        let process = Pid::from_raw(node.process() as i32).context("the node never ran")?;
        let none = Rlimit { current: Some(0), ..getrlimit(Resource::Nofile) };
        let limit = prlimit(Some(process), Resource::Nofile, none)?;
        // The workloads may need no new connection or file in this time.
        let waiting_client = TcpStream::connect(&node.address).await;
        starved.push((node, errors, process, limit, waiting_client));
    }
    turn.hold().await;
    let mut count = 0;
    for (node, errors, process, limit, _) in starved {
        // A process that has ended meanwhile has a successor with the usual limit.
        let _ = prlimit(Some(process), Resource::Nofile, limit);
        count += (node.logged("Too many open files")?.len() - errors) as u64;
    }
    Ok(Effect { count, unit: "errors in the log".into() })
}

pub(super) async fn exhaust_memory(turn: &mut Turn<'_>) -> Result<Effect> {
    let (testbed, victims) = (turn.testbed, turn.victims());
    let expect_kills = |on| victims.iter().for_each(|&id| testbed.node(id).expect_exits(on));
    expect_kills(true);
    let groups =
        victims.iter().map(|&id| MemoryGroup::around(testbed.node(id).process())).collect::<Result<Vec<_>>>()?;
    turn.hold().await;
    let count = groups.iter().map(MemoryGroup::kills).sum::<Result<u64>>()?;
    // Only an empty control group can be removed.
    kill_together(testbed, &victims).await;
    expect_kills(false);
    start(testbed, &victims).await;
    Ok(Effect { count, unit: "processes killed by the kernel".into() })
}

/// A control group that lets a process allocate almost nothing more.
struct MemoryGroup(PathBuf);

impl MemoryGroup {
    const BYTES: u64 = 512 << 10;

    fn around(process: u32) -> Result<MemoryGroup> {
        let root = Path::new("/sys/fs/cgroup");
        // Version 1 has a separate hierarchy for memory.
        let (root, limit) = if root.join("memory").is_dir() {
            (root.join("memory"), "memory.limit_in_bytes")
        } else {
            (root.into(), "memory.max")
        };
        let group = MemoryGroup(tempfile::Builder::new().prefix("braid-jepsen-").tempdir_in(root)?.keep());
        std::fs::write(group.0.join(limit), MemoryGroup::BYTES.to_string()).context("can't limit a control group")?;
        std::fs::write(group.0.join("cgroup.procs"), process.to_string())?;
        Ok(group)
    }

    fn kills(&self) -> Result<u64> {
        let read = |name| std::fs::read_to_string(self.0.join(name));
        let events = read("memory.events").or_else(|_| read("memory.oom_control"))?;
        Ok(events
            .lines()
            .find_map(|line| line.strip_prefix("oom_kill "))
            .context("the kernel counts no kills")?
            .parse()?)
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir(&self.0);
    }
}
