//! Runs the protocol with two workers that stop at every pair of steps, and a third that finishes. A stopped worker
//! crashes, or is frozen and continues at any step of the third. Each worker cuts, partitions and rejects differently.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;

use futures_util::FutureExt;
use futures_util::future::{Fuse, FusedFuture, LocalBoxFuture};

use super::*;
use crate::testing;

const RECORDS: u64 = 4;

/// Each takes away one thing that the protocol does or relies on.
#[derive(Copy, Clone, PartialEq, Debug)]
enum Bug {
    LeaseNotChecked,
    DecisionNotStored,
    PublishedBeforeDecision,
    PublishNotRepeated,
    FailuresNotReadBack,
    FailureWriterNotFenced,
    FailureWriterOpenedLast,
    BoundsNotStored,
}

#[derive(Copy, Clone, PartialEq, Debug)]
enum Destination {
    /// Stages several objects, which outlive the worker, and publishes them one by one.
    Files,
    /// Publishes in one step. A successor can only roll back.
    Database,
    /// Has no transaction, and ignores a request id that it knows.
    Endpoint,
}

#[derive(Default)]
struct World {
    bug: Option<Bug>,
    epoch: u64,
    position: u64,
    progress: Progress,
    failure_writer: u64,
    error_stream: Vec<(RowId, Failure)>,
    staged: BTreeSet<Object>,
    visible: BTreeSet<Object>,
    requests: BTreeSet<String>,
}

/// An output, the attempt that wrote it, and its one record.
type Object = (&'static str, Attempt, u64);

#[derive(Clone)]
struct Shared(Arc<Mutex<World>>);

impl Shared {
    /// A worker can stop before each access to the world.
    async fn step(&self) -> MutexGuard<'_, World> {
        let mut resumed = false;
        std::future::poll_fn(|_| if std::mem::replace(&mut resumed, true) { Poll::Ready(()) } else { Poll::Pending })
            .await;
        self.0.lock().unwrap()
    }

    fn has(&self, bug: Bug) -> bool {
        self.0.lock().unwrap().bug == Some(bug)
    }
}

struct ModelLedger {
    world: Shared,
    epoch: u64,
    /// The position and the progress, as this worker knows them.
    known: Mutex<(u64, Progress)>,
}

impl ModelLedger {
    async fn commit(&self, position: Option<u64>, progress: Progress) -> Result<(), Stall> {
        let mut world = self.world.step().await;
        if world.epoch != self.epoch && world.bug != Some(Bug::LeaseNotChecked) {
            return Err(Stall("the lease is lost".into()));
        }
        (world.position, world.progress) = (position.unwrap_or(world.position), progress.clone());
        *self.known.lock().unwrap() = (world.position, progress);
        if world.bug == Some(Bug::DecisionNotStored) {
            world.progress.pending.iter_mut().for_each(|pending| pending.decision = None);
        }
        Ok(())
    }
}

#[async_trait]
impl Ledger for ModelLedger {
    type Writer = u64;

    fn progress(&self) -> Result<Progress, Stall> {
        Ok(self.known.lock().unwrap().1.clone())
    }

    fn position(&self) -> Option<u64> {
        self.known.lock().unwrap().0.checked_sub(1)
    }

    fn request_reload(&self) {
        panic!("the model's destinations lose nothing");
    }

    async fn store(&self, progress: Progress) -> Result<(), Stall> {
        self.commit(None, progress).await
    }

    async fn advance(&self, to: Advance, progress: Progress, _: Counts) -> Result<(), Stall> {
        let Advance::After(last) = to else { panic!("the shard stays open") };
        self.commit(Some(last.offset.0 + 1), progress).await
    }

    async fn open_failures(&self, _: BatchId) -> Result<u64, Stall> {
        let mut world = self.world.step().await;
        world.failure_writer += 1;
        Ok(world.failure_writer)
    }

    async fn append_failures(&self, mut writer: u64, failures: &Failures) -> Result<(), Stall> {
        if self.world.has(Bug::FailureWriterOpenedLast) {
            writer = self.open_failures(testing::batch(0, [""]).id).await?;
        }
        for failure in failures.clone() {
            let mut world = self.world.step().await;
            if world.failure_writer != writer && world.bug != Some(Bug::FailureWriterNotFenced) {
                return Err(Stall("the writer is fenced".into()));
            }
            world.error_stream.push(failure);
        }
        Ok(())
    }

