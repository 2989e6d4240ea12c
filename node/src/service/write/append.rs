//! An append on its way to the log: what all of its items share, and each item's content and route.

use std::borrow::Cow;
use std::sync::Arc;

use braid_stream::hash::HashKey;
use braid_stream::ids::GroupId;
use braid_stream::record::Record;
use braid_stream::shard_map::Route;

use crate::call::{Call, Error, PutOptions, Reason, Slice, Verdict};
use crate::routing::StreamRoutes;

/// What all items of a call share.
pub struct Append<'a> {
    pub call: &'a Call,
    pub routes: Arc<StreamRoutes>,
    pub options: Cow<'a, PutOptions>,
    /// If set, there is one attempt, on this node. An item that this node can't append is refused, and not forwarded or held.
    pub is_local: bool,
}

impl<'a> Append<'a> {
    /// A call that another node has forwarded is local.
    pub fn new(call: &'a Call, routes: Arc<StreamRoutes>, options: &'a PutOptions) -> Append<'a> {
        Append { call, routes, options: Cow::Borrowed(options), is_local: call.is_forwarded() }
    }
}

/// What gets one verdict.
pub enum Content<'a> {
    Record {
        record: &'a Record,
        hash: HashKey,
    },
    /// Records that enter the log as their client has encoded them. They occur only in local appends without terms.
    Slice {
        slice: &'a Slice,
        /// The group that the client takes for the shard's home.
        group: GroupId,
        /// One for each record.
        hashes: &'a [HashKey],
    },
}

impl<'a> Content<'a> {
    pub fn record(record: &'a Record) -> Content<'a> {
        Content::Record { record, hash: record.hash_key() }
    }

    /// The hash key that chooses the shard.
    pub fn hash(&self) -> HashKey {
        match self {
            Content::Record { hash, .. } => *hash,
            Content::Slice { hashes, .. } => hashes[0],
        }
    }

    /// Whether all of it belongs to the shard that [`Content::hash`] has chosen.
    pub fn fits(&self, route: &Route) -> bool {
        let Content::Slice { slice, group, hashes } = self else { return true };
        let is_expected = route.shard.index == slice.shard && route.group == *group;
        is_expected && hashes.iter().all(|hash| route.range.contains(*hash))
    }

    pub fn has_metadata(&self) -> bool {
        match self {
            Content::Record { record, .. } => !record.metadata.is_empty(),
            Content::Slice { slice, .. } => slice.records.has_metadata(),
        }
    }

    /// The number of records.
    pub fn count(&self) -> u64 {
        match self {
            Content::Record { .. } => 1,
            Content::Slice { slice, .. } => slice.records.count().into(),
        }
    }

    /// The size that counts towards limits, in bytes.
    pub fn size(&self) -> u64 {
        match self {
            Content::Record { record, .. } => record.size(),
            Content::Slice { slice, .. } => slice.records.size(),
        }
    }
}

/// A content with its shard.
#[derive(Clone, Copy)]
pub struct Item<'a> {
    /// Its index in the call.
    pub nth: usize,
    pub route: Route,
    pub content: &'a Content<'a>,
}

/// Verdicts in any order, each with the index of its item.
pub type Verdicts = Vec<(usize, Verdict)>;

impl<'a> Item<'a> {
    /// The record of an item that is forwarded, or has terms.
    pub fn record(&self) -> &'a Record {
        match self.content {
            Content::Record { record, .. } => record,
            Content::Slice { .. } => unreachable!("slices occur only in local appends without terms"),
        }
    }

    pub fn failed(&self, why: &Error) -> (usize, Verdict) {
        (self.nth, Verdict::new(self.route.shard, Err(why.clone())))
    }
}

pub fn all_failed(items: &[Item<'_>], why: &Error) -> Verdicts {
    items.iter().map(|item| item.failed(why)).collect()
}

/// Adds a round's verdicts. They are large, and most appends need only one round, which is then not copied.
pub fn add_round(verdicts: &mut Verdicts, round: Verdicts) {
    if verdicts.is_empty() {
        *verdicts = round;
    } else {
        verdicts.extend(round);
    }
}

/// The refusal of a slice whose records need a decision each. No client sees it.
pub fn not_whole() -> Error {
    Error::new(Reason::NotPossible, "the slice can't be appended whole")
}
