//! A member's background task: sends its heartbeats, and starts and stops the shards' readers as the responses say.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_env::{random, task, watch};
use braid_probe::{Bug, planted};
use braid_proto::v1;
use tokio::sync::Semaphore;
use tracing::debug;

use super::member::Member;
use super::{Ending, Held, Lease, Progress, Shared};
use crate::admin::shards::ShardId;
use crate::caller::backoff;
use crate::consumer::{ConsumerOptions, Out, Position, read_shard};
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

impl Worker {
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
                    // First, so that `next` drops the buffered batches. The shards' tasks would also keep the channel open.
                    self.shared.lock().held.clear();
                    let _ = self.out.send(Err(error)).await; // the application may be gone
                    return;
                }
                Err(error) => {
                    debug!(group = self.member.group, %error, "a heartbeat was not answered");
                    self.shared.lock().give_up_if_silent();
                    attempt += 1;
                    backoff::wait(attempt, error.retry_after(), &mut random::below)
                }
            };
        }
    }

    /// Sends a heartbeat, and follows the answer. Returns when to send the next one.
    pub async fn beat(&mut self) -> Result<Duration, Error> {
        let sent = Instant::now();
        // The application may end the member while this heartbeat is under way.
        let is_last = self.shared.lock().is_ending();
        let (mut request, said) = self.request();
        let mut answer = self.member.send(request.clone()).await?;
        if answer.incarnation.is_some() {
            self.shared.lock().incarnation = answer.incarnation;
            request.incarnation = answer.incarnation;
            answer = self.member.send(request).await?;
        }
        let mut leases = Vec::new();
        for lease in answer.leases {
            leases.push(wire::lease(lease).map_err(|e| e.in_answer_to("ConsumerGroupHeartbeat"))?);
        }
        let mut state = self.shared.lock();
        state.heard = Some(sent);
        state.ended = is_last;
        for (shard, epoch, progress) in said {
            if let Some(held) =
                state.held.get_mut(&shard).filter(|it| it.epoch == epoch && it.progress == Some(progress))
            {
                held.progress = None;
            }
        }
        let epochs: BTreeMap<ShardId, u64> = leases.iter().map(|lease| (lease.shard, lease.epoch)).collect();
        state.held.retain(|shard, held| epochs.get(shard) == Some(&held.epoch));
        if state.is_ending() {
            return Ok(Duration::ZERO); // the last heartbeat reports `given_up`
        }
        let given_up = std::mem::take(&mut state.given_up);
        for lease in leases {
            if !state.held.contains_key(&lease.shard) {
                state.readings += 1;
                let known = given_up.get(&lease.shard).filter(|(epoch, _)| *epoch == lease.epoch).map(|it| it.1);
                let held = self.begin(&lease, known, state.readings);
                state.held.insert(lease.shard, held);
            }
            state.held.get_mut(&lease.shard).expect("it is there").asked |= lease.release;
        }
        let may_release = state.held.values().any(|held| held.asked && held.returned.is_none());
        Ok(if may_release { Duration::ZERO } else { Duration::from_millis(answer.next_ms.into()) })
    }

    /// The next heartbeat, and the progress in it.
    fn request(&self) -> (v1::ConsumerGroupHeartbeatRequest, Vec<(ShardId, u64, Progress)>) {
        let state = self.shared.lock();
        let (mut progress, mut said) = (Vec::new(), Vec::new());
        for (shard, held) in &state.held {
            let released = held.asked && held.returned.is_none();
            if held.progress.is_none() && !released {
                continue;
            }
            said.extend(held.progress.map(|it| (*shard, held.epoch, it)));
            let it = held.progress.unwrap_or(Progress { after: None, finished: false });
            progress.push(said_of(*shard, held.epoch, it, released));
        }
        // The cluster takes them if nobody else has had the shard.
        progress.extend(state.given_up.iter().map(|(shard, (epoch, it))| said_of(*shard, *epoch, *it, false)));
        // 0 asks for one. A member that ends does not: it would fence its successor.
        let incarnation = state.incarnation.or((!state.is_ending()).then_some(0));
        let leaves = state.ending == Some(Ending::Leaves);
        let request = v1::ConsumerGroupHeartbeatRequest { progress, leaves, ..self.member.heartbeat(incarnation) };
        (request, said)
    }

    /// Begins to read a shard. `known`: what the member has processed under the same lease, and perhaps not reported.
    fn begin(&self, lease: &Lease, known: Option<Progress>, reading: u64) -> Held {
        let position = match known.and_then(|it| it.after) {
            Some(after) if !planted(Bug::ProcessedAgain) => Position::AfterSequence(after),
            _ => lease.position,
        };
        debug!(group = self.member.group, shard = %lease.shard, "holds the shard from {position:?}");
        let (client, stream, out) =
            (self.member.client.clone(), self.member.stream.clone(), self.out.of_reading(reading));
        let (shard, options, fetches) = ((lease.shard, lease.group), self.reading.clone(), self.fetches.clone());
        let task = task::spawn(read_shard(client, stream, shard, position, options, fetches, out));
        Held { epoch: lease.epoch, reading, progress: known, returned: None, begun: false, asked: false, task }
    }
}

fn said_of(shard: ShardId, epoch: u64, it: Progress, released: bool) -> v1::ShardProgress {
    v1::ShardProgress {
        shard_id: shard.to_string(),
        epoch,
        sequence_number: it.after.map(|number| number.to_string()).unwrap_or_default(),
        finished: it.finished,
        released,
        start_offset: None,
    }
}
