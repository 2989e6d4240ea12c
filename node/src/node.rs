//! One node, assembled: what starts and stops in which order.
//!
//! Start: lock the data directory · record index · identity · listeners · join the cluster · catalog · data groups ·
//! maintenance.
//!
//! Stop: hand over leaderships · refuse new requests and finish those in progress · stop Raft and flush the logs.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use braid_env::{disk, net, task, time, watch};
use braid_stream::catalog::LastBackup;
use braid_stream::limits::HOUR_MS;
use braid_transport::MetricsServer;
use braid_transport::{NodeCertificate, NodeTls, ServerTls, host_of};
use futures_util::future::BoxFuture;

use crate::access::{ClusterKeyError, ClusterKeys, CredentialsError, Keys, Provider, ProviderError, Secrets};
use crate::aws::{AwsApi, Home, Identity, Sts};
use crate::background::{Background, GaveUp, Readiness};
use crate::clock::NodeClock;
use crate::config::{DirectIo, IndexKind, NodeConfig};
use crate::control::{Contact, JoinError, LocalNode, Membership, Past};
use crate::grpc::{Callers, EdgeLayer};
use crate::index::RecordIndex;
use crate::index::ordered::OrderedIndex;
#[cfg(feature = "rocksdb")]
use crate::index::rocks::RocksIndex;
use crate::intake::Intake;
use crate::listen::{self, PeerService};
use crate::maintenance::balance::hand_over;
use crate::metrics::NodeMetrics;
use crate::peer::{Dialer, Health};
use crate::replication::Groups;
use crate::service::Service;
use crate::tier::ObjectStore;
use crate::tier::leader::Tiering;
use crate::tls::{CertificatesInUse, TlsFileError, open_client_ca, open_clients, open_peers};

/// How long requests in progress may take to finish when the node stops.
const DRAIN: Duration = Duration::from_secs(5);

/// How long the last events of the audit log may take when the node stops.
const LAST_EVENTS: Duration = Duration::from_secs(2);

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error("data_dir {}: {why}", dir.display())]
    DataDir {
        /// The directory.
        dir: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// The node cannot listen on an address.
    #[error("{field} {address}: {why}")]
    Listen {
        /// The configuration field with the address.
        field: &'static str,
        address: SocketAddr,
        why: String,
    },
    /// The identity does not fit the configuration or the cluster.
    #[error("{0}")]
    Identity(JoinError),
    /// The credentials file can't be used.
    #[error("{0}")]
    Credentials(CredentialsError),
    /// The file with the cluster's key can't be used.
    #[error("{0}")]
    ClusterKey(ClusterKeyError),
    /// The file with the OpenID provider's keys can't be used.
    #[error("{0}")]
    Provider(ProviderError),
    /// A certificate can't be used.
    #[error("{0}")]
    Tls(TlsFileError),
    /// The settings of the object store can't be used.
    #[error("object_store: {0}")]
    ObjectStore(String),
}

/// The sockets of a node.
pub struct Listeners {
    /// For the other nodes.
    pub peer: net::Listener,
    /// For clients.
    pub client: net::Listener,
}

/// What a simulated machine has instead of files.
pub struct SimulatedMachine {
    /// The record index: it outlives the node, as one on disk would.
    pub index: Arc<dyn RecordIndex>,
    /// The certificate that the node shows to other nodes, if they have any.
    pub certificate: Option<NodeCertificate>,
    /// The cluster's key.
    pub cluster_keys: Option<ClusterKeys>,
}

/// A running node.
pub struct Node {
    client_address: SocketAddr,
    peer_address: SocketAddr,
    kinesis_address: SocketAddr,
    metrics_server: Option<MetricsServer>,
    groups: Arc<Groups>,
    service: Service,
    kinesis: AwsApi,
    ready: watch::Receiver<Readiness>,
    told_to_stop: watch::Receiver<bool>,
    stop: watch::Sender<bool>,
    tasks: Vec<task::JoinHandle<()>>,
    _lock: disk::DirLock,
}

