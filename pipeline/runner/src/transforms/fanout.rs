//! Finds a failed output again, when a jq program has made several of one record and only some were delivered.
//!
//! A replay runs the current program, which may add, drop or move outputs, so an index is not enough.
//! Each failure stores a digest of all outputs of its record, and which of them failed. The replay compares:
//!
//! ```text
//! before   a   b failed   c
//! now      a   b'         c      delivers b'
//!          a              c      b is filtered
//!              b'         c      fails again, because b' could be a changed a
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// The key in a failure's JSON.
pub const KEY: &str = "jqOutputs";
const FORMAT_VERSION: u32 = 1;

pub type Digest = [u8; 8];

/// What one run of a program has made of one record.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Fanout {
    program: Digest,
    /// Empty if they are unknown: the failures of release 0c94f23 have only an index.
    outputs: Vec<Digest>,
    /// The positions of the outputs that were not delivered.
    failed: BTreeSet<u32>,
    /// No row of the record has had this index or a later one in its id.
    unused_index: u32,
}

/// The output that a row stands for.
#[derive(Clone, Debug)]
pub struct Origin {
    pub fanout: Arc<Fanout>,
    pub position: u32,
    /// The user vouches that the current program makes the outputs in the same order.
    pub by_position: bool,
}

/// A stored format.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Stored {
    version: u32,
    /// Base64 of the program's digest, followed by those of the outputs.
    digests: String,
    /// Base64 of one bit for each output, the lowest first. A list would be large, because each failure repeats it.
    failed: String,
    position: u32,
    unused_index: u32,
}

/// Says which of a record's current outputs take the place of each one that failed.
pub struct Alignment<'a> {
    before: &'a Fanout,
    now: Arc<Fanout>,
    /// By position before: the position now.
    successors: Vec<Option<u32>>,
    /// Outputs that replace none. They go with the last one, if none was delivered.
    added: Vec<u32>,
    /// Whether `successors` also covers the outputs that have changed.
    complete: bool,
    /// Whether `now` has all the outputs that were delivered.
    keeps_delivered: bool,
}

/// An output that becomes a row.
pub struct Selected {
    pub position: u32,
    /// The index for the row's id, and its origin. `None` for a record's only output.
    pub identity: Option<(u32, Origin)>,
}

/// The outputs don't line up.
#[derive(Debug)]
pub struct Ambiguous;

pub fn digest(bytes: &[u8]) -> Digest {
    *Sha256::digest(bytes).first_chunk().expect("it has 32 bytes")
}

/// All outputs of a record of which nothing has been delivered.
pub fn select_all(program: Digest, outputs: &[Bytes]) -> Vec<Selected> {
    let fanout = (outputs.len() > 1).then(|| Arc::new(Fanout::new(program, outputs)));
    let identity = |position| Some((position, Origin::new(fanout.clone()?, position)));
    (0..outputs.len() as u32).map(|position| Selected { position, identity: identity(position) }).collect()
}

impl Fanout {
    pub fn new(program: Digest, outputs: &[Bytes]) -> Fanout {
        let outputs: Vec<Digest> = outputs.iter().map(|output| digest(output)).collect();
        Fanout { program, unused_index: outputs.len() as u32, outputs, failed: BTreeSet::new() }
    }

    pub fn positions(&self) -> std::ops::Range<u32> {
        0..self.outputs.len() as u32
    }

    /// Whether rows of this run have got indexes that the earlier one had not used.
    pub fn extends(&self, earlier: &Fanout) -> bool {
        self.unused_index > earlier.unused_index
    }

    /// All other outputs count as delivered.
    pub fn with_failed(&self, positions: impl IntoIterator<Item = u32>) -> Fanout {
        Fanout { failed: positions.into_iter().collect(), ..self.clone() }
    }
}

impl Origin {
    pub fn new(fanout: Arc<Fanout>, position: u32) -> Origin {
        Origin { fanout, position, by_position: false }
    }

    /// Of the failure of the output with this `index`. What can't be read counts as unknown.
    pub fn decode(json: Option<&serde_json::Value>, index: u32) -> Origin {
        let known = json.and_then(|json| {
            let stored = Stored::deserialize(json).ok().filter(|stored| stored.version == FORMAT_VERSION)?;
            let bytes = BASE64_STANDARD.decode(stored.digests).ok()?;
            let (program, outputs) = bytes.as_chunks().0.split_first()?;
            let Stored { position, unused_index, .. } = stored;
            let bits = BASE64_STANDARD.decode(stored.failed).ok()?;
            let is_set =
                |output: &u32| bits.get(*output as usize / 8).is_some_and(|byte| byte & (1 << (output % 8)) != 0);
            let failed = (0..outputs.len() as u32).filter(is_set).collect();
            let fanout = Fanout { program: *program, outputs: outputs.to_vec(), failed, unused_index };
            fanout.positions().contains(&position).then_some((fanout, position))
        });
        let (fanout, position) = known.unwrap_or((Fanout::default(), index));
        Origin::new(fanout.into(), position)
    }

