//! Hand-made histories for the checkers' tests. Given a history with one mistake, exactly the right checker fires.
//! Given the same history without it, none does.

use std::collections::BTreeSet;
pub(super) use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::{Bounds, Violation, check_all};
pub(super) use crate::history::{
    Admin, AdminDone, Call, ClientId, Corrupt, Delivery, Failed, HashKey, HashRange, IteratorKind, Listing, Note, OpId,
    Order, Outcome, Page, Payload, PutCall, Reason, Recorder, Returned, Seen, Sent, SequenceNumber, ShardFacts, Status,
    StreamFacts, Via,
};
use braid_stream::Offset;

pub(super) const EPOCH_MS: u64 = 1_700_000_000_000;
pub(super) const CREATED_S: u64 = EPOCH_MS / 1_000;
pub(super) const NODE: &str = "a:1";

/// Writes a history, event by event.
pub(super) struct Script {
    pub(super) recorder: Recorder,
    pub(super) now_ns: Arc<AtomicU64>,
    pub(super) bounds: Bounds,
    pub(super) stream: Arc<str>,
    pub(super) shards: u32,
    /// One more than the highest offset in use.
    pub(super) next: AtomicU64,
}

/// A put that was sent and has no answer yet.
pub(super) struct Open {
    pub(super) op: OpId,
    pub(super) sent: Vec<Sent>,
}

impl Script {
    /// A stream `s` with `shards` shards, created at 1 ms.
    pub(super) fn new(shards: u32) -> Script {
        let now_ns = Arc::new(AtomicU64::new(0));
        let recorder = {
            let now_ns = now_ns.clone();
            Recorder::new(move || now_ns.load(Ordering::Relaxed))
        };
        let stream = recorder.intern("s");
        let (bounds, next) = (Bounds::exact(EPOCH_MS), AtomicU64::new(0));
        let script = Script { recorder, now_ns, bounds, stream, shards, next };
        script.tick(1);
        script.create("s", shards, 0);
        script.list();
        script
    }

    pub(super) fn tick(&self, ms: u64) {
        self.now_ns.fetch_add(ms * 1_000_000, Ordering::Relaxed);
    }

    pub(super) fn now_ms(&self) -> u64 {
        EPOCH_MS + self.now_ns.load(Ordering::Relaxed) / 1_000_000
    }

    pub(super) fn via(&self) -> Via {
        Via::Node(self.recorder.intern(NODE))
    }

    pub(super) fn admin(&self, call: Admin, returned: Returned) {
        let op = self.recorder.invoke(ClientId(9), self.via(), Call::Admin(call));
        self.tick(1);
        self.recorder.returned(op, returned);
    }

    pub(super) fn create(&self, stream: &str, shards: u32, retention_ms: u64) {
        let stream = self.recorder.intern(stream);
        self.admin(Admin::Create { stream, shards, retention_ms }, Returned::Admin(AdminDone::Accepted));
    }

    pub(super) fn delete(&self, stream: &str) {
        let stream = self.recorder.intern(stream);
        self.admin(Admin::Delete { stream }, Returned::Admin(AdminDone::Accepted));
    }

    pub(super) fn facts(&self) -> Vec<ShardFacts> {
        let ranges = HashRange::split_even(self.shards);
        let facts = (0..).zip(ranges).map(|(index, range)| ShardFacts {
            name: self.recorder.intern(&shard_name(index)),
            range,
            parents: Vec::new(),
            starting: SequenceNumber { arrival_s: 0, ..number(index, 0, 0) },
            ending: None,
            group: 1,
        });
        facts.collect()
    }

    pub(super) fn list(&self) {
        self.list_as(self.facts());
    }

    pub(super) fn list_as(&self, shards: Vec<ShardFacts>) {
        let call = Admin::ListShards { stream: self.stream.clone() };
        self.admin(call, Returned::Admin(AdminDone::Shards(Listing { shards, at_once: true })));
    }

    pub(super) fn sent(&self, key: &str, explicit: Option<u128>, n: u64) -> Sent {
        let key = self.recorder.intern(key);
        let size = 100 + key.len() as u32;
        Sent { value: self.recorder.next_value(), key, explicit: explicit.map(HashKey), size, n }
    }

    pub(super) fn send_as(&self, sent: Vec<Sent>, order: Order) -> Open {
        self.deliver(sent, order, Delivery::AtMostOnce)
    }

    /// Sends a record of an exactly-once producer: a new one, or the same again.
    pub(super) fn send_numbered(&self, again: Option<Vec<Sent>>) -> Open {
        let new = || vec![self.sent("numbered", None, self.now_ms())];
        self.deliver(again.unwrap_or_else(new), Order::Free, Delivery::ExactlyOnce)
    }

    fn deliver(&self, sent: Vec<Sent>, order: Order, delivery: Delivery) -> Open {
        let call = PutCall { stream: self.stream.clone(), records: sent.clone(), order, delivery };
        let op = self.recorder.invoke(ClientId(1), self.via(), Call::Put(Arc::new(call)));
        self.tick(1);
        Open { op, sent }
    }

    pub(super) fn send(&self, key: &str, n: u64) -> Open {
        self.send_as(vec![self.sent(key, None, n)], Order::Free)
    }

