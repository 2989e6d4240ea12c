//! Builds the frames of requests to a peer, and the answers to a peer's frames.

use std::error::Error;
use std::fmt;

use braid_log::Entry;
use braid_proto::peer::{Kind, PeerFrame};
use braid_transport::PREFIX_BYTES;
use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};

use super::link::MESSAGE_BYTES_MAX;
use super::transit::{WireEntry, compress_entries};

/// The number of the field `PeerFrame.entries`.
const ENTRIES: u32 = 9;

/// A smaller payload is cheaper to copy than to send as an HTTP/2 frame of its own.
const SHARED_BYTES_MIN: usize = 8 << 10;

/// Travels as a [`PeerFrame`] with these entries. That type and tonic's encoder would each copy every record for each follower.
pub(super) struct RequestFrame {
    frame: PeerFrame,
    entries: Vec<WireEntry>,
    encoded_len: usize,
}

impl RequestFrame {
    /// Refuses a request that is too long: the peer would end the stream, and with it the requests of all other Raft groups.
    pub fn new(mut frame: PeerFrame, entries: Vec<Entry>) -> Result<RequestFrame, String> {
        let entries = compress_entries(&entries, &mut frame);
        let field =
            |entry: &WireEntry| key_len(ENTRIES) + encoded_len_varint(entry.wire_len() as u64) + entry.wire_len();
        let encoded_len = frame.encoded_len() + entries.iter().map(field).sum::<usize>();
        if encoded_len > MESSAGE_BYTES_MAX {
            return Err(format!("a request of {encoded_len} bytes exceeds the limit of {MESSAGE_BYTES_MAX}"));
        }
        Ok(RequestFrame { frame, entries, encoded_len })
    }
}

/// The requests as gRPC messages, in pieces. A large payload is a piece of its own, and shares the log's buffer.
pub(super) fn encode(requests: &[RequestFrame]) -> Vec<Bytes> {
    let is_shared = |payload: &Bytes| payload.len() >= SHARED_BYTES_MIN;
    let payloads = requests.iter().flat_map(|request| &request.entries).map(|entry| &entry.payload);
    let shared: usize = payloads.filter(|payload| is_shared(payload)).map(Bytes::len).sum();
    let total: usize = requests.iter().map(|request| PREFIX_BYTES + request.encoded_len).sum();
    let (mut pieces, mut copied) = (Vec::new(), BytesMut::with_capacity(total - shared));
    for request in requests {
        copied.put_u8(0);
        copied.put_u32(request.encoded_len.try_into().expect("a request has less than 4 GiB"));
        request.frame.encode(&mut copied).expect("the buffer has room");
        for entry in &request.entries {
            encode_key(ENTRIES, WireType::LengthDelimited, &mut copied);
            encode_varint(entry.wire_len() as u64, &mut copied);
            copied.put_slice(&entry.header);
            if is_shared(&entry.payload) {
                pieces.extend([copied.split().freeze(), entry.payload.clone()]);
            } else {
                copied.put_slice(&entry.payload);
            }
        }
    }
    pieces.extend((!copied.is_empty()).then(|| copied.freeze()));
    pieces
}

/// Why this node does not do what a peer asks for. Any error will do: the peer gets only its text.
pub type Refusal = Box<dyn Error + Send + Sync>;

/// An older node's refusal of a frame whose kind it does not know.
pub const UNKNOWN_FRAME: &str = "KIND_UNSPECIFIED is not a request";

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
    use braid_proto::codec::Counted;
    use futures_util::TryStreamExt;
    use http_body_util::Full;
    use tonic::Streaming;
    use tonic::codec::Codec;

    use super::*;

    #[test]
    fn a_request_above_the_limit_is_refused() {
        let request =
            |bytes| RequestFrame::new(PeerFrame { body: vec![0; bytes].into(), ..PeerFrame::default() }, Vec::new());
        assert_eq!(request(MESSAGE_BYTES_MAX - 5).unwrap().encoded_len, MESSAGE_BYTES_MAX);
        assert_eq!(
            request(MESSAGE_BYTES_MAX - 4).err().unwrap(),
            "a request of 67108865 bytes exceeds the limit of 67108864"
        );
    }

    #[tokio::test]
    async fn tonic_decodes_requests_as_the_generated_frames_and_large_payloads_are_not_copied() {
        let entry = |(index, bytes)| {
            Entry::new(LogId { term: Term(1), index: LogIndex(index) }, EntryKind::Normal, vec![7; bytes].into())
        };
        let entries = [(1, 0), (2, 20_000), (3, 100)].map(entry).to_vec();
        let frame = PeerFrame { request_id: 3, to_incarnation: 4, body: "body".into(), ..PeerFrame::default() };
        let whole = entries.chunks(1).map(Entry::encode_wire).collect();
        let expected = [PeerFrame { entries: whole, ..frame.clone() }, frame.clone()];
        let requests = [entries, Vec::new()].map(|entries| RequestFrame::new(frame.clone(), entries).unwrap());
        let pieces = encode(&requests);
        assert_eq!((pieces.len(), pieces[1].as_ptr()), (3, requests[0].entries[1].payload.as_ptr()));
        let decoder = Counted::<PeerFrame, PeerFrame>::default().decoder();
        let decoded = Streaming::new_request(decoder, Full::<Bytes>::from(pieces.concat()), None, None);
        assert_eq!(decoded.try_collect::<Vec<_>>().await.unwrap(), expected);
    }
}
