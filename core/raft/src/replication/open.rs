//! Opens a replica: its log, its initial state and its Raft.
//!
//! This table shows the initial state. `mark`: the record index is known to be complete up to here. `end`: the log's
//! last entry. `trim`: the log's trim point.
//!
//! | available                                           | initial state             | record index         |
//! |-----------------------------------------------------|---------------------------|----------------------|
//! | a checkpoint at or below `mark` and `end`           | the newest of these       | kept up to it        |
//! | none of these, and nothing trimmed                  | empty                     | rebuilt from the log |
//! | none of these, but a checkpoint at `trim`           | that checkpoint           | rebuilt from the log |
//! | none of the above                                   | refused: the state is lost | –                   |
//!
//! From there openraft applies the log again, up to the committed mark.
//!
//! Invariant: the initial state is never ahead of the durable log. Otherwise openraft would purge the log up to that
//! state.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use braid_env::{disk, task};
use braid_log::{
    CheckpointError, CheckpointInfo, Identity, Log, LogId, LogIndex, LogOptions, OpenError as LogOpenError,
};
use braid_probe::{Bug, Mark, planted, reachable, sometimes};
use braid_stream::Level;
use braid_stream::ids::{GroupId, NodeId};
use openraft::{Config, SnapshotPolicy};
use tokio::sync::mpsc;

use super::RaftHandle;
use super::awaited::Awaited;
use super::copy_limit::{Copies, CopyLimit};
use super::group::{GroupReplica, SharedWithRaft};
use super::groups::Remedy;
use super::lease::Answered;
use super::log_store::LogStore;
use super::machine::{Machine, TrimTarget};
use super::network::Network;
use super::promise::{self, Promise};
use super::quarantine::Quarantine;
use super::raft::StoredMembership;
use super::reclaim::Reclaim;
use super::repair::Repairs;
use super::replica::{Replica, State, TooOld};
use super::snapshot::{self, Snapshot};
use super::spare::Spare;
use super::ticks::Ticks;
use crate::clock::NodeClock;
use crate::index::{IndexError, RecordIndex};
use crate::peer::Links;

/// Options for all replicas of a node.
#[derive(Clone)]
pub struct GroupOptions {
    /// The node's data directory; group `g` lives in `groups/<g>`.
    pub data_dir: PathBuf,
    /// Segment size, cache and queue of each log.
    pub log: LogOptions,
    /// How often an idle leader sends a heartbeat.
    pub heartbeat: Duration,
    /// A follower that receives nothing stands for election after a time drawn from this range.
    pub election_timeout: (Duration, Duration),
    /// Whether a leader may answer reads by its lease. If not, a majority has to answer it for each read.
    pub read_lease: bool,
    /// Bytes of records that may be proposed and not yet applied, per group.
    pub inflight_bytes_max: usize,
    /// The longest pause between the entries of a busy group.
    pub batch_delay: Duration,
    /// The longest pause between the requests to the follower that the quorum does not need.
    pub spare_delay: Duration,
    /// See [`Groups::disk_full`].
    ///
    /// [`Groups::disk_full`]: super::Groups::disk_full
    pub disk_full: Arc<AtomicBool>,
    /// See [`Groups::lacks_bucket`](super::Groups::lacks_bucket).
    pub lacks_bucket: Arc<AtomicBool>,
    /// Held by the repair that runs on this node.
    pub repairing: Arc<tokio::sync::Mutex<()>>,
    /// Held while a log is opened. Its last segment is in memory as a whole then, so a start takes the memory of one
    /// segment, and not of one per group.
    pub opening: Arc<tokio::sync::Mutex<()>>,
    /// Whether a replica that is corrupt beyond repair is deleted, and filled again from its peers.
    pub rebuilds: bool,
    /// The bandwidth for copies to new replicas.
    pub copy_limit: Arc<CopyLimit>,
    /// The node's record index.
    pub index: Arc<dyn RecordIndex>,
    /// Streams to the other nodes.
    pub links: Arc<Links>,
    /// How far each log on this node reached in earlier processes: its last entry that was committed and durable.
    pub reached: Arc<BTreeMap<GroupId, LogIndex>>,
    /// The node's clock.
    pub clock: NodeClock,
    /// The highest feature level that this node knows.
    pub level: Level,
}

