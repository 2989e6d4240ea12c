//! Makes a node's data directory from a backup.
//!
//! ```text
//!  Restore::begin ─▶ roll_over ─▶ each group of this node: group ─▶ append … ─▶ finish ─▶ Restore::finish ─▶ start the node
//! ```
//! Every node restores itself, from the same backup and under the same new cluster id. So all of them make the same
//! catalog and the same logs, without talking to each other.
//!
//! Invariant: the identity is written last. A directory that was not restored to its end has none, and no node starts
//! on it.
//!
//! Not here: the backup's files (`braid-backup`).

use std::collections::BTreeMap;
use std::io;

use braid_env::disk::{self, DirLock};
use braid_env::{random, time};
use braid_log::{Entry, Identity as LogIdentity, LogId, LogIndex, LogOptions, Term};
use braid_stream::catalog::{Addresses, CatalogError, NewCluster, Node, RolloverError, StorageChange, longer_ms};
use braid_stream::command::GroupCommand;
use braid_stream::group::Group;
use braid_stream::ids::{ClusterId, GroupId, Incarnation, NodeId, Zone};
use braid_stream::limits::HOUR_MS;
use braid_stream::tier::TierCommand;
use braid_stream::{Catalog, CatalogCommand};

use crate::config::NodeConfig;
use crate::control::{IDENTITY_FILE, Identity, Member, catalog_voters};
use crate::replication::{RestoredLog, State, TooOld};

/// Why a node can't be restored.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// `data_dir` is used by a running node, or has a node's data.
    #[error(
        "{0} is not empty: a node is restored into a new directory. Nothing was changed; if the directory is \
         from a restore that was interrupted, delete it"
    )]
    NotEmpty(String),
    /// The configuration does not list this node as one that makes the cluster.
    #[error(
        "node {0} is not in its configuration's [[cluster]] list: only the nodes in this list are restored; \
         others join later"
    )]
    NotAFounder(NodeId),
    /// The catalog can't be placed on these nodes.
    #[error("the backup does not fit the nodes in [[cluster]]: {0}")]
    Catalog(CatalogError),
    /// This version can't serve what is in the backup.
    #[error("{0}")]
    TooOld(TooOld),
    /// The time in the new cluster's id is far in the future.
    #[error(
        "cluster id {0} was not printed by a restore, or a clock is wrong by more than a day: restore the first \
         node without an id, and use the one that it prints"
    )]
    ClusterId(ClusterId),
    #[error("{0}")]
    Rollover(RolloverError),
    #[error("{0}")]
    Io(io::Error),
}

impl From<io::Error> for RestoreError {
    fn from(error: io::Error) -> RestoreError {
        RestoreError::Io(error)
    }
}

/// The id of a cluster that is to be made from a backup. It contains the current time, so that all nodes of the cluster
/// are restored as of the same moment.
pub fn new_cluster_id() -> ClusterId {
    let mut id = [0; 16];
    random::fill(&mut id);
    id[..6].copy_from_slice(&time::wall_ms().to_be_bytes()[2..]);
    ClusterId(id)
}

/// The time at which [`new_cluster_id`] made this id, in milliseconds since the Unix epoch.
fn drawn_ms(cluster: ClusterId) -> u64 {
    cluster.0[..6].iter().fold(0, |ms, byte| ms << 8 | u64::from(*byte))
}

/// A node that is being restored.
pub struct Restore {
    config: NodeConfig,
    cluster: ClusterId,
    founders: Vec<Member>,
    catalog: Catalog,
    late_ms: u64,
    taken_ms: u64,
    /// The commands that roll each group's shards over.
    rollover: BTreeMap<GroupId, Vec<GroupCommand>>,
    _lock: DirLock,
}

/// A group of that node.
pub struct RestoredGroup {
    log: RestoredLog,
    /// What follows the backup's entries.
    commands: Vec<GroupCommand>,
}

impl Restore {
    /// Begins to restore the node that `config` describes, as a member of the new cluster `cluster`. `catalog` and
    /// `taken_ms` are those of the backup.
    pub async fn begin(
        config: NodeConfig,
        cluster: ClusterId,
        catalog: Catalog,
        taken_ms: u64,
    ) -> Result<Restore, RestoreError> {
        if !config.cluster.iter().any(|it| it.id == config.node_id) {
            return Err(RestoreError::NotAFounder(config.node_id));
        }
        TooOld::check(catalog.level(), config.level).map_err(RestoreError::TooOld)?;
        // That time becomes a part of new sequence numbers.
        if drawn_ms(cluster) > time::wall_ms() + 24 * HOUR_MS {
            return Err(RestoreError::ClusterId(cluster));
        }
        let founders = founders(&config, cluster);
        let late_ms = drawn_ms(cluster).saturating_sub(taken_ms);
        let nodes = config.cluster.iter().zip(&founders).map(|(node, it)| (it.node, registered(&node.zone, it)));
        let at_ms = drawn_ms(cluster);
        let new = NewCluster { id: cluster, nodes: nodes.collect(), replicas: config.replicas(), at_ms, late_ms };
        let catalog = catalog.restored(new).map_err(RestoreError::Catalog)?;
        let dir = &config.data_dir;
        disk::create_dir_all(dir).await?;
        let used = || RestoreError::NotEmpty(dir.display().to_string());
        // A new ext4 file system has this directory.
        if disk::list_dir(dir).await?.iter().any(|name| name != "lost+found") {
            return Err(used());
        }
        let lock = disk::lock_exclusive(dir.join("LOCK")).await.map_err(|_| used())?;
        Ok(Restore { config, cluster, founders, catalog, late_ms, taken_ms, rollover: BTreeMap::new(), _lock: lock })
    }

