//! Shard iterators: where a reader starts, and the token that carries its position between calls.
//!
//! ```text
//! version u8 = 1 | position kind u8 | stream u32 | shard index u32 | position u64 | issued_ms u64 | mac 16
//! ```
//! Little endian, then base64url: 56 characters. The mac is HMAC-SHA256 with the cluster's token key, truncated to 16
//! bytes.
//!
//! Invariant: a token that decodes was made by this cluster less than five minutes ago. It contains the stream's id, so
//! it becomes invalid when the stream is deleted, even if a new stream gets the same name.
//!
//! Not here: finding the position for a time, and whether a position is still readable when it is used.

use braid_probe::{Mark, reachable};
use hmac::{Hmac, KeyInit, Mac};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

use crate::ids::{Offset, ShardId, StreamId};
use crate::limits::ITERATOR_MS_MAX;
use crate::sequence::SequenceNumber;

/// The start position that a reader asks for.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum IteratorKind {
    /// At the oldest readable record.
    TrimHorizon,
    /// After the newest record.
    Latest,
    AtSequence(SequenceNumber),
    AfterSequence(SequenceNumber),
    /// At the first record that arrived at or after this time, in milliseconds since the Unix epoch.
    AtTimestamp(u64),
}

impl IteratorKind {
    /// The offset that it names, whether or not the shard still has that record.
    pub fn offset(self) -> Option<Offset> {
        match self {
            IteratorKind::AtSequence(number) => Some(number.offset),
            IteratorKind::AfterSequence(number) if number.is_beginning() => Some(Offset::ZERO),
            IteratorKind::AfterSequence(number) => Some(Offset(number.offset.0.saturating_add(1))),
            IteratorKind::TrimHorizon | IteratorKind::Latest | IteratorKind::AtTimestamp(_) => None,
        }
    }
}

#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Position {
    /// The offset of the next record.
    Offset(Offset),
    /// Not resolved yet: the first record that arrives at or after this time.
    Time(u64),
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct IteratorToken {
    pub shard: ShardId,
    pub position: Position,
    /// In milliseconds since the Unix epoch.
    pub issued_ms: u64,
}

const VERSION: u8 = 1;
const KIND_OFFSET: u8 = 1;
const KIND_TIME: u8 = 2;
const BODY: usize = 26;
const MAC: usize = 16;
const TOKEN: usize = BODY + MAC;
/// The length is a multiple of three bytes, so base64 needs no padding and every token has exactly one text.
const _: () = assert!(TOKEN.is_multiple_of(3));
const _: () = assert!(BODY == 1 + 1 + 4 + 4 + 8 + 8);
/// The number of characters in a token.
pub const TEXT: usize = TOKEN / 3 * 4;

impl IteratorToken {
    /// Encodes the token as text that is safe in URLs and headers. Opaque to clients.
    pub fn encode(&self, key: &[u8; 32]) -> String {
        let (kind, position) = match self.position {
            Position::Offset(offset) => (KIND_OFFSET, offset.0),
            Position::Time(ms) => (KIND_TIME, ms),
        };
        let mut token = Vec::with_capacity(TOKEN);
        token.extend_from_slice(&[VERSION, kind]);
        token.extend_from_slice(&self.shard.stream.0.to_le_bytes());
        token.extend_from_slice(&self.shard.index.to_le_bytes());
        token.extend_from_slice(&position.to_le_bytes());
        token.extend_from_slice(&self.issued_ms.to_le_bytes());
        let mac = mac(key, &token).finalize().into_bytes();
        token.extend_from_slice(&mac[..MAC]);
        base64url(&token)
    }

    /// `now_ms` is this node's time; see [`IteratorToken::check_age`].
    pub fn decode(text: &str, key: &[u8; 32], now_ms: u64) -> Result<IteratorToken, TokenError> {
        let token = IteratorToken::open(text, key)?;
        token.check_age(now_ms).map(|()| token)
    }

