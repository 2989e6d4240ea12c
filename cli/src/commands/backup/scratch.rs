//! A one-node cluster in this process, restored from a backup into a temporary directory.
//!
//! Invariant: it listens on loopback, and takes only random keys that no other process knows. The backup holds every account's
//! streams, and other users of the machine must not read them.

use std::fs::{File, Permissions};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use braid_backup::{Backup, Store, restore_with_catalog};
use braid_client::{AccessKey, Client};
use braid_env::{net, random};
use braid_node::config::NodeConfig;
use braid_node::{Listeners, Node};
use braid_stream::catalog::Catalog;
use tempfile::TempDir;

use crate::exit::Failure;

const OPERATOR: &str = "restore-operator";
const OWNER: &str = "restore-owner";

/// The default of the setting `kinesis_account`.
const CLUSTER_ACCOUNT: &str = "000000000000";

/// The node replays the backup's logs before it is ready.
const READY_WITHIN: Duration = Duration::from_secs(3_600);

pub struct Scratch {
    /// A user of the cluster's account.
    pub operator: Client,
    /// A user of the stream's account. No user of another account may read the stream.
    pub owner: Client,
    node: Node,
    directory: TempDir,
}

/// What the backup's cluster had in its settings.
pub struct FormerSettings<'a> {
    pub cluster_key: Option<&'a Path>,
    /// The account and region of the stream, if it has a namespace.
    pub owner: Option<(&'a str, &'a str)>,
}

impl Scratch {
    pub async fn start(
        store: &Store,
        backup: &Backup,
        catalog: Catalog,
        parent: &Path,
        former: FormerSettings<'_>,
    ) -> Result<Scratch, Failure> {
        let directory = tempfile::Builder::new()
            .prefix("braid-restore-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(parent);
        let directory =
            directory.map_err(|error| Failure::usage(format!("--scratch {}: {error}", parent.display())))?;
        let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let listeners = Listeners { client: net::listen(loopback).await?, peer: net::listen(loopback).await? };
        let secret = format!("{:016x}{:016x}", random::u64(), random::u64());
        let config = configure(directory.path(), &listeners, &secret, former)?;
        let endpoint = config.client_advertise.clone();

        restore_with_catalog(config.clone(), store, backup, None, catalog).await?;
        let node = Node::start_on(config, listeners).await.map_err(|error| Failure::failed(error.to_string()))?;
        node.ready(READY_WITHIN).await.map_err(|why| Failure::failed(why.to_string()))?;
        let operator = connect(&endpoint, OPERATOR, &secret).await?;
        let owner = connect(&endpoint, OWNER, &secret).await?;
        Ok(Scratch { operator, owner, node, directory })
    }

    pub async fn remove(self) -> Result<(), Failure> {
        self.node.shutdown().await;
        crate::commands::dev::remove_directory(self.directory.path()).await
    }
}

async fn connect(endpoint: &str, user: &str, secret: &str) -> Result<Client, Failure> {
    Ok(Client::builder().endpoints(endpoint).key(AccessKey::new(user, secret)?).connect().await?)
}

fn configure(
    directory: &Path,
    listeners: &Listeners,
    secret: &str,
    former: FormerSettings<'_>,
) -> Result<NodeConfig, Failure> {
    let client = listeners.client.local_addr()?;
    let peer = listeners.peer.local_addr()?;
    let account = former.owner.map_or(CLUSTER_ACCOUNT, |(account, _)| account);
    let credentials = directory.join("credentials.toml");
    let key = |user: &str, account: &str| {
        format!("[[key]]\nid = {user:?}\nsecret = {secret:?}\naccount = {account:?}\nuser = {user:?}\n")
    };
    let keys = [key(OPERATOR, CLUSTER_ACCOUNT), key(OWNER, account)].concat();
    File::options().write(true).create_new(true).mode(0o600).open(&credentials)?.write_all(keys.as_bytes())?;
    let bucket = directory.join("bucket");
    std::fs::create_dir(&bucket)?;

    let mut settings = vec![
        ("node_id", "1".to_owned()),
        ("zone", "a".to_owned()),
        ("data_dir", directory.join("node").display().to_string()),
        ("cluster", format!("id=1,zone=a,peer={peer},client={client}")),
        ("peer_listen", peer.to_string()),
        ("client_listen", client.to_string()),
        ("client_advertise", client.to_string()),
        ("credentials", credentials.display().to_string()),
        ("object_store", format!("file://{}", std::path::absolute(&bucket)?.display())),
        ("audit", "off".to_owned()),
        ("disk_reserve_bytes", "0".to_owned()),
    ];
    settings.extend(former.cluster_key.map(|path| ("cluster_key", path.display().to_string())));
    NodeConfig::from_sources(None, [], settings).map_err(|errors| Failure::usage(errors.to_string()))
}
