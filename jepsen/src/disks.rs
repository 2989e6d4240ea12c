//! Real disks and processes in trouble, one kind after the other, on one node, on two and on all three, under load.
//!
//! Each node's data directory is a file system in memory (tmpfs) of its own, so that a full disk is really full. strace
//! changes what a node's system calls return, and control groups limit memory. All of this needs Linux and root; without
//! them, the run says so and fails.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use braid_client::{Client, ProducerOptions, PutRecord, StreamSettings};
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};

use crate::cluster::{BOUND, Cluster, NODES, signal};
use crate::history::{Seen, Write as Written};
use crate::load::{Load, longest_silence, read_all, violations};

const STREAM: &str = "sensors";
const WRITERS: usize = 24;
const PACE: Duration = Duration::from_millis(50);

/// How long each trouble lasts.
const LASTS: Duration = Duration::from_secs(15);

/// Two groups with short segments, so that each log needs new space during each trouble.
const SETTINGS: &str = "data_groups = 2\nsegment_bytes = \"32MiB\"\ndisk_reserve_bytes = \"128MiB\"\nthrottle = false";

/// Size of a node's disk, as tmpfs takes it.
const DISK: &str = "size=3g";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Full,
    FsyncFails,
    FsyncTakesSeconds,
    Stopped,
    NoDescriptors,
    NoMemory,
}

impl Kind {
    const ALL: [Kind; 6] =
        [Kind::Full, Kind::FsyncFails, Kind::FsyncTakesSeconds, Kind::Stopped, Kind::NoDescriptors, Kind::NoMemory];

    fn name(self) -> &'static str {
        match self {
            Kind::Full => "disk full",
            Kind::FsyncFails => "one in ten fsyncs fails",
            Kind::FsyncTakesSeconds => "each fsync takes 10 s",
            Kind::Stopped => "process stopped (SIGSTOP)",
            Kind::NoDescriptors => "no file descriptor left",
            Kind::NoMemory => "no memory left",
        }
    }

    /// What strace injects into the node's calls.
    fn injection(self) -> Option<&'static str> {
        match self {
            Kind::FsyncFails => Some("inject=fdatasync:error=EIO:when=10+10"),
            Kind::FsyncTakesSeconds => Some("inject=fdatasync:delay_enter=10000000"),
            Kind::Full | Kind::Stopped | Kind::NoDescriptors | Kind::NoMemory => None,
        }
    }
}

/// What one trouble did.
#[derive(Debug)]
pub struct Trouble {
    /// Its kind.
    pub name: &'static str,
    /// How many nodes had it.
    pub nodes: usize,
    /// What shows that it really happened.
    pub effect: String,
    /// The longest time without an acknowledgement from some shard, until all was well again.
    pub silence: Duration,
    /// From the end of the trouble until every replica ran and every node was ready.
    pub back: Duration,
}

/// The results.
#[derive(Debug)]
pub struct Report {
    /// One row for each kind and number of nodes.
    pub troubles: Vec<Trouble>,
    /// How many records were acknowledged.
    pub acked: usize,
    /// Every violation; empty if there is none.
    pub violations: Vec<String>,
}

/// A file system in memory, until it is dropped.
struct Disk(PathBuf);

impl Disk {
    fn mount(at: PathBuf) -> io::Result<Disk> {
        std::fs::create_dir(&at)?;
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", DISK, "tmpfs"]).arg(&at).output()?;
        if !mounted.status.success() {
            let why = String::from_utf8_lossy(&mounted.stderr).into_owned();
            return Err(io::Error::other(format!("this run needs root, to mount file systems: {why}")));
        }
        Ok(Disk(at))
    }

    fn filler(&self) -> PathBuf {
        self.0.join("filler")
    }

