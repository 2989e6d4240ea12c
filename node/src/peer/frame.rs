//! Builds the frames of requests to a peer, and the answers to a peer's frames.

use std::error::Error;
use std::fmt;

use braid_log::Entry;
use braid_proto::peer::{Kind, PeerFrame};
use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{DecodeContext, WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use prost::{DecodeError, Message};

/// The number of the field `PeerFrame.entries`.
const ENTRIES: u32 = 9;

/// Encodes as a [`PeerFrame`] with these entries. That type needs each entry's header and payload in one buffer, which would
/// copy every record once more for each follower.
pub(super) struct RequestFrame {
    pub frame: PeerFrame,
    pub entries: Vec<Entry>,
}

impl Message for RequestFrame {
    fn encode_raw(&self, buf: &mut impl BufMut) {
        self.frame.encode_raw(buf);
        for entry in &self.entries {
            encode_key(ENTRIES, WireType::LengthDelimited, buf);
            encode_varint(entry.wire_len() as u64, buf);
            buf.put_slice(&entry.wire_header());
            buf.put_slice(entry.payload());
        }
    }

    fn encoded_len(&self) -> usize {
        let field = |entry: &Entry| key_len(ENTRIES) + encoded_len_varint(entry.wire_len() as u64) + entry.wire_len();
        self.frame.encoded_len() + self.entries.iter().map(field).sum::<usize>()
    }

    fn merge_field(
        &mut self,
        tag: u32,
        kind: WireType,
        buf: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        self.frame.merge_field(tag, kind, buf, context)
    }

    fn clear(&mut self) {
        self.frame.clear();
        self.entries.clear();
    }
}

/// Why this node does not do what a peer asks for. Any error will do: the peer gets only its text.
pub type Refusal = Box<dyn Error + Send + Sync>;

/// The answer to a request.
pub fn reply(to: &PeerFrame, body: Bytes) -> PeerFrame {
    answer_frame(to, Kind::Reply, body)
}

/// The answer when a request failed: the reason.
pub fn error(to: &PeerFrame, why: &dyn fmt::Display) -> PeerFrame {
    answer_frame(to, Kind::Error, Bytes::from(why.to_string()))
}

fn answer_frame(to: &PeerFrame, kind: Kind, body: Bytes) -> PeerFrame {
    PeerFrame { request_id: to.request_id, group: to.group, kind: kind as i32, body, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use braid_log::{EntryKind, LogId, LogIndex, Term};

    use super::*;

    #[test]
    fn a_request_decodes_as_the_generated_frame() {
        let entry = |(index, bytes)| {
            Entry::new(LogId { term: Term(1), index: LogIndex(index) }, EntryKind::Normal, vec![7; bytes].into())
        };
        let entries = [(1, 0), (2, 20_000)].map(entry).to_vec();
        let frame = PeerFrame { request_id: 3, to_incarnation: 4, body: "body".into(), ..PeerFrame::default() };
        let whole = entries.chunks(1).map(Entry::encode_wire).collect();
        let expected = PeerFrame { entries: whole, ..frame.clone() };
        let request = RequestFrame { frame, entries };
        assert_eq!(request.encoded_len(), expected.encoded_len());
        assert_eq!(PeerFrame::decode(&request.encode_to_vec()[..]), Ok(expected));
    }
}
