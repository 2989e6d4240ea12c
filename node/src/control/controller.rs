//! Carries out what the catalog says about this node's replicas. If this node leads the catalog, it also sets up the
//! cluster.
//!
//! Invariant: each part reads the catalog as it is now, and may be repeated. `background/` decides when each part
//! runs.

mod rebuild;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::{disk, random, task, time, watch};
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::Level;
use braid_stream::balance::leaders;
use braid_stream::catalog::{Catalog, Node, Settings, TokenKey, TopologyChange};
use braid_stream::catalog_command::{CatalogCommand, CreateGroup, Init, NameVoters, SetLevel, SetPacking};
use braid_stream::ids::{ClusterId, GroupId, NodeId, Zone};
use braid_stream::moves::Rooms;
use braid_stream::placement::place_groups;

use super::membership::Membership;
use super::remote::decide;
use super::{StepError, Unable, levels, moved_away, put_node, replicas};
use crate::clock;
use crate::peer::{Directory, Links, PeerEntry};
use crate::replication::{CatalogHandle, GroupOptions, GroupReplica, Groups, OpenError, Remedy, open_group};

/// How long a new group's intended leader may take to write the group's first membership. After that, another replica
/// writes it.
const FIRST_LEADER: Duration = Duration::from_secs(3);

/// Pause between two looks whether a replica can be opened again.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// How often a replica may fail in a row before the process ends, so that whoever started it starts it anew: some two
/// minutes of attempts.
const FAILURES_MAX: u32 = 8;

/// What the catalog's first leader needs to set up the cluster.
#[derive(Clone, Debug)]
pub struct NewCluster {
    /// Number of data groups.
    pub data_groups: u32,
    /// A cluster that has none yet gets at least this many. An existing cluster gets no groups because a node is large.
    pub founding_groups: u32,
    /// See [`Catalog::shards_per_group`](braid_stream::Catalog::shards_per_group). Existing clusters take it too.
    pub shards_per_group: u32,
    /// Cluster-wide settings.
    pub settings: Settings,
}

/// See the module's documentation.
pub struct Controller {
    membership: Arc<Membership>,
    directory: Directory,
    groups: Arc<Groups>,
    links: Arc<Links>,
    options: GroupOptions,
    new_cluster: NewCluster,
    stored: moved_away::Stored,
    helpless: watch::Sender<Option<Helpless>>,
    /// The catalog's nodes as the peer directory has got them.
    learnt: Mutex<BTreeMap<NodeId, Node>>,
}

/// A replica that failed, and would fail again, although its disk is not full. A new process may heal it.
#[derive(Clone, Debug, thiserror::Error)]
#[error("Raft group {group}'s replica failed, {times} times in a row, and can't go on in this process: {why}")]
pub struct Helpless {
    group: GroupId,
    times: u32,
    why: String,
}

impl Controller {
    /// A controller for a node that already belongs to a cluster.
    pub fn new(
        membership: Arc<Membership>,
        directory: Directory,
        groups: Arc<Groups>,
        options: GroupOptions,
        new_cluster: NewCluster,
    ) -> Controller {
        let links = options.links.clone();
        let (stored, helpless) = (moved_away::Stored::default(), watch::channel(None).0);
        Controller {
            membership,
            directory,
            groups,
            links,
            options,
            new_cluster,
            stored,
            helpless,
            learnt: Mutex::default(),
        }
    }