impl Node {
    /// Starts a node. Returns once it listens; the node joins its cluster in the background (see [`Node::ready`]).
    pub async fn start(config: NodeConfig) -> Result<Node, StartError> {
        let listeners = Listeners {
            peer: listen("peer_listen", config.peer_listen).await?,
            client: listen("client_listen", config.client_listen).await?,
        };
        Node::start_on(config, listeners).await
    }

    /// As [`Node::start`], but on sockets that are bound already. Several nodes that name each other in their
    /// configurations need their ports before the first of them starts.
    pub async fn start_on(config: NodeConfig, listeners: Listeners) -> Result<Node, StartError> {
        Node::start_with(config, listeners, None).await
    }

    /// As [`Node::start_on`], but on a simulated machine.
    pub async fn start_with(
        config: NodeConfig,
        listeners: Listeners,
        machine: Option<SimulatedMachine>,
    ) -> Result<Node, StartError> {
        Node::start_boxed(config, listeners, machine).await
    }

    /// An `async fn` is compiled in each crate that awaits it, with all the futures that it awaits or spawns: here, the whole
    /// node. A function that boxes it, and is not inlined, keeps that in this crate.
    #[inline(never)]
    fn start_boxed(
        config: NodeConfig,
        listeners: Listeners,
        machine: Option<SimulatedMachine>,
    ) -> BoxFuture<'static, Result<Node, StartError>> {
        Box::pin(Node::assemble(config, listeners, machine))
    }

    async fn assemble(
        config: NodeConfig,
        listeners: Listeners,
        machine: Option<SimulatedMachine>,
    ) -> Result<Node, StartError> {
        let lock = lock_data_dir(&config.data_dir).await?;
        check_direct_io(&config).await?;
        let (index, certificate, simulated_keys) = match machine {
            Some(it) => (it.index, it.certificate, it.cluster_keys),
            None => (open_index(&config).await?, None, None),
        };
        let clock = NodeClock::start();
        let (peer_address, client_address) = (local(&listeners.peer), local(&listeners.client));
        let (stop, stopping) = watch::channel(false);
        let mut tasks = Tasks { running: Vec::new(), stopping, certificates: CertificatesInUse::default() };
        let certificate = match certificate {
            Some(simulated) => Some(NodeTls::simulated(simulated)),
            None => tasks.open_peer_tls(&config).await?,
        };
        let client_ca = open_client_ca(&config).await.map_err(StartError::Tls)?;
        let dialer = Dialer::new(certificate.clone()).with_client_port_tls(client_ca);
        let membership = open_membership(&config, dialer.clone()).await?;
        let lease = Duration::from_millis(config.election_timeout_max_ms);
        let past = Past::open(&config.data_dir, membership.process(), lease).await;
        let past = past.map_err(|e| in_dir(&config.data_dir, e.to_string()))?;
        let groups = membership.groups();
        let (readiness, ready) = watch::channel(Readiness::NotYet);

        let metrics = open_metrics(&config, &membership, &dialer, &clock);
        let secrets = tasks.open_secrets(&config, simulated_keys, &clock).await?;
        let (members, known) = (membership.clone(), secrets.clone());
        let storage = (index.clone(), open_tiering(&config, &metrics).await?);
        let service = Service::new(&config, members, storage, clock.clone(), metrics.clone(), dialer, known);
        crate::metrics::memory::follow(&metrics, &config, service.memory.clone(), groups.clone());
        let stopping = tasks.stopping.clone();
        let peers = PeerService::new(membership.clone(), past.clone(), clock.clone(), service.clone(), stopping);
        let intake = Intake::new(config.max_concurrent_requests, service.memory.requests.clone(), metrics.clone());
        let edge = listen::edge(&service, intake.clone());
        tasks.serve_peers(listeners.peer, peers, edge.clone(), certificate.map(|it| it.server()));
        // `kinesis_credentials` does not cover gRPC.
        let callers = config.credentials.as_ref().and(secrets.keys.clone()).map_or(Callers::Anybody, Callers::Users);
        let kinesis = open_kinesis(&config, &service, intake, secrets);
        let tls = tasks.open_client_tls(&config).await?;
        let kinesis_address = tasks.serve_kinesis(&config, service.clone(), &kinesis, tls.clone()).await?;
        let together = kinesis_address.is_none().then(|| kinesis.clone());
        tasks.serve_clients(listeners.client, service.clone(), edge.for_callers(callers), together, tls);
        let metrics_server = match config.metrics_listen {
            Some(address) => Some(serve_metrics(address, metrics, &config).await?),
            None => None,
        };
        let told_to_stop = service.status.told_to_stop();
        let functions = service.clone();
        let background = Background { config, membership, past, index, clock, service, readiness };
        tasks.running.push(task::spawn_vital(background.run(wait_stop(tasks.stopping))));

        Ok(Node {
            client_address,
            peer_address,
            kinesis_address: kinesis_address.unwrap_or(client_address),
            metrics_server,
            groups,
            service: functions,
            kinesis,
            ready,
            told_to_stop,
            stop,
            tasks: tasks.running,
            _lock: lock,
        })
    }

    /// Opens the certificates, keys and credentials with the functions that a start uses, and returns their errors. Changes
    /// nothing, so the node may be running.
    pub async fn check_files(config: &NodeConfig) -> Vec<StartError> {
        // Already stopping: the tasks that would follow the files end at once.
        let (_stop, stopping) = watch::channel(true);
        let mut tasks = Tasks { running: Vec::new(), stopping, certificates: CertificatesInUse::default() };
        let errors = [
            tasks.open_peer_tls(config).await.err(),
            Past::check(&config.data_dir).await.err().map(|e| in_dir(&config.data_dir, e.to_string())),
            tasks.open_secrets(config, None, &NodeClock::start()).await.err(),
            tasks.open_client_tls(config).await.err(),
            open_client_ca(config).await.err().map(StartError::Tls),
            open_tiering(config, &NodeMetrics::disabled(config.node_id)).await.err(),
        ];
        errors.into_iter().flatten().collect()
    }

    /// The address where clients are served.
    pub fn client_address(&self) -> SocketAddr {
        self.client_address
    }

    /// The address where other nodes are served.
    pub fn peer_address(&self) -> SocketAddr {
        self.peer_address
    }

    /// The address where the Kinesis API is served.
    pub fn kinesis_address(&self) -> SocketAddr {
        self.kinesis_address
    }

    /// The groups with a replica on this node, for tests and tools that look inside.
    pub fn groups(&self) -> &Arc<Groups> {
        &self.groups
    }

    /// The Kinesis API without a socket in front of it, for tests and tools that look inside.
    pub fn kinesis(&self) -> &AwsApi {
        &self.kinesis
    }

    /// The address where metrics are served, if they are.
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        self.metrics_server.as_ref().map(MetricsServer::address)
    }

    /// Waits until the node belongs to a cluster and every group on it has a leader. The error says that time is up, or
    /// why this will never happen (for example, the node id was used before with another disk).
    pub async fn ready(&self, within: Duration) -> Result<(), String> {
        let mut ready = self.ready.clone();
        let settled = async {
            loop {
                match &*ready.borrow_and_update() {
                    Readiness::Ready => return Ok(()),
                    Readiness::NotYet => {}
                    Readiness::Never(gave_up) => return Err(gave_up.why.clone()),
                }
                if ready.changed().await.is_err() {
                    return Err("the node stopped".into());
                }
            }
        };
        time::timeout(within, settled)
            .await
            .unwrap_or_else(|_| Err(format!("not ready within {} ms", within.as_millis())))
    }

    /// Waits until the node has given up on the cluster.
    pub async fn failed(&self) -> GaveUp {
        let mut ready = self.ready.clone();
        loop {
            if let Readiness::Never(gave_up) = &*ready.borrow_and_update() {
                return gave_up.clone();
            }
            if ready.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Waits until an operator stops this node through its API. Then call [`Node::shutdown`].
    pub async fn told_to_stop(&self) {
        if self.told_to_stop.clone().wait_for(|told| *told).await.is_err() {
            std::future::pending().await // The node ends already.
        }
    }

    /// Stops the node: hands over leaderships, finishes requests in progress, flushes the logs.
    pub async fn shutdown(self) {
        hand_over(&self.groups).await;
        // Among the last events is who stopped the node.
        if time::timeout(LAST_EVENTS, self.write_last_events()).await.is_err() {
            tracing::warn!("the audit log lacks this node's last events");
        }
        let _ = self.stop.send(true);
        for task in self.tasks {
            if time::timeout(DRAIN, task).await.is_err() {
                tracing::warn!("a task did not end within {} ms", DRAIN.as_millis());
            }
        }
        for replica in self.groups.take_all() {
            replica.shutdown().await;
        }
    }

    /// Boxed for the same reason as [`Node::start_boxed`].
    #[inline(never)]
    fn write_last_events(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.service.audit_writer.write_audit())
    }
}

