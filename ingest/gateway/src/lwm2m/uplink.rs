//! What a device sends by itself: Register, Update, De-register, Send and Notify.
//!
//! Invariant: a message is acknowledged only after it is stored. In an outage the device hears nothing, because even an error
//! would stop its retransmissions. A non-confirmable message has none, so the gateway itself tries it again.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use braid_devices::lwm2m::content::{self, PAYLOAD_BYTES_MAX, Path, Readings, SENML_JSON, VALUES_MAX};
use braid_devices::lwm2m::{Device, Registration};
use braid_devices::now_s;
use coap_lite::RequestType::{Delete, Post};
use coap_lite::{CoapOption, MessageClass, MessageType, Packet, RequestType, ResponseType};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::info;

use super::coap::{self, Block, CallError, MAX_TRANSMIT_WAIT};
use super::inbox::{self, Received};
use super::peer::Peer;
use crate::drops::Dropped;
use crate::quota::Quota;
use crate::refusal::{Refusal, shortened};

/// Replies that are kept for retransmissions, which may wait behind a full inbox.
const REPLIES_MAX: usize = inbox::MESSAGES_MAX;
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// For a registration without an end: the last second of the year 9999.
const NEVER_S: u64 = 253_402_300_799;
const LIFETIME_DEFAULT_S: u32 = 86_400;

/// The thing that a request without DTLS names.
pub fn claim(datagram: &[u8]) -> Option<String> {
    let packet = coap::parse(datagram)?;
    match (packet.header.code, &coap::texts(&packet, CoapOption::UriPath)[..]) {
        (MessageClass::Request(_), ["rd"]) => parameter(&packet, "ep").map(str::to_owned),
        (MessageClass::Request(_), ["rd", thing]) => Some((*thing).to_owned()),
        _ => None,
    }
}

fn parameter<'a>(packet: &'a Packet, name: &str) -> Option<&'a str> {
    let mut pairs =
        coap::texts(packet, CoapOption::UriQuery).into_iter().map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.find(|(key, _)| *key == name).map(|(_, value)| value)
}

pub async fn run(peer: &Peer, mut inbox: mpsc::Receiver<Received>) {
    let mut replies = VecDeque::<(u64, Instant, Packet)>::new();
    let hasher = RandomState::new();
    let mut blocks = Vec::new();
    let mut quota = Quota::new();
    let mut last_wakeup = Instant::now();
    while let Some(received) = inbox.recv().await {
        let packet = &received.packet;
        quota.charge(&peer.gateway.config, packet.payload.len());
        let hash = hasher.hash_one(packet.to_bytes_unlimited().ok());
        replies.retain(|(_, time, _)| time.elapsed() < MAX_TRANSMIT_WAIT);
        if !replies.iter().any(|(other, ..)| *other == hash) {
            if let Some(reply) = Box::pin(handle_until_stored(peer, &received, &mut blocks)).await {
                replies.push_front((hash, Instant::now(), reply));
            }
            replies.truncate(REPLIES_MAX);
        }
        if let Some((.., reply)) = replies.iter().find(|(other, ..)| *other == hash)
            && let (MessageType::Confirmable, _)
            | (MessageType::NonConfirmable, MessageType::Reset | MessageType::NonConfirmable) =
                (packet.header.get_type(), reply.header.get_type())
        {
            peer.link.send(reply).await;
        }
        // After the reply: a device ignores requests until it knows that it is registered.
        if matches!(packet.header.code, MessageClass::Request(_)) || last_wakeup.elapsed() > Duration::from_secs(30) {
            last_wakeup = Instant::now();
            peer.link.listens.notify_waiters();
            peer.work.notify_one();
        }
        quota.wait().await;
    }
}

/// Returns the reply, if there is to be one.
async fn handle_until_stored(peer: &Peer, received: &Received, blocks: &mut Vec<u8>) -> Option<Packet> {
    let is_sent_again = received.packet.header.get_type() == MessageType::Confirmable;
    loop {
        let error = match handle(peer, received, blocks).await {
            Ok(reply) => return Some(reply),
            Err(error) => error,
        };
        info!("a message from {} over LwM2M is not stored: {error}", peer.thing);
        // A device ends an observation whose notification is not acknowledged.
        peer.must_observe.fetch_or(is_sent_again, Relaxed);
        match error {
            CallError::Gateway(Refusal::Denied(_)) => {
                Dropped::Denied.count();
                let is_request = matches!(received.packet.header.code, MessageClass::Request(_));
                return is_request.then(|| peer.link.response(&received.packet, ResponseType::Forbidden));
            }
            _ if is_sent_again => {}
            CallError::Gateway(Refusal::Unavailable(_)) => {
                tokio::time::sleep(RETRY_AFTER).await;
                continue;
            }
            _ => Dropped::NotStored.count(),
        }
        return None;
    }
}