    /// Opens the catalog's replica; tries again while the reason for a failure may pass. A founder also writes the
    /// catalog's first membership.
    pub async fn open_catalog(&self) -> Result<CatalogHandle, OpenError> {
        let groups_dir = self.options.groups_dir();
        self.stored.look(&groups_dir).await.map_err(OpenError::at(&groups_dir))?;
        let replica = loop {
            self.pause_over(GroupId::CATALOG).await;
            match self.open_replica(GroupId::CATALOG).await {
                Ok(replica) => break replica,
                Err(e) if e.remedy() == Remedy::Reopen => {
                    self.note_failure(GroupId::CATALOG, e.to_string(), Remedy::Reopen).await;
                }
                Err(e) if e.remedy() == Remedy::Rebuild && self.rebuilds_catalog() => self.rebuild_catalog(&e).await,
                Err(e) => return Err(e),
            }
        };
        self.groups.insert(replica.clone());
        let voters = self.membership.catalog_voters();
        if replica.was_here() {
            rebuild::refilled(&replica).await;
        } else if voters.iter().any(|(node, _)| *node == self.directory.me().node) {
            if replica.log().last_id().is_none() {
                // The first election follows at once, and a leader needs a settled clock. No job runs yet that would set it.
                clock::settle(&self.options.clock, &self.links, Duration::MAX).await;
            }
            if let Err(e) = replica.initialize(&voters).await {
                tracing::warn!("first membership of the catalog not written: {e}");
            }
        }
        Ok(self.groups.catalog().expect("just inserted"))
    }

    /// Adds the nodes that the catalog names to the peer directory.
    pub async fn learn_nodes(&self, catalog: &CatalogHandle) {
        self.learn(catalog);
        self.membership.remember_voters(&catalog.state(|c| c.voters().to_vec())).await;
    }

    /// Tells the cluster this node's addresses, if the catalog has others.
    pub async fn tell_addresses(&self, catalog: &CatalogHandle) {
        if let Some(registered) = catalog.state(|c| c.nodes().get(&self.me()).map(|it| it.addresses.clone())) {
            self.membership.tell_addresses(&registered).await;
        }
    }

    fn learn(&self, catalog: &CatalogHandle) {
        let (nodes, departed) = catalog.state(|c| {
            let departed = c.nodes().keys().copied().filter(|id| c.departure(*id).is_some()).collect();
            (c.nodes().clone(), departed)
        });
        self.directory.note_departed(departed);
        let mut learnt = self.learnt.lock().expect("no panic while locked");
        for (id, node) in nodes {
            // Each entry once: a node that has moved may have told its new address before the catalog has it.
            if learnt.get(&id) == Some(&node) {
                continue;
            }
            learnt.insert(id, node.clone());
            self.directory.learn(
                id,
                PeerEntry {
                    incarnation: node.incarnation.0,
                    zone: node.zone.as_str().to_string(),
                    peer_address: node.addresses.peer,
                    client_address: node.addresses.client,
                },
            );
        }
    }

