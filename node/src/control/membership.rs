//! How a node becomes a member of a cluster: by founding one, by joining one, or by coming back.
//!
//! ```text
//!  fresh node ──hello──▶ every contact
//!     │ all contacts fresh, this is the one with the lowest id:  found the cluster, tell the others
//!     │ all contacts fresh, this is another contact:             wait for the founder's message
//!     │ a cluster exists and does not know this node id:         ask to join
//!     │ a cluster exists and knows this node id on another disk: refuse to start
//!  node with an identity ─▶ takes part at once
//! ```
//!
//! Invariant: the identity (node id, incarnation, cluster, founders) is durable before the node stores or answers
//! anything else about the cluster, and these never change. A node id is never reused with another disk: the node could
//! vote twice in one term.
//!
//! Every node that is greeted also compares settings with the greeting node. A difference that breaks a promise to
//! clients keeps a *new* node out. A node that already belongs to the cluster only warns: the cluster needs its replicas.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use braid_env::time::Instant;
use braid_env::{random, task, time};
use braid_probe::{Bug, Mark, planted, reachable};
use braid_proto::peer::peer_client::PeerClient;
use braid_proto::peer::{
    FoundReply, FoundRequest, HelloReply, HelloRequest, JoinReply, JoinRequest, NodeIdentity, Objection, Setting,
};
use braid_stream::Level;
use braid_stream::catalog::Addresses;
use braid_transport::Channel;
use bytes::Bytes;
use futures_util::future::{join, join_all};
use tokio::sync::Notify;
use tonic::{Response, Status};

use super::error::JoinError;
use super::identity::{self, Identity, LocalNode, Member};
use braid_stream::ids::NodeId;

use crate::config::AlikeValues;
use crate::peer::{Dialer, Directory, Health, LocalIdentity, PeerEntry, hex};
use crate::replication::Groups;

/// How often a node without a cluster asks its contacts again.
const ASK_AGAIN: Duration = Duration::from_millis(300);

/// How long one peer may take to answer a handshake.
const ANSWER: Duration = Duration::from_secs(2);

/// How long a returning node waits for its contacts' answers about which cluster they belong to.
const LOOK_AROUND: Duration = Duration::from_millis(500);

/// If some contacts belong to another cluster and none to this node's own, how long the node waits for the others before
/// it refuses to start. Contacts that are started at the same time answer by then.
const OWN_CLUSTER: Duration = Duration::from_secs(5);

/// A node named in the configuration. A fresh node asks its contacts for the cluster.
#[derive(Clone, Debug)]
pub struct Contact {
    /// Node id.
    pub node: NodeId,
    /// host:port that peers dial.
    pub peer_address: String,
}

/// The founders that vote in the catalog: the one with the lowest id in each zone. So the loss of a zone costs one vote,
/// however many founders were in it.
pub fn catalog_voters(mut founders: Vec<Member>) -> Vec<(NodeId, String)> {
    founders.sort_by_key(|m| m.node);
    let mut zones = BTreeSet::new();
    founders.retain(|m| zones.insert(m.zone.clone()) || planted(Bug::CatalogVotesByNode));
    founders.into_iter().map(|m| (m.node, m.peer_address)).collect()
}

/// See the module's documentation.
pub struct Membership {
    local: LocalNode,
    contacts: Vec<Contact>,
    path: PathBuf,
    identity: Mutex<Identity>,
    /// This process' number, drawn at random.
    process: u64,
    groups: Arc<Groups>,
    directory: OnceLock<Directory>,
    told: Notify,
    /// Unknown nodes that this node is asking others about.
    inquiries: Mutex<BTreeSet<NodeId>>,
    /// Differences between settings that were logged.
    warned: Mutex<BTreeSet<String>>,
}