async fn handle(peer: &Peer, received: &Received, blocks: &mut Vec<u8>) -> Result<Packet, CallError> {
    let packet = &received.packet;
    peer.authorize().await?;
    peer.gateway.last_seen.note(&peer.thing);
    if coap::has_unknown_critical_option(packet) {
        Dropped::Malformed.count();
        return Ok(match (packet.header.code, packet.header.get_type()) {
            (MessageClass::Request(_), MessageType::Confirmable) => coap::response(packet, ResponseType::BadOption),
            _ => coap::empty(packet, MessageType::Reset),
        });
    }
    match packet.header.code {
        MessageClass::Request(method) => Ok(handle_request(peer, method, packet, blocks).await?),
        MessageClass::Response(_) => Ok(coap::empty(packet, notify(peer, packet, received.is_late).await?)),
        _ => Ok(coap::empty(packet, MessageType::Reset)),
    }
}

async fn handle_request(
    peer: &Peer,
    method: RequestType,
    packet: &Packet,
    blocks: &mut Vec<u8>,
) -> Result<Packet, Refusal> {
    let block = Block::from_option(packet, CoapOption::Block1);
    blocks.truncate(block.offset);
    if !block.continues(blocks, packet) {
        return Ok(peer.link.response(packet, ResponseType::RequestEntityIncomplete));
    } else if blocks.len() + packet.payload.len() > PAYLOAD_BYTES_MAX {
        return Ok(peer.link.response(packet, ResponseType::RequestEntityTooLarge));
    }
    blocks.extend(&packet.payload);
    let status = if block.has_more { ResponseType::Continue } else { serve(peer, method, packet, blocks).await? };
    let mut response = peer.link.response(packet, status);
    if status == ResponseType::Created {
        response.set_option(CoapOption::LocationPath, ["rd".into(), peer.thing.clone().into()].into());
    }
    Ok(match coap::number(packet, CoapOption::Block1) {
        Some(option) => coap::with(response, CoapOption::Block1, option),
        None => response,
    })
}

async fn serve(peer: &Peer, method: RequestType, packet: &Packet, payload: &[u8]) -> Result<ResponseType, Refusal> {
    let old = peer.device().await?.registered().cloned();
    let (event, status, old) = match (method, &coap::texts(packet, CoapOption::UriPath)[..], old) {
        // A newer session may have registered meanwhile.
        (_, ["rd", ..], _) if peer.link.is_closed() => return Ok(ResponseType::ServiceUnavailable),
        (Post, ["rd"], _) => {
            peer.link.abandon_call();
            let version = parameter(packet, "lwm2m").unwrap_or("1.0").split('.').take(2).collect::<Vec<_>>().join(".");
            if version != "1.0" && version != "1.1" {
                return Ok(refuse(peer, ResponseType::PreconditionFailed, "its version is neither 1.0 nor 1.1"));
            }
            let new = Registration { version, lifetime_s: LIFETIME_DEFAULT_S, ..Registration::default() };
            ("registered", ResponseType::Created, new)
        }
        (Post, ["rd", thing], Some(old)) if *thing == peer.thing => ("updated", ResponseType::Changed, old),
        (Delete, ["rd", thing], Some(_)) if *thing == peer.thing => {
            peer.publish("deregistered", json!({})).await?;
            peer.change(|device| device.registration.take()).await?;
            return Ok(ResponseType::Deleted);
        }
        (Post, ["dp"], Some(_)) if coap::format(packet) != SENML_JSON => {
            return Ok(refuse(peer, ResponseType::UnsupportedContentFormat, "a Send must be SenML JSON"));
        }
        (Post, ["dp"], Some(old)) => {
            let readings = match content::decode_senml(payload) {
                Ok(readings) => readings,
                Err(why) => return Ok(refuse(peer, ResponseType::BadRequest, &why)),
            };
            take_over(peer, &old).await?;
            return publish_values(peer, "values", None, readings).await.map(|()| ResponseType::Changed);
        }
        _ => return Ok(ResponseType::NotFound),
    };
    let new = match renew(old, packet, payload) {
        Ok(new) => Registration { gateway: peer.gateway.name.clone(), session: peer.session, ..new },
        Err(why) => return Ok(refuse(peer, ResponseType::BadRequest, &why)),
    };
    let document = json!({ "version": new.version, "lifetime": new.lifetime_s, "queueMode": new.queue_mode, "objects": new.objects });
    peer.publish(event, document).await?;
    peer.change(|device| Some(device.registration.replace(new.clone()))).await?;
    peer.must_observe.fetch_or(status == ResponseType::Created, Relaxed);
    peer.has_new_objects.fetch_or(!payload.is_empty(), Relaxed);
    Ok(status)
}

fn refuse(peer: &Peer, status: ResponseType, why: &str) -> ResponseType {
    info!("a request from {} over LwM2M is refused: {:?}", peer.thing, shortened(why));
    status
}

