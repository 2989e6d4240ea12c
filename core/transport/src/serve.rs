//! The server side.

use std::convert::Infallible;
use std::future::{Future, ready};
use std::pin::pin;
use std::time::Duration;

use braid_env::{net, task};
use futures_util::StreamExt;
use futures_util::future::{Either, select};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::sync::watch;
use tonic::body::Body;
use tower::{Service, ServiceExt};

use crate::accepted::{Connection, accepted};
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
    let server = server(options);
    let (end, ending) = watch::channel(());
    let spawn = move |connection| {
        task::spawn(serve_connection(server.clone(), connection, service.clone(), ending.clone()));
        ready(())
    };
    // This also closes the listener, so that new clients go to another node at once.
    accepted(listener, tls).take_until(stop).for_each(spawn).await;
    end.send_replace(());
    end.closed().await;
    Ok(())
}

/// tonic's own server would put each request through several boxed layers. Here, the service must enforce `grpc-timeout` itself.
fn server(options: ServeOptions) -> Builder<TokioExecutor> {
    let mut server = Builder::new(TokioExecutor::new());
    // With a timer, hyper limits the wait for a request's head.
    server.http1().timer(TokioTimer::new());
    server
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(options.streams_per_connection)
        // It would count over a connection's whole life, which may be months.
        .max_local_error_reset_streams(None)
        .max_frame_size(frame_bytes(options.stream_window))
        .initial_stream_window_size(options.stream_window)
        .initial_connection_window_size(options.connection_window);
    if let Some((every, answer)) = options.keepalive {
        server.http2().keep_alive_interval(every).keep_alive_timeout(answer);
    }
    if options.http1 { server } else { server.http2_only() }
}

/// Holds `ending` until the connection is closed.
async fn serve_connection<S>(
    server: Builder<TokioExecutor>,
    connection: Connection,
    service: S,
    mut ending: watch::Receiver<()>,
) where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
{
    let other_end = connection.other_end();
    let service = service_fn(move |mut request: http::Request<Incoming>| {
        request.extensions_mut().insert(other_end.clone());
        service.clone().oneshot(request.map(Body::new))
    });
    let served = pin!(server.serve_connection(TokioIo::new(connection), service));
    let result = match select(served, pin!(ending.changed())).await {
        Either::Left((result, _)) => result,
        Either::Right((_, mut served)) => {
            served.as_mut().graceful_shutdown();
            served.await
        }
    };
    if let Err(error) = result {
        tracing::debug!("a connection has failed: {error}");
    }
}
