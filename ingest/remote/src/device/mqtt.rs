//! Requests on AWS's topics for jobs, over one MQTT connection that is opened again when it breaks.
//!
//! Any call may be cancelled: a late response is told apart by its client token.

use std::error::Error;
use std::num::NonZeroU16;
use std::time::Duration;

use braid_remote::dial::{Dialer, Stream};
use braid_remote::wire::PING_EVERY;
use futures_util::{SinkExt, StreamExt};
use rmqtt_codec::types::Publish;
use rmqtt_codec::v3::{Codec, Connect, ConnectAckReason, Packet, QoS, SubscribeReturnCode};
use serde_json::Value;
use tokio::time::timeout;
use tokio_util::codec::Framed;
use tracing::{info, warn};

use crate::backoff::Backoff;
use crate::config::Config;

/// A gateway's largest payload, and a topic.
const PACKET_BYTES_MAX: u32 = 129 << 10;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(45);
/// A notification is lost if its gateway dies at the wrong moment, so the device also asks every ten minutes.
const PINGS_PER_POLL: u32 = 13;

type Connection = Framed<Stream, Codec>;
type Broken = Box<dyn Error>;

pub struct JobsClient<'a> {
    config: &'a Config,
    dialer: &'a Dialer,
    connection: Option<Connection>,
    /// A notification has come, or may have been missed.
    has_news: bool,
}

impl<'a> JobsClient<'a> {
    pub fn new(config: &'a Config, dialer: &'a Dialer) -> JobsClient<'a> {
        JobsClient { config, dialer, connection: None, has_news: false }
    }

    /// Repeats the request until a gateway accepts it, or rejects it for good. The error is the rejection.
    pub async fn call(&mut self, operation: &str, mut request: Value) -> Result<Value, Value> {
        request["clientToken"] = format!("{:x}", braid_env::random::u64()).into();
        let mut backoff = Backoff::default();
        loop {
            let response = timeout(RESPONSE_TIMEOUT, self.exchange(operation, &request)).await;
            match response.unwrap_or_else(|late| Err(late.into())) {
                Ok(response) => match response["code"].as_str() {
                    None => return Ok(response),
                    Some("InternalError" | "RequestThrottled") => {}
                    Some(_) => return Err(response),
                },
                Err(error) => {
                    warn!("no jobs from {}: {error}", self.config.gateway);
                    self.connection = None;
                }
            }
            backoff.pause().await;
        }
    }

    /// Returns when the thing's jobs may have changed.
    pub async fn changed(&mut self) {
        let mut pings = 0;
        while !std::mem::take(&mut self.has_news) && pings < PINGS_PER_POLL {
            let mut received = timeout(PING_EVERY, self.receive()).await;
            if received.is_err() {
                pings += 1;
                received = timeout(RESPONSE_TIMEOUT, self.ping()).await;
            }
            if !matches!(received, Ok(Ok(_))) {
                self.connection = None;
                return Backoff::default().pause().await;
            }
        }
    }

    async fn ping(&mut self) -> Result<Value, Broken> {
        self.connection()?.send(Packet::PingRequest).await?;
        self.receive().await
    }

    async fn exchange(&mut self, operation: &str, request: &Value) -> Result<Value, Broken> {
        if self.connection.is_none() {
            (self.connection, self.has_news) = (Some(self.connect().await?), true);
            info!("ready for jobs");
        }
        let (topic, payload, qos) = (self.topic(operation).into(), request.to_string().into(), QoS::AtMostOnce);
        let publish = Publish { dup: false, retain: false, qos, topic, packet_id: None, payload, properties: None };
        self.connection()?.send(publish.into()).await?;
        loop {
            let response = self.receive().await?;
            if response["clientToken"] == request["clientToken"] {
                return Ok(response);
            }
        }
    }

    /// The next packet's JSON if it is a response, or else null.
    async fn receive(&mut self) -> Result<Value, Broken> {
        let Packet::Publish(message) = next(self.connection()?).await? else { return Ok(Value::Null) };
        self.has_news |= message.topic.ends_with("/notify-next");
        // Only gateways may publish there.
        let is_response = message.topic.ends_with("/accepted") || message.topic.ends_with("/rejected");
        Ok(if is_response { serde_json::from_slice(&message.payload)? } else { Value::Null })
    }

    async fn connect(&self) -> Result<Connection, Broken> {
        let mut connection =
            Framed::new(self.dialer.connect(&self.config.gateway).await?, Codec::new(PACKET_BYTES_MAX));
        let (client_id, keep_alive) = (format!("{}.device", self.config.thing), 2 * PING_EVERY.as_secs() as u16);
        let connect = Connect { clean_session: true, keep_alive, ..Connect::default() };
        connection.send(connect.client_id(client_id.as_str()).into()).await?;
        let Packet::ConnectAck(ack) = next(&mut connection).await? else { return Err("expected a CONNACK".into()) };
        if ack.return_code != ConnectAckReason::ConnectionAccepted {
            return Err(format!("the client {client_id}: {}", ack.return_code.reason()).into());
        }
        let topic_filters = vec![(self.topic("#").into(), QoS::AtMostOnce)];
        connection.send(Packet::Subscribe { packet_id: NonZeroU16::MIN, topic_filters }).await?;
        loop {
            let Packet::SubscribeAck { status, .. } = next(&mut connection).await? else { continue };
            if status.contains(&SubscribeReturnCode::Failure) {
                return Err(format!("the thing may not subscribe to {}", self.topic("#")).into());
            }
            return Ok(connection);
        }
    }

    fn connection(&mut self) -> Result<&mut Connection, Broken> {
        Ok(self.connection.as_mut().ok_or("not connected")?)
    }

    fn topic(&self, rest: &str) -> String {
        format!("$aws/things/{}/jobs/{rest}", self.config.thing)
    }
}

async fn next(connection: &mut Connection) -> Result<Packet, Broken> {
    Ok(connection.next().await.ok_or("the gateway closed the connection; its log says why")??.0)
}
