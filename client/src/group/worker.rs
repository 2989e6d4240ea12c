//! A member's background task: sends its heartbeats, and starts and stops the shards' readers as the responses say.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_env::{random, task, watch};
use braid_probe::{Bug, planted};
use braid_proto::v1;
use tokio::sync::Semaphore;
use tracing::{debug, warn};

use super::Lease;
use super::member::Member;
use super::origin::LeaseOrigin;
use super::state::{Ending, Held, Notice, Progress, Shared, State};
use crate::admin::shards::ShardId;
use crate::caller::backoff;
use crate::consumer::{ConsumerOptions, Cursor, Out, Position, read_shard};
use crate::error::Error;
use crate::wire;

/// Polls under way at the same time.
pub(super) const FETCHES: usize = 16;

pub(super) struct Worker {
    pub member: Member,
    pub reading: Arc<ConsumerOptions>,
    pub fetches: Arc<Semaphore>,
    pub shared: Arc<Shared>,
    pub out: Out,
}

/// What a heartbeat says about a shard.
struct Report {
    shard: ShardId,
    epoch: u64,
    progress: Progress,
    released: bool,
    start_offset: Option<u64>,
}

impl Worker {
    /// `next`: when to send the next heartbeat.
    pub async fn run(mut self, mut woken: watch::Receiver<()>, mut next: Duration) {
        let (mut attempt, mut heard) = (0, Instant::now());
        loop {
            tokio::select! {
                biased;
                // `leave` closes the channel, too, and then there is something left to say.
                () = self.out.closed(), if !self.shared.lock().is_ending() => {
                    if !self.shared.lock().is_ending() {
                        return;
                    }
                }
                () = self.stall() => {}
                _ = woken.changed() => {}
                () = time::sleep(next) => {}
            }
            next = match self.beat().await {
                Ok(_) if self.shared.lock().ended => return,
                Ok(next) => {
                    (attempt, heard) = (0, Instant::now());
                    next
                }
                Err(error) if self.shared.lock().is_ending() && heard.elapsed() >= self.member.options.session => {
                    return debug!(%error, "the session has ended by itself");
                }
                Err(error) if self.member.is_fatal(&error, heard.elapsed(), self.shared.lock().is_ending()) => {
                    return self.fail(error).await;
                }
                Err(error) => {
                    debug!(group = self.member.group, %error, "a heartbeat was not answered");
                    self.shared.lock().give_up_if_silent();
                    attempt += 1;
                    backoff::wait(attempt, error.retry_after(), &mut random::below)
                }
            };
            self.shared.changes.send_replace(());
        }
    }

    /// Waits until the application exceeds `max_poll_interval`, and gives up all shards then. Cancel-safe.
    async fn stall(&self) {
        let Some(interval) = self.member.options.max_poll_interval else { return pending().await };
        while !self.shared.lock().is_stalled {
            let left = {
                let mut state = self.shared.lock();
                let left = interval.saturating_sub(state.since_poll());
                if left.is_zero() {
                    warn!(group = self.member.group, "the member leaves its group: no poll for {interval:?}");
                    state.is_stalled = true;
                    return state.give_up_all();
                }
                left
            };
            time::sleep(left).await;
        }
        pending().await
    }

    async fn fail(&self, error: Error) {
        {
            let mut state = self.shared.lock();
            // First, so that `next` drops the buffered batches. The shards' tasks would also keep the channel open.
            state.give_up_all();
            if state.failure.is_some() {
                return; // the application knows already
            }
            state.failure = Some(error.clone());
        }
        self.shared.changes.send_replace(());
        let _ = self.out.send(Err(error)).await; // the application may be gone
    }

    /// Sends a heartbeat, and follows the answer. Returns when to send the next one.
    pub async fn beat(&mut self) -> Result<Duration, Error> {
        let sent = Instant::now();
        // The application may end the member while this heartbeat is under way.
        let is_last = self.shared.lock().is_ending();
        let (mut request, reports) = self.request();
        let leaves = request.leaves;
        let mut answer = self.member.send(request.clone()).await?;
        if answer.incarnation.is_some() {
            self.shared.lock().incarnation = answer.incarnation;
            request.incarnation = answer.incarnation;
            answer = self.member.send(request).await?;
        }
        let mut leases = BTreeMap::new();
        for lease in answer.leases {
            let lease = wire::lease(lease).map_err(|e| e.in_answer_to("ConsumerGroupHeartbeat"))?;
            leases.insert(lease.shard, lease);
        }
        let mut state = self.shared.lock();
        state.heard = Some(sent);
        state.ended = is_last;
        settle(&mut state, &reports, &leases);
        if state.is_ending() {
            return Ok(Duration::ZERO); // the last heartbeat reports `given_up`
        }
        self.follow(&mut state, &leases);
        Ok(if leaves {
            Duration::MAX // the next poll wakes the worker
        } else if state.held.values().any(Held::is_urgent) {
            Duration::ZERO
        } else {
            Duration::from_millis(answer.next_ms.into())
        })
    }

