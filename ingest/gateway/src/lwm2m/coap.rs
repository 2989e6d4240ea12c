//! CoAP with one address: retransmission (RFC 7252) and blocks (RFC 7959). `coap-lite` encodes the messages.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU16};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_devices::lwm2m::content::{PAYLOAD_BYTES_MAX, Path, big_endian};
use braid_env::random;
use coap_lite::option_value::OptionValueU32;
use coap_lite::{CoapOption, MessageClass, MessageType, Packet, RequestType, ResponseType};
use tokio::net::UdpSocket;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep_until};

use super::dtls::Session;
use crate::drops::Dropped;
use crate::refusal::Refusal;

/// RFC 7252, section 4.8.
pub const MAX_TRANSMIT_WAIT: Duration = Duration::from_secs(93);
const ACK_TIMEOUT_MS: u64 = 2_000;
const MAX_RETRANSMIT: u32 = 4;
/// Fits the buffers of small devices. They may ask for less.
pub const BLOCK_BYTES: usize = 512;

/// Why a request to a device has no result.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("the device does not respond")]
    Silent,
    #[error("the device responded {}.{:02} {:?}", .0 >> 5, .0 & 31, status(*.0))]
    Status(u8),
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Gateway(#[from] Refusal),
}

impl CallError {
    pub fn is(&self, expected: ResponseType) -> bool {
        matches!(self, CallError::Status(code) if status(*code) == expected)
    }
}

impl From<braid_devices::table::TableError> for CallError {
    fn from(error: braid_devices::table::TableError) -> CallError {
        CallError::Gateway(error.into())
    }
}

pub fn status(code: u8) -> ResponseType {
    if let MessageClass::Response(status) = code.into() { status } else { ResponseType::UnKnown }
}

/// A message that the uplink must store or acknowledge.
pub struct Incoming {
    pub packet: Packet,
    /// It responds to the gateway's current request.
    pub is_response: bool,
}

pub struct Link {
    socket: Arc<UdpSocket>,
    pub address: SocketAddr,
    pub dtls: Option<Mutex<Session>>,
    /// The bytes that it may still be sent. `None`: the address is not forged.
    pub allowance: Mutex<Option<usize>>,
    /// The device listens now, so a request need not wait for its next retransmission.
    pub listens: Notify,
    message_id: AtomicU16,
    /// Locked for a whole exchange: a device gets one request at a time.
    turn: tokio::sync::Mutex<()>,
    is_closed: AtomicBool,
    pending: Mutex<Option<(Packet, mpsc::Sender<Packet>)>>,
}

impl Link {
    pub fn new(socket: Arc<UdpSocket>, address: SocketAddr, dtls: Option<Session>) -> Link {
        let allowance = dtls.is_none().then_some(0).into();
        Link {
            socket,
            address,
            dtls: dtls.map(Mutex::new),
            allowance,
            listens: Notify::new(),
            message_id: (random::u64() as u16).into(),
            turn: ().into(),
            is_closed: false.into(),
            pending: None.into(),
        }
    }

    pub async fn send_datagrams(&self, datagrams: impl IntoIterator<Item = Vec<u8>>) {
        for datagram in datagrams {
            if let Some(allowance) = &mut *self.allowance.lock().unwrap() {
                let Some(rest) = allowance.checked_sub(datagram.len()) else { return };
                *allowance = rest;
            }
            let _ = self.socket.send_to(&datagram, self.address).await;
        }
    }

    pub async fn send(&self, packet: &Packet) {
        let datagram = packet.to_bytes().ok().and_then(|bytes| match &self.dtls {
            Some(session) => session.lock().unwrap().encrypt(&bytes),
            None => Some(bytes),
        });
        self.send_datagrams(datagram).await;
    }

    /// Passes a response to its request.
    pub fn receive(&self, bytes: &[u8]) -> Option<Incoming> {
        let Some(packet) = parse(bytes) else {
            Dropped::Malformed.count();
            return None;
        };
        self.allowance.lock().unwrap().iter_mut().for_each(|allowance| *allowance += bytes.len());
        let is_reply = matches!(packet.header.get_type(), MessageType::Acknowledgement | MessageType::Reset);
        let mut is_response = false;
        if let Some((request, responses)) = &*self.pending.lock().unwrap() {
            let has_id = is_reply && packet.header.message_id == request.header.message_id;
            let fits = match packet.header.code {
                MessageClass::Empty => has_id,
                MessageClass::Request(_) => false,
                _ => packet.get_token() == request.get_token() && (has_id || !is_reply),
            };
            is_response = fits && responses.try_send(packet.clone()).is_ok();
        }
        (!is_reply || number(&packet, CoapOption::Observe).is_some()).then_some(Incoming { packet, is_response })
    }

