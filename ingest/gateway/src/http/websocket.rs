//! MQTT over WebSocket: binary frames carry the same bytes as a TLS connection would.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::BytesMut;
use futures_util::{SinkExt, StreamExt};
use hyper::StatusCode;
use hyper::http::request::Parts;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

use super::{HttpError, Response, header};
use crate::gateway::Gateway;
use crate::mqtt;
use crate::mqtt::wire::PACKET_BYTES_MAX;
use crate::principal::Credential;

const BUFFER_BYTES: usize = 4 << 10;

pub fn accept(head: &Parts) -> Result<Response, HttpError> {
    let offers = header(head, "sec-websocket-protocol").unwrap_or_default();
    let protocol = offers.split(',').map(str::trim).find(|offer| offer.starts_with("mqtt"));
    let is_upgrade = header(head, "upgrade").is_some_and(|to| to.eq_ignore_ascii_case("websocket"));
    let (true, Some(key), Some(protocol)) = (is_upgrade, header(head, "sec-websocket-key"), protocol) else {
        return Err(HttpError::new(400, "/mqtt takes a WebSocket with the subprotocol mqtt"));
    };
    let response = hyper::Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header("upgrade", "websocket")
        .header("connection", "Upgrade")
        .header("sec-websocket-accept", derive_accept_key(key.as_bytes()))
        .header("sec-websocket-protocol", protocol);
    Ok(response.body(String::new()).expect("the values come from headers"))
}

pub async fn serve(gateway: Arc<Gateway>, upgrade: OnUpgrade, credential: Option<Credential>, address: IpAddr) {
    let Ok(socket) = upgrade.await else { return };
    // A frame may hold several packets.
    let frame_max = Some(2 * PACKET_BYTES_MAX);
    let config = WebSocketConfig::default().max_frame_size(frame_max).max_message_size(frame_max);
    let config = config.read_buffer_size(BUFFER_BYTES).write_buffer_size(0).max_write_buffer_size(PACKET_BYTES_MAX);
    let (mut sink, mut frames) =
        WebSocketStream::from_raw_socket(TokioIo::new(socket), Role::Server, Some(config)).await.split();
    let (inner, outer) = tokio::io::duplex(4 * BUFFER_BYTES);
    let (mut from_mqtt, mut to_mqtt) = tokio::io::split(outer);
    let packet_timeout = gateway.config.packet_timeout();
    let inbound = async move {
        while let Some(Ok(frame @ (Message::Binary(_) | Message::Ping(_) | Message::Pong(_)))) = frames.next().await {
            if frame.is_binary() && to_mqtt.write_all(&frame.into_data()).await.is_err() {
                break;
            }
        }
        let _ = to_mqtt.shutdown().await;
        std::future::pending().await
    };
    let outbound = async move {
        let mut buffer = BytesMut::with_capacity(BUFFER_BYTES);
        while let Ok(1..) = from_mqtt.read_buf(&mut buffer).await {
            let Ok(Ok(())) = timeout(packet_timeout, sink.send(Message::Binary(buffer.split().freeze()))).await else {
                return;
            };
            buffer.reserve(BUFFER_BYTES);
        }
        let _ = timeout(packet_timeout, sink.close()).await;
    };
    // When it ends it drops its end of the pipe, which the MQTT side notices.
    let pump = async move {
        tokio::select! {
            () = inbound => {}
            () = outbound => {}
        }
    };
    tokio::join!(mqtt::serve(gateway, Box::new(inner), credential, address), pump);
}
