//! Copies a service's bytes, once a tunnel's connection is set up.
//!
//! Invariant: an end of file arrives only if the other end has sent one. So a cut transfer never looks complete.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, copy_bidirectional_with_sizes};
use tokio::net::TcpStream;

use crate::dial::Stream;
use crate::wire::plain;

pub type Tls = tokio_rustls::TlsStream<TcpStream>;

/// For each direction of each connection.
const BUFFER_BYTES: usize = 64 << 10;

/// In a gateway. Returns the bytes that `a` and `b` have sent, when both directions have ended.
pub async fn between(a: &mut Tls, b: &mut Tls) -> io::Result<(u64, u64)> {
    copy_bidirectional_with_sizes(&mut NoFin(a), &mut NoFin(b), BUFFER_BYTES, BUFFER_BYTES).await.map_err(plain)
}

/// At either end of a tunnel. If the tunnel breaks, or this process dies, `socket` is reset.
pub async fn local(mut socket: TcpStream, gateway: Stream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
    copy_bidirectional_with_sizes(&mut socket, &mut NoFin(&mut gateway.into()), BUFFER_BYTES, BUFFER_BYTES).await?;
    SockRef::from(&socket).set_linger(None)
}

/// Ends its direction with TLS's close_notify alone. After TCP's FIN, a load balancer may drop the other direction too.
struct NoFin<'a>(&'a mut Tls);

impl AsyncRead for NoFin<'_> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context, buffer: &mut ReadBuf) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for NoFin<'_> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context) -> Poll<io::Result<()>> {
        self.0.get_mut().1.send_close_notify();
        self.poll_flush(cx)
    }
}