    /// The response to a request, of the request's type (RFC 7252, section 5.2.3).
    pub fn response(&self, to: &Packet, status: ResponseType) -> Packet {
        let mut packet = response(to, status);
        if to.header.get_type() == MessageType::NonConfirmable {
            packet.header.set_type(MessageType::NonConfirmable);
            packet.header.message_id = self.message_id.fetch_add(1, Relaxed);
        }
        packet
    }

    /// Nothing is received any more, so requests fail at once.
    pub fn close(&self) {
        self.is_closed.store(true, Relaxed);
        self.abandon_call();
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    /// A device that has restarted would take a retransmission for a new request.
    pub fn abandon_call(&self) {
        *self.pending.lock().unwrap() = None;
    }

    /// Succeeds with a response of the class 2.
    pub async fn call(&self, mut request: Packet) -> Result<Packet, CallError> {
        let _turn = self.turn.lock().await;
        if self.is_closed() {
            return Err(CallError::Silent);
        }
        request.header.message_id = self.message_id.fetch_add(1, Relaxed);
        let (sender, mut responses) = mpsc::channel(4);
        *self.pending.lock().unwrap() = Some((request.clone(), sender));
        let first_wait = Duration::from_millis(ACK_TIMEOUT_MS + random::below(ACK_TIMEOUT_MS / 2));
        let (started, mut sent) = (Instant::now(), 0);
        loop {
            let response = tokio::select! {
                response = responses.recv() => response.ok_or(CallError::Silent)?,
                () = sleep_until(started + first_wait * ((1 << sent) - 1)), if sent <= MAX_RETRANSMIT => {
                    sent += 1;
                    self.send(&request).await;
                    continue;
                }
                () = self.listens.notified(), if sent > 1 => {
                    self.send(&request).await;
                    continue;
                }
                () = sleep_until(started + MAX_TRANSMIT_WAIT) => return Err(CallError::Silent),
            };
            match u8::from(response.header.code) {
                0 if response.header.get_type() == MessageType::Reset => return Err(invalid("rejected the request")),
                0 => sent = MAX_RETRANSMIT + 1, // the response comes separately
                code if code >> 5 == 2 => return Ok(response),
                code => return Err(CallError::Status(code)),
            }
        }
    }

    /// Succeeds if the device listens. Only then can it know the random token.
    pub async fn probe(&self) -> Result<(), CallError> {
        match self.call(request(RequestType::Get, &Path(vec![3, 0, 16]))).await {
            Ok(_) | Err(CallError::Status(_)) => *self.allowance.lock().unwrap() = None,
            Err(_) => return Err(CallError::Silent),
        }
        Ok(())
    }

    /// The payload of a response, with its further blocks.
    pub async fn whole_payload(&self, path: &Path, first: &Packet) -> Result<Vec<u8>, CallError> {
        let (mut payload, mut response) = (Vec::new(), first.clone());
        loop {
            let block = Block::from_option(&response, CoapOption::Block2);
            let is_same = response.get_option(CoapOption::ETag) == first.get_option(CoapOption::ETag);
            if !is_same || !block.continues(&payload, &response) {
                return Err(invalid("sent blocks that don't fit together"));
            }
            payload.append(&mut response.payload);
            if payload.len() > PAYLOAD_BYTES_MAX {
                return Err(invalid(&format!("sent more than {PAYLOAD_BYTES_MAX} bytes")));
            } else if !block.has_more {
                return Ok(payload);
            }
            let next = with(request(RequestType::Get, path), CoapOption::Accept, format(first));
            let block = Block { offset: payload.len(), has_more: false, ..block };
            response = self.call(with(next, CoapOption::Block2, block.encode())).await?;
        }
    }

    /// Sends the part of a request's payload that begins at `next`, and advances that.
    pub async fn send_blocks(
        &self,
        request: &Packet,
        next: &mut Block,
        mut part: &[u8],
        total: usize,
    ) -> Result<(), CallError> {
        loop {
            let payload = &part[..next.bytes.min(part.len())];
            next.has_more = next.offset + payload.len() < total;
            let mut request = request.clone();
            if total > next.bytes << 20 {
                return Err(invalid("takes blocks that are too small for this file"));
            } else if total > next.bytes {
                request = with(with(request, CoapOption::Block1, next.encode()), CoapOption::Size1, total as u32);
            }
            request.payload = payload.to_vec();
            match self.call(request).await {
                Err(error) if error.is(ResponseType::RequestEntityTooLarge) && next.offset == 0 && next.bytes > 16 => {
                    next.bytes /= 2;
                    continue;
                }
                Ok(response) if next.has_more && number(&response, CoapOption::Block1).is_none() => {
                    return Err(invalid("does not support blocks"));
                }
                response => next.bytes = next.bytes.min(Block::from_option(&response?, CoapOption::Block1).bytes),
            }
            (next.offset, part) = (next.offset + payload.len(), &part[payload.len()..]);
            if part.is_empty() {
                return Ok(());
            }
        }
    }

    pub async fn send_payload(&self, request: Packet, payload: &[u8]) -> Result<(), CallError> {
        self.send_blocks(&request, &mut Block::first(), payload, payload.len()).await
    }
}

pub fn invalid(what: &str) -> CallError {
    CallError::Invalid(format!("the device {what}"))
}

#[derive(Copy, Clone)]
pub struct Block {
    pub offset: usize,
    bytes: usize,
    pub has_more: bool,
}

impl Block {
    pub fn first() -> Block {
        Block { offset: 0, bytes: BLOCK_BYTES, has_more: false }
    }