impl GroupOptions {
    /// The directory that contains the groups' directories.
    pub fn groups_dir(&self) -> PathBuf {
        self.data_dir.join("groups")
    }

    /// The group's own directory.
    pub fn group_dir(&self, group: GroupId) -> PathBuf {
        self.groups_dir().join(group.0.to_string())
    }

    /// The identity that the group's log on this node must have.
    pub fn log_identity(&self, group: GroupId) -> Identity {
        let me = self.links.directory().me();
        Identity { cluster: me.cluster, node: me.node.0, group: group.0 }
    }
}

/// Why a replica could not be opened. Each message names the file or directory.
#[derive(Debug)]
pub enum OpenError {
    /// The log can't be opened: it is damaged, belongs to another node or group, or is unreadable.
    Log(LogOpenError),
    /// The log begins after the entry `trimmed`, and there is no checkpoint at that entry: the state is lost.
    NoCheckpoint { dir: PathBuf, trimmed: LogId },
    /// The log in `dir` ends with the entry `end`, and this node once had it up to `had`: the directory was lost, or
    /// replaced by an older copy.
    Vanished { dir: PathBuf, end: Option<LogIndex>, had: LogIndex },
    /// The replica can't start from what is stored in `dir` and in the index.
    State { dir: PathBuf, cause: Box<dyn Error + Send + Sync> },
    /// A comparison has found that it differs from its peers, and has written `file`.
    Diverged { why: String, file: PathBuf },
    /// openraft did not start, or did not take the first membership.
    Raft(String),
    /// This version can't apply what is in the log.
    Unable(String),
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OpenError::Log(e) => write!(f, "{e}"),
            OpenError::NoCheckpoint { dir, trimmed } => write!(
                f,
                "{}: the log begins after {trimmed}, and there is no checkpoint there; rebuild this replica from its \
                 peers: replace the node by a new one",
                dir.display()
            ),
            OpenError::Vanished { dir, end, had } => {
                let end =
                    end.map_or("is empty".to_owned(), |end| format!("has the Raft group's log up to entry {end}"));
                write!(
                    f,
                    "{} {end}, and this node had it up to entry {had}: bring the newest directory back, or replace the \
                     node by a new one",
                    dir.display()
                )
            }
            OpenError::State { dir, cause } => write!(f, "{}: {cause}", dir.display()),
            OpenError::Diverged { why, file } => {
                write!(f, "{why}; it stays closed while {} exists (see docs/operate/verify.md)", file.display())
            }
            OpenError::Raft(why) => write!(f, "raft: {why}"),
            OpenError::Unable(why) => f.write_str(why),
        }
    }
}

impl Error for OpenError {}

impl OpenError {
    /// For `map_err`: the replica can't start from what is stored in `dir`.
    pub fn at<E: Into<Box<dyn Error + Send + Sync>>>(dir: &Path) -> impl Fn(E) -> OpenError {
        move |cause| OpenError::State { dir: dir.to_path_buf(), cause: cause.into() }
    }
}

impl OpenError {
    /// What helps. The replica may open later without anybody's help if a disk was full or a file could not be read, as
    /// opposed to damaged data.
    pub fn remedy(&self) -> Remedy {
        match self {
            OpenError::Log(LogOpenError::Io { .. } | LogOpenError::Locked { .. }) => Remedy::Reopen,
            OpenError::Log(LogOpenError::UnknownFormat { .. }) => Remedy::NewerVersion,
            OpenError::Log(_) => Remedy::Rebuild,
            OpenError::State { cause, .. } if cause.is::<TooOld>() => Remedy::NewerVersion,
            OpenError::State { .. } | OpenError::Raft(_) => Remedy::Reopen,
            OpenError::NoCheckpoint { .. } | OpenError::Vanished { .. } => Remedy::Rebuild,
            OpenError::Diverged { .. } => Remedy::Inspect,
            OpenError::Unable(_) => Remedy::NewerVersion,
        }
    }
}

