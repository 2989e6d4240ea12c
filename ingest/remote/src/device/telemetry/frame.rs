//! A message as the buffer stores it. All numbers are little-endian.
//!
//! ```text
//!  length: 4 │ CRC-32: 4 │ number: 8 │ time: 8 │ topic's length: 2 │ topic │ payload
//!                        └──────────────── what length and CRC-32 cover ──────────────┘
//! ```

/// A gateway's limits.
pub const TOPIC_BYTES_MAX: usize = 256;
pub const PAYLOAD_BYTES_MAX: usize = 128 << 10;
const HEAD_BYTES: usize = 26;
pub const FRAME_BYTES_MAX: usize = HEAD_BYTES + TOPIC_BYTES_MAX + PAYLOAD_BYTES_MAX;

#[derive(Clone, PartialEq, Debug)]
pub struct Message {
    pub taken_ms: u64,
    pub topic: String,
    pub payload: Vec<u8>,
}

/// Messages are numbered from 0, without gaps unless the disk has lost some.
#[derive(Clone, PartialEq, Debug)]
pub struct Frame {
    pub number: u64,
    pub message: Message,
}

impl Message {
    pub fn frame_bytes(&self) -> usize {
        HEAD_BYTES + self.topic.len() + self.payload.len()
    }

    pub fn encode(&self, number: u64, out: &mut Vec<u8>) {
        assert!(self.frame_bytes() <= FRAME_BYTES_MAX, "a request was not checked");
        let topic_length = (self.topic.len() as u16).to_le_bytes();
        let parts: [&[u8]; 5] =
            [&number.to_le_bytes(), &self.taken_ms.to_le_bytes(), &topic_length, self.topic.as_bytes(), &self.payload];
        let body = parts.concat();
        out.extend((body.len() as u32).to_le_bytes());
        out.extend(crc32fast::hash(&body).to_le_bytes());
        out.extend(body);
    }
}

impl Frame {
    /// The frame at the start of these bytes. `None` if it is cut off or corrupt.
    pub fn decode(bytes: &[u8]) -> Option<Frame> {
        let (length, rest) = bytes.split_first_chunk()?;
        let (checksum, rest) = rest.split_first_chunk()?;
        let body = rest.get(..u32::from_le_bytes(*length) as usize)?;
        let (number, rest) = body.split_first_chunk()?;
        let (taken_ms, rest) = rest.split_first_chunk()?;
        let (topic_length, rest) = rest.split_first_chunk()?;
        let (topic, payload) = rest.split_at_checked(u16::from_le_bytes(*topic_length).into())?;
        if crc32fast::hash(body) != u32::from_le_bytes(*checksum) {
            return None;
        }
        let topic = str::from_utf8(topic).ok()?.to_owned();
        let message = Message { taken_ms: u64::from_le_bytes(*taken_ms), topic, payload: payload.to_vec() };
        Some(Frame { number: u64::from_le_bytes(*number), message })
    }
}

/// The frames that begin before `limit`, and where the search continues. It skips corrupt bytes.
pub fn scan(bytes: &[u8], limit: usize) -> (Vec<Frame>, Scanned) {
    let mut frames = Vec::new();
    let mut scanned = Scanned { to: 0, valid_to: 0 };
    while scanned.to < limit {
        match Frame::decode(&bytes[scanned.to..]) {
            Some(frame) => {
                scanned.to += frame.message.frame_bytes();
                scanned.valid_to = scanned.to;
                frames.push(frame);
            }
            None => scanned.to += 1,
        }
    }
    (frames, scanned)
}

pub struct Scanned {
    pub to: usize,
    /// The end of the last frame.
    pub valid_to: usize,
}
