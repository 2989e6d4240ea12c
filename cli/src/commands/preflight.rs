//! What a node needs from its machine and its cluster. Every start checks the machine; `braid node --check` also checks the
//! ports, the certificates and the keys and, with `--online`, asks the cluster and the object store.
//!
//! Invariant: nothing is changed, so an operator may run the check as root, and while the node runs.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use braid_env::{disk, net};
use braid_node::config::{NodeConfig, memory_summary};
use braid_node::control::{IDENTITY_FILE, Identity, inquire};
use braid_node::tier::ObjectStore;
use braid_node::{Node, StartError};
use braid_stream::ClusterId;
use rustix::fs::{Access, access};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;

use crate::exit::{Exit, Failure};
use crate::output::{Format, print_json, print_stderr};
use crate::units::size::bytes_text;

/// With fewer files and connections, a node can't even open its logs and serve some clients.
const FILES_MIN: u64 = 1_024;

/// Enough for some thousand connections. The systemd unit sets four times as much.
const FILES_GOOD: u64 = 16_384;

/// The nodes report a clock that is further off, too.
const CLOCK_OFF: Duration = Duration::from_secs(5);

/// What was found.
#[derive(Default)]
pub struct Findings {
    /// Why the node must not start.
    wrong: Vec<String>,
    /// Whether one of these reasons stays until somebody has looked: the data directory is not this node's, or damaged.
    is_unfit: bool,
    /// What an operator should change.
    warnings: Vec<String>,
    /// What is as it should be.
    notes: Vec<String>,
}

impl Findings {
    /// Writes everything to the log of a node that starts.
    pub fn log(&self) {
        self.notes.iter().for_each(|it| tracing::info!("{it}"));
        self.warnings.iter().for_each(|it| tracing::warn!("{it}"));
    }

    /// Adds a reason that no restart removes.
    fn unfit(&mut self, why: String) {
        self.wrong.push(why);
        self.is_unfit = true;
    }

    /// Fails if the node must not start.
    pub fn refuse(&self) -> Result<(), Failure> {
        let exit = if self.is_unfit { Exit::Unfit } else { Exit::Failed };
        if self.wrong.is_empty() { Ok(()) } else { Err(Failure::new(exit, self.wrong.join("\n"))) }
    }
}

/// Checks the data directory and the process's limits. Raises the limit of open files as far as this process may.
pub async fn machine(config: &NodeConfig) -> (Findings, Option<Identity>) {
    let mut findings = Findings::default();
    files(&mut findings);
    findings.warnings.extend(config.deprecations());
    // Not a reason to stay down: writes don't need it.
    let missing = config.object_store_config().and_then(|store| store.directory()).filter(|dir| !dir.is_dir());
    findings.warnings.extend(missing.map(|dir| format!("object_store: there is no directory {}", dir.display())));
    let identity = data_dir(config, &mut findings).await;
    (findings, identity)
}

/// `braid node --check`.
pub async fn check(config: &NodeConfig, online: bool, format: Format) -> Result<(), Failure> {
    let (mut findings, identity) = machine(config).await;
    ports(config, &mut findings).await;
    let is_reported = |error: &StartError| matches!(error, StartError::DataDir { .. }) && !config.data_dir.is_dir();
    findings.wrong.extend(Node::check_files(config).await.iter().filter(|e| !is_reported(e)).map(ToString::to_string));
    let mut silent = false;
    if online {
        silent = !cluster(config, identity.as_ref(), &mut findings).await;
        object_store(config, identity.as_ref(), &mut findings).await;
    } else if let Some(url) = &config.object_store {
        findings.notes.push(format!("object store: {url}; --online contacts it"));
    }
    findings.notes.push(format!("memory for requests, answers and logs: {}", memory_summary(config)));
    if format == Format::Json {
        print_json(&json!({
            "valid": findings.wrong.is_empty(),
            "node": config.node_id,
            "zone": config.zone.as_str(),
            "problems": findings.wrong,
            "warnings": findings.warnings,
            "notes": findings.notes,
        }))?;
    } else {
        if findings.wrong.is_empty() {
            eprintln!("The configuration is valid: node {} in zone {}.", config.node_id, config.zone.as_str());
        }
        findings.notes.iter().for_each(|it| print_stderr(&format!("  {it}")));
        findings.warnings.iter().for_each(|it| print_stderr(&format!("warning: {it}")));
    }
    findings.refuse()?;
    if silent {
        let why = "no initial member answers, so it is not known whether this node may take part";
        return Err(Failure::new(Exit::Unreachable, why));
    }
    Ok(())
}

async fn object_store(config: &NodeConfig, identity: Option<&Identity>, findings: &mut Findings) {
    let Some(settings) = config.object_store_config() else { return };
    // `Node::check_files` has reported invalid settings.
    let Ok(store) = ObjectStore::open(&settings).await else { return };
    let (cluster, url) = (identity.and_then(Identity::cluster), settings.url);
    match store.has_marker(ClusterId(cluster.unwrap_or_default())).await {
        Ok(false) if cluster.is_some() => findings
            .warnings
            .push(format!("{url} lacks this cluster's marker; if tiered storage is on, it is the wrong object store")),
        Ok(_) => findings.notes.push(format!("object store: {url} can be read; writes were not tried")),
        Err(error) => findings.wrong.push(error.to_string()),
    }
}

/// This process's limit of open files, after it was raised as far as possible. `None` if there is none.
fn raise_files() -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = current != maximum && setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).is_ok();
    if raised { maximum } else { current }
}

