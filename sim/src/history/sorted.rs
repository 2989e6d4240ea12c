//! What a run's clients saw, sorted by subject. Every checker reads this form, through the queries here.
//!
//! Deliberately absent: building it from the list of events (`digest`).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{
    Admin, AdminDone, At, ClientId, Delivery, Event, Failed, IteratorKind, Listing, Note, OpId, Order, Outcome, Page,
    PutCall, Reason, Seen, Sent, ShardKey, ShardView, StreamFacts, Via, What,
};

/// Everything a run's clients saw.
#[derive(Debug)]
pub struct History {
    pub events: Vec<Event>,
    /// Where the notes are in `events`. Some checkers go through them once for each value.
    pub(super) notes: Vec<usize>,
    /// Ordered by invocation.
    pub puts: Vec<Put>,
    /// By value id: every value that was sent or seen.
    pub values: BTreeMap<u64, Value>,
    /// Chains of pages, each with one beginning; ordered by their beginnings.
    pub reads: Vec<Read>,
    /// The chain that each call began; for a consumer, the first one.
    pub(super) chains: BTreeMap<OpId, usize>,
    pub refused_reads: Vec<RefusedRead>,
    pub admin: Vec<AdminOp>,
    /// Calls whose answer was that a stream or shard does not exist.
    pub denials: Vec<Denial>,
    pub(super) lives: BTreeMap<Arc<str>, Life>,
    pub shards: BTreeMap<ShardKey, ShardView>,
    /// When faults stopped.
    pub healed: Option<At>,
    /// When the last event happened.
    pub end: At,
}

/// One put call.
#[derive(Clone, Debug)]
pub struct Put {
    pub op: OpId,
    pub client: ClientId,
    pub via: Via,
    pub call: Arc<PutCall>,
    pub invoked: At,
    /// `None`: the call never returned.
    pub returned: Option<At>,
    /// One for each record; unknown if the call never returned.
    pub outcomes: Arc<[Outcome]>,
}

/// One attempt to send a value: the index of the put, and of the record in it.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Attempt {
    pub put: usize,
    pub nth: usize,
}

/// All attempts to send a value, and all places where it was found.
#[derive(Clone, Debug, Default)]
pub struct Value {
    pub attempts: Vec<Attempt>,
    pub places: Vec<Place>,
}

/// The place of a record, according to a read or an acknowledgement.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Place {
    pub shard: ShardKey,
    pub offset: u64,
}

/// A record at the place where it was first read.
#[derive(Clone, Debug)]
pub struct Appearance {
    pub seen: Seen,
    /// When the first answer with this record came.
    pub at: At,
    /// The call that returned it.
    pub op: OpId,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum ReadKind {
    /// GetShardIterator, then GetRecords.
    Poll,
    /// SubscribeToShard.
    Subscription,
    /// The library's consumer: one chain for each of its shards.
    Consumer,
}

/// A chain of pages with one beginning.
#[derive(Clone, Debug)]
pub struct Read {
    /// The call that began it.
    pub op: OpId,
    pub client: ClientId,
    pub via: Via,
    pub how: ReadKind,
    pub stream: Arc<str>,
    pub shard: Arc<str>,
    pub kind: IteratorKind,
    pub invoked: At,
    /// When the beginning was fixed. `None`: never, so the chain has no pages either.
    pub begun: Option<At>,
    pub pages: Vec<PageRead>,
    /// When and how the chain ended, if it did.
    pub ended: Option<(At, Option<Failed>)>,
    /// The shard that was read, if known.
    pub key: Option<ShardKey>,
}

/// A page of a chain.
#[derive(Clone, Debug)]
pub struct PageRead {
    pub op: OpId,
    pub via: Via,
    /// For polls: when the client asked for the page. Otherwise: when it began the chain.
    pub invoked: At,
    pub returned: At,
    /// The maximum number of records.
    pub limit: u32,
    pub page: Arc<Page>,
}

/// A call for an iterator, a page or a subscription that got an error.
#[derive(Clone, Debug)]
pub struct RefusedRead {
    pub via: Via,
    pub stream: Arc<str>,
    pub at: At,
    pub reason: Reason,
}

/// An administrative call.
#[derive(Clone, Debug)]
pub struct AdminOp {
    pub op: OpId,
    pub client: ClientId,
    pub via: Via,
    pub call: Admin,
    pub invoked: At,
    pub returned: Option<At>,
    /// `None`: the call never returned.
    pub result: Option<Result<AdminDone, Failed>>,
}

/// A call that was certainly refused because its stream or shard does not exist.
#[derive(Clone, Debug)]
pub struct Denial {
    pub op: OpId,
    pub stream: Arc<str>,
    /// The shard that the call named, if any. A consumer of the client library names shards that it learned of from
    /// listings.
    pub shard: Option<Arc<str>>,
    /// When the call was made. For GetRecords: when its iterator was requested.
    pub invoked: At,
    pub answered: At,
    pub failed: Failed,
}

/// The calls that may have changed a stream of this name, as indexes into [`History::admin`].
#[derive(Clone, Debug, Default)]
pub struct Life {
    pub(super) creations: Vec<usize>,
    pub(super) updates: Vec<usize>,
    /// Splits and merges.
    pub(super) reshards: Vec<usize>,
    pub(super) deletions: Vec<usize>,
}

impl History {
    pub fn sent(&self, attempt: Attempt) -> (&Put, &Sent, &Outcome) {
        let put = &self.puts[attempt.put];
        (put, &put.call.records[attempt.nth], &put.outcomes[attempt.nth])
    }

