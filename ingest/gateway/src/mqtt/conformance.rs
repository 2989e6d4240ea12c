//! Where rmqtt's codec departs from the standard. This looks at a whole packet's bytes before the codec does.

use super::{End, Unsupported};

const CONNECT: u8 = 1;
const PUBLISH: u8 = 3;
const SUBSCRIBE: u8 = 8;

const WILL: u8 = 0x04;
const WILL_QOS_AND_RETAIN: u8 = 0x38;
const PASSWORD: u8 = 0x40;
const USER_NAME: u8 = 0x80;

const MESSAGE_EXPIRY: u8 = 0x02;

/// Returns where a CONNECT has its protocol level.
pub fn level_index(packet: &[u8]) -> Option<usize> {
    let mut reader = Reader::after_header(packet)?;
    matches!(reader.bytes()?, b"MQTT" | b"MQIsdp").then_some(reader.at).filter(|at| *at < packet.len())
}

pub fn check_level(level: u8) -> Result<(), End> {
    if (3..=5).contains(&level) { Ok(()) } else { Err(Unsupported::Version(level).into()) }
}

/// Refuses what the codec would let pass. A packet that is cut short is left to the codec.
///
/// The codec refuses a Message Expiry Interval of 0, which is valid. It becomes the shortest one, a second.
pub fn prepare(packet: &mut [u8], is_v5: bool) -> Result<(), End> {
    let Some(mut reader) = Reader::after_header(packet) else { return Ok(()) };
    let expiry = match packet[0] >> 4 {
        CONNECT => {
            let Some(flags) = reader.connect_flags() else { return Ok(()) };
            check_connect_flags(flags, is_v5)?;
            if is_v5 && flags & WILL != 0 { reader.will_expiry() } else { None }
        }
        PUBLISH if is_v5 => reader.publish_expiry(packet[0]),
        SUBSCRIBE if reader.has_reserved_option(is_v5).is_some() => {
            return Err(End::Protocol("malformed packet: SUBSCRIBE sets reserved bits".into()));
        }
        _ => None,
    };
    if let Some(seconds @ [0, 0, 0, 0]) = expiry.and_then(|at| packet.get_mut(at..at + 4)) {
        seconds[3] = 1;
    }
    Ok(())
}

fn check_connect_flags(flags: u8, is_v5: bool) -> Result<(), End> {
    let why = if flags & WILL == 0 && flags & WILL_QOS_AND_RETAIN != 0 {
        "a will's QoS or retain flag, but no will"
    } else if !is_v5 && flags & (PASSWORD | USER_NAME) == PASSWORD {
        "a password, but no user name"
    } else {
        return Ok(());
    };
    Err(End::Protocol(format!("malformed packet: CONNECT has {why}")))
}

/// Its methods return `None` at the end of the packet.
struct Reader<'a> {
    packet: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn after_header(packet: &'a [u8]) -> Option<Reader<'a>> {
        let mut reader = Reader { packet, at: 1 };
        reader.variable_integer()?;
        Some(reader)
    }

    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let taken = self.packet.get(self.at..self.at + count)?;
        self.at += count;
        Some(taken)
    }

    fn byte(&mut self) -> Option<u8> {
        Some(self.take(1)?[0])
    }

    fn variable_integer(&mut self) -> Option<usize> {
        let mut value = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.byte()?;
            value |= usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    }

    /// A string, or binary data.
    fn bytes(&mut self) -> Option<&'a [u8]> {
        let count = u16::from_be_bytes([self.byte()?, self.byte()?]);
        self.take(count.into())
    }

    fn properties(&mut self) -> Option<&'a [u8]> {
        let count = self.variable_integer()?;
        self.take(count)
    }

    fn connect_flags(&mut self) -> Option<u8> {
        let (_protocol, _level) = (self.bytes()?, self.byte()?);
        self.byte()
    }

    fn will_expiry(&mut self) -> Option<usize> {
        let (_keep_alive, _properties, _client_id) = (self.take(2)?, self.properties()?, self.bytes()?);
        self.expiry()
    }

    fn publish_expiry(&mut self, first_byte: u8) -> Option<usize> {
        let has_packet_id = first_byte & 0x06 != 0;
        let (_topic, _packet_id) = (self.bytes()?, self.take(if has_packet_id { 2 } else { 0 })?);
        self.expiry()
    }

    /// Where the properties of a message or a will have the value of their Message Expiry Interval.
    fn expiry(&mut self) -> Option<usize> {
        let count = self.variable_integer()?;
        let end = self.at + count;
        while self.at < end {
            match self.byte()? {
                MESSAGE_EXPIRY => return Some(self.at),
                // Payload format; topic alias; will delay.
                0x01 => self.take(1)?,
                0x23 => self.take(2)?,
                0x18 => self.take(4)?,
                // Content type, response topic and correlation data; a user property.
                0x03 | 0x08 | 0x09 => self.bytes()?,
                0x26 => self.bytes().and_then(|_| self.bytes())?,
                _ => return None,
            };
        }
        None
    }

    fn has_reserved_option(&mut self, is_v5: bool) -> Option<()> {
        let _packet_id = self.take(2)?;
        let reserved = if is_v5 { self.properties().map(|_| 0xc0)? } else { 0xfc };
        loop {
            let (_filter, options) = (self.bytes()?, self.byte()?);
            if options & reserved != 0 {
                return Some(());
            }
        }
    }
}
