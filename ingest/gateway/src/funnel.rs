//! For senders without MQTT: an HTTP body, a TCP line or a datagram becomes a message on `$braid/funnel/PROTOCOL/SENDER`,
//! in an envelope that says who sent it and when. Rules take it from there.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_devices::rule::PAYLOAD_BYTES_MAX;
use braid_env::time::wall_ms;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::info;

use crate::access::Way;
use crate::gateway::Gateway;
use crate::message::Message;
use crate::principal::{Credential, Principal};
use crate::quota::Quota;
use crate::refusal::Refusal;
use crate::router::{self, Sender};

const IDLE_TIMEOUT: Duration = Duration::from_secs(1_200);
/// Beyond these, datagrams wait in the socket's buffer or are lost without a reply.
const DATAGRAMS_IN_FLIGHT: usize = 256;
const STORED: &str = "200\n";

/// Returns when the message is stored.
pub async fn submit(gateway: &Arc<Gateway>, sender: &Principal, protocol: &str, body: &[u8]) -> Result<(), Refusal> {
    let envelope = json!({
        "sourceProtocol": protocol,
        "sourceIp": sender.address.to_string(),
        "thingName": sender.thing(),
        "timestamp": wall_ms(),
        "payloads": payloads(body),
    });
    let name = sender.thing().map_or_else(|| sender.address.to_string(), str::to_owned);
    let message = Message::new(format!("$braid/funnel/{protocol}/{name}"), envelope.to_string());
    let message = Message { thing: sender.thing().map(str::to_owned), ..message };
    let store = async {
        let identity = sender.authorize(&*gateway.rights().await?, Way::Funnel, &message.topic)?;
        router::emit(gateway, identity, message, Sender::Refusable).await
    };
    let result = store.await;
    router::count(&result);
    result.inspect_err(|refusal| info!("a message from {name} over {protocol} is not stored: {refusal}"))
}

/// The body's JSON, or else its bytes. `12e4` is a device's hexadecimal, though JSON would read it as 120000.
fn payloads(body: &[u8]) -> Value {
    let text = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    match serde_json::from_slice::<Value>(text) {
        Ok(json) if !(json.is_f64() && text.trim_ascii().iter().all(u8::is_ascii_hexdigit)) => json,
        _ => json!({ "payload": BASE64_STANDARD.encode(body) }),
    }
}

fn anonymous(address: IpAddr) -> Principal {
    Principal::new(Credential::Anonymous { policy: None }, address, None)
}

/// Answers each line with `200`, or with an error and the end of the connection.
pub async fn serve_lines(gateway: Arc<Gateway>, socket: TcpStream, address: IpAddr) {
    let (mut socket, mut quota, sender) = (BufReader::new(socket), Quota::new(), anonymous(address));
    let packet_timeout = gateway.config.packet_timeout();
    while let Ok(Ok([_, ..])) = timeout(IDLE_TIMEOUT, socket.fill_buf()).await {
        let mut line = Vec::new();
        let read =
            timeout(packet_timeout, (&mut socket).take(PAYLOAD_BYTES_MAX as u64 + 3).read_until(b'\n', &mut line))
                .await;
        let is_whole = line.pop_if(|last| *last == b'\n').is_some();
        line.pop_if(|last| *last == b'\r');
        let reply = match read {
            _ if line.len() > PAYLOAD_BYTES_MAX => format!("400 a line has at most {PAYLOAD_BYTES_MAX} bytes\n"),
            Ok(Ok(_)) if is_whole && line.is_empty() => STORED.to_owned(),
            Ok(Ok(_)) if is_whole => match submit(&gateway, &sender, "tcp", &line).await {
                Ok(()) => STORED.to_owned(),
                Err(refusal) => format!("{} {}\n", refusal.http_status(), refusal.for_client()),
            },
            // It may have been cut off.
            _ => "400 the line has no line feed\n".to_owned(),
        };
        if !matches!(timeout(packet_timeout, socket.write_all(reply.as_bytes())).await, Ok(Ok(()))) || reply != STORED {
            return;
        }
        quota.charge(&gateway.config, line.len());
        quota.wait().await;
    }
}

/// Replies only `200`, and not to a `200`: with a forged source it can neither amplify nor loop.
pub async fn serve_datagrams(gateway: Arc<Gateway>, socket: UdpSocket) -> Infallible {
    let (socket, slots) = (Arc::new(socket), Arc::new(Semaphore::new(DATAGRAMS_IN_FLIGHT)));
    let mut buffer = vec![0; u16::MAX.into()];
    loop {
        let slot = slots.clone().acquire_owned().await;
        let Ok((bytes, peer)) = socket.recv_from(&mut buffer).await else { continue };
        let (gateway, socket, datagram) = (gateway.clone(), socket.clone(), buffer[..bytes].to_vec());
        tokio::spawn(async move {
            let is_stored = submit(&gateway, &anonymous(peer.ip().to_canonical()), "udp", &datagram).await.is_ok();
            if is_stored && datagram != STORED.as_bytes() {
                let _ = socket.send_to(STORED.as_bytes(), peer).await;
            }
            drop(slot);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hexadecimal_is_not_read_as_an_exponent() {
        assert_eq!(payloads(b"12e4\n"), json!({ "payload": "MTJlNAo=" }));
        assert_eq!([payloads(b"124"), payloads(b"1.2e4")], [json!(124), json!(12_000.0)]);
    }
}
