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

use super::{Ending, GroupOptions, Held, Lease, Progress, Shared};
use crate::admin::shards::ShardId;
use crate::caller::{Reason, Repeat, backoff};
use crate::client::Client;
use crate::consumer::{ConsumerOptions, Out, Position, read_shard};
use crate::error::Error;
use crate::wire;

/// Polls under way at the same time.
pub(super) const FETCHES: usize = 16;

pub(super) struct Worker {
    pub client: Client,
    pub stream: Arc<str>,
    pub group: String,
    pub options: GroupOptions,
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
                Err(error) if self.shared.lock().is_ending() && heard.elapsed() >= self.options.session => {
                    return debug!(%error, "the session has ended by itself");
                }
                // A policy may be mended within the session. After that, the member has lost its shards anyway.
                Err(error)
                    if !error.is_retryable()
                        && error.certainly_not_done()
                        && (error.reason() != Some(Reason::PermissionDenied)
                            || self.shared.lock().is_ending()
                            || heard.elapsed() >= self.options.session) =>
                {
                    // First, so that `next` drops the buffered batches. The shards' tasks would also keep the channel open.
                    self.shared.lock().held.clear();
                    let _ = self.out.send(Err(error)).await; // the application may be gone
                    return;
                }
                Err(error) => {
                    debug!(group = self.group, %error, "a heartbeat was not answered");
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
        let mut answer = self.send(request.clone()).await?;
        if answer.incarnation.is_some() {
            self.shared.lock().incarnation = answer.incarnation;
            request.incarnation = answer.incarnation;
            answer = self.send(request).await?;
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

    async fn send(
        &self,
        request: v1::ConsumerGroupHeartbeatRequest,
    ) -> Result<v1::ConsumerGroupHeartbeatResponse, Error> {
        // A lost heartbeat is repeated soon, with newer facts. Within this time, another node is asked if one is silent: a member
        // once stayed with a frozen node until its session was over.
        let caller = self.client.caller.within(self.options.session / 2);
        let answer = caller.call(Repeat::Idempotent, request, |mut node, request| async move {
            node.consumer_group_heartbeat(request).await
        });
        answer.await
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
        let (kind, sequence_number, timestamp_ms) = wire::position(self.options.start);
        let request = v1::ConsumerGroupHeartbeatRequest {
            stream_name: self.stream.to_string(),
            group_name: self.group.clone(),
            member: self.options.member.clone(),
            starting_position: Some(v1::StartingPosition { r#type: kind.into(), sequence_number, timestamp_ms }),
            progress,
            session_ms: u32::try_from(self.options.session.as_millis()).unwrap_or(u32::MAX),
            leaves: state.ending == Some(Ending::Leaves),
            // 0 asks for one. A member that ends does not: it would fence its successor.
            incarnation: state.incarnation.or((!state.is_ending()).then_some(0)),
        };
        (request, said)
    }

    /// Begins to read a shard. `known`: what the member has processed under the same lease, and perhaps not reported.
    fn begin(&self, lease: &Lease, known: Option<Progress>, reading: u64) -> Held {
        let position = match known.and_then(|it| it.after) {
            Some(after) if !planted(Bug::ProcessedAgain) => Position::AfterSequence(after),
            _ => lease.position,
        };
        debug!(group = self.group, shard = %lease.shard, "holds the shard from {position:?}");
        let (client, stream, out) = (self.client.clone(), self.stream.clone(), self.out.of_reading(reading));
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
    }
}
