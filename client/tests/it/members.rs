//! A member of a consumer group: commits, rebalance events, the time between polls, and what it has missed.

use std::time::Duration;

use braid_client::{
    Client, ClientOptions, ErrorKind, Event, GroupConsumer, GroupOptions, Reason, SequenceNumber, ShardId,
};
use braid_proto::v1::ErrorReason;
use tonic::Code;

use crate::fake::{Cluster, STREAM};
use crate::{client, soon};

const SHARD: ShardId = ShardId(0);

/// A cluster with one shard that has `count` records, and returns them one at a time.
async fn start(count: usize) -> Cluster {
    let cluster = Cluster::start(1, 1, 1).await;
    cluster.state().page = 1;
    for n in 0..count {
        cluster.append("key", &n.to_string());
    }
    cluster
}

/// Retention removes the records before this offset.
fn trim(cluster: &Cluster, offset: usize) {
    cluster.state().streams.get_mut(STREAM).unwrap()[0].trimmed = offset;
}

async fn join(cluster: &Cluster, options: GroupOptions) -> GroupConsumer {
    soon(client(cluster).await.stream(STREAM).group("billing", options)).await.unwrap()
}

async fn next_number(member: &mut GroupConsumer) -> SequenceNumber {
    soon(member.next()).await.unwrap().records[0].sequence_number
}

/// The next event as text, such as `assigned` or `record 3`.
async fn next_event(member: &mut GroupConsumer) -> String {
    match soon(member.next_event()).await.unwrap() {
        Event::Records(batch) => format!("record {}", batch.records[0].sequence_number.offset.0),
        Event::Assigned(shards) if shards == [SHARD] => "assigned".to_owned(),
        Event::Revoked(shards) if shards == [SHARD] => "revoked".to_owned(),
        Event::Lost(shards) if shards == [SHARD] => "lost".to_owned(),
        Event::CaughtUp => Box::pin(next_event(member)).await,
        other => panic!("{other:?}"),
    }
}

/// Waits until the member has followed the response to a new heartbeat.
async fn await_heartbeat(cluster: &Cluster) {
    let before = cluster.state().heartbeats;
    cluster.until("two more heartbeats", |state| state.heartbeats > before + 1).await;
}

/// Polls until the shard has no holder. No event may come meanwhile.
async fn poll_until_free(cluster: &Cluster, member: &mut GroupConsumer) {
    tokio::select! {
        event = next_event(member) => panic!("{event}"),
        () = cluster.until("the shard is free", |state| !state.group.is_held) => {}
    }
}

#[tokio::test]
async fn commit_returns_when_the_position_is_stored() {
    for is_manual in [false, true] {
        let cluster = start(5).await;
        cluster.state().group.next_ms = Some(600_000);
        let mut member = join(&cluster, GroupOptions::default().manual(is_manual)).await;
        let first = next_number(&mut member).await;
        next_number(&mut member).await;
        if is_manual {
            member.processed(SHARD, first);
        }
        assert_eq!(cluster.state().group.committed, None);
        soon(member.commit()).await.unwrap();
        assert_eq!(cluster.state().group.committed, Some(if is_manual { 0 } else { 1 }));
    }
}

/// The cluster ignores the position of a former holder, and the heartbeat succeeds.
#[tokio::test]
async fn a_commit_fails_once_if_the_shard_is_lost() {
    for has_heard in [false, true] {
        let cluster = start(5).await;
        cluster.state().group.next_ms = if has_heard { None } else { Some(600_000) };
        let mut member = join(&cluster, GroupOptions::default()).await;
        next_number(&mut member).await;
        cluster.state().group.process_elsewhere(2);
        if has_heard {
            await_heartbeat(&cluster).await;
        }
        let error = soon(member.commit()).await.unwrap_err();
        assert_eq!((error.reason(), error.shard()), (Some(Reason::LeaseLost), Some(SHARD)));
        assert_eq!(next_number(&mut member).await.offset.0, 3);
        soon(member.commit()).await.unwrap();
        assert_eq!(cluster.state().group.committed, Some(3));
    }
}

#[tokio::test]
async fn a_commit_of_a_shards_end_is_not_confirmed_by_a_lost_lease() {
    for is_lost in [false, true] {
        let cluster = start(1).await;
        cluster.split(0);
        cluster.state().group.next_ms = Some(600_000);
        let mut member = join(&cluster, GroupOptions::default()).await;
        assert!(soon(member.next()).await.unwrap().end_of_shard);
        if is_lost {
            cluster.state().group.is_held = false;
            cluster.state().group.is_recalled = true;
        }
        assert_eq!(soon(member.commit()).await.is_err(), is_lost);
        cluster.until("the shard is finished", |state| state.group.is_finished != is_lost).await;
    }
}