    async fn read_failures(&self, batch: BatchId) -> Result<Failures, Stall> {
        let world = self.world.step().await;
        let found = world.error_stream.iter().filter(|(_, failure)| failure.batch == batch.to_string());
        Ok(found.filter(|_| world.bug != Some(Bug::FailuresNotReadBack)).cloned().collect())
    }
}

#[derive(Clone)]
struct ModelSink {
    world: Shared,
    output: &'static str,
    destination: Destination,
}

impl ModelSink {
    async fn publish(self, attempt: Attempt) -> Result<(), Stall> {
        let own = |object: &&Object| (object.0, object.1) == (self.output, attempt);
        loop {
            let mut world = self.world.step().await;
            let at_once = if self.destination == Destination::Files { 1 } else { usize::MAX };
            for object in world.staged.iter().filter(own).take(at_once).copied().collect::<Vec<_>>() {
                world.staged.remove(&object);
                world.visible.insert(object);
            }
            if !world.staged.iter().any(|object| own(&object)) {
                return world.visible.iter().find(own).map(|_| ()).ok_or_else(|| Stall("rolled back".into()));
            }
        }
    }
}

#[async_trait]
impl Sink for ModelSink {
    async fn check(&self) -> Result<(), Stall> {
        Ok(())
    }

    async fn prepare(&self, batch: &Batch) -> Result<Prepared, Stall> {
        let mut world = self.world.step().await;
        let object = |row: &Row| (self.output, batch.attempt, row.id.sequence_number.offset.0);
        if self.destination == Destination::Endpoint {
            if world.requests.insert(batch.id.to_string()) {
                world.visible.extend(batch.rows.iter().map(object));
            }
            return Ok(Prepared::default());
        }
        let (bad, good): (Vec<&Row>, Vec<&Row>) =
            batch.rows.iter().partition(|row| self.output == DATA && row.offset % 3 + 1 == batch.attempt.epoch);
        world.staged.extend(good.iter().copied().map(object));
        if world.bug == Some(Bug::PublishedBeforeDecision) {
            world.visible.extend(good.iter().copied().map(object));
        }
        let receipt = vec![batch.attempt.epoch as u8, batch.attempt.number as u8];
        let transaction = Transaction { receipt, publish: self.clone().publish(batch.attempt).boxed() };
        let rejected = bad.iter().map(|row| row.reject("processing-failed", "Bad", "bad")).collect();
        Ok(Prepared { rejected, filtered: 0, transaction: (!good.is_empty()).then_some(transaction) })
    }

    async fn recover(&self, _: BatchId, attempt: Attempt, receipt: Option<&[u8]>) -> Result<Recovered, Stall> {
        let decided = receipt.map(|receipt| Attempt { epoch: receipt[0].into(), number: receipt[1].into() });
        if let Some(decided) = decided.filter(|_| self.destination == Destination::Files) {
            if !self.world.has(Bug::PublishNotRepeated) {
                self.clone().publish(decided).await?;
            }
            return Ok(Recovered::Published);
        }
        let mut world = self.world.step().await;
        world.staged.retain(|object| object.0 != self.output || object.1 >= attempt);
        let published = world.visible.iter().any(|object| object.0 == self.output && Some(object.1) == decided);
        Ok(if published { Recovered::Published } else { Recovered::Lost })
    }
}

/// Takes the lease now. Each poll of the result takes one step.
fn worker(world: &Shared, destination: Destination) -> Fuse<LocalBoxFuture<'static, ()>> {
    let sink = |output, destination| Arc::new(ModelSink { world: world.clone(), output, destination });
    let pipeline = Pipeline {
        errors: Some(sink(ERRORS, Destination::Files)),
        stable_bounds: !world.has(Bug::BoundsNotStored),
        ..Pipeline::to_sink(sink(DATA, destination))
    };
    let mut state = world.0.lock().unwrap();
    state.epoch += 1;
    let (epoch, known) = (state.epoch, Mutex::new((state.position, state.progress.clone())));
    let ledger = ModelLedger { world: world.clone(), epoch, known };
    let run = async move {
        let mut committer = Committer::new(&pipeline, ledger, epoch, false);
        for _ in 0..10 {
            if deliver(&mut committer).await.err().is_none_or(|stall| stall.0 == "the lease is lost") {
                return;
            }
        }
    };
    run.boxed_local().fuse()
}