impl Membership {
    /// Loads this node's identity from `data_dir`, or creates one.
    pub async fn open(data_dir: &Path, local: LocalNode, contacts: Vec<Contact>) -> Result<Arc<Membership>, JoinError> {
        let path = data_dir.join(identity::FILE);
        let opened = Identity::open(data_dir, &local).await;
        let identity = opened.map_err(|error| JoinError::Identity { path: path.clone(), error })?;
        let membership = Arc::new(Membership {
            local,
            contacts,
            path,
            identity: Mutex::new(identity),
            process: random::u64().max(1),
            groups: Arc::default(),
            directory: OnceLock::new(),
            told: Notify::new(),
            inquiries: Mutex::default(),
            warned: Mutex::default(),
        });
        membership.establish();
        Ok(membership)
    }

    /// The directory and the groups, once this node belongs to a cluster.
    pub fn joined(&self) -> Option<(Directory, Arc<Groups>)> {
        self.as_joined().map(|(directory, groups)| (directory.clone(), groups.clone()))
    }

    /// The same without clones, which would cost every call dozens of atomic operations.
    pub fn as_joined(&self) -> Option<(&Directory, &Arc<Groups>)> {
        self.directory.get().map(|directory| (directory, &self.groups))
    }

    /// How well the links to the other nodes work, once this node belongs to a cluster.
    pub fn health(&self) -> Option<&Health> {
        self.directory.get().map(Directory::health)
    }

    /// The groups with a replica on this node; empty before it belongs to a cluster.
    pub fn groups(&self) -> Arc<Groups> {
        self.groups.clone()
    }

    /// The founders that vote in the catalog (node id, peer address). Empty on a node that joined later.
    pub fn catalog_voters(&self) -> Vec<(NodeId, String)> {
        catalog_voters(self.snapshot().founders)
    }

    /// The founders, in the form in which they are registered in the catalog.
    pub fn founder_entries(&self) -> Vec<(NodeId, PeerEntry)> {
        self.snapshot().founders.into_iter().map(|m| (m.node, m.into_entry())).collect()
    }

    /// This process' number. A restarted node has another one.
    pub fn process(&self) -> u64 {
        self.process
    }

    /// The highest feature level that this node knows.
    pub fn newest_level(&self) -> Level {
        self.local.level
    }

    /// This node's values of the settings that should be the same on every node.
    pub fn settings(&self) -> &AlikeValues {
        &self.local.settings
    }

    /// The highest feature level that every founder knows. A new cluster starts at this level.
    pub fn founding_level(&self) -> Level {
        let known = self.snapshot().founders.into_iter().map(|it| Level(it.feature_level).max(Level::FIRST));
        known.min().unwrap_or(Level::FIRST)
    }

    /// Finds or founds the cluster; returns once this node belongs to one.
    pub async fn join(&self) -> Result<(Directory, Arc<Groups>), JoinError> {
        let mut said = Vec::new();
        if let Some(joined) = self.joined() {
            let (other, copy) = join(self.look_around(&joined.0), self.refuse_copy()).await;
            other.and(copy)?;
            return Ok(joined);
        }
        loop {
            if let Some(joined) = self.joined() {
                return Ok(joined);
            }
            let missing = self.attempt().await?;
            if let Some(joined) = self.joined() {
                return Ok(joined);
            }
            if missing != said && !missing.is_empty() {
                tracing::info!("waiting for the cluster: {}", missing.join("; "));
                said = missing;
            }
            let _ = time::timeout(ASK_AGAIN, self.told.notified()).await;
        }
    }