/// Awaits `joining` while the only node leaves two heartbeats unanswered.
async fn after_an_outage<T>(cluster: &Cluster, joining: impl Future<Output = T>) -> T {
    cluster.state().frozen = Some(0);
    let before = cluster.state().frozen_heartbeats;
    let thaw = async {
        cluster.until("a second heartbeat", |state| state.frozen_heartbeats >= before + 2).await;
        cluster.state().frozen = None;
    };
    let (joined, ()) = tokio::join!(soon(joining), thaw);
    joined
}

#[tokio::test]
async fn joining_is_retried_until_the_call_timeout() {
    let cluster = start(1).await;
    // One heartbeat has half of it.
    let options = GroupOptions::default().session(Duration::from_secs(1));
    let stream = client(&cluster).await.stream(STREAM);
    after_an_outage(&cluster, stream.group("billing", options.clone())).await.unwrap().leave().await;
    after_an_outage(&cluster, stream.leases("billing", options.clone())).await.unwrap().leave().await;

    let mut impatient = ClientOptions::default();
    impatient.call_timeout = Duration::from_secs(2);
    let stream = Client::connect(cluster.addresses(), impatient).await.unwrap().stream(STREAM);
    cluster.state().frozen = Some(0);
    let error = soon(stream.group("billing", options)).await.unwrap_err();
    assert_eq!((error.kind(), error.certainly_not_done()), (ErrorKind::TimedOut, false));
}

#[tokio::test]
async fn the_time_to_join_is_no_time_between_polls() {
    let cluster = start(1).await;
    let options = GroupOptions::default().session(Duration::from_secs(1));
    let stream = client(&cluster).await.stream(STREAM);
    let member = after_an_outage(&cluster, stream.group("billing", options)).await.unwrap();
    assert_eq!(cluster.state().group.since_poll_ms, 0);
    member.leave().await;
}

#[tokio::test]
async fn a_commit_without_a_response_times_out_and_can_be_repeated() {
    let cluster = start(1).await;
    let mut options = ClientOptions::default();
    options.call_timeout = Duration::from_secs(2);
    options.request_timeout = Duration::from_secs(2);
    let client = Client::connect(cluster.addresses(), options).await.unwrap();
    let mut member = client.stream(STREAM).group("billing", GroupOptions::default()).await.unwrap();
    next_number(&mut member).await;
    cluster.state().frozen = Some(0);
    let error = soon(member.commit()).await.unwrap_err();
    assert_eq!((error.kind(), error.certainly_not_done()), (ErrorKind::TimedOut, false));
    cluster.state().frozen = None;
    await_heartbeat(&cluster).await;
    soon(member.commit()).await.unwrap();
    assert_eq!(cluster.state().group.committed, Some(0));
}

#[tokio::test]
async fn a_revoked_shard_is_held_until_the_application_asks_for_the_next_event() {
    let cluster = start(5).await;
    let mut member = join(&cluster, GroupOptions::default().manual(true).rebalance_events(true)).await;
    assert_eq!(next_event(&mut member).await, "assigned");
    let first = next_number(&mut member).await;
    cluster.state().group.is_recalled = true;
    await_heartbeat(&cluster).await;
    assert_eq!(next_event(&mut member).await, "revoked");
    await_heartbeat(&cluster).await;
    member.processed(SHARD, first);
    soon(member.commit()).await.unwrap();
    assert!(cluster.state().group.is_held);
    poll_until_free(&cluster, &mut member).await;

    cluster.state().group.is_recalled = false;
    assert_eq!([next_event(&mut member).await, next_event(&mut member).await], ["assigned", "record 1"]);
}

#[tokio::test]
async fn a_finished_shard_is_revoked() {
    let cluster = start(1).await;
    cluster.split(0);
    let mut member = join(&cluster, GroupOptions::default().rebalance_events(true)).await;
    for expected in ["assigned", "record 0", "revoked"] {
        assert_eq!(next_event(&mut member).await, expected);
    }
    await_heartbeat(&cluster).await;
    assert!(!cluster.state().group.is_finished, "its children wait for the application");
    poll_until_free(&cluster, &mut member).await;
    assert!(cluster.state().group.is_finished);
}

#[tokio::test]
async fn rebalance_events_come_only_on_request() {
    for (is_on, expected) in
        [(true, &["assigned", "record 0", "lost", "assigned", "record 3"][..]), (false, &["record 0", "record 3"])]
    {
        let cluster = start(5).await;
        let mut member = join(&cluster, GroupOptions::default().rebalance_events(is_on)).await;
        for expected in expected {
            assert_eq!(next_event(&mut member).await, *expected);
            if *expected == "record 0" {
                cluster.state().group.process_elsewhere(2);
                await_heartbeat(&cluster).await;
            }
        }
    }
}

#[tokio::test]
async fn a_member_that_does_not_poll_leaves_and_joins_with_its_next_poll() {
    let cluster = start(5).await;
    cluster.state().group.next_ms = Some(600_000);
    let options = GroupOptions::default().max_poll_interval(Duration::from_secs(1)).rebalance_events(true);
    let mut member = join(&cluster, options).await;
    for expected in ["assigned", "record 0", "record 1"] {
        assert_eq!(next_event(&mut member).await, expected);
    }
    cluster.until("the member has left", |state| !state.group.is_held).await;
    assert_eq!(cluster.state().group.committed, Some(0), "the batch that hangs is not processed");
    for expected in ["lost", "assigned", "record 1"] {
        assert_eq!(next_event(&mut member).await, expected);
    }
}

