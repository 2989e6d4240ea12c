//! Repairs what a disk has damaged or a compaction has erased, with the data of the other replicas.
//!
//! ```text
//!  a reader, the scrub or Raft finds damage ─▶ noted: another replica should lead
//!                                               └▶ the log writes the segment anew; the other nodes give what is lost
//!                                                   └▶ read from the disk and found whole: the note is gone
//! ```
//!
//! Invariant: a replica counts as damaged until the segment was read from its disk and is whole, or was purged. The log
//! checks what the other nodes give (`core/log/src/repair.rs`).
//!
//! One repair runs at a time on a node, and leaves the disk to others for half of the time.

mod refill;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::error::Error;
use std::ops::Range;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::Instant;
use braid_env::{task, time};
use braid_log::{Entry, Log, LogIndex, Need, Repair, RepairError, SegmentSeq};
use braid_probe::{Bug, Mark, planted, reachable};
use braid_proto::peer::Kind;
use braid_stream::ids::{GroupId, NodeId};
use bytes::Bytes;
use tokio::sync::mpsc;

use super::open::GroupOptions;
use super::replica::Replica;
use super::wire;
use crate::peer::{Lane, Links, Refusal};

/// Bytes of entries per answer, unless a single entry is larger.
const ANSWER_BYTES: usize = 1 << 20;

/// How long a node may take to give entries: enough for the largest one on a slow link.
const ANSWER: Duration = Duration::from_secs(5);

/// The pause after a repair that failed. It doubles with each failure, because each attempt reads the whole segment.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// For so long after a repair, the replica is offered no leadership.
const MORE_MAY_COME: Duration = Duration::from_secs(30);

/// How long a status page shows the last repair: its disk may damage more.
const SHOWN: Duration = Duration::from_secs(24 * 3_600);

type Failure = Box<dyn Error + Send + Sync>;

/// The damage in one replica's log, and its repairs.
pub struct Repairs {
    group: GroupId,
    log: Log,
    replica: Arc<Replica>,
    links: Arc<Links>,
    /// Held by the repair that runs on this node.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// See [`GroupReplica::shutdown`].
    ///
    /// [`GroupReplica::shutdown`]: super::GroupReplica::shutdown
    working: mpsc::WeakSender<Infallible>,
    stopping: AtomicBool,
    notes: Mutex<Notes>,
}

#[derive(Default)]
struct Notes {
    segments: BTreeMap<SegmentSeq, Damage>,
    /// Damage that is in no segment: for example, the record index contradicts the log.
    other: Option<String>,
    /// The number of segments repaired.
    repaired: u64,
    last: Option<(Instant, String)>,
    /// See [`Repairs::note_difference`].
    difference: Option<(Instant, String)>,
}

struct Damage {
    why: String,
    /// Whether it has erased records, which its checksums don't show.
    has_erased: bool,
    /// Whether its only damage are records that no voter has. This replica is then as good as any other.
    is_lost: bool,
    /// Why the last attempt to repair it failed.
    failed: Option<Failure>,
    pause: Duration,
    again: Instant,
}

impl Repairs {
    /// The repairs of the replica's log. They end when nothing else holds `working`.
    pub fn new(replica: Arc<Replica>, options: &GroupOptions, working: &mpsc::Sender<Infallible>) -> Arc<Repairs> {
        Arc::new(Repairs {
            group: replica.group,
            log: replica.log.clone(),
            replica,
            links: options.links.clone(),
            turn: options.repairing.clone(),
            working: working.downgrade(),
            stopping: AtomicBool::new(false),
            notes: Mutex::default(),
        })
    }

    fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock().expect("no panic while locked")
    }

    /// Notes that stored data could not be read, twice. `segment`: where it is, if it is in the log. Returns whether that
    /// is news.
    pub fn note(&self, why: &str, segment: Option<SegmentSeq>) -> bool {
        let damage = Damage {
            why: why.into(),
            has_erased: false,
            is_lost: false,
            failed: None,
            pause: PAUSE_MIN,
            again: Instant::now(),
        };
        let is_new = {
            let mut notes = self.notes();
            match segment {
                Some(segment) if notes.segments.get(&segment).is_some_and(|known| !known.is_lost) => false,
                Some(segment) => {
                    notes.segments.insert(segment, damage);
                    true
                }
                None => notes.other.replace(damage.why).is_none(),
            }
        };
        if is_new {
            reachable!(Mark::DamageFound);
            tracing::error!(group = self.group.0, "this replica is corrupt, and leads only if no other can: {why}");
        }
        is_new
    }

    /// Notes that the segments with these entries have erased records. `retry_now` ends the pause after a failed repair.
    pub fn note_erased(&self, why: &str, entries: Range<LogIndex>, retry_now: bool) {
        let mut segments = self.log.segments();
        segments.retain(|segment| segment.first_index < entries.end && segment.last_index >= Some(entries.start));
        for segment in segments {
            if retry_now || !self.is_lost(segment.seq) {
                self.note(why, Some(segment.seq));
            }
            if let Some(damage) = self.notes().segments.get_mut(&segment.seq) {
                damage.has_erased = true;
                if retry_now {
                    damage.again = Instant::now();
                }
            }
        }
    }

    /// Whether the last repair has found that no voter has the segment's erased records.
    pub fn is_lost(&self, segment: SegmentSeq) -> bool {
        self.notes().segments.get(&segment).is_some_and(|damage| damage.is_lost)
    }

    /// Notes a difference between the replicas for which none was stopped.
    pub fn note_difference(&self, why: &str) {
        tracing::error!(group = self.group.0, "{why}");
        self.notes().difference = Some((Instant::now(), why.to_owned()));
    }

    /// What is wrong with the group's data that no repair can end.
    pub fn inconsistency(&self) -> Option<String> {
        let notes = self.notes();
        if let Some(lost) = notes.segments.values().find(|damage| damage.is_lost) {
            return Some(format!("records are lost on every replica ({})", lost.why));
        }
        notes.difference.as_ref().filter(|(at, _)| at.elapsed() < SHOWN).map(|(_, why)| why.clone())
    }

    /// What is damaged now, if anything.
    pub fn damage(&self) -> Option<String> {
        let notes = self.notes();
        let in_log = notes.segments.values().find(|it| !it.is_lost).map(|it| match &it.failed {
            Some(failed) => format!("{}; not repaired yet: {failed}", it.why),
            None => it.why.clone(),
        });
        in_log.or_else(|| notes.other.clone())
    }

    /// Whether a segment has lost something that no other replica has.
    pub fn is_hopeless(&self) -> bool {
        let is_lost = |failed: &Failure| matches!(failed.downcast_ref(), Some(RepairError::Lost { .. }));
        self.notes().segments.values().any(|damage| damage.failed.as_ref().is_some_and(is_lost))
    }

    /// The number of segments repaired, and the last repair if it was a short time ago.
    pub fn done(&self) -> (u64, Option<String>) {
        let notes = self.notes();
        let last = notes.last.as_ref().filter(|(at, _)| at.elapsed() < SHOWN);
        (notes.repaired, last.map(|(_, what)| what.clone()))
    }

    /// Whether damage was repaired a moment ago: there may be more. A leadership once went back after each repaired segment, and was
    /// handed over again when the next one was found.
    pub fn were_needed_lately(&self) -> bool {
        self.notes().last.as_ref().is_some_and(|(at, _)| at.elapsed() < MORE_MAY_COME)
    }

    /// Ends the repair that runs.
    pub fn stop(&self) {
        self.stopping.store(true, Relaxed);
    }

    /// Repairs the segments that were found damaged, except those whose last repair has just failed.
    pub async fn run(self: &Arc<Self>, voters: impl Fn() -> Vec<NodeId>) {
        let now = Instant::now();
        let due: Vec<_> = self.notes().segments.iter().filter(|(_, it)| it.again <= now).map(|(seq, _)| *seq).collect();
        for segment in due {
            if self.mend(segment).await && self.has_erased(segment) {
                let voters = voters();
                self.in_turn(move |this| async move { this.refill(segment, &voters).await }).await;
            }
        }
    }

    /// Repairs a segment if it is damaged. Returns whether its checksums are right now.
    pub async fn mend(self: &Arc<Self>, segment: SegmentSeq) -> bool {
        self.in_turn(move |this| async move { this.mend_now(segment).await }).await.unwrap_or(false)
    }

    fn has_erased(&self, segment: SegmentSeq) -> bool {
        self.notes().segments.get(&segment).is_some_and(|damage| damage.has_erased)
    }

    /// Runs a repair when no other runs on this node. `None`: the replica stops.
    async fn in_turn<Work>(self: &Arc<Self>, work: impl FnOnce(Arc<Repairs>) -> Work) -> Option<Work::Output>
    where
        Work: Future<Output: Send> + Send + 'static,
    {
        let working = self.working.upgrade()?;
        let this = self.clone();
        let work = work(self.clone());
        // In a task of its own, because the caller may stop waiting. Nobody else may write to the log's directory before
        // this has ended.
        let running = task::spawn(async move {
            let _working = working;
            let _turn = this.take_turn().await?;
            Some(work.await)
        });
        running.await.ok().flatten()
    }

    /// `None`: the replica stops. It does not wait for another group's repair then.
    async fn take_turn(&self) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        while !self.stopping.load(Relaxed) {
            if let Ok(turn) = time::timeout(PAUSE_MIN, self.turn.lock()).await {
                return Some(turn);
            }
        }
        None
    }

    async fn mend_now(&self, segment: SegmentSeq) -> bool {
        // Only a full segment can be repaired. A quiet group would never fill this one, and would not open after a restart.
        let is_open = self.log.segments().iter().any(|it| it.seq == segment && !it.sealed);
        if is_open && self.log.seal(segment).await.is_err() {
            return false;
        }
        if let Err(why) = self.log.check(segment).await {
            self.note(&why.to_string(), Some(segment));
            if !planted(Bug::RepairedOnBelief)
                && let Err(why) = self.repair(segment).await
            {
                self.postpone(segment, why);
                return false;
            }
        }
        self.notes().segments.retain(|seq, damage| *seq != segment || damage.has_erased);
        true
    }

    fn postpone(&self, segment: SegmentSeq, why: Failure) {
        tracing::warn!(group = self.group.0, segment = segment.0, "not repaired yet: {why}");
        if let Some(damage) = self.notes().segments.get_mut(&segment) {
            damage.failed = Some(why);
            damage.again = Instant::now() + damage.pause;
            damage.pause = (damage.pause * 2).min(PAUSE_MAX);
        }
    }

    /// Writes the segment anew, and reads it from the disk.
    async fn repair(&self, segment: SegmentSeq) -> Result<(), Failure> {
        let mut repair = self.log.repair(segment).await?;
        let mut from = Vec::new();
        if let Err(why) = self.carry_out(&mut repair, &mut from).await {
            repair.abandon().await;
            return Err(why);
        }
        self.log.check(segment).await?;
        self.note_repaired(segment, from, "check this node's disk");
        Ok(())
    }

    fn note_repaired(&self, segment: SegmentSeq, mut from: Vec<NodeId>, remark: &str) {
        from.sort();
        from.dedup();
        let from = match from[..] {
            [] => "from what was left of it".into(),
            [node] => format!("from node {node}"),
            _ => format!("from nodes {}", from.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")),
        };
        let what = format!("repaired segment {segment} of Raft group {} {from}; {remark}", self.group);
        tracing::warn!("{what}");
        let mut notes = self.notes();
        notes.repaired += 1;
        notes.last = Some((Instant::now(), what));
    }

    async fn carry_out(&self, repair: &mut Repair, from: &mut Vec<NodeId>) -> Result<(), Failure> {
        let mut began = Instant::now();
        while let Some(need) = repair.advance().await? {
            match need {
                Need::Entries(range) => self.supply(repair, &range, from).await?,
                Need::Time => time::sleep(began.elapsed()).await,
            }
            if self.stopping.load(Relaxed) {
                return Err("the replica stops".into());
            }
            began = Instant::now();
        }
        Ok(())
    }

    /// Asks the other nodes for these entries, one after the other, until one has the first of them.
    async fn supply(
        &self,
        repair: &mut Repair,
        range: &Range<LogIndex>,
        from: &mut Vec<NodeId>,
    ) -> Result<(), Failure> {
        let mut refusals = Vec::new();
        for node in self.nodes_to_ask(from) {
            let why: Failure = match self.ask(node, range).await {
                Ok(entries) => match repair.supply(entries.clone()) {
                    Ok(()) => {
                        // That node may have erased records that a third one has.
                        if entries.iter().any(Entry::is_hollow) {
                            self.note_erased("it was repaired with compacted entries", range.clone(), false);
                        }
                        from.push(node);
                        return Ok(());
                    }
                    Err(why @ RepairError::WrongEntry { .. }) => why.into(),
                    Err(why) => return Err(why.into()),
                },
                Err(why) => why,
            };
            refusals.push(format!("node {node}: {why}"));
            if self.stopping.load(Relaxed) {
                break;
            }
        }
        Err(format!("no other node gave entry {}: {}", range.start, refusals.join("; ")).into())
    }

    /// All other nodes, beginning with the last one of `sources`. So nodes without a replica of the group are asked only once.
    fn nodes_to_ask(&self, sources: &[NodeId]) -> Vec<NodeId> {
        let directory = self.links.directory();
        let last = sources.last().copied();
        let others = directory.all().into_iter().map(|(node, _)| node);
        let others = others.filter(|node| *node != directory.me().node && Some(*node) != last);
        last.into_iter().chain(others).collect()
    }

    async fn ask(&self, node: NodeId, range: &Range<LogIndex>) -> Result<Vec<Entry>, Failure> {
        let body = wire::encode_range(range);
        let answer =
            self.links.call(node, Lane::for_entries(self.group.0), self.group.0, Kind::Entries, body, ANSWER).await?;
        let entries = wire::decode_entries(answer)?;
        if entries.is_empty() { Err("it does not have it yet".into()) } else { Ok(entries) }
    }
}

/// Answers another replica that lost entries of its log. It compares their ids with those that it lost.
pub async fn answer(log: &Log, body: &[u8]) -> Result<Bytes, Refusal> {
    let entries = log.read(wire::decode_range(body)?, ANSWER_BYTES).await?;
    Ok(Entry::encode_wire(&entries))
}