    /// Writes a file until there is no space left.
    fn fill(&self) -> io::Result<()> {
        let mut filler = File::create(self.filler())?;
        let zeroes = vec![0; 1 << 20];
        for size in [1 << 20, 4 << 10, 1] {
            while filler.write_all(&zeroes[..size]).is_ok() {}
        }
        Ok(())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// Starts three nodes of `binary`, and brings every trouble over them whose name contains `only`.
///
/// # Errors
/// This machine can't make the troubles.
pub async fn run(binary: &Path, only: &str) -> io::Result<Report> {
    let names = Kind::ALL.map(Kind::name);
    if !names.iter().any(|name| name.contains(only)) {
        return Err(io::Error::other(format!("--only {only:?} matches none of the faults {names:?}")));
    }
    Command::new("strace")
        .arg("-V")
        .stdout(Stdio::null())
        .status()
        .map_err(|e| io::Error::other(format!("this run needs strace: {e}")))?;
    let dir = tempfile::tempdir()?;
    // Dropped after the cluster, which uses them.
    let disks: Vec<Disk> =
        (1..=NODES).map(|id| Disk::mount(dir.path().join(format!("disk-{id}")))).collect::<io::Result<_>>()?;
    let data_dirs = disks.iter().map(|disk| disk.0.join("data")).collect();
    let mut cluster = Cluster::start_in(binary, SETTINGS, tempfile::tempdir()?, data_dirs).await;
    let client = cluster.client().await;
    client.create_and_wait_active(STREAM, 4, StreamSettings::default()).await.expect("a stream");

    let (mut troubles, mut writes) = (Vec::new(), Vec::new());
    for kind in Kind::ALL.into_iter().filter(|it| it.name().contains(only)) {
        for nodes in 1..=NODES {
            let load = Load::start(&client, STREAM, &format!("{kind:?}-{nodes}"), WRITERS, PACE).await;
            tokio::time::sleep(Duration::from_secs(2)).await;
            let began = Instant::now();
            let effect = bring(kind, &mut cluster, &disks[..nodes], &client).await?;
            let over = Instant::now();
            all_well(&mut cluster, &client).await;
            let back = over.elapsed();
            tokio::time::sleep(Duration::from_secs(2)).await;
            let written = load.stop().await;
            let silence = longest_silence(&written, began, Instant::now());
            let row = Trouble { name: kind.name(), nodes, effect, silence, back };
            eprintln!("{row:?}");
            troubles.push(row);
            writes.extend(written);
        }
    }
    let reads = read_all(&client, STREAM).await;
    let acked = writes.iter().filter(|it: &&Written| matches!(it.seen, Seen::Acked { .. })).count();
    Ok(Report { troubles, acked, violations: violations(&writes, &reads) })
}

/// Brings one trouble over the first nodes and ends it again. Returns what shows that it happened.
async fn bring(kind: Kind, cluster: &mut Cluster, disks: &[Disk], client: &Client) -> io::Result<String> {
    let nodes = 0..disks.len();
    match kind {
        Kind::Full => {
            for disk in disks {
                disk.fill()?;
            }
            let bulk = tokio::spawn(bulk(client.clone()));
            let warnings = watch(cluster, client, LASTS).await;
            for disk in disks {
                std::fs::remove_file(disk.filler())?;
            }
            bulk.abort();
            Ok(format!("{warnings} warnings"))
        }
        Kind::FsyncFails | Kind::FsyncTakesSeconds => {
            let inject = kind.injection().expect("made by strace");
            let logs = tempfile::tempdir()?;
            let tracers: Vec<(Child, PathBuf)> = nodes
                .map(|i| {
                    let log = logs.path().join(i.to_string());
                    let process = cluster.process(i).to_string();
                    let args = ["-f", "-e", "trace=fdatasync", "-e", inject, "-p", &process, "-o"];
                    let quiet = || Stdio::null();
                    let tracer = Command::new("strace").args(args).arg(&log).stdout(quiet()).stderr(quiet()).spawn()?;
                    Ok((tracer, log))
                })
                .collect::<io::Result<_>>()?;
            watch(cluster, client, LASTS).await;
            let mut injected = 0;
            for (mut tracer, log) in tracers {
                // Lets go of the node.
                signal(tracer.id(), Signal::INT);
                tracer.wait()?;
                let text = std::fs::read_to_string(log)?;
                injected += text.matches("(INJECTED)").count() + text.matches("(DELAYED)").count();
            }
            Ok(format!("{injected} calls changed"))
        }
        Kind::Stopped => {
            for i in nodes.clone() {
                cluster.pause(i, true);
            }
            tokio::time::sleep(LASTS).await;
            let stopped = nodes.clone().filter(|i| is_stopped(cluster.process(*i))).count();
            for i in nodes {
                cluster.pause(i, false);
            }
            Ok(format!("{stopped} processes in state T"))
        }
        Kind::NoDescriptors => without_descriptors(cluster, client, nodes).await,
        Kind::NoMemory => {
            let groups: Vec<MemoryGroup> =
                nodes.map(|i| MemoryGroup::around(cluster.process(i))).collect::<io::Result<_>>()?;
            let bulk = tokio::spawn(bulk(client.clone()));
            watch(cluster, client, LASTS).await;
            bulk.abort();
            let killed: io::Result<u64> = groups.iter().map(MemoryGroup::killed).sum();
            Ok(format!("{} processes killed by the kernel", killed?))
        }
    }
}

/// Lets some nodes open no file and accept no connection for a while.
async fn without_descriptors(cluster: &mut Cluster, client: &Client, nodes: Range<usize>) -> io::Result<String> {
    let refused = |cluster: &Cluster| nodes.clone().map(|i| cluster.logged(i, "Too many open files")).sum::<usize>();
    let before = refused(cluster);
    let limits: Vec<(u32, Rlimit)> = nodes
        .clone()
        .map(|i| Ok((cluster.process(i), no_descriptors(cluster.process(i))?)))
        .collect::<io::Result<_>>()?;
    let bulk = tokio::spawn(bulk(client.clone()));
    watch(cluster, client, LASTS).await;
    bulk.abort();
    let effect = format!("{} errors in the logs", refused(cluster) - before);
    for (process, limit) in limits {
        // A node that has ended meanwhile runs again, with its old limit.
        let _ = limit_descriptors(process, limit);
    }
    Ok(effect)
}

/// Lets a process open no more files than it has open. Returns its old limit.
fn no_descriptors(process: u32) -> io::Result<Rlimit> {
    let open = std::fs::read_dir(format!("/proc/{process}/fd"))?.count() as u64;
    limit_descriptors(process, Rlimit { current: Some(open), maximum: None })
}

/// Returns the limit before. The hard limit stays.
fn limit_descriptors(process: u32, limit: Rlimit) -> io::Result<Rlimit> {
    let id = i32::try_from(process).ok().and_then(Pid::from_raw);
    let hard = rustix::process::getrlimit(Resource::Nofile).maximum;
    Ok(prlimit(id, Resource::Nofile, Rlimit { maximum: hard, ..limit })?)
}

/// A control group that lets a process have little more memory than it has. The kernel kills a process that needs more. Removed when
/// it is dropped: by then, its process must have ended, or move out.
struct MemoryGroup {
    dir: PathBuf,
    process: u32,
}

impl MemoryGroup {
    /// What a process may use besides what it has already.
    const BYTES: u64 = 48 << 20;

    fn around(process: u32) -> io::Result<MemoryGroup> {
        let root = Path::new("/sys/fs/cgroup");
        // Version 1 has a hierarchy of its own for memory.
        let (root, limit) = match root.join("memory").is_dir() {
            true => (root.join("memory"), "memory.limit_in_bytes"),
            false => (root.to_path_buf(), "memory.max"),
        };
        let dir = root.join(format!("braid-{process}"));
        std::fs::create_dir(&dir)?;
        let group = MemoryGroup { dir, process };
        std::fs::write(group.dir.join(limit), MemoryGroup::BYTES.to_string())?;
        std::fs::write(group.dir.join("cgroup.procs"), process.to_string())?;
        Ok(group)
    }

    /// How many processes the kernel has killed in it.
    fn killed(&self) -> io::Result<u64> {
        let files = ["memory.events", "memory.oom_control"].map(|it| self.dir.join(it));
        let text = std::fs::read_to_string(files.iter().find(|it| it.exists()).unwrap_or(&files[0]))?;
        let count = text.lines().find_map(|line| line.strip_prefix("oom_kill ")).and_then(|it| it.trim().parse().ok());
        count.ok_or_else(|| io::Error::other(format!("{} does not count killed processes", self.dir.display())))
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        let parent = self.dir.parent().expect("below the root").join("cgroup.procs");
        // Fails if the process has ended.
        let _ = std::fs::write(parent, self.process.to_string());
        let _ = std::fs::remove_dir(&self.dir);
    }
}

fn is_stopped(process: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    status.lines().any(|line| line.starts_with("State:") && line.contains("T (stopped)"))
}

/// Writes large records to a stream of its own, so that the logs need new space; deletes the stream that the last call
/// left.
async fn bulk(client: Client) {
    const BULK: &str = "bulk";
    let _ = client.delete_stream(BULK).await;
    while client.create_and_wait_active(BULK, 4, StreamSettings::default()).await.is_err() {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let Ok(producer) = client.producer(BULK, ProducerOptions::default()).await else { return };
    for nth in 0u64.. {
        let _ = producer.put(PutRecord::new(format!("{nth}"), vec![7; 256 << 10])).await; // the disk may be full
    }
}

/// Restarts nodes whose processes end, as a service manager does. Returns how many warnings there were at most.
async fn watch(cluster: &mut Cluster, client: &Client, lasts: Duration) -> usize {
    let (start, mut most) = (Instant::now(), 0);
    while start.elapsed() < lasts {
        for i in 0..NODES {
            if cluster.start_if_ended(i) {
                eprintln!("node {} ended by itself and is started again", i + 1);
            }
        }
        most = most.max(warnings(cluster, client).await.len());
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    most
}

/// What the nodes say is wrong with their replicas and disks. A node that does not answer counts as one.
async fn warnings(cluster: &Cluster, client: &Client) -> Vec<String> {
    let mut all = Vec::new();
    for address in cluster.endpoints() {
        match client.node_status(&address).await {
            Ok(status) if status.ready => {
                all.extend(status.warnings.into_iter().filter(|it| it.contains("here:") || it.contains("MiB left")));
            }
            Ok(_) => all.push(format!("{address} is not ready")),
            Err(e) => all.push(e.to_string()),
        }
    }
    all
}

async fn all_well(cluster: &mut Cluster, client: &Client) {
    let start = Instant::now();
    loop {
        for i in 0..NODES {
            cluster.start_if_ended(i);
        }
        let left = warnings(cluster, client).await;
        if left.is_empty() {
            return;
        }
        assert!(start.elapsed() < BOUND, "not well after {} s: {left:?}\n{}", BOUND.as_secs(), cluster.last_words(0));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
