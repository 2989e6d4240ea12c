//! The surviving data directories, and each group's log in them.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use braid_env::disk::{self, DirLock};
use braid_log::{Entry, EntryKind, LogId, LogIndex, OpenError, Prefer, ReplicaScan, SalvagedLog};
use braid_node::control::{IDENTITY_FILE, Identity};
use braid_node::replication::{Promise, State, TooOld, Voters, checkpoint_state};
use braid_stream::{Catalog, CatalogCommand, ClusterId, GroupId, Level, NodeId};

use super::{Reach, SalvagedGroup};
use crate::BackupError;
use crate::store::in_file;

/// Directories of one cluster. No node can start on them while this exists.
pub struct Directories(Vec<Directory>);

struct Directory {
    path: PathBuf,
    cluster: ClusterId,
    node: NodeId,
    groups: BTreeSet<GroupId>,
    /// A copy may lack the lock file.
    _lock: Option<DirLock>,
}

impl Directories {
    pub async fn open(paths: &[PathBuf]) -> Result<Directories, BackupError> {
        let mut directories: Vec<Directory> = Vec::new();
        for path in paths {
            let directory = Directory::open(path).await?;
            if let Some(first) = directories.first().filter(|first| first.cluster != directory.cluster) {
                let [one, other] =
                    [first, &directory].map(|each| format!("{} ({})", each.path.display(), each.cluster));
                return Err(BackupError::Refused(format!("{one} and {other} belong to different clusters")));
            }
            directories.push(directory);
        }
        Ok(Directories(directories))
    }

    pub fn cluster(&self) -> Option<ClusterId> {
        self.0.first().map(|directory| directory.cluster)
    }

    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.0.iter().flat_map(|directory| directory.groups.iter().copied())
    }
}

impl Directory {
    async fn open(path: &Path) -> Result<Directory, BackupError> {
        let refused = |why: &str| BackupError::Refused(format!("{}: {why}", path.display()));
        let lock = match disk::lock_shared(path.join("LOCK")).await {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                return Err(refused("a node is running on it: stop it"));
            }
            lock => Some(lock.map_err(in_file(path))?),
        };
        let identity = Identity::read(path).await.map_err(|error| refused(&format!("{IDENTITY_FILE}: {error}")))?;
        let member = identity.and_then(|identity| Some((ClusterId(identity.cluster()?), identity.node)));
        let (cluster, node) = member.ok_or_else(|| refused("not the data directory of a cluster's node"))?;
        let groups = path.join("groups");
        let names = disk::list_dir(&groups).await.map_err(in_file(&groups))?;
        let groups = names.iter().filter_map(|name| name.parse().ok()).map(GroupId).collect();
        Ok(Directory { path: path.into(), cluster, node, groups, _lock: lock })
    }
}

/// One group's log, from all directories.
pub struct Source {
    group: GroupId,
    log: SalvagedLog,
    nodes: BTreeSet<NodeId>,
    intact: BTreeSet<NodeId>,
    /// As of the last entry that was read.
    voters: Option<Voters>,
}

impl Source {
    /// Scans all replicas, and adds their defects to `notes`.
    pub async fn open(
        directories: &Directories,
        group: GroupId,
        prefer: Prefer,
        notes: &mut Vec<String>,
    ) -> Result<Source, BackupError> {
        let (mut replicas, mut nodes, mut intact) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
        for Directory { path, cluster, node, .. } in directories.0.iter().filter(|each| each.groups.contains(&group)) {
            let identity = braid_log::Identity { cluster: cluster.0, node: node.0, group: group.0 };
            let replica = ReplicaScan::read(&path.join(format!("groups/{group}")), identity).await?;
            notes.extend_from_slice(&replica.corruption);
            notes.extend(
                replica
                    .torn_tail
                    .iter()
                    .map(|(file, byte)| format!("{} has a torn tail at byte {byte}", file.display())),
            );
            nodes.insert(*node);
            // A replica that is being rebuilt lacks entries that it has acknowledged.
            let promise = Promise::read(&path.join("groups"), group).await;
            let is_caught_up = promise.is_ok_and(|promise| promise.and_then(|promise| promise.floor()) <= replica.last);
            intact.extend((replica.is_intact() && is_caught_up).then_some(*node));
            replicas.push(replica);
        }
        Ok(Source { group, log: SalvagedLog::assemble(&replicas, prefer).await?, nodes, intact, voters: None })
    }

    /// The state before the first entry, and the last entry in that state. Call it first.
    pub fn start(&mut self) -> Result<(Option<LogId>, State), BackupError> {
        let Some((last, bytes)) = self.log.start.take() else { return Ok((None, State::initial(self.group))) };
        let state = self.decoded(last, checkpoint_state(last, &bytes), State::level)?;
        self.voters = Voters::from_checkpoint(last, &bytes);
        Ok((Some(last), state))
    }

    pub async fn next_entry(&mut self) -> Result<Option<Entry>, BackupError> {
        let entry = self.log.next_entry().await?;
        if let Some(entry) = entry.as_ref().filter(|entry| entry.kind() == EntryKind::Membership) {
            self.voters = Voters::from_entry(entry);
        }
        Ok(entry)
    }

    pub fn is_committed(&self, index: LogIndex) -> bool {
        index < self.log.committed_end
    }

    /// Applies the whole log of group 0.
    pub async fn catalog(&mut self) -> Result<Catalog, BackupError> {
        let (_, State::Catalog(mut catalog)) = self.start()? else { unreachable!("group 0 is the catalog") };
        while let Some(entry) = self.next_entry().await? {
            if entry.kind() == EntryKind::Normal {
                let command =
                    self.decoded(entry.id(), CatalogCommand::decode(entry.payload()), CatalogCommand::level)?;
                // The log also has the commands that the catalog refused.
                let _ = catalog.apply(&command);
            }
        }
        Ok(*catalog)
    }

    /// Refuses a state or a command that a newer version wrote.
    pub fn decoded<T>(
        &self,
        id: LogId,
        result: Result<T, impl Display>,
        level: fn(&T) -> Level,
    ) -> Result<T, BackupError> {
        let refused = |why: &dyn Display| {
            BackupError::Refused(format!(
                "Raft group {}: this version can't apply entry {}: {why}",
                self.group, id.index
            ))
        };
        let value = result.map_err(|error| refused(&error))?;
        TooOld::check(level(&value), Level::NEWEST).map_err(|error| refused(&error))?;
        Ok(value)
    }

    /// Call it after the last entry.
    pub fn summary(self) -> SalvagedGroup {
        let reach = match self.voters {
            _ if self.log.last.is_none() => Reach::Lost,
            _ if self.log.is_cut => Reach::Cut,
            Some(voters) if voters.is_quorum(&self.intact) => Reach::Complete,
            _ => Reach::Unknown,
        };
        SalvagedGroup { nodes: self.nodes, reach }
    }
}

impl From<OpenError> for BackupError {
    fn from(error: OpenError) -> BackupError {
        match error {
            OpenError::Io { path, error } => BackupError::Io { path, error },
            OpenError::Damaged { file, byte, why } => {
                BackupError::Damaged { path: file, why: format!("byte {byte}: {why}") }
            }
            other => BackupError::Refused(other.to_string()),
        }
    }
}
