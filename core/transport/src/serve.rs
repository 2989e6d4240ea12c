//! The server side.

use std::convert::Infallible;
use std::future::Future;
use std::time::Duration;

use braid_env::net;
use tonic::body::Body;
use tonic::transport::Server;
use tower::Service;

use crate::accepted::accepted;
use crate::simulated;
use crate::tls::ServerTls;

/// Limits for one listener's connections. They are HTTP/2 settings; a simulated network has none of them.
#[derive(Clone, Copy, Debug)]
pub struct ServeOptions {
    /// Bytes that a client may send ahead on one stream.
    pub stream_window: u32,
    /// Bytes that a client may send ahead on one connection.
    pub connection_window: u32,
    /// Calls that one connection may have open. Further calls wait at the client.
    pub streams_per_connection: Option<u32>,
    /// How often to ping a silent connection, and how long the answer may take.
    pub keepalive: Option<(Duration, Duration)>,
    /// Whether to serve HTTP/1.1 in addition to HTTP/2.
    pub http1: bool,
}

/// The largest HTTP/2 frame to accept with this window. Each frame costs the sender a system call, so the protocol's default
/// of 16 KiB is slow. But a connection buffers a whole frame, which no budget counts.
pub(crate) fn frame_bytes(stream_window: u32) -> u32 {
    (stream_window / 32).clamp(16 << 10, 1 << 20)
}

/// Why a listener stopped serving.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ServeError(String);

/// Serves the calls that arrive at `listener` until `stop`, then lets the calls in progress finish. With `tls`,
/// unencrypted connections are refused. On a simulated network, only the certificates of nodes are looked at.
pub async fn serve<S>(
    listener: net::Listener,
    options: ServeOptions,
    tls: Option<ServerTls>,
    service: S,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), ServeError>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
{
    let listener = match listener.into_simulated() {
        Ok(acceptor) => {
            let node = tls.as_ref().and_then(ServerTls::node).cloned();
            return simulated::serve(acceptor, node, service, stop).await.map_err(|e| ServeError(e.to_string()));
        }
        Err(socket) => socket,
    };
    let (every, answer) = options.keepalive.unzip();
    Server::builder()
        .accept_http1(options.http1)
        .max_concurrent_streams(options.streams_per_connection)
        .http2_keepalive_interval(every)
        .http2_keepalive_timeout(answer)
        .max_frame_size(frame_bytes(options.stream_window))
        .initial_stream_window_size(options.stream_window)
        .initial_connection_window_size(options.connection_window)
        .serve_with_incoming_shutdown(service, accepted(listener, tls), stop)
        .await
        .map_err(|e| ServeError(e.to_string()))
}
