//! Tells readers when their shards grow, with one WatchShards call for all of a member's shards in a Raft group.
//!
//! Invariant: a waiting reader is notified after every change of its shard. While the watch fails, readers are told again and again
//! to check for themselves. So they still get their records, and they report an error that lasts.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use braid_env::task::{self, JoinHandle};
use braid_env::time::{self, Instant};
use braid_env::{random, watch};
use braid_proto::v1;
use braid_stream::{GroupId, Offset};
use tokio::sync::Semaphore;
use tracing::debug;

use crate::admin::shards::ShardId;
use crate::caller::{Contact, Failure, Purpose, backoff};
use crate::consumer::SILENCE_MAX;
use crate::group::member::Member;

/// A member's fetches in progress, per Raft group: one that has no leader must not block the others.
const FETCHES_MAX: usize = 16;

/// Shards that are granted together are added to the watch together.
const DEBOUNCE: Duration = Duration::from_millis(20);

/// Added per shard to the wait after a failed watch, so that readers check at most 200 times a second between them.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// The offset of a shard's next record. `None`: the reader has to ask, because the shard is closed or the watch has failed.
pub(super) type Tip = watch::Sender<Option<Offset>>;

type Watched = BTreeMap<ShardId, Weak<Tip>>;

/// What a member's readers in one Raft group share.
pub(super) struct Tips {
    pub member: Arc<Member>,
    pub group: GroupId,
    pub fetches: Semaphore,
    watched: watch::Sender<Watched>,
    task: JoinHandle<()>,
}

impl Tips {
    pub fn new(member: Arc<Member>, group: GroupId) -> Tips {
        let (watched, changes) = watch::channel(Watched::new());
        let task = task::spawn(run(member.clone(), group, changes));
        Tips { member, group, fetches: Semaphore::new(FETCHES_MAX), watched, task }
    }

    /// Watches a shard for as long as the result is kept.
    pub fn watch(&self, shard: ShardId) -> Arc<Tip> {
        let mut tip = Arc::new(watch::channel(None).0);
        self.watched.send_if_modified(|watched| {
            if let Some(known) = watched.get(&shard).and_then(Weak::upgrade) {
                tip = known;
                return false;
            }
            watched.retain(|_, tip| tip.strong_count() > 0);
            watched.insert(shard, Arc::downgrade(&tip));
            true
        });
        tip
    }
}

impl Drop for Tips {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn run(member: Arc<Member>, group: GroupId, mut changes: watch::Receiver<Watched>) {
    let (caller, mut attempt) = (&member.client.caller, 0);
    loop {
        time::sleep(DEBOUNCE).await;
        let mut watched = changes.borrow_and_update().clone();
        watched.retain(|_, tip| tip.strong_count() > 0);
        if watched.is_empty() {
            let _ = changes.changed().await; // the sender's owner aborts this task
            continue;
        }
        let address = caller.nodes().address_for(Some(group), Instant::now());
        let Err(failure) = follow(&member, group, &address, &watched, &mut changes, &mut attempt).await else {
            continue;
        };
        debug!(%group, %failure, "a watch of shards failed");
        if failure.contact == Contact::Unreachable {
            caller.lost_touch(&address, Purpose::Watches);
        }
        caller.learn_from(group, &address, &failure);
        attempt += 1;
        let mut wait = backoff::wait(attempt, failure.retry_after, &mut random::below);
        // A single failure is usually a change of leader, and the next watch begins with all tips.
        if attempt > 1 {
            for tip in watched.values().filter_map(Weak::upgrade) {
                tip.send_replace(None);
                wait += CHECK_INTERVAL;
            }
        }
        time::sleep(wait).await;
    }
}

/// Passes on the events of one watch, until it ends or a shard is added.
async fn follow(
    member: &Member,
    group: GroupId,
    address: &str,
    watched: &Watched,
    changes: &mut watch::Receiver<Watched>,
    attempt: &mut u32,
) -> Result<(), Failure> {
    let shard_ids = watched.keys().map(ShardId::to_string).collect();
    let request = v1::WatchShardsRequest { stream_name: member.stream.to_string(), group: group.0, shard_ids };
    let call =
        member.client.caller.ask(address, Purpose::Watches, |mut node| async move { node.watch_shards(request).await });
    let (mut events, mut has_begun) = (call.await?, false);
    loop {
        let event = tokio::select! {
            biased;
            // Not before the first event: a steady flow of new shards would starve the others.
            _ = changes.changed(), if has_begun => return Ok(()),
            event = time::timeout(SILENCE_MAX, events.message()) => event,
        };
        let event = match event.map_err(|_| Failure::timed_out(SILENCE_MAX))?.map_err(|status| Failure::of(&status))? {
            Some(event) => event,
            None if has_begun => return Ok(()),
            None => return Err(Failure::unreadable("the watch ended before its first event".to_owned())),
        };
        (has_begun, *attempt) = (true, 0);
        for reported in event.tips {
            let shard = ShardId::parse(&reported.shard_id).map_err(|error| Failure::unreadable(error.to_string()))?;
            if let Some(tip) = watched.get(&shard).and_then(Weak::upgrade) {
                tip.send_replace(reported.next_offset.map(Offset));
            }
        }
    }
}
