//! A member of a consumer group that reads on demand, and commits its position with metadata.

use std::time::Duration;

use braid_client::{Client, GroupOptions, Leases, Position, ShardLease};
use braid_env::time::{self, Instant};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::producer::options;
use super::spec::MemberSpec;
use super::{Actor, Dice, RETRY};
use crate::history::{CommitId, LeaseEvent, Note};

const GROUP: &str = "committers";

/// How long a process goes on after a newer one has taken its name.
const OVERLAP: Duration = Duration::from_secs(3);

pub async fn work(mut actor: Actor, spec: MemberSpec) {
    let mut processes = FuturesUnordered::new();
    let (mut dice, mut run) = (Dice::of(actor.dice.u64()), 0);
    while !actor.is_over() {
        // Under the same name, a process fences its predecessor, which keeps committing until it notices.
        run += u32::from(dice.percent(40));
        let replaced =
            (Instant::now() + Duration::from_millis(dice.between(1_000, spec.keep_ms))).min(actor.scene.until);
        let session = Duration::from_millis(spec.session_ms);
        let options = GroupOptions::default().member(format!("c{}-{run}", actor.spec.id)).session(session);
        processes.push(process(&actor, options, Dice::of(dice.u64()), replaced + OVERLAP));
        let _ = time::timeout_at(replaced, processes.by_ref().count()).await; // the next one starts either way
        time::sleep(RETRY).await;
    }
}

/// Joins, works until `until`, then leaves or dies.
async fn process(actor: &Actor, group: GroupOptions, mut dice: Dice, until: Instant) {
    let Ok(client) = Client::connect(actor.scene.endpoints.clone(), options(actor.spec.deadline_ms)).await else {
        return;
    };
    let Ok(mut leases) = client.stream(&actor.stream()).leases(GROUP, group).await else { return };
    if time::timeout_at(until, hold_all(actor, &mut leases, &mut dice)).await.is_err() && dice.percent(50) {
        leases.leave().await;
    }
}

async fn hold_all(actor: &Actor, leases: &mut Leases, dice: &mut Dice) {
    let mut held = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            lease = leases.next() => {
                let Ok(lease) = lease else { return };
                held.push(hold(actor, lease, Dice::of(dice.u64())));
            }
            Some(()) = held.next() => {}
        }
    }
}

async fn hold(actor: &Actor, lease: ShardLease, mut dice: Dice) {
    let note = |event| actor.scene.recorder.note(Note::Lease { stream: actor.stream(), shard: lease.shard().0, event });
    let (epoch, metadata) = (lease.epoch(), lease.metadata());
    let inherited = (!metadata.is_empty()).then(|| serde_json::from_slice(&metadata).expect("a committer's metadata"));
    let mut next = if let Position::AfterSequence(last) = lease.position() { last.offset.0 + 1 } else { 0 };
    note(LeaseEvent::Granted { epoch, inherited, next });
    let mut reader = lease.reader(lease.position());
    for number in 1..dice.between(2, 60) {
        time::sleep(Duration::from_millis(dice.between(0, 800))).await;
        let is_ready = tokio::select! {
            biased;
            () = lease.recalled() => return,
            ready = time::timeout(Duration::from_secs(2), reader.ready()) => matches!(ready, Ok(Ok(()))),
        };
        let (mut after, mut finished) = (None, false);
        if is_ready && let Ok(batch) = reader.read(*dice.one_of(&[1, 4 << 10, 1 << 20])).await {
            (after, finished) = (batch.records.last().map(|record| record.sequence_number), batch.end_of_shard);
            let from = next;
            next = after.map_or(next, |last| last.offset.0 + 1);
            note(LeaseEvent::Read { from, next, records: batch.records.len() as u64 });
        }
        let commit = CommitId { epoch, number };
        note(LeaseEvent::Sent { commit, next });
        let metadata = serde_json::to_vec(&commit).expect("two numbers");
        let limit = Duration::from_millis(if dice.percent(3) { 1 } else { 60_000 });
        let Ok(Ok(())) = time::timeout(limit, lease.commit(after, finished, metadata.into())).await else { return };
        note(LeaseEvent::Acknowledged(commit));
    }
}
