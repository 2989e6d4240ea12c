//! The client side.

use std::error::Error;
use std::fmt;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use braid_env::{net, task, time};
use http::HeaderValue;
use http::header::AUTHORIZATION;
use hyper_util::rt::TokioIo;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Endpoint;
use tower::Service;

use crate::meter::{Meter, Metered};
use crate::prefix::PrefixFirst;
use crate::serve::frame_bytes;
use crate::simulated::Caller;
use crate::tls::{ClientTls, Wire};

/// The other end of a connection is asked this often whether it is there, and has so long to answer. A process that was stopped,
/// or a machine without power, closes no connection.
const ASK_EVERY: Duration = Duration::from_secs(20);
const ANSWER_WITHIN: Duration = Duration::from_secs(10);

/// In a request: the client's zone. In the response to it: the node's.
pub const ZONE_HEADER: &str = "braid-zone";

/// In the same response: the client addresses of the nodes in the client's zone, separated by commas.
pub const ZONE_NODES_HEADER: &str = "braid-zone-nodes";

/// Settings for a connection.
#[derive(Clone, Copy, Debug)]
pub struct ChannelOptions {
    /// Time limit for connecting.
    pub connect_timeout: Duration,
    /// Bytes that the server may send ahead on one stream.
    pub stream_window: u32,
    /// Bytes that the server may send ahead on all streams together.
    pub connection_window: u32,
}

/// A channel to one address, used by the generated clients. Clones share its connection, which is opened when first
/// needed, and again after it broke. If the connection breaks, the calls in progress fail; nothing is sent twice.
#[derive(Clone)]
pub struct Channel {
    way: Way,
    /// The header `authorization` of every request.
    authorization: Option<HeaderValue>,
    /// The same for [`ZONE_HEADER`].
    zone: Option<HeaderValue>,
}

#[derive(Clone)]
enum Way {
    Http2(tonic::transport::Channel),
    Simulated(Caller),
}

/// An address that is not `host:port`.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{:?} is not host:port", self.0)]
pub struct InvalidAddress(pub String);

impl Channel {
    fn of(way: Way) -> Channel {
        Channel { way, authorization: None, zone: None }
    }

    /// Sends this header with every request.
    pub fn with_authorization(self, authorization: Option<HeaderValue>) -> Channel {
        Channel { authorization, ..self }
    }

    /// Names the caller's zone in every request.
    pub fn with_zone(self, zone: Option<HeaderValue>) -> Channel {
        Channel { zone, ..self }
    }

    /// Creates a channel to `address` (`host:port`). The first call connects. With `tls`, the node must present a
    /// certificate for its host name.
    pub fn lazy(address: &str, options: ChannelOptions, tls: Option<ClientTls>) -> Result<Channel, InvalidAddress> {
        let endpoint = endpoint(address, options, tls.is_some())?;
        Ok(Channel::of(match net::simulated() {
            Some(host) => Way::Simulated(Caller::new(host, address.to_owned(), options.connect_timeout, tls)),
            None => Way::Http2(endpoint.connect_with_connector_lazy(Connector::new(address, options, tls))),
        }))
    }

    /// Creates a channel to `address` (`host:port`) and connects it.
    ///
    /// # Errors
    /// The address is malformed, or the connection could not be opened in time.
    pub async fn connect(
        address: &str,
        options: ChannelOptions,
        tls: Option<ClientTls>,
    ) -> Result<Channel, ConnectError> {
        Channel::connect_metered(address, options, tls, Meter::default()).await
    }

    /// Like [`Channel::connect`], and counts the channel's bytes in `meter`. A simulated channel counts none.
    ///
    /// # Errors
    /// Those of `connect`.
    pub async fn connect_metered(
        address: &str,
        options: ChannelOptions,
        tls: Option<ClientTls>,
        meter: Meter,
    ) -> Result<Channel, ConnectError> {
        let failed = |why: String| ConnectError { address: address.to_owned(), why };
        let endpoint = endpoint(address, options, tls.is_some()).map_err(|e| failed(e.to_string()))?;
        Ok(Channel::of(match net::simulated() {
            Some(host) => {
                let caller = Caller::new(host, address.to_owned(), options.connect_timeout, tls);
                caller.connect().await.map_err(|e| failed(e.to_string()))?;
                Way::Simulated(caller)
            }
            None => {
                let connector = Connector { meter, ..Connector::new(address, options, tls) };
                let connected = endpoint.connect_with_connector(connector).await;
                Way::Http2(connected.map_err(|e| failed(root_cause(&e)))?)
            }
        }))
    }
}