    /// When the attempt's record may have been stored at the earliest. An exactly-once producer's acknowledgement may be
    /// that of an earlier attempt.
    pub fn first_sent(&self, attempt: Attempt) -> At {
        let (put, sent, _) = self.sent(attempt);
        let all = self.values.get(&sent.value).filter(|_| put.call.delivery == Delivery::ExactlyOnce);
        all.and_then(|it| it.attempts.iter().map(|it| self.puts[it.put].invoked).min()).unwrap_or(put.invoked)
    }

    /// The attempt that put `value` at `place`: the one acknowledged there, or else the first with an unknown outcome.
    pub fn attempt_at(&self, value: u64, place: &Place) -> Option<Attempt> {
        let attempts = &self.values.get(&value)?.attempts;
        let acked = attempts.iter().find(|it| self.acked_place(**it).as_ref() == Some(place));
        let open = || attempts.iter().find(|it| matches!(self.sent(**it).2, Outcome::Unknown { .. }));
        acked.or_else(open).or(attempts.first()).copied()
    }

    /// The place of the record according to its acknowledgement.
    pub fn acked_place(&self, attempt: Attempt) -> Option<Place> {
        let (put, _, outcome) = self.sent(attempt);
        match outcome {
            Outcome::Acked { number, .. } => {
                Some(Place { shard: ShardKey::of(&put.call.stream, number), offset: number.offset.0 })
            }
            _ => None,
        }
    }

    /// All answered listings of a stream's shards, with their calls.
    pub fn listings(&self) -> impl DoubleEndedIterator<Item = (&AdminOp, &Arc<str>, &Listing)> {
        self.admin.iter().filter_map(|it| match (&it.call, &it.result) {
            (Admin::ListShards { stream } | Admin::ListOpen { stream, .. }, Some(Ok(AdminDone::Shards(listing)))) => {
                Some((it, stream, listing))
            }
            _ => None,
        })
    }

