//! Opens the ports, and starts a task for each connection.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use braid_devices::authority::Authority;
use braid_program::process::serve_metrics;
use futures_util::FutureExt;
use futures_util::future::select_all;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::gateway::Gateway;
use crate::principal::Credential;
use crate::tls::{Acceptor, Identity};
use crate::{Fatal, drops, funnel, http, mqtt, presence, tunnel};

/// A fleet reconnects at once when a gateway dies.
const BACKLOG: u32 = 4_096;

/// `early` is `http_listen`, if that is open already.
pub async fn serve(
    gateway: &Arc<Gateway>,
    authority: &Authority,
    early: Option<TcpListener>,
) -> Result<Infallible, Fatal> {
    let config = &gateway.config;
    raise_file_limit(config.connections);
    let with_rsa = gateway.registry.add_rsa_root(authority.clone()).await;
    let with_rsa = with_rsa.inspect_err(|error| warn!("devices with only RSA can't connect until a restart: {error}"));
    let authority = with_rsa.as_ref().unwrap_or(authority);
    let identity = config.identity.clone().map_or_else(|| Identity::issue(authority, &config.hosts), Ok)?;
    gateway.lines.fingerprint.get_or_init(|| identity.fingerprint());
    let (listener, acceptor) = (bind("mqtt_listen", config.mqtt_listen)?, identity.acceptor(authority, false)?);
    let mqtt_port = listener.local_addr()?.port();
    let slots = || gateway.slots.clone();
    let mqtt = move |socket, address| serve_mqtt(gateway.clone(), acceptor.clone(), socket, address);
    let mut loops = vec![accept(listener, slots(), mqtt).boxed()];
    let anonymous = || Some(Credential::Anonymous { policy: config.anonymous_policy.clone() });
    if let Some(address) = config.plain_mqtt_listen {
        let credential = anonymous().filter(|_| config.plain_mqtt_anonymous);
        let plain = move |socket, address| mqtt::serve(gateway.clone(), Box::new(socket), credential.clone(), address);
        loops.push(accept(bind("plain_mqtt_listen", address)?, slots(), plain).boxed());
    }
    if let Some(address) = config.https_listen {
        let acceptor = identity.acceptor(authority, true)?;
        let https = move |socket, address| serve_https(gateway.clone(), acceptor.clone(), socket, address);
        loops.push(accept(bind("https_listen", address)?, slots(), https).boxed());
    }
    if let Some(address) = config.http_listen {
        let http = move |socket, address| http::serve(gateway.clone(), socket, anonymous(), address);
        loops.push(accept(early.map_or_else(|| bind("http_listen", address), Ok)?, slots(), http).boxed());
    }
    if let Some(address) = config.tcp_listen {
        let lines = |socket, address| funnel::serve_lines(gateway.clone(), socket, address);
        loops.push(accept(bind("tcp_listen", address)?, slots(), lines).boxed());
    }
    if let Some(address) = config.udp_listen {
        let socket = UdpSocket::bind(address).await.map_err(|error| format!("udp_listen {address}: {error}"))?;
        info!("udp_listen: {}", socket.local_addr()?);
        loops.push(drops::watch_socket(&socket).boxed());
        loops.push(funnel::serve_datagrams(gateway.clone(), socket).boxed());
    }
    loops.append(&mut crate::lwm2m::open(gateway, authority).await?);
    loops.push(presence::report_self(gateway, mqtt_port).boxed());
    info!("{} is ready", gateway.name);
    select_all(loops).await.0
}

async fn serve_mqtt(gateway: Arc<Gateway>, acceptor: Acceptor, socket: TcpStream, address: IpAddr) {
    let Some((mut stream, credential)) = Box::pin(acceptor.accept(&gateway, socket, address)).await else { return };
    match tunnel::is_next(&gateway, &mut stream).await {
        Some(true) => Box::pin(tunnel::serve(gateway, stream, credential, address)).await,
        Some(false) => mqtt::serve(gateway, stream, credential, address).await,
        None => {}
    }
}

async fn serve_https(gateway: Arc<Gateway>, acceptor: Acceptor, socket: TcpStream, address: IpAddr) {
    let Some((stream, credential)) = Box::pin(acceptor.accept(&gateway, socket, address)).await else { return };
    http::serve(gateway, stream, credential, address).await;
}

pub fn bind(setting: &str, address: SocketAddr) -> Result<TcpListener, Fatal> {
    let listen = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    let listener = listen().map_err(|error| format!("{setting} {address}: {error}"))?;
    info!("{setting}: {}", listener.local_addr()?);
    Ok(listener)
}

/// Closes a connection at once if no slot is free, so that the device tries another gateway.
async fn accept<F>(listener: TcpListener, slots: Arc<Semaphore>, serve: impl Fn(TcpStream, IpAddr) -> F) -> Infallible
where
    F: Future<Output = ()> + Send + 'static,
{
    loop {
        let Ok((socket, peer)) = listener.accept().await.inspect_err(|error| warn!("can't accept: {error}")) else {
            sleep(Duration::from_secs(1)).await; // out of file descriptors
            continue;
        };
        let Ok(slot) = slots.clone().try_acquire_owned() else {
            metrics::counter!("braid_gateway_disconnects_total", "reason" => "THROTTLED").increment(1);
            continue;
        };
        let _ = socket.set_nodelay(true);
        tokio::spawn(serve(socket, peer.ip().to_canonical()).map(|()| drop(slot)));
    }
}

fn raise_file_limit(connections: u32) {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    if let Some(files) = getrlimit(Resource::Nofile).current.filter(|files| *files < u64::from(connections)) {
        warn!("the process may open {files} files, too few for {connections} connections: raise LimitNOFILE");
    }
}

pub async fn metrics(address: SocketAddr, hosts: &[String]) -> Result<(), Fatal> {
    let address = serve_metrics(address, hosts).await.map_err(|error| format!("metrics_listen {address}: {error}"))?;
    metrics::gauge!("braid_gateway_ready").set(0);
    info!("metrics_listen: {address}");
    Ok(())
}
