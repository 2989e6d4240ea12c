//! Sends the buffer's messages with MQTT's QoS 2, in a persistent session.
//!
//! ```text
//!  PUBLISH a batch ─▶ all its PUBRECs ─▶ save the cursor ─▶ its PUBRELs, and the next batch ─▶ its PUBCOMPs, and the next PUBRECs
//! ```
//! Invariant: a message's packet id follows from its number, and it is never published after its PUBREL. So after a kill at any
//! point, the gateway recognizes what is sent again.

use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::error::Error;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use braid_remote::dial::{Address, Dialer, Stream};
use braid_remote::wire::PING_EVERY;
use futures_util::{SinkExt, StreamExt};
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::{
    Codec, Connect, ConnectAckReason, Packet, PublishAck2, PublishAck2Reason, PublishAckReason, PublishProperties,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_util::codec::Framed;
use tracing::{info, warn};

use super::Telemetry;
use super::cursor::Cursor;
use super::frame::Frame;
use crate::backoff::Backoff;
use crate::config::Config;

/// Two batches are unfinished at a time, and a gateway's Receive Maximum is 100.
const BATCH_MESSAGES: usize = 50;
const BATCH_BYTES: usize = 128 << 10;
/// For each packet, not for a batch: on a slow link, a batch would time out again at each attempt.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(90);
/// The user property that has a message's time.
const TIME_PROPERTY: &str = "taken_ms";

type Connection = Framed<Stream, Codec>;
type Broken = Box<dyn Error + Send + Sync>;

pub struct Sender {
    telemetry: Arc<Telemetry>,
    dialer: Dialer,
    gateway: Address,
    client_id: String,
    /// Read from the buffer, and not answered yet.
    unsent: VecDeque<Frame>,
    /// Earlier connections may have published the messages before this one.
    published_to: u64,
    /// A broken exchange halves the batch, and a successful one doubles this. The cursor moves only after a whole batch, so a
    /// link that always breaks within one would never drain. The gateway keeps the rest of the longer batch in the session, and
    /// recognizes those messages in a later one.
    batch_messages_max: usize,
    backoff: Backoff,
}

impl Sender {
    pub fn new(telemetry: Arc<Telemetry>, config: &Config, dialer: &Dialer) -> Sender {
        let sent_to = telemetry.buffer.lock().unwrap().cursor().sent_to;
        Sender {
            telemetry,
            dialer: dialer.clone(),
            gateway: config.gateway.clone(),
            client_id: format!("{}.telemetry", config.thing),
            unsent: VecDeque::new(),
            published_to: sent_to + BATCH_MESSAGES as u64,
            batch_messages_max: BATCH_MESSAGES,
            backoff: Backoff::default(),
        }
    }

    pub async fn run(mut self) {
        loop {
            let Err(error) = self.converse().await;
            let problem = Some(format!("{}: {error}", self.gateway));
            let before = std::mem::replace(&mut *self.telemetry.problem.lock().unwrap(), problem.clone());
            if before != problem {
                warn!("no telemetry to {}: {:?}", self.gateway, error.to_string());
            }
            self.backoff.pause().await;
        }
    }

    async fn converse(&mut self) -> Result<Infallible, Broken> {
        let cursor = self.telemetry.on_disk(|buffer| buffer.cursor()).await;
        let mut connection = timeout(RESPONSE_TIMEOUT, self.connect(cursor)).await??;
        if cursor.version == 0 {
            self.telemetry.on_disk(|buffer| buffer.advance(0, 0, &[])).await?;
        }
        let mut releases = cursor.released_from..cursor.sent_to;
        loop {
            let batch = self.next_batch().await?;
            let frames = &self.unsent.make_contiguous()[..batch];
            let exchanged = exchange(&mut connection, releases, frames, &mut self.published_to).await;
            let messages_max = if exchanged.is_ok() { self.batch_messages_max * 2 } else { batch / 2 };
            self.batch_messages_max = messages_max.clamp(1, BATCH_MESSAGES);
            let refused = exchanged?;
            releases = 0..0;
            if batch > 0 {
                releases = self.unsent[0].number..self.unsent[batch - 1].number + 1;
                let sent = releases.clone();
                self.telemetry.on_disk(move |buffer| buffer.advance(sent.start, sent.end, &refused)).await?;
                self.unsent.drain(..batch);
            }
            self.backoff = Backoff::default();
            if self.telemetry.problem.lock().unwrap().take().is_some() {
                info!("sending telemetry to {}", self.gateway);
            }
            if batch == 0 {
                self.wait_for_messages(&mut connection).await?;
            }
        }
    }

    async fn connect(&self, cursor: Cursor) -> Result<Connection, Broken> {
        let mut connection = Framed::new(self.dialer.connect(&self.gateway).await?, Codec::default());
        let connect = Connect {
            client_id: self.client_id.as_str().into(),
            // The session of an earlier buffer could take a new message for one of its own.
            clean_start: cursor.version == 0,
            session_expiry_interval_secs: u32::MAX,
            keep_alive: 2 * PING_EVERY.as_secs() as u16,
            ..Connect::default()
        };
        connection.send(connect.into()).await?;
        let Packet::ConnectAck(ack) = next(&mut connection).await? else { return Err("expected a CONNACK".into()) };
        if ack.reason_code != ConnectAckReason::Success {
            let why = ack.reason_string.map_or_else(|| format!("{:?}", ack.reason_code), String::from);
            return Err(format!("the client {}: {why}", self.client_id).into());
        }
        if ack.max_qos != QoS::ExactlyOnce {
            return Err("the gateway lacks QoS 2: run `braid thing migrate`".into());
        }
        if cursor.version > 0 && !ack.session_present {
            warn!("the gateway has forgotten the session, so up to {BATCH_MESSAGES} messages may be stored twice");
        }
        Ok(connection)
    }

    /// How many of the unsent messages form the next batch. Their numbers have no gap.
    async fn next_batch(&mut self) -> Result<usize, Broken> {
        if self.unsent.len() < BATCH_MESSAGES && self.unsent_bytes(self.unsent.len()) < BATCH_BYTES {
            self.unsent.extend(self.telemetry.on_disk(|buffer| buffer.read()).await?);
        }
        let Some(first) = self.unsent.front().map(|frame| frame.number) else { return Ok(0) };
        let joins = |index: &usize| {
            self.unsent[*index].number == first + *index as u64 && self.unsent_bytes(*index) < BATCH_BYTES
        };
        Ok((0..self.unsent.len().min(self.batch_messages_max)).take_while(joins).count())
    }

    fn unsent_bytes(&self, count: usize) -> usize {
        self.unsent.iter().take(count).map(|frame| frame.message.payload.len()).sum()
    }

    async fn wait_for_messages(&self, connection: &mut Connection) -> Result<(), Broken> {
        loop {
            tokio::select! {
                () = self.telemetry.appended.notified() => return Ok(()),
                packet = timeout(PING_EVERY, next(connection)) => match packet {
                    Ok(packet) => drop(packet?),
                    Err(_) => timeout(PING_EVERY, ping(connection)).await??,
                },
            }
        }
    }
}

/// Releases these messages, and publishes the batch. Returns those that the gateway has refused, each with its reason.
async fn exchange(
    connection: &mut Framed<impl AsyncRead + AsyncWrite + Unpin, Codec>,
    releases: std::ops::Range<u64>,
    batch: &[Frame],
    published_to: &mut u64,
) -> Result<Vec<(Frame, String)>, Broken> {
    let mut incomplete = BTreeSet::from_iter(releases.clone().map(packet_id));
    for packet_id in releases.map(packet_id) {
        let reason_code = PublishAck2Reason::Success;
        let release = PublishAck2 { packet_id, reason_code, reason_string: None, properties: Vec::new() };
        timeout(RESPONSE_TIMEOUT, connection.feed(Packet::PublishRelease(release))).await??;
    }
    for frame in batch {
        let is_repeated = frame.number < *published_to;
        *published_to = (*published_to).max(frame.number + 1);
        timeout(RESPONSE_TIMEOUT, connection.feed(Packet::from(to_publish(frame, is_repeated)))).await??;
    }
    timeout(RESPONSE_TIMEOUT, SinkExt::<Packet>::flush(connection)).await??;
    let mut refused = Vec::new();
    let mut received = 0;
    while received < batch.len() || !incomplete.is_empty() {
        match timeout(RESPONSE_TIMEOUT, next(connection)).await?? {
            Packet::PublishComplete(ack) => drop(incomplete.remove(&ack.packet_id)),
            Packet::PublishReceived(ack)
                if received < batch.len() && ack.packet_id == packet_id(batch[received].number) =>
            {
                if !matches!(ack.reason_code, PublishAckReason::Success | PublishAckReason::NoMatchingSubscribers) {
                    let why = ack.reason_string.map_or_else(|| format!("{:?}", ack.reason_code), String::from);
                    refused.push((batch[received].clone(), why));
                }
                received += 1;
            }
            Packet::PublishReceived(_) => return Err("a PUBREC is out of order".into()),
            _ => {}
        }
    }
    Ok(refused)
}

fn packet_id(number: u64) -> NonZeroU16 {
    NonZeroU16::MIN.saturating_add((number % u64::from(u16::MAX)) as u16)
}

fn to_publish(Frame { number, message }: &Frame, is_repeated: bool) -> Publish {
    let user_properties = vec![(TIME_PROPERTY.into(), message.taken_ms.to_string().into())];
    Publish {
        dup: is_repeated,
        retain: false,
        qos: QoS::ExactlyOnce,
        topic: message.topic.as_str().into(),
        packet_id: Some(packet_id(*number)),
        payload: message.payload.clone().into(),
        properties: Some(PublishProperties { user_properties, ..PublishProperties::default() }),
    }
}

async fn ping(connection: &mut Connection) -> Result<(), Broken> {
    connection.send(Packet::PingRequest).await?;
    next(connection).await.map(drop)
}

async fn next(connection: &mut Framed<impl AsyncRead + Unpin, Codec>) -> Result<Packet, Broken> {
    match connection.next().await.ok_or("the gateway closed the connection; its log says why")??.0 {
        Packet::Disconnect(end) => {
            Err(end.reason_string.map_or_else(|| format!("{:?}", end.reason_code), String::from).into())
        }
        packet => Ok(packet),
    }
}

#[cfg(test)]
mod tests {
    use rmqtt_codec::v5::PublishAck;
    use tokio::time::error::Elapsed;
    use tokio::time::sleep;

    use super::super::frame::Message;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_batch_times_out_only_without_progress() {
        let (near, far) = tokio::io::duplex(1 << 10);
        let mut device = Framed::new(near, Codec::default());
        let mut gateway = Framed::new(far, Codec::default());
        let message = Message { taken_ms: 0, topic: "soil/probe".into(), payload: vec![0; 2_500] };
        let batch = Vec::from_iter((0..BATCH_MESSAGES as u64).map(|number| Frame { number, message: message.clone() }));
        let mut published_to = 0;

        let receive_slowly = async {
            for frame in &batch {
                sleep(RESPONSE_TIMEOUT / 10).await;
                next(&mut gateway).await?;
                let ack = PublishAck { packet_id: packet_id(frame.number), ..PublishAck::default() };
                gateway.send(Packet::PublishReceived(ack)).await?;
            }
            Ok::<(), Broken>(())
        };
        let send = exchange(&mut device, 0..0, &batch, &mut published_to);
        let (refused, ()) = tokio::try_join!(send, receive_slowly).unwrap();
        assert!(refused.is_empty());

        let stalled = exchange(&mut device, 0..0, &batch, &mut published_to).await;
        assert!(stalled.unwrap_err().is::<Elapsed>());
    }
}