    /// The groups whose replica here has to be opened, closed or removed.
    pub fn unsettled(&self, catalog: &CatalogHandle) -> Vec<u32> {
        let ended = |group| self.groups.replica(group).is_some_and(|it| it.running().is_err());
        let wanted = self.placed_here(catalog).into_keys().filter(|it| ended(*it) || self.groups.may_open(*it));
        let left = moved_away::left(catalog, &self.groups, self.me(), &self.stored);
        let lost = self.corrupt_replicas();
        wanted.chain(left).chain(lost).map(|group| group.0).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Opens this node's replica of a group, or removes it, whichever the catalog says now. Closes a replica that
    /// ended, to open it again later.
    pub async fn settle(&self, catalog: &CatalogHandle, group: GroupId) {
        if moved_away::has_left(catalog, self.me(), group) {
            moved_away::forget(catalog, &self.groups, &self.options, &self.stored, group).await;
        } else if self.corrupt_replicas().contains(&group) {
            self.rebuild(catalog, group).await;
        } else if self.groups.may_open(group) {
            self.open(catalog, group).await;
        } else {
            // The failure is noted; this node's other groups are served.
            let _ = self.close_ended(group).await;
        }
    }

    /// Closes a group's replica if it ended.
    ///
    /// It is opened again by the same path as at the node's start, so recovery decides what its files are worth: after
    /// a failed fsync, nothing else can. Until then, other replicas serve the group's requests.
    ///
    /// # Errors
    ///
    /// It would end again, because this version can't apply what is in its log. It stays closed.
    pub async fn close_ended(&self, group: GroupId) -> Result<(), Unable> {
        let Some(why) = self.groups.replica(group).and_then(|it| it.running().err()) else { return Ok(()) };
        if planted(Bug::EndedStaysClosed) {
            return Ok(());
        }
        let Some(replica) = self.groups.remove(group) else { return Ok(()) };
        reachable!(Mark::ReplicaEnded);
        let unable = replica.gave_up().map(|why| Unable(why.to_owned()));
        match &unable {
            Some(why) => tracing::error!(group = group.0, "this replica ended, and stays closed: {why}"),
            None => tracing::error!(group = group.0, "this replica ended, and will be opened again: {why}"),
        }
        self.stored.note(group);
        let (why, remedy) = match &unable {
            Some(unable) => (unable.0.clone(), Remedy::NewerVersion),
            None => (why, Remedy::Reopen),
        };
        self.note_failure(group, why, remedy).await;
        replica.shutdown().await;
        unable.map_or(Ok(()), Err)
    }

    /// Waits until a replica that failed can be opened again.
    async fn pause_over(&self, group: GroupId) {
        while !self.groups.may_open(group) {
            time::sleep(LOOK_AGAIN).await;
        }
    }

    async fn note_failure(&self, group: GroupId, why: String, remedy: Remedy) {
        // As after a restart of the node, a leader that this replica answered may still read by its lease.
        let lease = if planted(Bug::ReopenedAtOnce) { Duration::ZERO } else { self.options.election_timeout.1 };
        let times = self.groups.failed(group, why.clone(), remedy, lease);
        // What is not written yet of the index can be made again from the logs.
        let is_over = times >= FAILURES_MAX || self.options.index.is_stuck();
        if remedy == Remedy::Reopen && is_over && !self.is_full().await {
            self.helpless.send_replace(Some(Helpless { group, times, why }));
        }
    }

    /// Whether the disk is full. Then replicas end again and again, and a new process would not help.
    async fn is_full(&self) -> bool {
        disk::space(&self.options.data_dir).await.is_ok_and(|it| it.free < self.options.log.segment_bytes)
    }

    /// Waits until this process can't heal one of its replicas.
    pub async fn helpless(&self) -> Helpless {
        let mut helpless = self.helpless.subscribe();
        loop {
            if let Some(why) = &*helpless.borrow_and_update() {
                return why.clone();
            }
            let _ = helpless.changed().await;
        }
    }

    /// Takes a group that this node leads one step towards the replicas that the catalog lists.
    pub async fn change_replicas<F: Future<Output = Rooms>>(
        &self,
        catalog: &CatalogHandle,
        group: GroupId,
        measure: impl FnOnce(BTreeSet<NodeId>) -> F,
    ) {
        if let Some(replica) = self.groups.replica(group) {
            replicas::carry_out(catalog, &replica, &self.links, measure).await;
        }
    }

    /// Tells a group that this node leads which feature level is in force.
    pub async fn tell_level(&self, catalog: &CatalogHandle, group: GroupId) {
        if let Some(group) = self.groups.get(group) {
            levels::tell(catalog, &group, self.options.level).await;
        }
    }

    fn me(&self) -> NodeId {
        self.directory.me().node
    }

    /// The groups that have a replica on this node, each with all its replicas.
    fn placed_here(&self, catalog: &CatalogHandle) -> BTreeMap<GroupId, Vec<NodeId>> {
        let me = self.me();
        // A replica that is moving away still votes until the move is done, so it has to be open. Otherwise, after a
        // restart, a group that had lost another replica never had a majority again: simulator, the bug
        // `leaving-not-opened`.
        catalog.state(|c| {
            let is_leaving =
                |group| c.move_of(group).is_some_and(|it| it.from == me) && !planted(Bug::LeavingNotOpened);
            let here = c.groups().iter().filter(|(group, replicas)| replicas.contains(&me) || is_leaving(**group));
            here.map(|(group, replicas)| (*group, replicas.clone())).collect()
        })
    }

    /// If the replica fails again and again, its stored data may be the reason. So all of it is checked.
    async fn open_replica(&self, group: GroupId) -> Result<Arc<GroupReplica>, OpenError> {
        // A node that has taken over others' replicas must not multiply its cache.
        let (mut options, shares) = (self.options.clone(), self.new_cluster.data_groups as usize + 1);
        let held = self.groups.catalog().map_or(0, |catalog| self.placed_here(&catalog).len()) + 1;
        options.log.cache_bytes = options.log.cache_bytes * shares / shares.max(held);
        open_group(group, &options, self.groups.keeps_failing(group)).await
    }

    async fn open(&self, catalog: &CatalogHandle, group: GroupId) {
        // A new group's membership contains the nodes' addresses.
        self.learn(catalog);
        if !self.placed_here(catalog).contains_key(&group) {
            return;
        }
        match self.open_replica(group).await {
            Ok(replica) => {
                self.groups.insert(replica.clone());
                let fresh = replica.log().last_id().is_none() && !replica.was_here();
                if fresh && let Some(first) = catalog.state(|c| first_membership(c, group, self.me())) {
                    self.begin(group, &first, catalog.state(leaders).get(&group) == Some(&self.me()));
                }
            }
            Err(e) => {
                reachable!(Mark::ReplicaRefused);
                // Log this once, as an error; the node still serves its other groups.
                tracing::error!(group = group.0, "this replica does not start: {e}");
                self.note_failure(group, e.to_string(), e.remedy()).await;
            }
        }
    }

    /// Writes a new group's first membership. The intended leader does so at once, so that leaders are spread evenly
    /// from the start. The other replicas wait, and do it only if that one is down.
    fn begin(&self, group: GroupId, replicas: &[NodeId], leads: bool) {
        let members: Vec<(NodeId, String)> =
            replicas.iter().filter_map(|n| self.directory.get(*n).map(|entry| (*n, entry.peer_address))).collect();
        if members.len() != replicas.len() {
            tracing::warn!(group = group.0, "not every replica's address is known; left to another replica");
            return;
        }
        let groups = self.groups.clone();
        task::spawn(async move {
            if !leads {
                time::sleep(FIRST_LEADER).await;
            }
            let Some(handle) = groups.get(group) else { return };
            if handle.replica().log().last_id().is_some() {
                return;
            }
            if let Err(e) = handle.replica().initialize(&members).await {
                tracing::warn!(group = group.0, "first membership not written: {e}");
            }
        });
    }

    /// Sets up the cluster as the catalog's leader: names it, registers the founders, creates the data groups. Skips
    /// the parts that are done.
    pub async fn make_cluster(&self, catalog: &CatalogHandle) {
        if let Err(e) = self.make(catalog).await {
            tracing::info!("cluster not complete yet: {e}");
        }
    }

    async fn make(&self, catalog: &CatalogHandle) -> Result<(), StepError> {
        if catalog.state(|c| c.cluster().is_none()) {
            let mut key = [0; 32];
            random::fill(&mut key);
            let init = CatalogCommand::Init(Init {
                at_ms: self.options.clock.now_ms(),
                cluster: ClusterId(self.directory.me().cluster),
                token_key: TokenKey(key),
                settings: self.new_cluster.settings.clone(),
            });
            decide(catalog, init).await?;
        }
        // Set the level before the catalog contains anything that an older version would have to read.
        let level = self.membership.founding_level();
        if catalog.state(|c| c.groups().is_empty() && c.level() < level) {
            decide(catalog, CatalogCommand::SetLevel(SetLevel { level })).await?;
        }
        // Before the groups, so that a new cluster packs its first stream too.
        let shards_per_group = self.new_cluster.shards_per_group;
        if catalog.state(|c| c.level() >= Level::PACKING && c.shards_per_group() != shards_per_group) {
            decide(catalog, CatalogCommand::SetPacking(SetPacking { shards_per_group })).await?;
        }
        if catalog.state(|c| c.groups().is_empty() && c.level() >= Level::EXTENTS && !c.balances_automatically()) {
            decide(catalog, CatalogCommand::ChangeTopology(TopologyChange::SetBalancer { automatic: true })).await?;
        }
        let known: BTreeSet<NodeId> = catalog.state(|c| c.nodes().keys().copied().collect());
        for (node, entry) in self.membership.founder_entries() {
            if !known.contains(&node) {
                decide(catalog, put_node(node, &entry).map_err(StepError::Zone)?).await?;
            }
        }
        self.name_voters(catalog).await?;
        self.keep_learners(catalog).await;
        let (nodes, existing, replicas, next_group) = catalog.state(|c| {
            let stay = c.places().into_iter().filter(|(_, place)| !place.emptied);
            let nodes: BTreeMap<NodeId, Zone> = stay.map(|(id, place)| (id, place.zone)).collect();
            let replicas = c.cluster().map_or(3, |cluster| cluster.settings.replicas);
            (nodes, c.groups().clone(), usize::from(replicas), c.next_group())
        });
        let NewCluster { data_groups, founding_groups, .. } = self.new_cluster;
        let wanted = if existing.is_empty() { data_groups.max(founding_groups) } else { data_groups };
        let missing = (wanted as usize).saturating_sub(existing.len());
        if missing == 0 {
            return Ok(());
        }
        let placed =
            place_groups(&nodes, &existing, replicas, missing).ok_or(StepError::TooFewZones { needed: replicas })?;
        // If an earlier proposal has been applied since, its id is taken. So no group is created twice.
        for (group, replicas) in (next_group.0..).map(GroupId).zip(placed) {
            decide(catalog, CatalogCommand::CreateGroup(CreateGroup { group, replicas })).await?;
        }
        Ok(())
    }
}

/// The membership with which the empty replica on `node` may start its group. A replica that replaces another one, or was
/// moved there, gets its membership from the group's leader instead.
fn first_membership(catalog: &Catalog, group: GroupId, node: NodeId) -> Option<Vec<NodeId>> {
    let replicas = catalog.groups().get(&group)?;
    if catalog.was_moved(group) && !planted(Bug::BegunOnceMoved) {
        return None;
    }
    let is_successor = catalog.replaced().values().any(|by| *by == node);
    match catalog.first_replicas(group) {
        Some(first) => first.contains(&node).then(|| first.to_vec()),
        None => (!is_successor).then(|| replicas.clone()),
    }
}

/// How long a change of the catalog's learners may take; it is tried again in the next round.
const CATCH_UP: Duration = Duration::from_secs(2);

impl Controller {
    /// Records the catalog's voters in the catalog, once, so that they can be moved like other groups' replicas.
    async fn name_voters(&self, catalog: &CatalogHandle) -> Result<(), StepError> {
        let Some(voters) = catalog.replica().settled_voters() else { return Ok(()) };
        let holders = catalog.state(|c| {
            let is_due = c.voters().is_empty() && voters.iter().all(|node| c.nodes().contains_key(node));
            is_due.then(|| voters.iter().map(|node| c.holder(*node)).collect())
        });
        match holders {
            Some(voters) => decide(catalog, CatalogCommand::NameVoters(NameVoters { voters })).await,
            None => Ok(()),
        }
    }

