//! Reads and writes packets, in bounded memory and time. Callers see MQTT 5; `packets` translates 3.1.1.

use std::pin::Pin;
use std::time::Duration;

use braid_devices::rule::PAYLOAD_BYTES_MAX;
use bytes::BytesMut;
use rmqtt_codec::error::{DecodeError, EncodeError};
use rmqtt_codec::v5::Packet;
use rmqtt_codec::version::{ProtocolVersion, VersionCodec};
use rmqtt_codec::{v3, v5};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_util::codec::{Decoder, Encoder};

use super::aliases::Aliases;
use super::{End, conformance, packets};
use crate::refusal::Refusal;

/// The largest payload, with its topic and properties.
pub const PACKET_BYTES_MAX: usize = PAYLOAD_BYTES_MAX + (9 << 10);
/// What an idle connection keeps of each buffer.
const BUFFER_BYTES: usize = 1 << 10;
/// For the last packet: a peer that doesn't read must not delay its revocation.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

pub trait Transport: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Transport for T {}

enum Codec {
    /// Before CONNECT.
    Unknown,
    V3(v3::Codec),
    V5(v5::Codec),
}

pub struct Wire {
    transport: Box<dyn Transport>,
    codec: Codec,
    input: BytesMut,
    output: BytesMut,
    packet_timeout: Duration,
    /// When the unfinished packet in `input` must be complete.
    packet_deadline: Option<Instant>,
    /// For reads. Putting a timer off is much cheaper than making a new one.
    timer: Pin<Box<Sleep>>,
    /// A mosquitto bridge, which must not get its own messages back.
    pub is_bridge: bool,
    pub aliases: Aliases,
}

impl Wire {
    pub fn new(transport: Box<dyn Transport>, packet_timeout: Duration) -> Wire {
        let (input, output) = (BytesMut::new(), BytesMut::new());
        Wire {
            transport,
            codec: Codec::Unknown,
            input,
            output,
            packet_timeout,
            packet_deadline: None,
            timer: Box::pin(sleep(packet_timeout)),
            is_bridge: false,
            aliases: Aliases::default(),
        }
    }

    pub fn is_v5(&self) -> bool {
        matches!(self.codec, Codec::V5(_))
    }

    /// Returns a packet and its size. A packet must begin before `idle_deadline`. Cancel-safe.
    pub async fn receive(&mut self, idle_deadline: Instant) -> Result<(Packet, usize), End> {
        loop {
            if let Some(bytes) = packet_bytes(&self.input)?.filter(|bytes| *bytes <= self.input.len()) {
                self.packet_deadline = None;
                let frame = self.input.split_to(bytes);
                if self.input.is_empty() && bytes > BUFFER_BYTES {
                    self.input = BytesMut::new();
                }
                return Ok((self.decode(frame)?, bytes));
            }
            let deadline = match (self.input.first(), &self.codec) {
                (None, _) => idle_deadline,
                (Some(first), Codec::Unknown) if *first != 0x10 => {
                    return Err(End::Protocol("expected CONNECT".into()));
                }
                _ => *self.packet_deadline.get_or_insert_with(|| Instant::now() + self.packet_timeout),
            };
            // It grows with what has come, not with what the header announces.
            self.input.reserve(BUFFER_BYTES / 2);
            if self.timer.deadline() != deadline {
                self.timer.as_mut().reset(deadline);
            }
            let read = tokio::select! {
                biased;
                read = self.transport.read_buf(&mut self.input) => Some(read),
                () = &mut self.timer => None,
            };
            match read {
                Some(Ok(1..)) => {}
                Some(_) => return Err(End::Lost),
                None if self.input.is_empty() => return Err(End::KeepAlive),
                None => return Err(End::Protocol(format!("a packet stalled for {:?}", self.packet_timeout))),
            }
        }
    }

    /// The gateway has not been reading, which is not the client's fault.
    pub fn restart_packet_timeout(&mut self) {
        self.packet_deadline = None;
    }

    fn decode(&mut self, mut frame: BytesMut) -> Result<Packet, End> {
        let malformed = |error: DecodeError| match error {
            DecodeError::InvalidClientId => Refusal::Invalid("a persistent session needs a client id".into()).into(),
            error => End::Protocol(format!("malformed packet: {error}")),
        };
        if matches!(self.codec, Codec::Unknown) {
            if let Some(at) = conformance::level_index(&frame).filter(|_| frame[0] == 0x10) {
                // A bridge sets the top bit of the protocol level.
                if frame[at] == 0x84 {
                    (frame[at], self.is_bridge) = (4, true);
                }
                // An unknown level is refused with the CONNACK of 3.1.1.
                conformance::check_level(frame[at]).inspect_err(|_| self.codec = Codec::V3(v3::Codec::default()))?;
            }
            self.codec = match VersionCodec.decode(&mut frame).map_err(malformed)? {
                Some(ProtocolVersion::MQTT5) => Codec::V5(v5::Codec::default()),
                _ => Codec::V3(v3::Codec::default()),
            };
        }
        conformance::prepare(&mut frame, self.is_v5())?;
        let packet = match &mut self.codec {
            Codec::V3(codec) => {
                codec.decode(&mut frame).map_err(malformed)?.map(|(packet, _)| packets::from_v3(packet))
            }
            Codec::V5(codec) => codec.decode(&mut frame).map_err(malformed)?.map(|(packet, _)| Ok(packet)),
            Codec::Unknown => None,
        };
        let mut packet = packet.unwrap_or_else(|| Err(malformed(DecodeError::InvalidLength)))?;
        if let Packet::Publish(publish) = &mut packet {
            self.aliases.resolve(publish)?;
        }
        Ok(packet)
    }