    /// A message without the option is its only block.
    pub fn from_option(packet: &Packet, option: CoapOption) -> Block {
        number(packet, option).map_or(Block::first(), |value| {
            let bytes = 16 << (value & 7);
            Block { offset: (value as usize >> 4).saturating_mul(bytes), bytes, has_more: value & 8 != 0 }
        })
    }

    pub fn continues(self, earlier: &[u8], packet: &Packet) -> bool {
        self.offset == earlier.len() && (!self.has_more || packet.payload.len() == self.bytes)
    }

    fn encode(self) -> u32 {
        ((self.offset / self.bytes) as u32) << 4 | u32::from(self.has_more) << 3 | (self.bytes.ilog2() - 4)
    }
}

pub fn parse(bytes: &[u8]) -> Option<Packet> {
    // An option of one byte takes fifty in memory.
    let is_small = |packet: &Packet| packet.options().map(|(_, values)| values.len()).sum::<usize>() <= 32;
    Packet::from_bytes(bytes).ok().filter(|packet| packet.header.get_version() == 1 && is_small(packet))
}

/// Whether it has an option that the receiver must understand, and that the gateway does not (RFC 7252, section 5.4.1).
pub fn has_unknown_critical_option(packet: &Packet) -> bool {
    use CoapOption::{Accept, Block1, Block2, UriHost, UriPath, UriPort, UriQuery};
    let known = [UriHost, UriPort, UriPath, UriQuery, Accept, Block2, Block1].map(u16::from);
    packet.options().any(|(number, _)| number % 2 == 1 && !known.contains(number))
}

pub fn request(method: RequestType, path: &Path) -> Packet {
    let mut packet = Packet::new();
    packet.header.set_type(MessageType::Confirmable);
    packet.header.code = MessageClass::Request(method);
    packet.set_token(random::u64().to_be_bytes().into());
    path.0.iter().for_each(|id| packet.add_option(CoapOption::UriPath, id.to_string().into()));
    packet
}

pub fn empty(to: &Packet, kind: MessageType) -> Packet {
    let mut packet = Packet::new();
    packet.header.set_type(kind);
    (packet.header.code, packet.header.message_id) = (MessageClass::Empty, to.header.message_id);
    packet
}

pub fn response(to: &Packet, status: ResponseType) -> Packet {
    let mut packet = empty(to, MessageType::Acknowledgement);
    packet.header.code = MessageClass::Response(status);
    packet.set_token(to.get_token().into());
    packet
}

pub fn with(mut packet: Packet, option: CoapOption, value: u32) -> Packet {
    packet.add_option_as(option, OptionValueU32(value));
    packet
}

pub fn number(packet: &Packet, option: CoapOption) -> Option<u32> {
    packet.get_first_option(option).map(|bytes| big_endian(bytes) as u32)
}

/// Text, unless it says otherwise.
pub fn format(packet: &Packet) -> u32 {
    number(packet, CoapOption::ContentFormat).unwrap_or_default()
}

pub fn texts(packet: &Packet, option: CoapOption) -> Vec<&str> {
    packet.get_option(option).into_iter().flatten().map(|bytes| str::from_utf8(bytes).unwrap_or_default()).collect()
}
