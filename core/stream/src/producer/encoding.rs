//! The encodings of a [`Receipt`], and of a leader's response to `OpenProducer`.
//!
//! ```text
//!  receipt                            first | last | range | digest | shard | created_s | offset | count | time_ms
//!  with a bookmark     0 | bookmark | first | …
//! ```
//! Record numbers start at 1, so a leading 0 is unambiguous. Invariant: a receipt without a bookmark has the bytes that it had
//! before level 7, and so do the checkpoints, commands and peer messages that contain it.

use std::fmt;

use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{ProducerRefused, Progress, Receipt};
use crate::versioned::DecodeError;

const BOOKMARK_FOLLOWS: u64 = 0;

impl Serialize for Receipt {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Receipt { first, last, range, digest, shard, created_s, offset, count, time_ms, bookmark } = *self;
        let rest = (last, range, digest, shard, created_s, offset, count, time_ms);
        if bookmark.is_some() || first == BOOKMARK_FOLLOWS {
            (BOOKMARK_FOLLOWS, (bookmark, first), rest).serialize(serializer)
        } else {
            (first, rest).serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for Receipt {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Receipt, D::Error> {
        // Postcard stores neither names nor their number, which is only an upper bound. The golden samples use the names.
        let fields =
            &["first", "last", "range", "digest", "shard", "created_s", "offset", "count", "time_ms", "bookmark"];
        deserializer.deserialize_struct("Receipt", fields, ReceiptVisitor)
    }
}

struct ReceiptVisitor;

impl<'de> Visitor<'de> for ReceiptVisitor {
    type Value = Receipt;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a receipt")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<Receipt, A::Error> {
        let truncated = || de::Error::custom("truncated receipt");
        let (bookmark, first) = match fields.next_element()?.ok_or_else(truncated)? {
            BOOKMARK_FOLLOWS => fields.next_element()?.ok_or_else(truncated)?,
            first => (None, first),
        };
        Ok(Receipt {
            first,
            last: fields.next_element()?.ok_or_else(truncated)?,
            range: fields.next_element()?.ok_or_else(truncated)?,
            digest: fields.next_element()?.ok_or_else(truncated)?,
            shard: fields.next_element()?.ok_or_else(truncated)?,
            created_s: fields.next_element()?.ok_or_else(truncated)?,
            offset: fields.next_element()?.ok_or_else(truncated)?,
            count: fields.next_element()?.ok_or_else(truncated)?,
            time_ms: fields.next_element()?.ok_or_else(truncated)?,
            bookmark,
        })
    }
}

/// Encodes a group's response to `OpenProducer` for another node. The receipts come last, where older nodes ignore them.
pub fn encode_opened(opened: &Result<Vec<Progress>, ProducerRefused>) -> Vec<u8> {
    let receipts: Vec<&[Receipt]> = opened.iter().flatten().map(|shard| &shard.receipts[..]).collect();
    postcard::to_vec(&(opened, receipts)).expect("plain data always encodes")
}

/// The inverse of [`encode_opened`]. An older node sends no receipts.
pub fn decode_opened(bytes: &[u8]) -> Result<Result<Vec<Progress>, ProducerRefused>, DecodeError> {
    let malformed = |_| DecodeError::Malformed { bytes: bytes.len() };
    let (mut opened, rest): (Result<Vec<Progress>, ProducerRefused>, _) =
        postcard::take_from_bytes(bytes).map_err(malformed)?;
    let receipts: Vec<Vec<Receipt>> =
        if rest.is_empty() { Vec::new() } else { postcard::from_bytes(rest).map_err(malformed)? };
    for (shard, receipts) in opened.iter_mut().flatten().zip(receipts) {
        shard.receipts = receipts;
    }
    Ok(opened)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchBuilder, BatchView, Terms};
    use crate::command::{GroupCommand, OpenShards};
    use crate::hash::{HashKey, HashRange};
    use crate::ids::{Offset, ShardId, StreamId};
    use crate::level::Level;
    use crate::name::ProducerName;
    use crate::producer::{Area, Bookmark, Epoch, Inherited, Numbered};
    use crate::record::Stored;

    const SHARD: ShardId = ShardId { stream: StreamId(1), index: 6 };
    const BOOKMARK: Bookmark = Bookmark([0xb0; 32]);

    fn receipt(bookmark: Option<Bookmark>) -> Receipt {
        let (range, offset) = (HashRange::new(HashKey(3), HashKey(4)).unwrap(), Offset(8));
        Receipt { first: 1, last: 2, range, digest: 5, shard: 6, created_s: 7, offset, count: 9, time_ms: 10, bookmark }
    }

    #[test]
    fn receipts_have_golden_bytes() {
        let plain = vec![1, 2, 3, 4, 5, 6, 7, 8, 9, 10];
        let bookmarked = [&[0, 1][..], &[0xb0; 32], &plain].concat();
        for (bookmark, golden) in [(None, plain), (Some(BOOKMARK), bookmarked)] {
            assert_eq!(postcard::to_vec(&receipt(bookmark)).unwrap(), golden);
            assert_eq!(postcard::from_bytes(&golden.repeat(2)), Ok([receipt(bookmark); 2]));
        }
    }

    #[test]
    fn commands_with_a_bookmark_have_golden_bytes_and_need_level_7() {
        let newest @ Receipt { first, last, range, digest, bookmark, .. } = receipt(Some(BOOKMARK));
        let (producer, epoch) = (ProducerName::parse("p").unwrap(), Epoch(7));
        let numbered = Numbered { producer: producer.clone(), epoch, first, last, range, digest, bookmark };
        let terms = Terms { arrival_ms: None, next: None, numbered: Some(numbered) };
        let mut batch = BatchBuilder::new(0);
        batch.push_slice(SHARD, &terms, [Stored::Sealed("x".into())]);
        let batch = BatchView::decode(batch.finish().payload).unwrap();
        let (numbers, keys) = ([7, 1, 2].map(u64::to_le_bytes).concat(), [3, 4].map(u128::to_le_bytes).concat());
        let golden = [&[6, 93, 0, 0][..], &numbers, &keys, &[5, 0, 0, 0], &[0xb0; 32], b"p"].concat();
        assert_eq!(batch.payload()[32..129], golden);
        assert_eq!(batch.terms(&batch.slices().next().unwrap()), Some(terms));
        assert_eq!(GroupCommand::Append(batch).level(), Level::FENCING);

        let producers = vec![Inherited { producer, epoch, last_ms: 0, areas: vec![Area { range, newest }] }];
        let open = GroupCommand::OpenShards(OpenShards { at_ms: 0, shards: vec![], producers, only_producer: None });
        assert_eq!(open.level(), Level::FENCING);
        assert_eq!(GroupCommand::decode(open.encode()).unwrap(), open);
    }

    #[test]
    fn older_and_newer_nodes_read_each_others_responses() {
        let range = receipt(None).range;
        let opened = |receipts| Ok(vec![Progress { shard: SHARD, range, stored: vec![(range, 2)], receipts }]);
        let (older, newer) = ([0, 1, 1, 6, 3, 4, 1, 3, 4, 2], encode_opened(&opened(vec![receipt(None)])));
        assert_eq!(decode_opened(&older), Ok(opened(vec![])));
        assert_eq!(decode_opened(&newer), Ok(opened(vec![receipt(None)])));
        assert_eq!(postcard::from_bytes(&newer), Ok(opened(vec![])));
    }
}