    /// Asks every contact once. Returns what is still missing, for the log.
    async fn attempt(&self) -> Result<Vec<String>, JoinError> {
        let mut missing = Vec::new();
        let mut fresh = vec![self.describe()];
        let mut cluster: Option<(NodeIdentity, String)> = None;
        let lowest = self.contacts.iter().map(|s| s.node).min();
        for contact in self.contacts.iter().filter(|s| s.node != self.local.node) {
            match self.hello(&contact.peer_address).await {
                Ok(reply) => {
                    let them = reply.me.unwrap_or_default();
                    if them.node != contact.node.0 {
                        return Err(JoinError::WrongContact {
                            address: contact.peer_address.clone(),
                            configured: contact.node,
                            answers: NodeId(them.node),
                        });
                    }
                    self.refuse_second_life(&contact.peer_address, reply.known.as_ref())
                        .inspect_err(|_| reachable!(Mark::IdentityRefused))?;
                    // Among founders, the one that will found the cluster decides. Only nodes that differ from it have to
                    // be changed and started again.
                    let decides = !them.cluster_id.is_empty() || lowest == Some(contact.node);
                    missing.extend(self.heed(reply.objections, decides)?);
                    if them.cluster_id.is_empty() {
                        fresh.push(them);
                    } else {
                        cluster = Some((them, contact.peer_address.clone()));
                    }
                }
                Err(status) => {
                    let why = status.message();
                    missing.push(format!("node {} at {}: {why}", contact.node, contact.peer_address));
                }
            }
        }
        let is_contact = self.contacts.iter().any(|s| s.node == self.local.node);
        match cluster {
            // A founder that does not know of the cluster yet will be told. If it asked to join, it would become a
            // learner.
            Some((_, address)) if !is_contact => {
                if let Err(e) = self.ask_to_join(&address).await {
                    missing.push(e);
                }
            }
            Some(_) => missing.push("the first initial member has not told this node yet".into()),
            None if !is_contact => missing.push("no contact belongs to a cluster yet".into()),
            None if fresh.len() == self.contacts.len() && missing.is_empty() && lowest == Some(self.local.node) => {
                self.found(fresh).await?;
            }
            None => {}
        }
        Ok(missing)
    }

    /// Heeds what a greeted node has against this node's settings. Returns the differences that break a promise: these
    /// nodes must not found a cluster together. If there is one and the greeted node `decides`, this node must not join.
    fn heed(&self, objections: Vec<Objection>, decides: bool) -> Result<Vec<String>, JoinError> {
        let (breaking, harmful): (Vec<_>, Vec<_>) = objections.into_iter().partition(|it| it.breaks_promise);
        self.warn(&harmful);
        let breaking: Vec<String> = breaking.into_iter().map(|it| it.reason).collect();
        if decides && !breaking.is_empty() {
            return Err(JoinError::Setting(breaking.join("\n")));
        }
        Ok(breaking)
    }

    /// Logs each difference once.
    fn warn(&self, objections: &[Objection]) {
        let mut warned = self.warned.lock().expect("no panic while locked");
        for objection in objections {
            if warned.insert(objection.reason.clone()) {
                tracing::warn!("{}", objection.reason);
            }
        }
    }

    fn refuse_second_life(&self, address: &str, known: Option<&NodeIdentity>) -> Result<(), JoinError> {
        let mine = self.snapshot().incarnation;
        match known.map(|known| known.incarnation) {
            Some(known) if known != mine => {
                Err(JoinError::IdUsed { address: address.to_string(), node: self.local.node, known, mine })
            }
            _ => Ok(()),
        }
    }

    /// Refuses to start if this node has left its cluster, or if its data directory belongs to one cluster and the
    /// configuration names another.
    ///
    /// A single contact may be gone, and its address may belong to some other cluster's node now. So one contact of this
    /// node's own cluster is enough to go on. If there is none, and not all contacts have answered, this node waits a while
    /// for the others. A sole founder that has lost its disk is no such proof, so then the other known nodes count too.
    async fn look_around(&self, directory: &Directory) -> Result<(), JoinError> {
        let peers = if self.contacts.len() == 1 { self.snapshot().peers } else { Vec::new() };
        let contacts = self.contacts.iter().map(|contact| (contact.node, &contact.peer_address));
        let known = contacts.chain(peers.iter().map(|peer| (peer.node, &peer.peer_address)));
        let others: BTreeSet<&String> =
            known.filter(|(node, _)| *node != self.local.node).map(|(_, address)| address).collect();
        let (mine, since) = (directory.me().cluster, Instant::now());
        loop {
            // No answer proves nothing. Don't wait long for one: the cluster may need this node now.
            let asked = others.iter().map(|address| time::timeout(LOOK_AROUND, self.hello(address)));
            let replies: Vec<HelloReply> = join_all(asked).await.into_iter().filter_map(|it| it.ok()?.ok()).collect();
            replies.iter().for_each(|it| self.warn(&it.objections));
            let cluster = |it: &HelloReply| it.me.as_ref().map(|me| me.cluster_id.clone()).unwrap_or_default();
            let (ours, theirs): (Vec<_>, Vec<_>) =
                replies.iter().filter(|it| !cluster(it).is_empty()).partition(|it| cluster(it) == mine[..]);
            if let Some(it) = ours.iter().find(|it| !it.departure.is_empty()) {
                return Err(JoinError::Departed { path: self.path.clone(), why: it.departure.clone() });
            }
            let Some(first) = theirs.first().filter(|_| ours.is_empty()) else { return Ok(()) };
            if theirs.len() == others.len() || since.elapsed() > OWN_CLUSTER {
                return Err(JoinError::OtherCluster { path: self.path.clone(), mine, theirs: cluster(first) });
            }
            time::sleep(ASK_AGAIN).await;
        }
    }