async fn listen(field: &'static str, address: SocketAddr) -> Result<net::Listener, StartError> {
    net::listen(address).await.map_err(|e| StartError::Listen { field, address, why: e.to_string() })
}

fn local(listener: &net::Listener) -> SocketAddr {
    listener.local_addr().expect("a bound listener has an address")
}

/// Locks the data directory for this process.
async fn lock_data_dir(dir: &Path) -> Result<disk::DirLock, StartError> {
    disk::create_dir_all(dir).await.map_err(|e| in_dir(dir, e.to_string()))?;
    disk::lock_exclusive(dir.join("LOCK")).await.map_err(|e| match e.kind() {
        std::io::ErrorKind::WouldBlock => in_dir(dir, "in use by another process".into()),
        _ => in_dir(dir, e.to_string()),
    })
}

/// Tries direct I/O on the lock file, which exists even if the disk is full.
async fn check_direct_io(config: &NodeConfig) -> Result<(), StartError> {
    if config.direct_io == DirectIo::Off || net::simulated().is_some() {
        return Ok(());
    }
    let path = config.data_dir.join("LOCK");
    let direct = async { disk::File::open(&path, disk::Open::Read).await?.with_direct_writes(&path).await };
    if direct.await.map_err(|e| in_dir(&config.data_dir, e.to_string()))?.writes_directly() {
        return Ok(());
    }
    if config.direct_io == DirectIo::On {
        return Err(in_dir(&config.data_dir, "its file system has no direct I/O; set direct_io = \"auto\"".into()));
    }
    tracing::warn!("the file system of data_dir has no direct I/O, so log writes use the page cache");
    Ok(())
}