    /// The largest packet that the client takes.
    pub fn limit_output(&mut self, bytes: u32) {
        if let Codec::V5(codec) = &mut self.codec {
            codec.set_max_outbound_size(bytes);
        }
    }

    /// Buffers a packet. Fails if it is larger than the client takes.
    pub fn send(&mut self, mut packet: Packet) -> Result<(), EncodeError> {
        let before = self.output.len();
        let alias = if let Packet::Publish(publish) = &mut packet { self.aliases.abbreviate(publish) } else { None };
        let encoded = match &mut self.codec {
            Codec::V3(codec) => packets::to_v3(packet).map_or(Ok(()), |packet| codec.encode(packet, &mut self.output)),
            Codec::V5(codec) => codec.encode(packet, &mut self.output),
            Codec::Unknown => Ok(()),
        };
        encoded.inspect_err(|_| self.output.truncate(before)).map(|()| self.aliases.add(alias))
    }

    pub fn reply(&mut self, packet: Packet) -> Result<(), End> {
        self.send(packet).map_err(|error| End::Protocol(format!("can't reply: {error}")))
    }

    pub fn buffered_bytes(&self) -> usize {
        self.output.len()
    }

    /// Cancel-safe.
    pub async fn flush(&mut self) -> Result<(), End> {
        if self.output.is_empty() {
            return Ok(());
        }
        let is_large = self.output.len() > BUFFER_BYTES;
        let write = async {
            self.transport.write_all_buf(&mut self.output).await?;
            self.transport.flush().await
        };
        let stalled = |_| End::Protocol(format!("the client read nothing for {:?}", self.packet_timeout));
        timeout(self.packet_timeout, write).await.map_err(stalled)?.map_err(|_| End::Lost)?;
        if is_large {
            self.output = BytesMut::new();
        }
        Ok(())
    }

    pub async fn close(mut self, last: Option<Packet>) {
        let close = async {
            last.map(|packet| self.reply(packet)).transpose()?;
            self.flush().await?;
            self.transport.shutdown().await.map_err(|_| End::Lost)?;
            // Closing with unread input resets the connection, and the client would miss the last packet.
            tokio::io::copy(&mut self.transport, &mut tokio::io::sink()).await.map_err(|_| End::Lost)
        };
        let _ = timeout(CLOSE_TIMEOUT, close).await;
    }
}

/// The size of the packet that `input` begins with, once its header is there.
fn packet_bytes(input: &[u8]) -> Result<Option<usize>, End> {
    let mut remaining = 0;
    for (index, byte) in input.iter().skip(1).enumerate() {
        remaining |= usize::from(byte & 0x7f) << (7 * index);
        let bytes = 2 + index + remaining;
        match byte & 0x80 {
            0 if bytes > PACKET_BYTES_MAX => return Err(End::TooLarge(bytes)),
            0 => return Ok(Some(bytes)),
            _ if index == 3 => return Err(End::Protocol("malformed packet: its length has over four bytes".into())),
            _ => {}
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[tokio::test]
    async fn no_damaged_packet_panics() {
        let samples: [&[u8]; 6] = [
            b"\x10\x00\0\x04MQTT\x04\xce\0\x3c\0\x01c\0\x01t\0\x01w\0\x01u\0\x01p",
            b"\x10\x00\0\x04MQTT\x05\x06\0\x3c\x08\x11\0\0\0\x09\x21\0\x05\0\x01c\x05\x18\0\0\0\x01\0\x01t\0\x01w",
            b"\x32\x00\0\x01t\0\x01\x0c\x02\0\0\0\x09\x26\0\x01k\0\x01vdata",
            b"\x82\x00\0\x01\x02\x0b\x01\0\x01t\x01",
            b"\x40\x00\0\x01\x80\x04\x1f\0\x01r",
            b"\xe0\x00\x04\x05\x11\0\0\0\x01",
        ];
        let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(1);
        let mut accepted = 0;
        for round in 0..60_000 {
            let mut frame = samples[round % samples.len()].to_vec();
            for _ in 0..rng.random_range(0..3) {
                let at = rng.random_range(0..frame.len());
                frame[at] = if rng.random() { rng.random() } else { rng.random_range(0..48) };
            }
            frame.truncate(rng.random_range(2..2 * frame.len()));
            frame[1] = frame.len() as u8 - 2;
            for codec in [Codec::Unknown, Codec::V3(v3::Codec::default()), Codec::V5(v5::Codec::default())] {
                let mut wire = Wire { codec, ..Wire::new(Box::new(tokio::io::empty()), Duration::ZERO) };
                accepted += usize::from(wire.decode(frame[..].into()).is_ok());
            }
        }
        assert!((10_000..170_000).contains(&accepted), "{accepted}");
    }
}