    /// Refuses to start if the node runs already, where it was registered or where the configuration says. This data
    /// directory is then a copy of that node's, and both would vote.
    async fn refuse_copy(&self) -> Result<(), JoinError> {
        let identity = self.snapshot();
        let registered = identity.founders.iter().chain(&identity.peers).map(|it| (it.node, &it.peer_address));
        let configured = self.contacts.iter().map(|it| (it.node, &it.peer_address));
        let mine = registered.chain(configured).filter(|(node, _)| *node == identity.node).map(|(_, address)| address);
        let addresses: BTreeSet<&String> = mine.chain([&self.local.peer_address]).collect();
        let asked = addresses.into_iter().map(|address| async move {
            let reply = time::timeout(LOOK_AROUND, self.hello(address)).await.ok()?.ok()?;
            Some((address, reply.me?))
        });
        let is_copy = |them: &NodeIdentity| {
            let same = (them.node, them.incarnation) == (identity.node.0, identity.incarnation);
            same && them.process != 0 && them.process != self.process
        };
        let mut answers = join_all(asked).await.into_iter().flatten();
        match answers.find(|(_, them)| is_copy(them)) {
            Some((address, _)) => Err(JoinError::Copied { path: self.path.clone(), address: address.clone() }),
            None => Ok(()),
        }
    }

    async fn found(&self, members: Vec<NodeIdentity>) -> Result<(), JoinError> {
        let mut cluster = [0; 16];
        random::fill(&mut cluster);
        let founders = members.into_iter().map(Member::of_wire).collect();
        // Store it on this node first: if the node dies before it has told the others, it tells them after its restart.
        self.become_member(&cluster, founders, Vec::new()).await?;
        tracing::info!("founded cluster {}", hex(&cluster));
        Ok(())
    }

    /// Tells the other founders about the cluster until each has stored it. The node that founded the cluster runs this
    /// at every start.
    pub async fn tell_founders(&self) {
        let identity = self.snapshot();
        let lowest = identity.founders.iter().map(|m| m.node).min();
        let Some(cluster) = identity.cluster() else { return };
        if lowest != Some(self.local.node) {
            return;
        }
        let request = FoundRequest {
            cluster_id: Bytes::copy_from_slice(&cluster),
            members: identity.founders.iter().map(|m| m.clone().into_wire(Some(cluster))).collect(),
        };
        // All at once: one of them may never answer.
        let others = identity.founders.iter().filter(|m| m.node != self.local.node);
        let told = others.map(|founder| async {
            loop {
                let call =
                    async { peer_at(&self.local.dialer, &founder.peer_address).await?.found(request.clone()).await };
                match in_time(call).await {
                    Ok(FoundReply {}) => break,
                    Err(status) => {
                        tracing::debug!("initial member {} not told yet: {}", founder.node, status.message())
                    }
                }
                time::sleep(ASK_AGAIN).await;
            }
        });
        join_all(told).await;
    }