/// Applies the parameters and the links of a Register or an Update.
fn renew(mut registration: Registration, packet: &Packet, links: &[u8]) -> Result<Registration, String> {
    if let Some(lifetime) = parameter(packet, "lt") {
        registration.lifetime_s = lifetime.parse().map_err(|_| "lt must be a number of seconds")?;
    }
    if let Some(binding) =
        parameter(packet, "b").filter(|binding| registration.version == "1.0" || binding.contains('Q'))
    {
        registration.queue_mode = binding.contains('Q');
    }
    registration.queue_mode |= parameter(packet, "Q").is_some();
    if !links.is_empty() {
        let links = str::from_utf8(links).map_err(|_| "its links are not UTF-8")?;
        let targets = links.split(',').filter_map(|link| link.trim().strip_prefix('<')?.split_once('>'));
        registration.objects = targets.filter_map(|(target, _)| target.parse().ok()).collect();
    }
    registration.expires_s = match registration.lifetime_s {
        0 => NEVER_S,
        // An Update that was sent in time may need all its retransmissions.
        lifetime_s => now_s() + u64::from(lifetime_s) + MAX_TRANSMIT_WAIT.as_secs(),
    };
    if !(1..=VALUES_MAX).contains(&registration.objects.len()) {
        return Err(format!("it must have 1 to {VALUES_MAX} links such as </3/0>, without an alternate path"));
    }
    Ok(registration)
}

/// After a new handshake, a device may go on without an Update. Requests must follow it.
async fn take_over(peer: &Peer, registration: &Registration) -> Result<(), Refusal> {
    if registration.session != peer.session && !peer.link.is_closed() {
        let take = |device: &mut Device| {
            let registration = device.registration.as_mut()?;
            (registration.gateway, registration.session) = (peer.gateway.name.clone(), peer.session);
            Some(())
        };
        peer.change(take).await?;
        peer.work.notify_one();
    }
    Ok(())
}

/// A Reset ends an observation that is no longer wanted.
async fn notify(peer: &Peer, packet: &Packet, is_late: bool) -> Result<MessageType, CallError> {
    let device = peer.device().await?;
    let found =
        device.observations.iter().find(|(_, observation)| observation.token.to_be_bytes() == packet.get_token());
    let Some((path, observation)) = found else {
        if coap::number(packet, CoapOption::Observe).is_none() {
            return Ok(MessageType::Acknowledgement); // the response to another request
        }
        Dropped::Unobserved.count();
        return Ok(MessageType::Reset);
    };
    if let Some(registration) = device.registered() {
        take_over(peer, registration).await?;
    }
    let (format, code) = (coap::format(packet), u8::from(packet.header.code));
    let (decoded, payload) = match peer.link.whole_payload(path, packet).await {
        Ok(payload) if code >> 5 != 2 => (Err(CallError::Status(code).to_string()), payload),
        Ok(payload) => (content::decode(format, &payload, path, observation.value_type), payload),
        Err(CallError::Silent) => return Err(CallError::Silent),
        Err(error) => (Err(error.to_string()), packet.payload.clone()),
    };
    // RFC 7641, section 3.2: a notification without the option is the last one.
    if coap::number(packet, CoapOption::Observe).is_none() {
        peer.change(|device| device.set_ended(path, true)).await?;
    }
    let event = if is_late { "late" } else { "values" };
    match decoded {
        Ok(readings) => publish_values(peer, event, Some(path), readings).await?,
        Err(why) => {
            let document =
                json!({ "path": path, "error": why, "contentFormat": format, "payload": content::opaque(&payload) });
            peer.publish(event, document).await?;
        }
    }
    Ok(MessageType::Acknowledgement)
}

async fn publish_values(peer: &Peer, event: &str, path: Option<&Path>, readings: Readings) -> Result<(), Refusal> {
    for (time_ms, values) in readings {
        peer.publish(event, json!({ "path": path, "measuredAt": time_ms, "values": values })).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn fuzzed_registrations_cause_no_panic() {
        let sample = b"\x41\x02\0\x01t\xb2rd\x44ep=a\x04lt=9\x01Q\xc1\x06\xff</>;ct=\"0,110\",</3/0>, </5>;ver=1.1";
        let read = |datagram: &[u8]| {
            let packet = coap::parse(datagram)?;
            Block::from_option(&packet, CoapOption::Block1);
            let new = renew(Registration::default(), &packet, &packet.payload).ok()?;
            Some(json!([claim(datagram), new.lifetime_s, new.queue_mode, new.objects]))
        };
        assert_eq!(read(sample), Some(json!(["a", 9, true, ["/3/0", "/5"]])));
        let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(64);
        for _ in 0..30_000 {
            let datagram = sample.map(|byte| if rng.random_ratio(1, 16) { rng.random() } else { byte });
            read(&datagram[..rng.random_range(0..=sample.len())]);
        }
    }
}