    /// Makes every node that does not vote in the catalog a learner of it, since every node routes by the catalog.
    /// Removes the learners that left the cluster.
    async fn keep_learners(&self, catalog: &CatalogHandle) {
        let status = catalog.replica().status().replica;
        let (nodes, left) = catalog.state(|c| {
            let present = c.places().into_keys();
            let nodes: BTreeMap<NodeId, String> =
                present.map(|id| (id, c.nodes()[&id].addresses.peer.clone())).collect();
            // An unknown learner stays: a new leader may not have applied its registration yet.
            let left: BTreeSet<NodeId> =
                status.learners.iter().copied().filter(|node| c.departure(*node).is_some()).collect();
            (nodes, left)
        });
        for (node, address) in &nodes {
            if status.voters.contains(node) || status.learners.contains(node) {
                continue;
            }
            let added = time::timeout(CATCH_UP, catalog.replica().add_learner(*node, address)).await;
            if let Ok(Err(e)) = added {
                tracing::info!(node = node.0, "not a learner of the catalog yet: {e}");
            }
        }
        if !left.is_empty() {
            let removed = time::timeout(CATCH_UP, catalog.replica().remove_learners(left.clone())).await;
            if let Ok(Err(e)) = removed {
                tracing::info!("nodes {left:?} left the cluster and are still sent the catalog: {e}");
            }
        }
    }
}