/// openraft's settings. Apart from sizes and times, correctness depends on each of them.
fn raft_config(group: GroupId, options: &GroupOptions) -> Result<Config, OpenError> {
    let (min, max) = options.election_timeout;
    Config {
        cluster_name: format!("group-{}", group.0),
        heartbeat_interval: options.heartbeat.as_millis() as u64,
        election_timeout_min: min.as_millis() as u64,
        election_timeout_max: max.as_millis() as u64,
        enable_pre_vote: Some(true),
        // A leader stamps records, so a replica must not stand for election before the clock is settled. `open_group`
        // enables elections after that.
        enable_elect: false,
        // Otherwise a former leader would stand for election at once, in spite of that.
        enable_leader_restore: Some(false),
        // The log is the stream: only a replicated trim may cause a snapshot or a purge.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: 0,
        purge_batch_size: 1,
        install_snapshot_timeout: 120_000,
        // A proposal would wait for the next tick (`ticks.rs`).
        api_batch_linger_ms: Some(0),
        max_payload_entries: 4096,
        backoff: Some("50ms 100ms ...500ms".into()),
        ..Config::default()
    }
    .validate()
    .map_err(|e| OpenError::Raft(e.to_string()))
}

/// Opens group `group`'s replica on this node, creating its directory if there is none. `check_all`: whether to read all
/// of its log, instead of only what is needed.
pub async fn open_group(
    group: GroupId,
    options: &GroupOptions,
    check_all: bool,
) -> Result<Arc<GroupReplica>, OpenError> {
    let dir = options.group_dir(group);
    disk::create_dir_all(&dir).await.map_err(OpenError::at(&dir))?;
    Quarantine::check(&dir).await?;
    let promise = Promise::read(&options.groups_dir(), group).await.map_err(OpenError::at(&dir))?;
    let identity = options.log_identity(group);
    // A log that is read as a whole may take minutes, which the others don't wait for.
    let turn = if check_all { None } else { Some(options.opening.lock().await) };
    let (log, recovered) =
        Log::open(&dir, identity, LogOptions { check_all, ..options.log.clone() }).await.map_err(OpenError::Log)?;
    drop(turn);
    tracing::info!(group = group.0, "log opened: {recovered:?}");
    braid_probe::opened(group.0, log.last_id().map(|id| id.index.0));
    let floor = promise.as_ref().and_then(Promise::floor);
    refuse_vanished(&log, floor.map_or(LogIndex(0), |floor| floor.index), group, &dir, options).await?;
    if let Some(promise) = &promise {
        promise.renew(&log).await.map_err(OpenError::at(&dir))?;
    }

    let start = starting_point(&log, group, &dir, options.index.as_ref()).await?;
    let (state, last, membership, kept) = match start {
        Some((s, kept)) => (s.state, Some(s.last), s.membership, kept),
        None => (State::initial(group), None, StoredMembership::default(), false),
    };
    TooOld::check(state.level(), options.level).map_err(OpenError::at(&dir))?;
    prepare_index(group, &state, kept, options.index.as_ref()).map_err(OpenError::at(&dir))?;

    let applied = last.map_or(LogIndex(0), |id| id.index);
    let replica = Arc::new(Replica::new(group, log.clone(), options.index.clone(), state, applied));
    let trim = TrimTarget::default();
    let (working, idle) = mpsc::channel(1);
    let repairs = Repairs::new(replica.clone(), options, &working);
    let reclaim = Reclaim::new(replica.clone(), options, &working);
    let store = LogStore::new(log.clone(), repairs.clone(), NodeId(identity.node));
    let machine = Machine::new(replica.clone(), store.clone(), last, membership, trim.clone(), options.level, working);
    let answered = Arc::new(Answered::default());
    let copies = Arc::new(Copies::new(options.copy_limit.clone()));
    let spare = Arc::new(Spare::new(options.spare_delay));
    let awaited = Arc::new(Awaited::default());
    let network =
        Network::new(options.links.clone(), group.0, answered.clone(), copies.clone(), spare.clone(), awaited.clone());
    let config = Arc::new(raft_config(group, options)?);
    let raft = RaftHandle::new(NodeId(identity.node), config, network, store, machine);
    let raft = Ticks::new(options.heartbeat, NodeId(identity.node), group).scope(raft).await;
    let raft = raft.map_err(|e| match replica.gave_up() {
        Some(why) => OpenError::Unable(why.to_owned()),
        None => OpenError::Raft(e.to_string()),
    })?;
    if group != GroupId::CATALOG {
        copies.watch(&raft);
        spare.watch(&raft);
    }
    // Enable elections only here, whether the clock is settled already or not. An earlier version checked the clock
    // twice, for the setting above and here. If the clock was settled in between, the replica never stood for election:
    // simulator, seed 82103586183 of 7e145db.
    let (clock, electing) = (options.clock.clone(), raft.clone());
    task::spawn(async move {
        clock.settled().await;
        if let Some(floor) = floor
            && !promise::reaches(&log, floor).await
        {
            return;
        }
        electing.runtime_config().elect(true);
    });
    let shared = SharedWithRaft { trim, answered, awaited, repairs, reclaim, idle };
    Ok(GroupReplica::start(replica, raft, shared, floor, options))
}