    /// Tells the cluster this node's addresses, if they are not the `registered` ones: the node has moved. Until the
    /// catalog's leader has registered them, no other node can reach this one.
    pub async fn tell_addresses(&self, registered: &Addresses) {
        let (mine, Some((directory, _))) = (&self.local, self.joined()) else { return };
        if (&registered.peer, &registered.client) == (&mine.peer_address, &mine.client_address) {
            return;
        }
        tracing::info!("this node is registered at {}, and tells the cluster that it has moved", registered.peer);
        // The others may have moved as well: then only the configuration has their addresses.
        let others = directory.all().into_iter().map(|(node, peer)| (node, peer.peer_address));
        let others = others.chain(self.contacts.iter().map(|it| (it.node, it.peer_address.clone())));
        let addresses: BTreeSet<String> = others.filter(|it| it.0 != mine.node).map(|it| it.1).collect();
        if addresses.is_empty() {
            // The only node leads the catalog itself.
            if let Err(status) = self.on_join(JoinRequest { from: Some(self.describe()) }).await {
                tracing::warn!("not registered at {} yet: {}", mine.peer_address, status.message());
            }
            return;
        }
        let told = join_all(addresses.iter().map(|address| self.register(address))).await;
        if !told.iter().any(Result::is_ok) {
            let why: Vec<String> = told.into_iter().filter_map(Result::err).collect();
            tracing::warn!("not registered at {} yet: {}", mine.peer_address, why.join("; "));
        }
    }

    /// Asks the known nodes about an unknown one that sends messages; returns at once.
    ///
    /// The unknown node's registration is in the catalog's log. Suppose this node was away when that entry was written,
    /// and the unknown node leads the catalog now. Then only the unknown node can send the entry, and this node refuses
    /// its messages.
    pub fn inquire(self: &Arc<Self>, stranger: NodeId) {
        let inquiries = || self.inquiries.lock().expect("no panic while locked");
        if planted(Bug::StrangersStayStrangers) || !inquiries().insert(stranger) {
            return;
        }
        let membership = self.clone();
        task::spawn(async move {
            membership.ask_about(stranger).await;
            time::sleep(ASK_AGAIN).await;
            membership.inquiries.lock().expect("no panic while locked").remove(&stranger);
        });
    }

    async fn ask_about(&self, stranger: NodeId) {
        let Some(directory) = self.directory.get() else { return };
        let (mine, me) = (directory.me().cluster, directory.me().node);
        let others: Vec<_> = directory.all().into_iter().filter(|(node, _)| *node != me).collect();
        let about = NodeIdentity { node: stranger.0, ..NodeIdentity::default() };
        let about = HelloRequest { from: Some(about), settings: Vec::new() };
        let asked = others.iter().map(|(_, peer)| hello(&self.local.dialer, &peer.peer_address, about.clone()));
        for ((node, _), reply) in others.iter().zip(join_all(asked).await) {
            let Ok(HelloReply { me: Some(them), known: Some(known), .. }) = reply else { continue };
            // Another cluster's node may have this address now.
            if them.node == node.0 && them.cluster_id == mine[..] && known.node == stranger.0 {
                reachable!(Mark::StrangerVouchedFor);
                directory.learn(stranger, Member::of_wire(known).into_entry());
                return;
            }
        }
    }

    /// Greets the node at `address`.
    async fn hello(&self, address: &str) -> Result<HelloReply, Status> {
        let settings = self.local.settings.0.clone().into_iter().map(|(name, value)| Setting { name, value });
        let request = HelloRequest { from: Some(self.describe()), settings: settings.collect() };
        hello(&self.local.dialer, address, request).await
    }

    /// Asks the catalog's leader to register this node, and stores what it answers. The error is for the log, like the
    /// other reasons in [`Membership::attempt`].
    async fn ask_to_join(&self, address: &str) -> Result<(), String> {
        let reply = self.register(address).await?;
        let cluster: [u8; 16] = reply.cluster_id[..].try_into().map_err(|_| "the cluster's id is not 16 bytes")?;
        let peers = reply.members.into_iter().map(Member::of_wire).collect();
        self.become_member(&cluster, Vec::new(), peers).await.map_err(|e| e.to_string())
    }