fn in_dir(dir: &Path, why: String) -> StartError {
    StartError::DataDir { dir: dir.to_path_buf(), why }
}

/// The metrics, with the series that concern the whole node and its Raft groups.
fn open_metrics(
    config: &NodeConfig,
    membership: &Arc<Membership>,
    dialer: &Dialer,
    clock: &NodeClock,
) -> Arc<NodeMetrics> {
    let metrics = match config.metrics_listen {
        Some(_) => NodeMetrics::new(config.node_id),
        None => NodeMetrics::disabled(config.node_id),
    };
    follow_backup(&metrics, config, membership.groups(), clock.clone());
    let (membership, dialer, clock) = (membership.clone(), dialer.clone(), clock.clone());
    crate::metrics::groups::follow(&metrics, membership.groups());
    let joined = membership.clone();
    let directory = move || joined.joined().map(|(directory, _)| directory);
    crate::metrics::links::follow_traffic(&metrics, config.zone.clone(), directory);
    crate::metrics::links::follow(&metrics, move || membership.health().map(Health::states).unwrap_or_default());
    metrics.follow_certificate(move || dialer.certificate_expires());
    metrics.follow_clock(move || {
        let status = clock.status();
        (status.wall_ahead_ms, status.deletes_late_ms)
    });
    metrics.show_open_ports(config.open_ports().len());
    metrics
}