    /// `None` if the outputs are unknown.
    pub fn encode(&self) -> Option<serde_json::Value> {
        let Fanout { program, outputs, failed, unused_index } = &*self.fanout;
        if outputs.is_empty() {
            return None;
        }
        let mut bits = vec![0_u8; outputs.len().div_ceil(8)];
        failed.iter().for_each(|output| bits[*output as usize / 8] |= 1 << (output % 8));
        let stored = Stored {
            version: FORMAT_VERSION,
            digests: BASE64_STANDARD.encode([program, outputs.as_flattened()].concat()),
            failed: BASE64_STANDARD.encode(bits),
            position: self.position,
            unused_index: *unused_index,
        };
        Some(serde_json::json!(stored))
    }
}

impl<'a> Alignment<'a> {
    pub fn new(before: &'a Fanout, mut now: Fanout) -> Alignment<'a> {
        // The same program may make other values, such as `now`, but it makes them in the same order.
        let same = before.program == now.program && before.outputs.len() == now.outputs.len();
        let (mut successors, changed) =
            if same { (now.positions().map(Some).collect(), Vec::new()) } else { match_unchanged(before, &now) };
        let missing: Vec<u32> = before.positions().filter(|old| successors[*old as usize].is_none()).collect();
        let none_delivered = !before.outputs.is_empty() && before.failed.len() == before.outputs.len();
        let keeps_delivered = missing.iter().all(|old| before.failed.contains(old));
        let complete = changed.is_empty() || none_delivered || (keeps_delivered && changed.len() <= missing.len());
        let mut added = Vec::new();
        if complete {
            let mut changed = changed.into_iter();
            missing.into_iter().for_each(|old| successors[old as usize] = changed.next());
            added.extend(changed);
        }
        now.unused_index = now.unused_index.max(before.unused_index + added.len() as u32);
        Alignment { before, now: now.into(), successors, added, complete, keeps_delivered }
    }

    /// The outputs to deliver for a failed one, or none if it is filtered. They keep its index or get unused ones:
    /// OpenSearch would take a row with a delivered id for a retry.
    pub fn replacements(&self, origin: &Origin, index: u32) -> Result<Vec<Selected>, Ambiguous> {
        let select = |(position, index)| {
            // If the row fails again, its failure must not forget a delivered output that this program leaves out.
            let origin = if self.keeps_delivered { Origin::new(self.now.clone(), position) } else { origin.clone() };
            Selected { position, identity: Some((index, origin)) }
        };
        let successor = self.successors.get(origin.position as usize).copied().flatten();
        if successor.is_some() || self.complete {
            let is_last = origin.position + 1 == self.before.positions().end;
            let added = self.added.iter().copied().zip(self.before.unused_index..).filter(|_| is_last);
            return Ok(successor.map(|position| (position, index)).into_iter().chain(added).map(select).collect());
        }
        let as_many = [0, self.now.outputs.len()].contains(&self.before.outputs.len());
        let trusted = origin.by_position && as_many && self.now.positions().contains(&origin.position);
        if trusted { Ok(vec![select((origin.position, index))]) } else { Err(Ambiguous) }
    }
}

/// Returns the new position of each old output that is still made, and the positions of the other new ones.
fn match_unchanged(before: &Fanout, now: &Fanout) -> (Vec<Option<u32>>, Vec<u32>) {
    let mut unmatched: BTreeMap<Digest, VecDeque<u32>> = BTreeMap::new();
    for (output, position) in now.outputs.iter().zip(0..) {
        unmatched.entry(*output).or_default().push_back(position);
    }
    let mut successors = vec![None; before.outputs.len()];
    // Of equal outputs, those that were delivered come first.
    let (failed, delivered): (Vec<u32>, Vec<u32>) = before.positions().partition(|old| before.failed.contains(old));
    for old in delivered.into_iter().chain(failed).map(|old| old as usize) {
        successors[old] = unmatched.get_mut(&before.outputs[old]).and_then(VecDeque::pop_front);
    }
    let mut changed: Vec<u32> = unmatched.into_values().flatten().collect();
    changed.sort_unstable();
    (successors, changed)
}