    /// Asks the node at `address`, and then the catalog's leader, to register this node and its addresses.
    async fn register(&self, address: &str) -> Result<JoinReply, String> {
        let mut address = address.to_string();
        let from = self.describe();
        // The answer may name the catalog's leader, which has to be asked instead.
        for _ in 0..3 {
            let mut peer =
                peer_at(&self.local.dialer, &address).await.map_err(|status| status.message().to_string())?;
            match time::timeout(Duration::from_secs(10), peer.join(JoinRequest { from: Some(from.clone()) })).await {
                Ok(Ok(reply)) => return Ok(reply.into_inner()),
                Ok(Err(status)) => match status.metadata().get("braid-leader").and_then(|v| v.to_str().ok()) {
                    Some(leader) => address = leader.to_string(),
                    None if status.code() == tonic::Code::FailedPrecondition => {
                        return Err(status.message().to_string());
                    }
                    None => return Err(format!("{address}: {}", status.message())),
                },
                Err(_) => return Err(format!("{address}: no answer in time")),
            }
        }
        Err("the catalog's leader could not be found".into())
    }

    async fn become_member(
        &self,
        cluster: &[u8; 16],
        founders: Vec<Member>,
        peers: Vec<Member>,
    ) -> Result<(), JoinError> {
        let peers = if planted(Bug::PeersForgotten) { Vec::new() } else { peers };
        let identity = self.snapshot().of_cluster(*cluster, founders, peers);
        let stored = identity.store(&self.path).await;
        stored.map_err(|e| JoinError::Identity { path: self.path.clone(), error: e.into() })?;
        reachable!(Mark::BecameMember);
        *self.identity.lock().expect("no panic while locked") = identity;
        self.establish();
        Ok(())
    }

    /// Stores the catalog's voters as peers, if this node's identity knows fewer nodes: the cluster has grown from one node. A
    /// starting node needs its peers before it opens the catalog, to settle its clock and to find out whether its disk is an older copy.
    pub async fn remember_voters(&self, voters: &[NodeId]) {
        let Some(directory) = self.directory.get() else { return };
        let mut identity = self.snapshot();
        let known: BTreeSet<NodeId> =
            identity.founders.iter().chain(&identity.peers).map(|member| member.node).collect();
        if known.len() >= voters.len() {
            return;
        }
        let member = |node: &NodeId| Some(Member::of_entry(*node, directory.get(*node)?));
        let new: Option<Vec<Member>> = voters.iter().filter(|node| !known.contains(node)).map(member).collect();
        let Some(new) = new else { return };
        identity.peers.extend(new);
        match identity.store(&self.path).await {
            Ok(()) => *self.identity.lock().expect("no panic while locked") = identity,
            Err(error) => tracing::warn!("{} does not name this node's peers yet: {error}", self.path.display()),
        }
    }

    /// Creates the directory from the identity, if the identity names a cluster.
    fn establish(&self) {
        let identity = self.snapshot();
        let Some(cluster) = identity.cluster() else { return };
        let me = LocalIdentity { cluster, node: identity.node, incarnation: identity.incarnation };
        let directory = Directory::new(me, self.local.dialer.clone());
        let me = self.me(identity.incarnation);
        for it in identity.founders.into_iter().chain(identity.peers).chain([me]) {
            directory.learn(it.node, it.into_entry());
        }
        let _ = self.directory.set(directory);
        self.told.notify_one();
    }

    /// Handles another node's hello.
    pub async fn on_hello(&self, request: HelloRequest) -> Result<HelloReply, Status> {
        let from = request.from.ok_or_else(|| Status::invalid_argument("from: missing"))?;
        let asked = NodeId(from.node);
        let known = self.directory.get().and_then(|d| d.get(asked));
        let known = known.map(|e| Member::of_entry(asked, e).into_wire(None));
        let theirs = AlikeValues(request.settings.into_iter().map(|it| (it.name, it.value)).collect());
        let differences = self.local.settings.differences(self.local.node, asked, &theirs).into_iter();
        let objections =
            differences.map(|it| Objection { reason: it.to_string(), breaks_promise: it.breaks_promise }).collect();
        let departure = self.groups.catalog().and_then(|catalog| catalog.state(|c| c.departure(asked)));
        let departure = departure.map(|why| why.to_string()).unwrap_or_default();
        Ok(HelloReply { me: Some(self.describe()), known, objections, departure, wall_ms: time::wall_ms() })
    }

