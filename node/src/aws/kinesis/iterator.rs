//! Wraps Braid's iterator tokens in the format of Kinesis' iterators.
//!
//! ```text
//! 00 00 00 00 00 00 00 01 | Braid's token, 56 characters | the stream's name in the cluster | zeros
//! ```
//! Clients check a token's first bytes and its length: 152 bytes, or 16 more as often as needed. The stream's name is
//! only for messages: Kinesis names an iterator's stream even after the stream was deleted, and Braid's token holds
//! only the stream's number. The name is not signed, so it is never used to find or allow anything. Invariant: a token
//! has exactly one text. That text may come in quotes: shell scripts pass on a JSON string as they got it, and Kinesis
//! accepts that.
//!
//! Not here: what a token means, and whether it is genuine (`braid_stream::iterator`).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use braid_stream::iterator::TEXT;

const PREFIX: [u8; 8] = [0, 0, 0, 0, 0, 0, 0, 1];
const BYTES: usize = 152;
const STEP: usize = 16;

/// A token that a client sent back.
#[derive(Debug, PartialEq, Eq)]
pub struct Decoded {
    /// Braid's own token.
    pub token: String,
    /// The name of its stream when the token was issued; empty in tokens from before names were included.
    pub stream: String,
}

/// Converts Braid's token and its stream's name in the cluster to the Kinesis format.
pub fn encode(token: &str, stream: &str) -> String {
    let mut bytes = PREFIX.to_vec();
    bytes.extend_from_slice(token.as_bytes());
    bytes.extend_from_slice(stream.as_bytes());
    let over = bytes.len().saturating_sub(BYTES).next_multiple_of(STEP);
    bytes.resize(BYTES + over, 0);
    STANDARD.encode(bytes)
}

/// Converts a token in the Kinesis format back; `None` if [`encode`] can't have made it.
pub fn decode(text: &str) -> Option<Decoded> {
    let text = text.strip_prefix('"').and_then(|it| it.strip_suffix('"')).unwrap_or(text);
    let bytes = STANDARD.decode(text).ok()?;
    let rest = bytes.strip_prefix(&PREFIX)?;
    let end = rest.iter().rposition(|byte| *byte != 0)? + 1;
    let (token, stream) = rest[..end].split_at_checked(TEXT)?;
    let utf8 = |it: &[u8]| String::from_utf8(it.to_vec()).ok();
    let decoded = Decoded { token: utf8(token)?, stream: utf8(stream)? };
    (encode(&decoded.token, &decoded.stream) == text).then_some(decoded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use braid_stream::ids::{Offset, ShardId, StreamId};
    use braid_stream::iterator::{IteratorToken, Position};

    fn token() -> String {
        let shard = ShardId { stream: StreamId(7), index: 3 };
        IteratorToken { shard, position: Position::Offset(Offset(9)), issued_ms: 1 }.encode(&[1; 32])
    }

    #[test]
    fn a_token_looks_like_the_services() {
        let longest = format!("123456789012.{}/{}", "r".repeat(40), "n".repeat(128));
        for stream in ["", "s", "n".repeat(87).as_str(), "n".repeat(88).as_str(), "n".repeat(89).as_str(), &longest] {
            let text = encode(&token(), stream);
            let decoded = Decoded { token: token(), stream: stream.to_string() };
            assert_eq!(decode(&format!("\"{text}\"")).as_ref(), Some(&decoded));
            assert_eq!(decode(&text), Some(decoded));
            let bytes = STANDARD.decode(&text).unwrap();
            assert_eq!((&bytes[..8], (bytes.len() - 152) % 16), (&PREFIX[..], 0), "{stream}");
            assert!(text.len() <= 512, "{stream}");
        }
    }

    #[test]
    fn anything_else_is_none() {
        let text = encode(&token(), "s");
        for bad in
            ["", "AAAA", "ä", "\"", &text[1..], &text[..200], &format!("{text}AAAA"), &text.replacen('A', "B", 1)]
        {
            assert_eq!(decode(bad), None, "{bad:?}");
        }
        assert_eq!(decode(&encode("", "")), None);
        assert_eq!(decode(&encode("abc", "")), None);
    }
}
