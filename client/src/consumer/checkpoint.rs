//! How far a consumer has read, as a value that the application can store.
//!
//! Owns the checkpoint and its text. Its invariant: every shard that still has something to read is in it, or follows
//! from a shard that is in it. A shard without records has a position too. So a consumer that resumes from a checkpoint
//! skips nothing, and repeats nothing that was handed out before.
//!
//! Pure. Not here: where and when the text is stored (the application's job).

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use braid_env::time::{from_unix_ms, unix_ms};
use braid_stream::SequenceNumber;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::{Position, ShardRecords};
use crate::admin::shards::ShardId;
use crate::error::{Error, ErrorKind};

/// The first word of the text. Change it if older clients would misread the rest.
const VERSION: &str = "1";

/// How far a consumer has read every shard, including shards without records. See
/// [`Consumer::checkpoint`](crate::Consumer::checkpoint).
///
/// To store it, use its text: `to_string` writes it, `parse` reads it. The text is one line of up to 100 bytes per
/// shard. With serde, a checkpoint is this text.
///
/// ```
/// use braid_client::Checkpoint;
///
/// # fn main() -> Result<(), braid_client::Error> {
/// let checkpoint: Checkpoint = "1 shardId-000000000000=trim-horizon".parse()?;
/// assert_eq!(checkpoint.to_string(), "1 shardId-000000000000=trim-horizon");
/// # Ok(()) }
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checkpoint {
    positions: BTreeMap<ShardId, Position>,
}

impl Checkpoint {
    pub(super) fn new(positions: BTreeMap<ShardId, Position>) -> Checkpoint {
        Checkpoint { positions }
    }

    /// Where to continue in each shard. Shards that are read to their end are replaced by those that follow them.
    pub fn positions(&self) -> &BTreeMap<ShardId, Position> {
        &self.positions
    }

    /// A node has fixed the place that `Latest` meant in this shard.
    pub(super) fn fix(&mut self, shard: ShardId, position: Position) {
        self.positions.insert(shard, position);
    }

    /// The application receives these records.
    pub(super) fn advance(&mut self, batch: &ShardRecords) {
        if let Some(last) = batch.records.last() {
            self.positions.insert(batch.shard, Position::AfterSequence(last.sequence_number));
        }
        if batch.children.is_empty() {
            // An ended shard whose children are not named stays: a resumed consumer reaches its end again, and finds
            // the children in a listing.
            return;
        }
        let start = match self.positions.remove(&batch.shard) {
            // Nothing had arrived since that time yet, so it also applies to the children.
            Some(time @ Position::AtTimestamp(_)) => time,
            _ => Position::TrimHorizon,
        };
        for child in &batch.children {
            self.positions.entry(*child).or_insert(start);
        }
    }
}

impl fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(VERSION)?;
        for (shard, position) in &self.positions {
            write!(f, " {shard}=")?;
            match position {
                Position::TrimHorizon => f.write_str("trim-horizon")?,
                Position::Latest => f.write_str("latest")?,
                Position::AtTimestamp(at) => write!(f, "time:{}", unix_ms(*at))?,
                Position::AtSequence(number) => write!(f, "at:{number}")?,
                Position::AfterSequence(number) => write!(f, "after:{number}")?,
            }
        }
        Ok(())
    }
}

impl FromStr for Checkpoint {
    type Err = Error;

    fn from_str(text: &str) -> Result<Checkpoint, Error> {
        let mut words = text.split_whitespace();
        let version = words.next().unwrap_or_default();
        if version != VERSION {
            return Err(malformed(&format!("its version is {version:?}, not {VERSION:?}")));
        }
        let entry = |word: &str| {
            let (shard, position) = word.split_once('=')?;
            Some((ShardId::parse(shard).ok()?, position_of(position)?))
        };
        let entries = words.map(|word| entry(word).ok_or_else(|| malformed(&format!("{word:?} is malformed"))));
        Ok(Checkpoint { positions: entries.collect::<Result<_, _>>()? })
    }
}