    /// Handles the founder's message about the new cluster.
    pub async fn on_found(&self, request: FoundRequest) -> Result<FoundReply, Status> {
        let cluster: [u8; 16] = request.cluster_id[..].try_into().map_err(|_| {
            Status::invalid_argument(format!("cluster_id: {} bytes, must be 16", request.cluster_id.len()))
        })?;
        let identity = self.snapshot();
        let me = request.members.iter().find(|m| m.node == self.local.node.0);
        if me.is_none_or(|m| m.incarnation != identity.incarnation) {
            return Err(Status::failed_precondition(format!(
                "node {} with incarnation {:016x} is not among the initial members named",
                self.local.node, identity.incarnation
            )));
        }
        match identity.cluster() {
            Some(mine) if mine == cluster => return Ok(FoundReply {}),
            Some(mine) => {
                let (mine, told) = (hex(&mine), hex(&cluster));
                return Err(Status::failed_precondition(format!("this node belongs to cluster {mine}, not to {told}")));
            }
            None => {}
        }
        let founders = request.members.into_iter().map(Member::of_wire).collect();
        let stored = self.become_member(&cluster, founders, Vec::new()).await;
        stored.map_err(|e| Status::internal(e.to_string()))?;
        Ok(FoundReply {})
    }

    /// Registers a new node, or the new addresses of one that has moved.
    pub async fn on_join(&self, request: JoinRequest) -> Result<JoinReply, Status> {
        let from = request.from.ok_or_else(|| Status::invalid_argument("from: missing"))?;
        let (directory, groups) =
            self.joined().ok_or_else(|| Status::unavailable("this node does not belong to a cluster yet"))?;
        refuse_stranger(&from, &directory)?;
        let node = NodeId(from.node);
        let entry = Member::of_wire(from.clone()).into_entry();
        let command = super::put_node(node, &entry).map_err(|e| Status::invalid_argument(e.to_string()))?;
        if directory.get(node).is_some() {
            // If several nodes have moved, they can elect a leader only once they reach each other.
            directory.learn(node, entry.clone());
        }
        let catalog = groups.catalog().ok_or_else(|| Status::unavailable("the catalog is not open yet"))?;
        if !catalog.is_leader() {
            let mut status = Status::unavailable("not the catalog's leader");
            let leader = catalog.leader().and_then(|l| directory.get(l));
            if let Some(value) = leader.and_then(|l| l.peer_address.parse().ok()) {
                status.metadata_mut().insert("braid-leader", value);
            }
            return Err(status);
        }
        let (knows, in_force) = (Level(from.feature_level).max(Level::FIRST), catalog.state(|c| c.level()));
        if knows < in_force {
            return Err(Status::failed_precondition(format!(
                "node {} runs a version that knows feature level {knows}, and the cluster is at {in_force}: install a newer one",
                from.node
            )));
        }
        match catalog.propose(command).await {
            Ok(Ok(_)) => {}
            Ok(Err(refused)) => return Err(Status::failed_precondition(refused.to_string())),
            Err(error) => return Err(Status::unavailable(error.to_string())),
        }
        directory.learn(node, entry);
        let status = catalog.replica().status().replica;
        if !status.voters.contains(&node) && !status.learners.contains(&node) {
            // The new node becomes a learner of the catalog: it can route like any other node, and does not vote.
            let added = catalog.replica().add_learner(node, &from.peer_address).await;
            added.map_err(|e| Status::unavailable(e.to_string()))?;
        }
        Ok(JoinReply {
            cluster_id: Bytes::copy_from_slice(&directory.me().cluster),
            members: directory.all().into_iter().map(|(node, e)| Member::of_entry(node, e).into_wire(None)).collect(),
        })
    }

    fn snapshot(&self) -> Identity {
        self.identity.lock().expect("no panic while locked").clone()
    }

    fn describe(&self) -> NodeIdentity {
        let identity = self.snapshot();
        NodeIdentity { process: self.process, ..self.me(identity.incarnation).into_wire(identity.cluster()) }
    }

    fn me(&self, incarnation: u64) -> Member {
        let LocalNode { node, zone, peer_address, client_address, level, settings: _, dialer: _ } = self.local.clone();
        Member { node, incarnation, zone, peer_address, client_address, feature_level: level.0 }
    }
}