fn files(findings: &mut Findings) {
    let Some(most) = raise_files() else { return };
    let what = format!(
        "this process may open {most} files and connections; raise that to 65536 (systemd: LimitNOFILE=65536, docker: \
         --ulimit nofile=65536, a shell: ulimit -n 65536)"
    );
    if most < FILES_MIN {
        findings.wrong.push(format!("{what}. A node needs at least {FILES_MIN}"));
    } else if most < FILES_GOOD {
        findings.warnings.push(what);
    } else {
        findings.notes.push(format!("files and connections: {most}"));
    }
}

/// Checks the data directory, and returns the identity that it holds.
async fn data_dir(config: &NodeConfig, findings: &mut Findings) -> Option<Identity> {
    let dir = &config.data_dir;
    let shown = format!("data_dir {}", dir.display());
    match std::fs::metadata(dir) {
        Ok(it) if it.is_dir() => {}
        Ok(_) => {
            findings.wrong.push(format!("{shown}: it is not a directory"));
            return None;
        }
        // A node that made it itself would fill the wrong disk whenever the right one is not mounted.
        Err(e) if e.kind() == ErrorKind::NotFound => {
            findings.wrong.push(format!(
                "{shown}: there is no such directory. If it is on a disk of its own, mount that disk. For a new node, make \
                 the directory: mkdir -p {}",
                dir.display()
            ));
            return None;
        }
        Err(e) => {
            findings.wrong.push(format!("{shown}: {e}"));
            return None;
        }
    }
    if let Err(e) = access(dir, Access::WRITE_OK | Access::EXEC_OK) {
        findings.wrong.push(format!("{shown}: this user can't write there: {e}"));
    }
    let identity = match Identity::read(dir).await {
        Ok(identity) => identity,
        Err(e) => {
            findings.unfit(format!("{}: {e}", dir.join(IDENTITY_FILE).display()));
            return None;
        }
    };
    let cluster = identity.as_ref().and_then(Identity::cluster);
    if let Some(Err(e)) = identity.as_ref().map(|it| it.check(config.node_id, config.zone.as_str())) {
        findings.unfit(format!("{}: {e}", dir.join(IDENTITY_FILE).display()));
    }
    if cluster.is_none() {
        findings.wrong.extend(config.unknown_zone());
    }
    let whose = match cluster {
        Some(id) => format!("it belongs to this node, in cluster {:032x}", u128::from_be_bytes(id)),
        None => "no cluster has used it, so this is a new node".to_string(),
    };
    findings.notes.push(format!("{shown}: {whose}"));
    if let Ok(space) = disk::space(dir).await {
        let (free, mounted) = (bytes_text(space.free), mount_point(dir));
        findings.notes.push(format!("{free} are free on the file system that is mounted at {}", mounted.display()));
        if space.free < config.disk_reserve_bytes {
            let reserve = bytes_text(config.disk_reserve_bytes);
            findings
                .warnings
                .push(format!("{shown}: {free} are free. With less than {reserve}, the node accepts no records"));
        }
    }
    identity
}

/// The directory where the file system of `dir` is mounted.
fn mount_point(dir: &Path) -> PathBuf {
    let device = |path: &Path| std::fs::metadata(path).map(|it| it.dev()).ok();
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_path_buf());
    let (mut top, here) = (dir.clone(), device(&dir));
    while let Some(parent) = top.parent().filter(|parent| device(parent) == here) {
        top = parent.to_path_buf();
    }
    top
}

/// Whether each port is free. A node that runs with this data directory has them.
async fn ports(config: &NodeConfig, findings: &mut Findings) {
    let lock = config.data_dir.join("LOCK");
    // If there is no such file, no node has run here. Don't make one: it would belong to the user that runs the check.
    if lock.exists() && disk::lock_exclusive(&lock).await.is_err_and(|e| e.kind() == ErrorKind::WouldBlock) {
        findings.notes.push("ports: not checked, because the node runs".into());
        return;
    }
    for (name, address) in config.ports() {
        match net::listen(address).await {
            Ok(_) => findings.notes.push(format!("{name} {address}: free")),
            Err(e) => findings.wrong.push(format!("{name} {address}: {e}")),
        }
    }
}

/// Asks the founding nodes. Returns false if none of them answers.
async fn cluster(config: &NodeConfig, identity: Option<&Identity>, findings: &mut Findings) -> bool {
    if config.cluster.iter().all(|it| it.id == config.node_id) {
        findings.notes.push("cluster: this node is the only initial member".into());
        return true;
    }
    let found = inquire(config, identity).await;
    let silent = found.silent.iter().map(|(node, why)| format!("node {node} does not answer at {why}"));
    findings.warnings.extend(silent.chain(found.warnings));
    if found.refusals.is_empty() && !found.answered.is_empty() {
        let answered = found.answered.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        findings.notes.push(format!("cluster: no objections from the initial members that answer: {answered}"));
    }
    if config.cluster_key.is_some() {
        findings
            .notes
            .push("cluster_key: not compared with the cluster's; after the start, `braid doctor` does that".into());
    }
    findings.wrong.extend(found.refusals);
    for (node, off, ahead) in found.clocks.into_iter().filter(|(_, off, _)| *off > CLOCK_OFF) {
        let side = if ahead { "ahead of" } else { "behind" };
        findings.warnings.push(format!(
            "this machine's clock is {} s {side} that of node {node}: turn on time synchronization on the one that is wrong",
            off.as_secs()
        ));
    }
    !found.answered.is_empty()
}