async fn deliver(committer: &mut Committer<'_, ModelLedger>) -> Result<(), Stall> {
    let mut unfinished = committer.recover().await?;
    loop {
        let first = committer.ledger.known.lock().unwrap().0;
        let own_end = RECORDS.min(first + [3, 4, 2][committer.attempt.epoch as usize - 1]);
        let end = unfinished.take().map_or(own_end, |(id, _)| id.last.offset.0 + 1);
        if first >= end {
            return Ok(());
        }
        let Batch { id, rows, .. } = testing::batch(first, (first..end).map(|_| ""));
        committer.write(Cut { rows, ..Cut::new(id, 0) }).await?;
    }
}

/// Returns which of the three workers finished within their `steps`, or the violation.
fn run(destination: Destination, bug: Option<Bug>, steps: [usize; 3], frozen: bool) -> Result<[bool; 3], String> {
    // Not the first batch of its shard, whose bounds are always stored.
    let progress = Progress { counts: Some(Counts::default()), ..Progress::default() };
    let world = Shared(Arc::new(Mutex::new(World { bug, progress, ..World::default() })));
    let mut workers = steps.map(|steps| {
        let mut worker = worker(&world, destination);
        (0..=steps).for_each(|_| _ = (&mut worker).now_or_never());
        worker
    });
    let finished = workers.each_ref().map(FusedFuture::is_terminated);
    for worker in &mut workers[if frozen { 0 } else { 2 }..] {
        while !worker.is_terminated() {
            worker.now_or_never();
        }
    }
    let world = world.0.lock().unwrap();
    let sorted = |mut offsets: Vec<u64>| {
        offsets.sort_unstable();
        offsets
    };
    let visible =
        |output| sorted(world.visible.iter().filter(|object| object.0 == output).map(|object| object.2).collect());
    let (data, error_files) = (visible(DATA), visible(ERRORS));
    let failed = sorted(world.error_stream.iter().map(|(id, _)| id.sequence_number.offset.0).collect());
    let counts = world.progress.counts.unwrap_or_default();
    let holds = sorted([&data[..], &failed].concat()) == Vec::from_iter(0..RECORDS)
        && error_files == failed
        && (counts.delivered, counts.failed) == (data.len() as u64, failed.len() as u64);
    let violation =
        || format!("{destination:?}, {steps:?}, {frozen}: {data:?}, {failed:?}, {error_files:?}, {counts:?}");
    holds.then_some(finished).ok_or_else(violation)
}

/// Returns the number of schedules, or the first violation.
fn explore(bug: Option<Bug>) -> Result<usize, String> {
    let mut schedules = 0;
    for destination in [Destination::Endpoint, Destination::Files, Destination::Database] {
        let mut steps = [0; 3];
        loop {
            if steps[2] == 0 {
                run(destination, bug, steps, false)?;
            }
            let finished = run(destination, bug, steps, true)?;
            schedules += 1;
            let Some(worker) = finished.iter().rposition(|finished| !finished) else { break };
            steps[worker] += 1;
            steps[worker + 1..].fill(0);
        }
    }
    Ok(schedules)
}

#[test]
fn each_record_is_delivered_or_failed_once_whatever_steps_workers_crash_or_freeze_at() {
    let schedules = explore(None).unwrap();
    assert!(schedules > 3_000, "only {schedules} schedules");
}

#[test]
fn planted_bugs_are_caught() {
    use Bug::*;
    for bug in [
        LeaseNotChecked,
        DecisionNotStored,
        PublishedBeforeDecision,
        PublishNotRepeated,
        FailuresNotReadBack,
        FailureWriterNotFenced,
        FailureWriterOpenedLast,
        BoundsNotStored,
    ] {
        assert!(explore(Some(bug)).is_err(), "{bug:?} went unnoticed");
    }
}