/// Refuses a node of another cluster, and one whose id was used with another disk.
fn refuse_stranger(from: &NodeIdentity, directory: &Directory) -> Result<(), Status> {
    let mine = directory.me().cluster;
    if !from.cluster_id.is_empty() && from.cluster_id != mine[..] {
        return Err(Status::failed_precondition(format!(
            "node {} belongs to cluster {}, this is {}: a data directory stays in its cluster",
            from.node,
            hex(&from.cluster_id),
            hex(&mine)
        )));
    }
    if from.node == 0 || from.incarnation == 0 {
        return Err(Status::invalid_argument(format!(
            "from: node id {} with incarnation {}: both are 1 or greater",
            from.node, from.incarnation
        )));
    }
    match directory.get(NodeId(from.node)) {
        Some(known) if known.incarnation != from.incarnation => Err(Status::failed_precondition(format!(
            "node {} was used before by another disk (incarnation {:016x}); give the new node a new id",
            from.node, known.incarnation
        ))),
        _ => Ok(()),
    }
}

/// Connects to the peer port of whichever node is at `address`.
async fn peer_at(dialer: &Dialer, address: &str) -> Result<PeerClient<Channel>, Status> {
    dialer.dial(address, None).await.map(PeerClient::new).map_err(|e| Status::unavailable(e.to_string()))
}

/// Greets the node at `address`. Every node answers, and remembers nothing of it.
pub(super) async fn hello(dialer: &Dialer, address: &str, request: HelloRequest) -> Result<HelloReply, Status> {
    in_time(async { peer_at(dialer, address).await?.hello(request).await }).await
}

/// The answer to a handshake, if it comes in time.
async fn in_time<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
    let answer = time::timeout(ANSWER, call).await;
    answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time"))).map(Response::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Found by the simulator: two of four founders were in one zone, and the loss of that zone lost the catalog.
    #[tokio::test]
    async fn one_founder_of_each_zone_votes_in_the_catalog() {
        let dir = tempfile::tempdir().unwrap();
        let local = LocalNode {
            node: NodeId(1),
            zone: "zone-a".into(),
            peer_address: "127.0.0.1:4".into(),
            client_address: "127.0.0.1:5".into(),
            level: Level::NEWEST,
            settings: AlikeValues::default(),
            dialer: Dialer::default(),
        };
        let founder = Membership::open(dir.path(), local, Vec::new()).await.unwrap();
        let of = |(node, zone): (u64, &str)| Member { node: NodeId(node), zone: zone.into(), ..founder.me(7) };
        let founders = [(4, "zone-a"), (3, "zone-c"), (1, "zone-a"), (2, "zone-b")].map(of).to_vec();
        founder.become_member(&[9; 16], founders, Vec::new()).await.unwrap();
        let voters: Vec<u64> = founder.catalog_voters().into_iter().map(|(node, _)| node.0).collect();
        assert_eq!(voters, [1, 2, 3]);
    }

    /// Found by the simulator: a node joined and was restarted before its catalog had named any other node. It refused
    /// every message, and so never learned of any node.
    #[tokio::test]
    async fn a_node_that_joined_knows_its_peers_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let local = LocalNode {
            node: NodeId(4),
            zone: "zone-a".into(),
            peer_address: "127.0.0.1:4".into(),
            client_address: "127.0.0.1:5".into(),
            level: Level::NEWEST,
            settings: AlikeValues::default(),
            dialer: Dialer::default(),
        };
        let joining = Membership::open(dir.path(), local.clone(), Vec::new()).await.unwrap();
        let peer = Member { node: NodeId(1), ..joining.me(7) };
        joining.become_member(&[9; 16], Vec::new(), vec![peer]).await.unwrap();
        let again = Membership::open(dir.path(), local, Vec::new()).await.unwrap();
        let (directory, _) = again.joined().unwrap();
        assert_eq!(directory.get(NodeId(1)).unwrap().incarnation, 7);
        assert!(again.catalog_voters().is_empty());
    }
}