    pub(super) fn put_returned(&self, open: &Open, outcomes: Vec<Outcome>) {
        self.recorder.returned(open.op, Returned::Put(outcomes.into()));
        self.tick(1);
    }

    pub(super) fn ack(&self, open: &Open, offset: u64) {
        self.put_returned(open, vec![self.acked(offset)]);
    }

    pub(super) fn acked(&self, offset: u64) -> Outcome {
        Outcome::Acked { shard: self.recorder.intern(&shard_name(0)), number: number(0, offset, self.now_ms()) }
    }

    /// Sends a record that is acknowledged at once. Returns it as a reader sees it.
    pub(super) fn put(&self, offset: u64) -> Seen {
        let open = self.send("k", offset);
        let seen = self.seen(&open.sent[0], offset);
        self.ack(&open, offset);
        seen
    }

    /// Puts `count` records, one after the other.
    pub(super) fn puts(&self, count: u64) -> Vec<Seen> {
        (0..count).map(|offset| self.put(offset)).collect()
    }

    /// The record as a reader sees it at `offset` of shard 0, if it arrives now.
    pub(super) fn seen(&self, sent: &Sent, offset: u64) -> Seen {
        let length = sent.size - sent.key.len() as u32;
        self.next.fetch_max(offset + 1, Ordering::Relaxed);
        Seen {
            number: number(0, offset, self.now_ms()),
            arrival_ms: self.now_ms(),
            key: sent.key.clone(),
            size: sent.size,
            payload: Ok(Payload { value: sent.value, client: 1, n: sent.n, length }),
        }
    }

    pub(super) fn iterator(&self, kind: IteratorKind) -> OpId {
        self.iterator_of(0, kind)
    }

    pub(super) fn iterator_of(&self, shard: u32, kind: IteratorKind) -> OpId {
        let shard = self.recorder.intern(&shard_name(shard));
        let op =
            self.recorder.invoke(ClientId(2), self.via(), Call::Iterator { stream: self.stream.clone(), shard, kind });
        self.tick(1);
        self.recorder.returned(op, Returned::Begun);
        op
    }

    pub(super) fn page(&self, iterator: OpId, limit: u32, records: &[Seen]) {
        let behind = records.last().filter(|last| last.offset() + 1 < self.next.load(Ordering::Relaxed));
        self.page_behind(iterator, limit, records, behind.map_or(0, |last| (self.now_ms() - last.arrival_ms).max(1)));
    }

    pub(super) fn page_behind(&self, iterator: OpId, limit: u32, records: &[Seen], behind_ms: u64) {
        let op = self.recorder.invoke(ClientId(2), self.via(), Call::Records { iterator, limit });
        self.tick(1);
        let page = Page { records: records.to_vec(), behind_ms, ..Page::default() };
        self.recorder.returned(op, Returned::Page(Arc::new(page)));
        // The limit is five calls a second.
        self.tick(250);
    }

    pub(super) fn final_streams(&self, streams: Vec<StreamFacts>) {
        self.recorder.note(Note::FinalStreams { via: self.recorder.intern(NODE), streams });
    }

    pub(super) fn stream_facts(&self) -> StreamFacts {
        StreamFacts {
            encrypted: false,
            only_producer: "".into(),
            name: self.stream.clone(),
            status: Status::Active,
            created_ms: EPOCH_MS + 1,
            retention_ms: self.bounds.retention_of(&self.recorder.history(), &self.stream),
            open_shards: self.shards,
        }
    }

    /// One final reading of a shard.
    pub(super) fn final_pass(&self, pass: u32, shard: u32, records: &[Seen]) {
        let iterator = self.iterator_of(shard, IteratorKind::TrimHorizon);
        if !records.is_empty() {
            self.page(iterator, 0, records);
        }
        self.page(iterator, 0, &[]);
        let (stream, shard) = (self.stream.clone(), self.recorder.intern(&shard_name(shard)));
        self.recorder.note(Note::FinalRead { pass, stream, shard, iterators: vec![iterator], complete: true });
    }

    /// Ends the history: both readings of shard 0 return `records`, and the other shards are empty.
    pub(super) fn finish(self, records: &[Seen]) -> Vec<Violation> {
        self.tick(1_000);
        self.list();
        self.final_streams(vec![self.stream_facts()]);
        for shard in 0..self.shards {
            let records = if shard == 0 { records } else { &[] };
            self.final_pass(0, shard, records);
            self.final_pass(1, shard, records);
        }
        self.check()
    }

    pub(super) fn check(self) -> Vec<Violation> {
        check_all(&self.recorder.history(), &self.bounds)
    }
}

pub(super) fn shard_name(index: u32) -> String {
    format!("shardId-{index:012}")
}

pub(super) fn number(shard_index: u32, offset: u64, arrival_ms: u64) -> SequenceNumber {
    SequenceNumber { created_s: CREATED_S, shard_index, offset: Offset(offset), arrival_s: arrival_ms / 1_000 }
}

/// Checks that exactly these checkers reported violations, each at least one.
#[track_caller]
pub(super) fn only(names: &[&str], wrong: Vec<Violation>) {
    let fired: BTreeSet<&str> = wrong.iter().map(|it| it.checker).collect();
    let text: Vec<String> = wrong.iter().map(ToString::to_string).collect();
    assert_eq!(fired, names.iter().copied().collect(), "\n{}", text.join("\n"));
}