fn follow_backup(metrics: &NodeMetrics, config: &NodeConfig, groups: Arc<Groups>, clock: NodeClock) {
    metrics.follow_backup(config.backup_max_age_hours * HOUR_MS, move || {
        match groups.catalog()?.state(|catalog| catalog.last_backup()) {
            LastBackup::Taken { at_ms } | LastBackup::Restored { at_ms } => Some(clock.now_ms().saturating_sub(at_ms)),
            LastBackup::Never => None,
        }
    });
}

async fn open_index(config: &NodeConfig) -> Result<Arc<dyn RecordIndex>, StartError> {
    match config.index {
        #[cfg(feature = "rocksdb")]
        IndexKind::RocksDb => {
            crate::maintenance::space::Ballast::of(&config.data_dir).release().await;
            let opened = RocksIndex::open(&config.data_dir.join("index")).await;
            let (index, opened) = opened.map_err(|e| in_dir(&config.data_dir, e.to_string()))?;
            tracing::info!("record index: {opened:?}");
            Ok(Arc::new(index))
        }
        #[cfg(not(feature = "rocksdb"))]
        IndexKind::RocksDb => Err(in_dir(&config.data_dir, "this build has no RocksDB; set index = \"memory\"".into())),
        IndexKind::Memory => Ok(Arc::new(OrderedIndex::default())),
    }
}

async fn open_tiering(config: &NodeConfig, metrics: &NodeMetrics) -> Result<Option<Arc<Tiering>>, StartError> {
    let Some(settings) = config.object_store_config() else { return Ok(None) };
    let mut store = ObjectStore::open(&settings).await.map_err(StartError::ObjectStore)?;
    store.metrics = metrics.register_tier();
    Ok(Some(Tiering::new(store, config)))
}

/// Reads what the data directory and the configuration say about this node and its cluster.
async fn open_membership(config: &NodeConfig, dialer: Dialer) -> Result<Arc<Membership>, StartError> {
    let local_node = LocalNode {
        node: config.node_id,
        zone: config.zone.as_str().to_string(),
        peer_address: config.peer_advertise.clone(),
        client_address: config.client_advertise.clone(),
        level: config.level,
        settings: config.alike_values(),
        dialer,
    };
    let contacts =
        config.cluster.iter().map(|s| Contact { node: s.id, peer_address: s.peer_address.clone() }).collect();
    Membership::open(&config.data_dir, local_node, contacts).await.map_err(StartError::Identity)
}

async fn serve_metrics(
    address: SocketAddr,
    metrics: Arc<NodeMetrics>,
    config: &NodeConfig,
) -> Result<MetricsServer, StartError> {
    let refused = |why: String| StartError::Listen { field: "metrics_listen", address, why };
    let names = [&config.client_advertise, &config.peer_advertise].map(|it| host_of(it).to_string());
    MetricsServer::start(address, metrics, names.to_vec()).await.map_err(|e| refused(e.to_string()))
}

fn open_kinesis(config: &NodeConfig, service: &Service, intake: Intake, secrets: Secrets) -> AwsApi {
    let (home, Secrets { keys, provider, .. }) = (Home::of(config), secrets);
    let sts = keys.clone().map(|keys| Sts { provider, keys });
    let identity = match keys {
        None => Identity::development(home),
        Some(keys) => Identity::verified(home, keys, Duration::from_secs(config.kinesis_clock_skew_s)),
    };
    AwsApi::new(service.clone(), intake, identity, sts, config)
}

/// The tasks that run until the node stops.
struct Tasks {
    running: Vec<task::JoinHandle<()>>,
    stopping: watch::Receiver<bool>,
    certificates: CertificatesInUse,
}

impl Tasks {
    /// Runs work that does not end by itself, until the node stops.
    fn run(&mut self, work: impl Future<Output = ()> + Send + 'static) {
        let stopping = self.stopping.clone();
        self.running.push(task::spawn_vital(async move {
            let (work, stopped) = (std::pin::pin!(work), std::pin::pin!(wait_stop(stopping)));
            futures_util::future::select(work, stopped).await;
        }));
    }