#[tokio::test]
async fn heartbeats_say_how_long_ago_the_application_polled() {
    let cluster = start(0).await;
    let mut member = join(&cluster, GroupOptions::default()).await;
    cluster.until("the time grows", |state| state.group.since_poll_ms > 100).await;
    tokio::select! {
        batch = member.next() => panic!("{batch:?}"),
        () = cluster.until("it is 0 during a poll", |state| state.group.since_poll_ms == 0) => {}
    }
    cluster.until("it grows after a cancelled poll", |state| state.group.since_poll_ms > 100).await;
    assert!(cluster.state().group.is_held);
}

#[tokio::test]
async fn waiting_for_records_is_no_stall() {
    let cluster = start(0).await;
    let options = GroupOptions::default().max_poll_interval(Duration::from_secs(1)).rebalance_events(true);
    let mut member = join(&cluster, options).await;
    assert_eq!(next_event(&mut member).await, "assigned");
    let append_late = async {
        // At 10 ms or more each, they take longer than the interval.
        cluster.until("150 heartbeats", |state| state.heartbeats > 150).await;
        cluster.append("key", "late");
    };
    assert_eq!(tokio::join!(next_event(&mut member), append_late).0, "record 0");
}

#[tokio::test]
async fn options_that_cannot_apply_are_refused() {
    let cluster = start(0).await;
    let stream = client(&cluster).await.stream(STREAM);
    let zero = stream.group("billing", GroupOptions::default().max_poll_interval(Duration::ZERO)).await.unwrap_err();
    assert!(zero.to_string().starts_with("max_poll_interval: "), "{zero}");
    for options in
        [GroupOptions::default().max_poll_interval(Duration::MAX), GroupOptions::default().rebalance_events(true)]
    {
        assert_eq!(stream.leases("billing", options).await.unwrap_err().kind(), ErrorKind::InvalidArgument);
    }
}

/// A failed member once kept its shards for as long as the application kept it.
#[tokio::test]
async fn a_member_that_fails_leaves_its_group() {
    let cluster = start(1).await;
    let mut member = join(&cluster, GroupOptions::default()).await;
    next_number(&mut member).await;
    cluster.state().locked_out = Some((Code::NotFound, ErrorReason::StreamNotFound));
    cluster.shared.changed();
    assert_eq!(soon(member.next()).await.unwrap_err().kind(), ErrorKind::NotFound);
    cluster.until("the member has left", |state| !state.group.is_held).await;
    assert_eq!(cluster.state().group.committed, Some(0));
    assert_eq!(soon(member.commit()).await.unwrap_err().kind(), ErrorKind::NotFound);
    assert_eq!(soon(member.next()).await.unwrap_err().kind(), ErrorKind::Closed);
}

#[tokio::test]
async fn a_group_that_never_committed_counts_what_retention_has_removed_since_it_began() {
    for (subscribes, stored, start_offset) in [(true, 5, 3), (false, 5, 3), (true, 0, 0), (false, 0, 0)] {
        let cluster = start(stored).await;
        cluster.state().subscribes = subscribes;
        trim(&cluster, start_offset);
        let first = join(&cluster, GroupOptions::default()).await;
        cluster.until("the start is reported", |state| state.group.start_offset == Some(start_offset as u64)).await;
        first.leave().await;

        for n in stored..10 {
            cluster.append("key", &n.to_string());
        }
        trim(&cluster, 8);
        let batch = soon(join(&cluster, GroupOptions::default()).await.next()).await.unwrap();
        assert_eq!((batch.records[0].sequence_number.offset.0, batch.missed), (8, 8 - start_offset as u64));
    }
}

#[tokio::test]
async fn a_leases_reader_counts_from_where_the_first_holder_began() {
    let cluster = start(10).await;
    let stream = client(&cluster).await.stream(STREAM);
    for (trimmed, missed) in [(3, 0), (8, 5)] {
        trim(&cluster, trimmed);
        let mut leases = soon(stream.leases("billing", GroupOptions::default())).await.unwrap();
        let lease = soon(leases.next()).await.unwrap();
        let batch = soon(lease.reader(lease.position()).read(1)).await.unwrap();
        assert_eq!((batch.records[0].sequence_number.offset.0, batch.missed), (trimmed as u64, missed));
        leases.leave().await;
    }
}

#[tokio::test]
async fn a_member_can_run_in_a_task_of_its_own() {
    let cluster = start(1).await;
    let mut member = join(&cluster, GroupOptions::default()).await;
    let task = tokio::spawn(async move {
        member.next().await?;
        member.commit().await
    });
    soon(task).await.unwrap().unwrap();
    assert_eq!(cluster.state().group.committed, Some(0));
}