/// Refuses a log that lacks what this node once had. Such a replica would vote for a leader that lacks what it had
/// confirmed. An earlier replica's promises cover the entries up to `promised`.
async fn refuse_vanished(
    log: &Log,
    promised: LogIndex,
    group: GroupId,
    dir: &Path,
    options: &GroupOptions,
) -> Result<(), OpenError> {
    let end = log.last_id().map(|id| id.index);
    let is_new = end.is_none() && log.vote().is_none();
    let mut had = options.reached.get(&group).copied();
    if is_new && group != GroupId::CATALOG {
        had = had.max(options.index.mark(group).map_err(OpenError::at(dir))?);
    }
    let Some(had) = had.filter(|had| *had > promised && end < Some(*had)) else { return Ok(()) };
    log.close().await.map_err(OpenError::at(dir))?;
    if is_new {
        disk::remove_dir_all(dir).await.map_err(OpenError::at(dir))?;
    }
    reachable!(Mark::LogVanished);
    Err(OpenError::Vanished { dir: dir.to_path_buf(), end, had })
}

/// The initial state, by the table above. The flag says whether the record index is complete up to that state.
async fn starting_point(
    log: &Log,
    group: GroupId,
    dir: &Path,
    index: &dyn RecordIndex,
) -> Result<Option<(Snapshot, bool)>, OpenError> {
    let mark = match group.0 {
        0 => LogIndex::MAX,
        _ => index.mark(group).map_err(OpenError::at(dir))?.unwrap_or_default(),
    };
    let end = log.last_id().map_or(LogIndex(0), |id| id.index);
    let trimmed = log.purged();
    sometimes!(group.0 != 0 && mark > end, Mark::IndexAheadOfLog);
    let mark = if planted(Bug::IndexMarkIgnored) { LogIndex::MAX } else { mark };
    let mut checkpoints = log.checkpoints();
    let is_usable = |info: &CheckpointInfo| info.last.index <= mark.min(end);
    // The usable ones, newest first; then the one at the trim point.
    checkpoints.sort_by_key(|info| (!is_usable(info), Reverse(info.seq)));
    for info in checkpoints.iter().filter(|info| is_usable(info) || Some(info.last) == trimmed) {
        let (last, bytes) = match log.load_checkpoint(info.seq).await {
            Ok(loaded) => loaded,
            Err(CheckpointError::Damaged { file, why }) => {
                // An older checkpoint also works; more of the log then has to be applied again.
                tracing::error!(group = group.0, "checkpoint {} passed over: {why}", file.display());
                reachable!(Mark::CheckpointPassedOver);
                continue;
            }
            Err(e) => return Err(OpenError::at(dir)(e)),
        };
        reachable!(Mark::StartedFromCheckpoint);
        let start = snapshot::decode(last, &bytes).map_err(OpenError::at(dir))?;
        return Ok(Some((start, info.last.index <= mark)));
    }
    match trimmed {
        None => Ok(None),
        Some(trimmed) => Err(OpenError::NoCheckpoint { dir: dir.to_path_buf(), trimmed }),
    }
}

/// Removes index entries that the log will produce again, possibly with other content.
fn prepare_index(group: GroupId, state: &State, kept: bool, index: &dyn RecordIndex) -> Result<(), IndexError> {
    let State::Data(data) = state else { return Ok(()) };
    if !kept {
        sometimes!(data.applied().is_some(), Mark::IndexRebuilt);
        return index.clear(group);
    }
    index.truncate_shards(group, &Vec::from_iter(data.stored_shards().map(|shard| (shard.id, shard.next))))
}