fn endpoint(address: &str, options: ChannelOptions, tls: bool) -> Result<Endpoint, InvalidAddress> {
    let endpoint = Endpoint::from_shared(format!("{}://{address}", if tls { "https" } else { "http" }));
    Ok(endpoint
        .map_err(|_| InvalidAddress(address.to_owned()))?
        .executor(EnvExecutor)
        // A client has few connections, so it can afford larger frames than a server.
        .max_frame_size(frame_bytes(options.stream_window.saturating_mul(8)))
        .initial_stream_window_size(options.stream_window)
        .initial_connection_window_size(options.connection_window)
        .http2_keep_alive_interval(ASK_EVERY)
        .keep_alive_timeout(ANSWER_WITHIN)
        // Otherwise, hyper asks no server that has not answered anything yet.
        .keep_alive_while_idle(true))
}

/// Opens sockets through `env` for tonic.
#[derive(Clone)]
struct Connector {
    address: String,
    timeout: Duration,
    tls: Option<ClientTls>,
    meter: Meter,
}

impl Connector {
    fn new(address: &str, options: ChannelOptions, tls: Option<ClientTls>) -> Connector {
        Connector { address: address.to_owned(), timeout: options.connect_timeout, tls, meter: Meter::default() }
    }
}

impl Service<http::Uri> for Connector {
    type Response = TokioIo<Metered<Wire>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Uri) -> Self::Future {
        let Connector { address, timeout, tls, meter } = self.clone();
        Box::pin(async move {
            let inner = dial(&address, timeout, tls.as_ref()).await?;
            Ok(TokioIo::new(Metered { inner, meter }))
        })
    }
}

impl Service<http::Request<Body>> for Channel {
    type Response = http::Response<Body>;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        match &mut self.way {
            Way::Http2(channel) => Service::poll_ready(channel, cx).map_err(Into::into),
            Way::Simulated(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        if let Some(authorization) = &self.authorization {
            request.headers_mut().insert(AUTHORIZATION, authorization.clone());
        }
        if let Some(zone) = &self.zone {
            request.headers_mut().insert(ZONE_HEADER, zone.clone());
        }
        match &mut self.way {
            Way::Http2(channel) => {
                let call = channel.call(request);
                Box::pin(async move { Ok(call.await?.map(|body| Body::new(PrefixFirst::new(body)))) })
            }
            Way::Simulated(caller) => {
                let call = caller.clone().call(request);
                Box::pin(async move { call.await.map_err(Into::into) })
            }
        }
    }
}

/// Why a channel could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot reach {}: {}", self.address, self.why)]
pub struct ConnectError {
    address: String,
    why: String,
}

/// No connection could be opened for a call.
#[derive(Debug)]
pub(crate) struct NotConnected(pub io::Error);

impl fmt::Display for NotConnected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Error for NotConnected {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&self.0)
    }
}

/// Whether certainly no body of a failed call has left this process: no connection could be opened, or the connection closed
/// while the call still waited in its queue, as when a node stops in good order.
///
/// tonic wraps a connector's error, and only that, in its `ConnectError`. Over HTTP/2, hyper cancels only requests of which it
/// has sent no body (`Envelope::drop` in its `client/dispatch.rs`, `ClientTask` in its `proto/h2/client.rs`).
pub fn never_sent(status: &Status) -> bool {
    let mut source = status.source();
    while let Some(error) = source {
        let canceled = error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_canceled);
        if error.is::<tonic::ConnectError>() || error.is::<NotConnected>() || canceled {
            return true;
        }
        source = error.source();
    }
    false
}

