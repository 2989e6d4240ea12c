//! Where a search or a tail continues.

use std::fmt;

use braid_client::{Position, Record, SequenceNumber, ShardId};
use serde::{Deserialize, Serialize};

use super::SHARDS_MAX;

/// Names one record: `SEQUENCE_NUMBER`, or `SEQUENCE_NUMBER.INDEX` inside an aggregate.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Mark {
    pub number: SequenceNumber,
    index: Option<u32>,
}

/// The last examined record of each shard that has one.
#[derive(Default, Serialize, Deserialize)]
#[serde(try_from = "Vec<Mark>")]
pub struct Cursor(Vec<Mark>);

impl Mark {
    pub fn shard(self) -> ShardId {
        ShardId(self.number.shard_index)
    }

    /// Where to fetch what follows. Inside an aggregate, the fetch also returns the records up to this one.
    pub fn resume(self) -> Position {
        if self.index.is_some() { Position::AtSequence(self.number) } else { Position::AfterSequence(self.number) }
    }

    /// Whether the record was examined by the time this mark was set.
    pub fn covers(self, record: &Record) -> bool {
        record.sequence_number.offset == self.number.offset && record.place <= self.index
    }
}

/// After the whole stored record.
impl From<SequenceNumber> for Mark {
    fn from(number: SequenceNumber) -> Mark {
        Mark { number, index: None }
    }
}

impl From<&Record> for Mark {
    fn from(record: &Record) -> Mark {
        Mark { number: record.sequence_number, index: record.place }
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.index {
            Some(index) => write!(f, "{}.{index}", self.number),
            None => write!(f, "{}", self.number),
        }
    }
}

impl From<Mark> for String {
    fn from(mark: Mark) -> String {
        mark.to_string()
    }
}

impl TryFrom<String> for Mark {
    type Error = String;

    fn try_from(text: String) -> Result<Mark, String> {
        let (number, index) =
            text.split_once('.').map_or((text.as_str(), None), |(number, index)| (number, Some(index)));
        Ok(Mark {
            number: SequenceNumber::parse(number).map_err(|error| error.to_string())?,
            index: index.map(str::parse).transpose().map_err(|_| "the index in an aggregate is not a number")?,
        })
    }
}

impl Cursor {
    pub fn get(&self, shard: ShardId) -> Option<Mark> {
        self.0.iter().copied().find(|mark| mark.shard() == shard)
    }
}

impl FromIterator<Mark> for Cursor {
    fn from_iter<I: IntoIterator<Item = Mark>>(marks: I) -> Cursor {
        Cursor(marks.into_iter().collect())
    }
}

impl TryFrom<Vec<Mark>> for Cursor {
    type Error = String;

    fn try_from(marks: Vec<Mark>) -> Result<Cursor, String> {
        if marks.len() > SHARDS_MAX {
            return Err(format!("a cursor has at most {SHARDS_MAX} positions"));
        }
        Ok(Cursor(marks))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_survives_the_browser() {
        let number = SequenceNumber::beginning(1_700_000_000, 7);
        for index in [None, Some(0), Some(12)] {
            let mark = Mark { number, index };
            assert_eq!(Mark::try_from(mark.to_string()), Ok(mark));
        }
        for malformed in [String::new(), "7".into(), format!("{number}."), format!("{number}.-1")] {
            assert!(Mark::try_from(malformed).is_err());
        }
    }

    #[test]
    fn a_cursor_has_a_limit() {
        let marks = |count| vec![Mark::from(SequenceNumber::beginning(1, 0)); count];
        assert!(Cursor::try_from(marks(SHARDS_MAX)).is_ok());
        assert!(Cursor::try_from(marks(SHARDS_MAX + 1)).is_err());
    }
}