impl Serialize for Checkpoint {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Checkpoint {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Checkpoint, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

fn position_of(text: &str) -> Option<Position> {
    let number = |text| SequenceNumber::parse(text).ok();
    match text.split_once(':') {
        None if text == "trim-horizon" => Some(Position::TrimHorizon),
        None if text == "latest" => Some(Position::Latest),
        Some(("time", ms)) => ms.parse().ok().map(|ms| Position::AtTimestamp(from_unix_ms(ms))),
        Some(("at", text)) => number(text).map(Position::AtSequence),
        Some(("after", text)) => number(text).map(Position::AfterSequence),
        _ => None,
    }
}

fn malformed(why: &str) -> Error {
    Error::new(ErrorKind::InvalidArgument, format!("not a checkpoint of this client: {why}"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use braid_stream::Offset;
    use bytes::Bytes;

    use super::*;
    use crate::consumer::Record;

    fn number(shard: u32, offset: u64) -> SequenceNumber {
        SequenceNumber { created_s: 1, shard_index: shard, offset: Offset(offset), arrival_s: 2 }
    }

    fn batch(shard: u32, last: Option<u64>, children: &[u32]) -> ShardRecords {
        let record = |offset| Record {
            sequence_number: number(shard, offset),
            arrival: from_unix_ms(0),
            place: None,
            partition_key: String::new(),
            data: Bytes::new(),
            metadata: Default::default(),
        };
        ShardRecords {
            shard: ShardId(shard),
            records: last.into_iter().map(record).collect(),
            behind_latest: Duration::ZERO,
            missed: 0,
            end_of_shard: !children.is_empty(),
            children: children.iter().copied().map(ShardId).collect(),
            diverged: 0,
            reading: 0,
        }
    }

    #[test]
    fn children_take_the_place_of_their_parents() {
        let time = Position::AtTimestamp(from_unix_ms(7));
        let mut checkpoint = Checkpoint::new(BTreeMap::from([(ShardId(0), time), (ShardId(1), time)]));
        checkpoint.advance(&batch(0, Some(5), &[]));
        checkpoint.advance(&batch(0, None, &[2, 3]));
        checkpoint.advance(&batch(1, None, &[4]));
        let begin = Position::TrimHorizon;
        let expected = BTreeMap::from([(ShardId(2), begin), (ShardId(3), begin), (ShardId(4), time)]);
        assert_eq!(*checkpoint.positions(), expected);
        // 3 and 4 are merged; the child keeps its place when the second parent ends.
        checkpoint.advance(&batch(3, Some(0), &[5]));
        checkpoint.advance(&batch(4, Some(0), &[5]));
        assert_eq!(*checkpoint.positions(), BTreeMap::from([(ShardId(2), begin), (ShardId(5), begin)]));
    }

    /// Applications have stored this text.
    #[test]
    fn the_text_is_stable() {
        let checkpoint = Checkpoint::new(BTreeMap::from([
            (ShardId(0), Position::TrimHorizon),
            (ShardId(1), Position::AfterSequence(number(1, 9))),
            (ShardId(2), Position::AtSequence(number(2, 3))),
            (ShardId(3), Position::AtTimestamp(from_unix_ms(1_234))),
            (ShardId(4), Position::Latest),
        ]));
        let text = "1 shardId-000000000000=trim-horizon \
                    shardId-000000000001=after:49039857308087556135842125462226881418811205855488245778 \
                    shardId-000000000002=at:49039857308109856881040656085361163582166166441945989154 \
                    shardId-000000000003=time:1234 shardId-000000000004=latest";
        assert_eq!(checkpoint.to_string(), text);
        assert_eq!(text.parse::<Checkpoint>().unwrap(), checkpoint);
        let json = serde_json::to_string(&checkpoint).unwrap();
        assert_eq!(json, format!("{text:?}"));
        assert_eq!(serde_json::from_str::<Checkpoint>(&json).unwrap(), checkpoint);
        for bad in ["", "2", "1 shardId-000000000000", "1 x=latest", "1 shardId-000000000000=after:7"] {
            assert!(bad.parse::<Checkpoint>().is_err(), "{bad:?}");
        }
    }
}