    /// The next heartbeat, and the reports in it.
    fn request(&self) -> (v1::ConsumerGroupHeartbeatRequest, Vec<Report>) {
        let state = self.shared.lock();
        let mut reports = Vec::new();
        for (shard, held) in &state.held {
            let mut progress = held.progress.unwrap_or_default();
            let mut released = held.may_release();
            if !state.is_ending() {
                // Both end the lease, and only a lease that is still listed confirms the position.
                progress.finished = held.may_finish() && progress.after.is_none();
                released &= progress.after.is_none();
            }
            let start_offset = held.origin.to_report();
            if held.progress.is_some() || released || start_offset.is_some() {
                reports.push(Report { shard: *shard, epoch: held.epoch, progress, released, start_offset });
            }
        }
        // The cluster takes them if nobody else has had the shard.
        for (&shard, &(epoch, progress)) in &state.given_up {
            reports.push(Report { shard, epoch, progress, released: false, start_offset: None });
        }
        // 0 asks for one. A member that ends does not: it would fence its successor.
        let incarnation = state.incarnation.or((!state.is_ending()).then_some(0));
        let request = v1::ConsumerGroupHeartbeatRequest {
            progress: reports.iter().map(Report::to_wire).collect(),
            leaves: state.ending == Some(Ending::Leaves) || state.is_stalled,
            since_poll_ms: u64::try_from(state.since_poll().as_millis()).unwrap_or(u64::MAX),
            ..self.member.heartbeat(incarnation)
        };
        (request, reports)
    }

    /// Begins to read the new ones among the listed shards, and notes which ones the cluster wants back.
    fn follow(&self, state: &mut State, leases: &BTreeMap<ShardId, Lease>) {
        let mut given_up = std::mem::take(&mut state.given_up);
        for lease in leases.values() {
            if !state.held.contains_key(&lease.shard) {
                state.readings += 1;
                let mut known = None;
                if given_up.get(&lease.shard).is_some_and(|(epoch, _)| *epoch == lease.epoch) {
                    known = given_up.remove(&lease.shard).map(|(_, progress)| progress);
                }
                let held = self.begin(lease, known, state.readings);
                state.held.insert(lease.shard, held);
            }
            state.held.get_mut(&lease.shard).expect("it is there").asked |= lease.release;
        }
        state.has_notices = true;
        if let Some((shard, _)) = given_up.iter().find(|(_, (_, progress))| progress.after.is_some()) {
            state.uncommitted = Some(*shard);
        }
    }

    /// Begins to read a shard. `known`: what the member has processed under the same lease, and perhaps not reported.
    fn begin(&self, lease: &Lease, known: Option<Progress>, reading: u64) -> Held {
        let position = match known.and_then(|it| it.after) {
            Some(after) if !planted(Bug::ProcessedAgain) => Position::AfterSequence(after),
            _ => lease.position,
        };
        debug!(group = self.member.group, shard = %lease.shard, "holds the shard from {position:?}");
        let origin = LeaseOrigin::new(lease, self.member.options.start);
        let cursor = Cursor::with_origin(position, origin.share());
        let (client, stream, out) =
            (self.member.client.clone(), self.member.stream.clone(), self.out.of_reading(reading));
        let (shard, options, fetches) = ((lease.shard, lease.group), self.reading.clone(), self.fetches.clone());
        Held {
            epoch: lease.epoch,
            reading,
            progress: known,
            returned: None,
            begun: false,
            asked: false,
            notice: Notice::None,
            origin,
            task: task::spawn(read_shard(client, stream, shard, cursor, options, fetches, out)),
        }
    }
}

/// Gives up the shards whose leases are no longer listed. In the others, the cluster has stored what was reported.
fn settle(state: &mut State, reports: &[Report], leases: &BTreeMap<ShardId, Lease>) {
    let is_listed = |shard: &ShardId, held: &Held| leases.get(shard).is_some_and(|lease| lease.epoch == held.epoch);
    let gone = state.held.iter().filter(|(shard, held)| !is_listed(shard, held)).map(|(shard, _)| *shard);
    for shard in Vec::from_iter(gone) {
        state.give_up(shard);
    }
    for report in reports {
        if let Some(held) = state.held.get_mut(&report.shard).filter(|held| held.epoch == report.epoch) {
            held.confirm(report.progress);
            held.origin.reported(report.start_offset);
        }
    }
}

impl Report {
    fn to_wire(&self) -> v1::ShardProgress {
        v1::ShardProgress {
            shard_id: self.shard.to_string(),
            epoch: self.epoch,
            sequence_number: self.progress.after.map(|number| number.to_string()).unwrap_or_default(),
            finished: self.progress.finished,
            released: self.released,
            start_offset: self.start_offset,
        }
    }
}