    /// The creations of a stream that may have succeeded, in the order of their calls.
    pub fn creations<'a>(&'a self, stream: &str) -> impl Iterator<Item = &'a AdminOp> {
        self.lives.get(stream).into_iter().flat_map(|life| &life.creations).map(|nth| &self.admin[*nth])
    }

    /// The deletions of a stream that may have succeeded.
    pub fn deletions<'a>(&'a self, stream: &str) -> impl Iterator<Item = &'a AdminOp> {
        self.lives.get(stream).into_iter().flat_map(|life| &life.deletions).map(|nth| &self.admin[*nth])
    }

    /// The retentions that may have been set after the stream's creation.
    pub fn retentions<'a>(&'a self, stream: &str) -> impl Iterator<Item = u64> + use<'a> {
        let updates = self.lives.get(stream).into_iter().flat_map(|life| &life.updates).map(|nth| &self.admin[*nth]);
        updates.filter_map(|it| match it.call {
            Admin::Update { retention_ms, .. } => Some(retention_ms),
            _ => None,
        })
    }

    /// Whether a shard of a stream may have been split or merged.
    pub fn may_be_resharded(&self, stream: &str) -> bool {
        self.lives.get(stream).is_some_and(|life| !life.reshards.is_empty())
    }

    /// Whether shards of a stream may have been merged.
    pub fn may_be_merged(&self, stream: &str) -> bool {
        let reshards = self.lives.get(stream).into_iter().flat_map(|life| &life.reshards);
        reshards.map(|nth| &self.admin[*nth].call).any(|call| !matches!(call, Admin::Split { .. }))
    }

    /// How many open shards the stream has once it is ACTIVE. Known only if the last reshard set this number, and all
    /// others finished before it.
    pub fn scaled_to(&self, stream: &str) -> Option<u32> {
        let changes = self.lives.get(stream).into_iter().flat_map(|life| &life.reshards).map(|nth| &self.admin[*nth]);
        let changes: Vec<&AdminOp> = changes.collect();
        let (last, before) = changes.split_last()?;
        match last.call {
            Admin::Scale { shards, .. } if last.is_done() => before
                .iter()
                .all(|it| it.done_by() < last.invoked && !matches!(it.call, Admin::Autoscale { .. }))
                .then_some(shards),
            _ => None,
        }
    }

    /// Every name for which a client asked to create a stream.
    pub fn stream_names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.lives.keys()
    }

    /// Whether the name may have belonged to different streams between `from` and `to`, because the stream was deleted
    /// and created again.
    pub fn may_be_reborn(&self, stream: &str, from: At, to: At) -> bool {
        self.creations(stream).any(|create| {
            let meanwhile = create.invoked < to && from < create.done_by();
            meanwhile && self.deletions(stream).any(|delete| delete.invoked < create.done_by().min(to))
        })
    }

    pub fn notes(&self) -> impl Iterator<Item = (At, &Note)> {
        self.notes.iter().map(|nth| &self.events[*nth]).filter_map(|event| match &event.what {
            What::Note(note) => Some((event.at, note)),
            _ => None,
        })
    }

    /// Each node's last list of streams.
    pub fn final_streams(&self) -> BTreeMap<Arc<str>, &[StreamFacts]> {
        let mut found: BTreeMap<Arc<str>, &[StreamFacts]> = BTreeMap::new();
        for (_, note) in self.notes() {
            if let Note::FinalStreams { via, streams } = note {
                found.insert(via.clone(), streams);
            }
        }
        found
    }

    pub fn read(&self, op: OpId) -> Option<&Read> {
        self.chains.get(&op).map(|nth| &self.reads[*nth])
    }

    /// Every final reading of a whole shard.
    pub fn final_passes(&self) -> Vec<FinalPass<'_>> {
        let mut passes = Vec::new();
        for (at, note) in self.notes() {
            let Note::FinalRead { pass, stream, shard, iterators, complete } = note else { continue };
            let reads = iterators.iter().filter_map(|op| self.read(*op));
            let records = reads.flat_map(Read::records).map(|(_, seen)| (seen.offset(), seen)).collect();
            let key = self.listed_key(stream, shard, at);
            let (stream, shard) = (stream.clone(), shard.clone());
            passes.push(FinalPass { pass: *pass, stream, shard, key, at, complete: *complete, records });
        }
        passes
    }

    /// The shard that had this name in the last listing before `at`.
    pub fn listed_key(&self, stream: &Arc<str>, shard: &str, at: At) -> Option<ShardKey> {
        let listings = self.listings().filter(|(op, of, _)| *of == stream && op.invoked < at);
        let mut latest_first = listings.rev().flat_map(|(_, _, listing)| listing.shards.iter().rev());
        let facts = latest_first.find(|facts| &*facts.name == shard);
        facts.map(|facts| ShardKey::of(stream, &facts.starting))
    }

    /// All shards of which the history knows anything.
    pub fn views(&self) -> impl Iterator<Item = (&ShardKey, &ShardView)> {
        self.shards.iter()
    }

    /// The view of a shard, if there is one.
    pub fn view(&self, key: Option<&ShardKey>) -> Option<&ShardView> {
        self.shards.get(key?)
    }

    /// Describes an attempt.
    pub fn tell(&self, attempt: Attempt) -> String {
        let (put, sent, outcome) = self.sent(attempt);
        let until = put.returned.map_or("never came back".to_owned(), |at| format!("until {at}"));
        let (op, client, via, stream) = (put.op, put.client, &put.via, &put.call.stream);
        format!("{op}: {client} {via} put {sent} into {stream} at {} {until}: {outcome}", put.invoked)
    }
}

impl AdminOp {
    /// True unless the call was certainly refused.
    pub fn may_be_done(&self) -> bool {
        !matches!(&self.result, Some(Err(failed)) if failed.refused)
    }

    pub fn is_done(&self) -> bool {
        matches!(self.result, Some(Ok(_)))
    }

    /// The latest time at which the call took effect or failed; `At::NEVER` if that is open.
    pub fn done_by(&self) -> At {
        match (self.is_done(), self.returned) {
            (true, Some(at)) => at,
            _ => At::NEVER,
        }
    }
}

impl Read {
    /// All records of the chain, with their pages.
    pub fn records(&self) -> impl Iterator<Item = (&PageRead, &Seen)> {
        self.pages.iter().flat_map(|page| page.page.records.iter().map(move |seen| (page, seen)))
    }
}

impl Put {
    /// The latest time at which the chain ended.
    pub fn over_by(&self) -> At {
        self.returned.unwrap_or(At::NEVER)
    }

    /// The pipeline that keeps the order of each key's records, if any.
    pub fn pipeline(&self) -> Option<u32> {
        match self.call.order {
            Order::Pipeline(id) => Some(id),
            Order::Free | Order::InCall | Order::Kept => None,
        }
    }
}

/// One final reading of a whole shard.
#[derive(Clone, Debug)]
pub struct FinalPass<'a> {
    pub pass: u32,
    pub stream: Arc<str>,
    pub shard: Arc<str>,
    /// The shard, according to an earlier listing.
    pub key: Option<ShardKey>,
    /// When the reading ended.
    pub at: At,
    /// Whether it reached the tip.
    pub complete: bool,
    /// By offset.
    pub records: BTreeMap<u64, &'a Seen>,
}