    /// Decodes a token without checking its age. Only the node that made the token, or its successor as leader, should
    /// check the age: the clocks of different nodes may differ.
    pub fn open(text: &str, key: &[u8; 32]) -> Result<IteratorToken, TokenError> {
        let token = from_base64url(text).ok_or(TokenError::Malformed { chars: text.len() })?;
        let (body, given) = token.split_at(BODY);
        if mac(key, body).verify_truncated_left(given).is_err() {
            return Err(TokenError::Forged);
        }
        let &[version, kind, ..] = body else {
            return Err(TokenError::Malformed { chars: text.len() });
        };
        if version != VERSION {
            return Err(TokenError::UnknownVersion { found: version });
        }
        let position = u64::from_le_bytes(array_at(body, 10));
        let token = IteratorToken {
            shard: ShardId {
                stream: StreamId(u32::from_le_bytes(array_at(body, 2))),
                index: u32::from_le_bytes(array_at(body, 6)),
            },
            position: match kind {
                KIND_OFFSET => Position::Offset(Offset(position)),
                KIND_TIME => Position::Time(position),
                _ => return Err(TokenError::Malformed { chars: text.len() }),
            },
            issued_ms: u64::from_le_bytes(array_at(body, 18)),
        };
        Ok(token)
    }

    /// Refuses a token older than five minutes. A token from a clock that is ahead counts as new.
    pub fn check_age(&self, now_ms: u64) -> Result<(), TokenError> {
        let age_ms = now_ms.saturating_sub(self.issued_ms);
        match age_ms > ITERATOR_MS_MAX {
            true => {
                reachable!(Mark::IteratorExpired);
                Err(TokenError::Expired { age_ms })
            }
            false => Ok(()),
        }
    }

    /// Checks that the token belongs to `stream`, for calls that also name a stream. `stream` is the id that the name
    /// has now.
    pub fn must_be_of(&self, stream: StreamId) -> Result<(), TokenError> {
        match self.shard.stream == stream {
            true => Ok(()),
            false => Err(TokenError::WrongStream { token: self.shard.stream, stream }),
        }
    }

    /// Checks that the token belongs to `shard`, for calls that also name a shard.
    pub fn must_be_for(&self, shard: ShardId) -> Result<(), TokenError> {
        self.must_be_of(shard.stream)?;
        match self.shard == shard {
            true => Ok(()),
            false => Err(TokenError::WrongShard { token: self.shard, shard }),
        }
    }
}

fn mac(key: &[u8; 32], body: &[u8]) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("hmac takes keys of any length");
    // The same key signs other tokens. This prefix keeps them from being accepted as iterators.
    mac.update(b"braid shard iterator\0");
    mac.update(body);
    mac
}

fn array_at<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("N bytes were sliced")
}

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Encodes groups of three bytes as four characters each.
fn base64url(bytes: &[u8]) -> String {
    let (triples, rest) = bytes.as_chunks::<3>();
    assert!(rest.is_empty(), "a token is whole triples");
    let mut text = String::with_capacity(TEXT);
    for &[a, b, c] in triples {
        let word = u32::from_be_bytes([0, a, b, c]);
        for shift in [18, 12, 6, 0] {
            text.push(char::from(ALPHABET[(word >> shift) as usize & 63]));
        }
    }
    text
}

fn from_base64url(text: &str) -> Option<[u8; TOKEN]> {
    if text.len() != TEXT {
        return None;
    }
    let mut token = [0; TOKEN];
    for (quad, triple) in text.as_bytes().chunks(4).zip(token.chunks_mut(3)) {
        let mut word = 0u32;
        for &byte in quad {
            let digit = ALPHABET.iter().position(|&it| it == byte)?;
            word = (word << 6) | digit as u32;
        }
        triple.copy_from_slice(&word.to_be_bytes()[1..]);
    }
    Some(token)
}

/// Why a token was refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TokenError {
    #[error("iterator of {chars} characters is malformed: {TEXT} of [A-Za-z0-9_-] as given out")]
    Malformed { chars: usize },
    #[error("iterator version {found} is unknown: this node reads version {VERSION}")]
    UnknownVersion { found: u8 },
    #[error("iterator was not given out by this cluster")]
    Forged,
    #[error("iterator expired: it is {age_ms} ms old, at most {ITERATOR_MS_MAX} are allowed")]
    Expired { age_ms: u64 },
    /// The stream was deleted and recreated, or the token belongs to another stream.
    #[error("iterator is for stream id {token}, not for {stream}")]
    WrongStream { token: StreamId, stream: StreamId },
    #[error("iterator is for shard {token}, not for {shard}")]
    WrongShard { token: ShardId, shard: ShardId },
}
