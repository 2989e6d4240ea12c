//! Appends of records that their client has grouped by shard and encoded.

use braid_stream::slice::EncodedRecords;

use super::Verdict;

/// Records that the client takes for one shard's.
#[derive(Clone, Debug)]
pub struct Slice {
    /// The shard's index.
    pub shard: u32,
    pub records: EncodedRecords,
}

/// Consecutive records of a call with the same outcome. If they are appended, the verdict names the first one's sequence
/// number, and the others have the following offsets.
#[derive(Clone, Debug)]
pub struct Run {
    pub count: u32,
    pub verdict: Verdict,
}

/// The result of appending slices.
#[derive(Clone, Debug)]
pub struct SlicesAppended {
    /// For all records, in the order of the call.
    pub runs: Vec<Run>,
    /// The client address of the node that leads the first slice's shard, unless that is this node.
    pub leader: Option<String>,
}