    /// Continues every open shard in a new one, so that no offset is given out twice. `groups`: all data groups at the backup's
    /// end. Call it before [`Restore::group`].
    pub fn roll_over(&mut self, mut groups: BTreeMap<GroupId, Group>) -> Result<(), RestoreError> {
        self.rollover = self
            .catalog
            .roll_over(&mut groups, self.taken_ms, drawn_ms(self.cluster))
            .map_err(RestoreError::Rollover)?;
        // A backup has only the evicted objects.
        for (id, group) in groups {
            let reverts = group.tier().streams.keys().map(|stream| GroupCommand::Tier(TierCommand::Revert(*stream)));
            self.rollover.entry(id).or_default().extend(reverts);
        }
        Ok(())
    }

    /// For a backup with objects. The nodes then accept only the object store that has the new cluster's marker.
    pub fn enable_tiering(&mut self) -> Result<(), RestoreError> {
        self.catalog
            .apply(&CatalogCommand::ChangeStorage(StorageChange::EnableTiering))
            .map(drop)
            .map_err(RestoreError::Catalog)
    }

    /// The data groups that have a replica on this node.
    pub fn groups(&self) -> Vec<GroupId> {
        let here = self.catalog.groups().iter().filter(|(_, nodes)| nodes.contains(&self.config.node_id));
        here.map(|(group, _)| *group).collect()
    }

    /// By how much each stream's retention is extended, because the backup is old. In milliseconds.
    pub fn longer_ms(&self) -> u64 {
        longer_ms(self.late_ms)
    }

    /// Begins a group. `start`: its state at the log's beginning, and the last entry in that state.
    pub async fn group(&self, group: GroupId, start: Option<(LogId, Group)>) -> io::Result<RestoredGroup> {
        let nodes = self.catalog.groups().get(&group).into_iter().flatten();
        let address =
            |node: &NodeId| self.founders.iter().find(|it| it.node == *node).map(|it| it.peer_address.clone());
        let voters: Vec<_> = nodes.filter_map(|node| Some((*node, address(node)?))).collect();
        let log = self.log(group, &voters, start.map(|(last, state)| (last, State::Data(Box::new(state))))).await?;
        let mut commands = self.rollover.get(&group).cloned().unwrap_or_default();
        commands.extend(self.catalog.settings_in(group).into_iter().map(GroupCommand::SetSettings));
        Ok(RestoredGroup { log, commands })
    }

    async fn log(
        &self,
        group: GroupId,
        voters: &[(NodeId, String)],
        start: Option<(LogId, State)>,
    ) -> io::Result<RestoredLog> {
        let config = &self.config;
        let dir = config.data_dir.join("groups").join(group.0.to_string());
        disk::create_dir_all(&dir).await?;
        let identity = LogIdentity { cluster: self.cluster.0, node: config.node_id.0, group: group.0 };
        let options = LogOptions {
            segment_bytes: config.segment_bytes,
            preallocate: config.preallocate,
            ..LogOptions::default()
        };
        RestoredLog::create(&dir, identity, options, voters, start).await
    }

    /// Writes the catalog, and last the node's identity. The node can be started after that.
    pub async fn finish(self) -> Result<(), RestoreError> {
        let voters = catalog_voters(self.founders.clone());
        // The catalog's old log is not needed: its state is all that counts.
        let start = LogId { term: Term(1), index: LogIndex(0) };
        let state = State::Catalog(Box::new(self.catalog.clone()));
        self.log(GroupId::CATALOG, &voters, Some((start, state))).await?.finish(Vec::new()).await?;
        let me = self.config.node_id;
        let identity = Identity::of_founder(me, self.cluster.0, self.founders).ok_or(RestoreError::NotAFounder(me))?;
        Ok(identity.store(&self.config.data_dir.join(IDENTITY_FILE)).await?)
    }
}

impl RestoredGroup {
    /// Appends the next entries of the group's log.
    pub async fn append(&mut self, entries: Vec<Entry>) -> io::Result<()> {
        self.log.append(entries).await
    }

    /// Ends the group's log. Everything is durable on return.
    pub async fn finish(self) -> io::Result<()> {
        self.log.finish(self.commands).await
    }
}

/// The nodes that make the cluster. A node's incarnation follows from the cluster's id, so all of them know it.
fn founders(config: &NodeConfig, cluster: ClusterId) -> Vec<Member> {
    let drawn = u64::from_be_bytes(cluster.0[8..].try_into().expect("eight bytes"));
    let founder = |it: &crate::config::Founder| Member {
        node: it.id,
        incarnation: drawn.wrapping_add(it.id.0).max(1),
        zone: it.zone.as_str().to_owned(),
        peer_address: it.peer_address.clone(),
        client_address: it.client_address.clone(),
        feature_level: config.level.0,
    };
    config.cluster.iter().map(founder).collect()
}

fn registered(zone: &Zone, it: &Member) -> Node {
    let addresses = Addresses { client: it.client_address.clone(), peer: it.peer_address.clone() };
    Node { incarnation: Incarnation(it.incarnation), zone: zone.clone(), addresses }
}