    fn serve_peers(&mut self, listener: net::Listener, peers: PeerService, edge: EdgeLayer, tls: Option<ServerTls>) {
        let stopped = wait_stop(self.stopping.clone());
        self.running.push(task::spawn_vital(async move {
            if let Err(e) = listen::serve_peers(peers, edge, tls, listener, stopped).await {
                tracing::error!("peer service ended: {e}");
            }
        }));
    }

    async fn open_client_tls(&mut self, config: &NodeConfig) -> Result<Option<ServerTls>, StartError> {
        let Some(files) = &config.tls else { return Ok(None) };
        let (tls, files) = open_clients(config, files).await.map_err(StartError::Tls)?;
        self.run(files.follow(self.certificates.clone()));
        Ok(Some(tls))
    }

    async fn open_peer_tls(&mut self, config: &NodeConfig) -> Result<Option<NodeTls>, StartError> {
        let Some(files) = &config.peer_tls else { return Ok(None) };
        let (tls, files) = open_peers(config, files).await.map_err(StartError::Tls)?;
        self.run(files.follow(self.certificates.clone()));
        Ok(Some(tls))
    }

    /// Reads the node's secret files. `simulated` replaces that of the cluster's key.
    async fn open_secrets(
        &mut self,
        config: &NodeConfig,
        simulated: Option<ClusterKeys>,
        clock: &NodeClock,
    ) -> Result<Secrets, StartError> {
        let cluster_keys = match &config.cluster_key {
            Some(path) => Some(ClusterKeys::open(path).await.map_err(StartError::ClusterKey)?),
            None => simulated,
        };
        let certificates = self.certificates.clone();
        let Some(path) = config.keys_file() else {
            return Ok(Secrets { cluster_keys, certificates, ..Secrets::default() });
        };
        let keys = Keys::open(path, cluster_keys.clone(), clock.clone()).await.map_err(StartError::Credentials)?;
        self.run(keys.clone().follow(path.clone()));
        let provider = match (&config.oidc_issuer, &config.oidc_keys) {
            (Some(issuer), Some(path)) => {
                let opened = Provider::open(issuer, &config.oidc_audience, path).await;
                let provider = opened.map_err(StartError::Provider)?;
                self.run(provider.clone().follow(path.clone()));
                Some(provider)
            }
            _ => None,
        };
        Ok(Secrets { keys: Some(keys), cluster_keys, provider, certificates })
    }

    /// Serves the Kinesis API at its own address. `None`: it has none.
    async fn serve_kinesis(
        &mut self,
        config: &NodeConfig,
        service: Service,
        kinesis: &AwsApi,
        tls: Option<ServerTls>,
    ) -> Result<Option<SocketAddr>, StartError> {
        let Some(address) = config.kinesis_listen else { return Ok(None) };
        let listener = listen("kinesis_listen", address).await?;
        let (address, kinesis) = (local(&listener), kinesis.clone());
        let stopped = wait_stop(self.stopping.clone());
        self.running.push(task::spawn_vital(async move {
            if let Err(e) = listen::serve_kinesis(service, kinesis, tls, listener, stopped).await {
                tracing::error!("{e}");
            }
        }));
        Ok(Some(address))
    }

    fn serve_clients(
        &mut self,
        listener: net::Listener,
        service: Service,
        edge: EdgeLayer,
        kinesis: Option<AwsApi>,
        tls: Option<ServerTls>,
    ) {
        let stopped = wait_stop(self.stopping.clone());
        self.running.push(task::spawn_vital(async move {
            if let Err(e) = listen::serve(service, edge, kinesis, tls, listener, stopped).await {
                tracing::error!("{e}");
            }
        }));
    }
}

async fn wait_stop(mut stopping: watch::Receiver<bool>) {
    let _ = stopping.wait_for(|stop| *stop).await;
}