async fn dial(address: &str, timeout: Duration, tls: Option<&ClientTls>) -> io::Result<Wire> {
    let connect = async {
        let stream = net::connect(address).await?;
        match tls {
            Some(tls) => tls.connect(address, stream).await,
            None => Ok(Wire::Plain(stream)),
        }
    };
    match time::timeout(timeout, connect).await {
        Ok(connected) => connected.map_err(|e| io::Error::new(e.kind(), format!("can't connect to {address}: {e}"))),
        Err(_) => Err(too_slow(address, timeout)),
    }
}

pub(crate) fn too_slow(address: &str, timeout: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("can't connect to {address} within {} ms", timeout.as_millis()))
}

fn root_cause(e: &dyn Error) -> String {
    let mut cause = e;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}

/// Runs the connection tasks of hyper and tonic as `env` tasks.
#[derive(Copy, Clone)]
struct EnvExecutor;

impl hyper::rt::Executor<Pin<Box<dyn Future<Output = ()> + Send>>> for EnvExecutor {
    fn execute(&self, job: Pin<Box<dyn Future<Output = ()> + Send>>) {
        drop(task::spawn(job));
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use bytes::Bytes;
    use http_body_util::{BodyExt, Full};
    use tokio::io::AsyncWriteExt;
    use tokio::sync::oneshot;
    use tower::{ServiceExt, service_fn};

    use super::*;
    use crate::{ServeOptions, serve};

    const OPTIONS: ChannelOptions =
        ChannelOptions { connect_timeout: Duration::from_secs(10), stream_window: 1 << 20, connection_window: 1 << 20 };
    const SERVES: ServeOptions = ServeOptions {
        stream_window: 1 << 20,
        connection_window: 1 << 20,
        streams_per_connection: Some(20),
        keepalive: None,
        http1: false,
    };

    /// A subscription once waited for ever for a node that was frozen.
    #[tokio::test(start_paused = true)]
    async fn a_call_to_a_silent_server_ends() {
        const EMPTY_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        let listener = net::listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let _silent = task::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(&EMPTY_SETTINGS).await.unwrap();
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        });
        let channel = Channel::connect(&address, OPTIONS, None).await.unwrap();
        let call = time::timeout(2 * ASK_EVERY, channel.oneshot(http::Request::new(Body::empty())));
        let ended = call.await.expect("it ends").unwrap_err();
        assert!(!never_sent(&Status::from_error(ended)));
    }

    /// A node that stopped in good order left writers with unknown outcomes: their next calls waited in the queue of a
    /// connection that closed. The headers of such a call may arrive, but a gRPC method runs only with its message.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_call_that_was_never_sent_is_not_served() {
        const CALLS: usize = 200;
        let mut all_unsent = 0;
        for round in 0..30 {
            let listener = net::listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let served = Arc::new(AtomicUsize::new(0));
            let counted = served.clone();
            let service = service_fn(move |mut request: http::Request<Body>| {
                let counted = counted.clone();
                async move {
                    if request.body_mut().frame().await.is_some_and(|frame| frame.is_ok()) {
                        counted.fetch_add(1, Ordering::Relaxed);
                    }
                    Ok::<_, Infallible>(http::Response::new(Body::empty()))
                }
            });
            let (stop, stopped) = oneshot::channel::<()>();
            let server = task::spawn(serve(listener, SERVES, None, service, async { drop(stopped.await) }));
            let channel = Channel::connect(&address, OPTIONS, None).await.unwrap();
            let request = || http::Request::new(Body::new(Full::new(Bytes::from_static(b"a message"))));
            let calls: Vec<_> = (0..CALLS).map(|_| task::spawn(channel.clone().oneshot(request()))).collect();
            while served.load(Ordering::Relaxed) < 1 + round {
                tokio::task::yield_now().await;
            }
            stop.send(()).unwrap();
            let mut unsent = 0;
            for call in calls {
                if let Err(error) = call.await.unwrap() {
                    unsent += usize::from(never_sent(&Status::from_error(error)));
                }
            }
            server.await.unwrap().unwrap();
            let served = served.load(Ordering::Relaxed);
            assert!(served + unsent <= CALLS, "{served} served, and {unsent} said to be unsent, of {CALLS}");
            all_unsent += unsent;
        }
        assert!(all_unsent > 0, "no round has stopped the server in time");
    }
}
