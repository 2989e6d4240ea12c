//! A tunnel's protocol, inside TLS on a gateway's MQTT port.
//!
//! ```text
//!  operator                 gateway                  device
//!                              ◀──── Hello::Offer ─────
//!                              ───── Reply ───────────▶
//!                              ───── Call::Ping ──────▶   and a Reply, while the line is idle
//!     ──── Hello::Open ───────▶───── Call::Connect ───▶   the device opens its next line
//!     ◀─── Reply ──────────────◀──── Reply ────────────
//!     ◀═══════════════ the service's bytes ═══════════▶
//! ```
//! A frame is [`MARK`], a length in two bytes, and JSON. Devices are upgraded late, so change no frame.

use std::io;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// The protocol's version. No MQTT packet starts with this byte.
pub const MARK: u8 = 1;
/// Load balancers tend to drop a connection after an idle minute.
pub const PING_EVERY: Duration = Duration::from_secs(45);
/// For the reply to a [`Hello`]. A gateway gives up earlier, so that it can say why.
pub const HELLO_TIMEOUT: Duration = Duration::from_secs(30);
const FRAME_BYTES_MAX: usize = 4 << 10;
const SERVICE_BYTES_MAX: usize = 64;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Hello {
    /// The device's certificate says whose line it is. If `thing` names another, the device has the wrong files.
    Offer {
        thing: Option<String>,
    },
    Open(Open),
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Open {
    pub secret: String,
    /// Only asks whether the device offers the service.
    pub is_probe: bool,
    /// Another gateway has sent it, so it goes no further.
    pub is_forwarded: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    Ping,
    Connect { tunnel: String, service: String, is_probe: bool },
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    Ok,
    Refused(String),
    /// A retry may succeed.
    Unavailable(String),
}

pub fn check_service(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
    if (1..=SERVICE_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(format!("a service's name has 1 to {SERVICE_BYTES_MAX} of a-z, A-Z, 0-9, `_` and `-`"))
}

pub async fn send(stream: &mut (impl AsyncWrite + Unpin), frame: &impl Serialize) -> io::Result<()> {
    let json = serde_json::to_vec(frame)?;
    let length = u16::try_from(json.len()).map_err(io::Error::other)?;
    stream.write_all(&[&[MARK][..], &length.to_be_bytes(), &json].concat()).await?;
    stream.flush().await
}

/// Reads nothing beyond the frame.
pub async fn receive<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin), limit: Duration) -> io::Result<T> {
    let malformed = || io::Error::new(io::ErrorKind::InvalidData, "the peer does not speak the protocol of tunnels");
    let read = async {
        let (mark, length) = (stream.read_u8().await?, usize::from(stream.read_u16().await?));
        if mark != MARK || length > FRAME_BYTES_MAX {
            return Err(malformed());
        }
        let mut json = vec![0; length];
        stream.read_exact(&mut json).await?;
        serde_json::from_slice(&json).map_err(|_| malformed())
    };
    timeout(limit, read).await?.map_err(plain)
}

pub async fn request(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    frame: &impl Serialize,
    limit: Duration,
) -> io::Result<Reply> {
    timeout(limit, send(stream, frame)).await??;
    receive(stream, limit).await
}

/// rustls's text for a lost connection is written for programmers.
pub(crate) fn plain(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::UnexpectedEof { io::Error::other("the connection was closed") } else { error }
}
