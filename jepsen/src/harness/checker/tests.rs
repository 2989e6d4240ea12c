//! Each checker must reject a history that is broken in its way, and accept the legal history next to it.

use std::time::Duration;

use braid_stream::{GroupId, NodeId};

use super::Anomaly::{self, *};
use super::check;
use crate::harness::history::{
    Action, Api, Effect, History, Injection, Leadership, Look, Op, Outcome, Position, Promise, RegisterCall, Seen,
    Shard, Start, Stored, Writer,
};
use crate::harness::record::RecordId;
use crate::harness::workload::{PROBE_SHARDS, Workload};

/// Two writers with two records each.
const A0: RecordId = RecordId { writer: 0, n: 0 };
const A1: RecordId = RecordId { writer: 0, n: 1 };
const B0: RecordId = RecordId { writer: 1, n: 0 };
const B1: RecordId = RecordId { writer: 1, n: 1 };

/// Builds a history of one stream. Each operation begins after the one before has completed.
struct Builder {
    history: History,
    stream: Workload,
    shard: u32,
}

fn at(offset: u64) -> Stored {
    Stored::At(Position { shard: 0, offset })
}

/// The record at offset n arrives at 10 n ms.
fn seen(first: u64, ids: &[RecordId]) -> Vec<Seen> {
    (first..).zip(ids).map(|(offset, &id)| Seen { offset, id, arrival_ms: 10 * offset }).collect()
}

impl Builder {
    fn new(stream: Workload) -> Builder {
        let history = History { writers: vec![Writer { sequential: true }; 2], ..History::default() };
        Builder { history, stream, shard: 0 }
    }

    /// A0 and A1 are acknowledged at offsets 0 and 1.
    fn two_records(stream: Workload) -> Builder {
        Builder::new(stream).append(A0, at(0)).append(A1, at(1))
    }

    fn op(mut self, outcome: Outcome, action: Action) -> Builder {
        let invoked = self.history.end() + Duration::from_secs(1);
        let completed = invoked + Duration::from_secs(1);
        self.history.ops.push(Op { node: Some(NodeId(1)), api: Api::Grpc, invoked, completed, outcome, action });
        self
    }

    /// Makes the last operation overlap with the one before.
    fn concurrently(mut self) -> Builder {
        self.history.ops.last_mut().unwrap().invoked -= Duration::from_millis(1_500);
        self
    }

    fn in_shard(self, shard: u32) -> Builder {
        Builder { shard, ..self }
    }

    fn shard(&self) -> Shard {
        Shard { stream: self.stream, id: self.shard }
    }

    fn append(self, first: RecordId, result: Stored) -> Builder {
        let action = Action::Append { stream: self.stream, first, results: vec![result] };
        self.op(Outcome::Ok, action)
    }

    fn read(self, start: Start, records: Vec<Seen>) -> Builder {
        let action = Action::Read { shard: self.shard(), start, records };
        self.op(Outcome::Ok, action)
    }

    fn consume(self, first: u64, ids: &[RecordId]) -> Builder {
        let action = Action::Consume { shard: self.shard(), records: seen(first, ids) };
        self.op(Outcome::Ok, action)
    }

    fn replica(self, records: Vec<Seen>) -> Builder {
        let action = Action::FinalRead { shard: self.shard(), records };
        self.op(Outcome::Ok, action)
    }

    fn log(self, ids: &[RecordId]) -> Builder {
        self.replica(seen(0, ids))
    }

    fn register(self, outcome: Outcome, call: RegisterCall) -> Builder {
        self.op(outcome, Action::Register { workload: Workload::Leases, key: 0, call })
    }

    fn swap(self, outcome: Outcome, from: u64, to: u64) -> Builder {
        self.register(outcome, RegisterCall::Swap { from, to })
    }

    fn get(self, value: u64) -> Builder {
        self.register(Outcome::Ok, RegisterCall::Read(Some(value)))
    }

    #[track_caller]
    fn has(self, expected: &[Anomaly]) {
        assert_anomalies(&self.history, expected);
    }
}

#[track_caller]
fn assert_anomalies(history: &History, expected: &[Anomaly]) {
    let findings = check(history).findings.0;
    assert_eq!(findings.keys().copied().collect::<Vec<_>>(), expected, "{findings:#?}");
}

fn stream() -> Builder {
    Builder::new(Workload::Append)
}

fn two_records() -> Builder {
    Builder::two_records(Workload::Append)
}

#[test]
fn an_unknown_record_may_be_missing_or_commit_late() {
    let history = || stream().append(A0, Stored::Unknown).append(A1, at(0)).append(B0, Stored::Refused);
    history().log(&[A1]).has(&[]);
    history().log(&[A1, A0]).has(&[]);
    history().log(&[A1]).log(&[A1, A0]).has(&[]);
}

#[test]
fn a_record_that_was_acknowledged_or_read_must_stay() {
    two_records().log(&[A0]).has(&[Lost]);
    two_records().has(&[Lost]);
    stream().append(A0, Stored::Earlier).log(&[]).has(&[Lost]);
    stream().append(A0, Stored::Unknown).read(Start::Offset(0), seen(0, &[A0])).log(&[]).has(&[Lost]);
}

#[test]
fn a_retried_record_is_stored_once() {
    let retried = || stream().append(A0, Stored::Unknown).append(A0, Stored::Refused).append(A0, at(0));
    retried().log(&[A0]).has(&[]);
    retried().log(&[A0, A0]).has(&[Duplicate]);
    retried().log(&[A0]).in_shard(1).log(&[A0]).has(&[Duplicate]);
}

#[test]
fn the_log_has_only_records_that_may_have_been_stored() {
    two_records().log(&[A0, A1, B0]).has(&[Phantom]);
    two_records().log(&[A0, A1, RecordId::CORRUPT]).has(&[Phantom]);
    two_records().append(B0, Stored::Refused).log(&[A0, A1, B0]).has(&[RefusedYetStored]);
    Builder { stream: Workload::Bulk, ..stream().append(A0, Stored::Unknown) }.log(&[A0]).has(&[Phantom]);
}

#[test]
fn a_record_is_where_its_acknowledgement_said() {
    stream().append(A0, at(1)).log(&[A0]).has(&[Misplaced]);
}

#[test]
fn a_key_keeps_its_order_across_a_split() {
    let in_child = Stored::At(Position { shard: 1, offset: 0 });
    stream().append(A0, at(0)).append(A1, in_child).log(&[A0]).in_shard(1).log(&[A1]).has(&[]);
    stream().append(A0, in_child).append(A1, at(0)).log(&[A1]).in_shard(1).log(&[A0]).has(&[KeyOrder]);
}

#[test]
fn only_concurrent_appends_may_be_reordered() {
    let reordered = || stream().append(A0, at(1)).append(B0, at(0));
    reordered().concurrently().log(&[B0, A0]).has(&[]);
    reordered().log(&[B0, A0]).has(&[RealTimeOrder]);
}

#[test]
fn arrival_times_never_go_back() {
    let mut records = seen(0, &[A0, A1]);
    records[0].arrival_ms = 11;
    two_records().replica(records).has(&[RealTimeOrder]);
}

#[test]
fn an_empty_read_is_stale_if_a_client_knew_of_more() {
    let empty = || two_records().read(Start::Offset(1), vec![]);
    empty().concurrently().log(&[A0, A1]).has(&[]);
    empty().log(&[A0, A1]).has(&[StaleRead]);
    let unacknowledged = || stream().append(A0, Stored::Unknown);
    unacknowledged().read(Start::Offset(0), vec![]).log(&[A0]).has(&[]);
    let was_read = unacknowledged().read(Start::Offset(0), seen(0, &[A0]));
    was_read.read(Start::Offset(0), vec![]).log(&[A0]).has(&[StaleRead]);
}

#[test]
fn a_reader_skips_nothing() {
    two_records().read(Start::Offset(0), seen(0, &[A0])).log(&[A0, A1]).has(&[]);
    two_records().read(Start::Offset(0), seen(1, &[A1])).log(&[A0, A1]).has(&[Gap]);
}

#[test]
fn replicas_agree() {
    let history = || two_records().append(B0, Stored::Unknown).append(B1, Stored::Unknown).log(&[A0, A1, B0]);
    history().log(&[A0, A1, B0]).has(&[]);
    history().log(&[A0, A1, B1]).has(&[Divergence]);
    history().log(&[A0, A1]).has(&[Divergence]);
}

#[test]
fn a_timestamp_selects_the_first_record_that_is_not_older() {
    let seek = |ms, records| two_records().read(Start::Timestamp(ms), records).log(&[A0, A1]);
    seek(10, seen(1, &[A1])).has(&[]);
    seek(11, vec![]).has(&[]);
    seek(1, seen(0, &[A0, A1])).has(&[Gap]);
    seek(0, seen(1, &[A1])).has(&[Gap]);
    seek(10, vec![]).has(&[StaleRead]);
}

#[test]
fn a_consumer_group_processes_each_record_at_least_once_in_order() {
    let group = || Builder::two_records(Workload::Groups).log(&[A0, A1]);
    group().consume(0, &[A0]).consume(0, &[A0, A1]).has(&[]);
    group().consume(0, &[A0]).has(&[Unprocessed]);
    group().consume(1, &[A1]).has(&[Gap]);
}

#[test]
fn a_delivery_writes_each_record_exactly_once() {
    let deliver = |records: &[RecordId]| {
        let stream = Builder::two_records(Workload::Delivery).append(B0, Stored::Unknown).log(&[A0, A1]);
        stream.op(Outcome::Ok, Action::Delivered { records: records.into() })
    };
    deliver(&[A1, A0]).has(&[]);
    deliver(&[A0]).has(&[Unprocessed]);
    deliver(&[A0, A1, A1]).has(&[Duplicate]);
    deliver(&[A0, A1, B0]).has(&[Phantom]);
}

#[test]
fn a_register_is_linearizable() {
    let (fail, unknown) = (|| Outcome::Fail("refused".into()), || Outcome::Unknown("timeout".into()));
    let swapped = || stream().swap(Outcome::Ok, 0, 1);
    swapped().get(0).concurrently().get(1).has(&[]);
    swapped().get(0).has(&[NotLinearizable]);
    swapped().swap(Outcome::Ok, 0, 2).concurrently().has(&[NotLinearizable]);
    swapped().register(fail(), RegisterCall::Conflict { from: 0 }).has(&[]);
    swapped().register(fail(), RegisterCall::Conflict { from: 1 }).has(&[NotLinearizable]);
    swapped().swap(fail(), 1, 2).get(2).has(&[NotLinearizable]);
    swapped().swap(unknown(), 1, 2).get(1).has(&[]);
    swapped().swap(unknown(), 1, 2).get(1).get(2).has(&[]);
    swapped().swap(unknown(), 1, 2).get(2).get(1).has(&[NotLinearizable]);
}

/// Node 1 is cut off from second 10 to second 30, and the run lasts 40 s. `serves(node, shard, second)` decides each
/// probe. Node 1 is not ready from second 15 to the repair, and node 2 leads from second 12.
fn partition(serves: impl Fn(u64, u32, u64) -> bool) -> History {
    let (nodes, second) = (vec![NodeId(1), NodeId(2)], Duration::from_secs);
    let mut history = History { nodes, workloads: vec![Workload::Probe], pace: second(1), ..History::default() };
    history.writers.push(Writer { sequential: false });
    let mut logs = vec![Vec::new(); PROBE_SHARDS as usize];
    let mut first = A0;
    for (at, node) in (0..40).flat_map(|at| [(at, 1), (at, 2)]) {
        let mut push = |api, ok, action| {
            let outcome = if ok { Outcome::Ok } else { Outcome::Fail("refused".into()) };
            let (invoked, completed) = (second(at), second(at) + Duration::from_millis(1));
            history.ops.push(Op { node: Some(NodeId(node)), api, invoked, completed, outcome, action });
        };
        push(Api::Health, node == 2 || !(15..30).contains(&at), Action::Ready);
        push(Api::Grpc, true, Action::Heartbeat);
        for (id, log) in (0..).zip(&mut logs) {
            let (ok, offset) = (serves(node, id, at), log.len() as u64);
            let result = if ok { Stored::At(Position { shard: id, offset }) } else { Stored::Refused };
            push(Api::Grpc, ok, Action::Append { stream: Workload::Probe, first, results: vec![result] });
            let records = if ok { seen(offset, &[first]) } else { vec![] };
            let shard = Shard { stream: Workload::Probe, id };
            for api in [Api::Grpc, Api::Subscription] {
                push(api, ok, Action::Read { shard, start: Start::Offset(offset), records: records.clone() });
            }
            log.extend(records);
            first = first.plus(1);
        }
    }
    let lead = |at, node| Leadership { at: second(at), group: GroupId(1), node: NodeId(node), term: at };
    history.leaders = vec![lead(0, 1), lead(12, 2)];
    history.faults.push(Injection {
        step: "isolate".parse().unwrap(),
        target: "node 1".into(),
        began: second(10),
        healed: second(30),
        settled: second(40),
        effect: Effect { count: 1, unit: "packets dropped".into() },
        may_be_masked: false,
        promise: Some(Promise { within: second(3), victim: Some(NodeId(1)), refuses_within: Some(second(1)) }),
    });
    let builder = Builder { history, stream: Workload::Probe, shard: 0 };
    (0..).zip(logs).fold(builder, |builder, (id, log)| builder.in_shard(id).replica(log)).history
}

fn quick_failover() -> History {
    partition(|node, _, second| !(10..if node == 1 { 30 } else { 13 }).contains(&second))
}

#[test]
fn healthy_nodes_must_serve_every_shard_within_the_limit() {
    assert_anomalies(&quick_failover(), &[]);
    let one_slow_shard = partition(|_, shard, second| shard != 4 || !(10..16).contains(&second));
    assert_anomalies(&one_slow_shard, &[Unavailable]);
    let outages = check(&one_slow_shard).availability[0].nodes[&NodeId(2)].during;
    assert_eq!(outages.map(|outage| outage.as_secs()), [6, 6, 6, 1]);
    assert_anomalies(&partition(|_, shard, _| shard != 4), &[Unavailable]);
    assert_anomalies(&partition(|_, _, second| !(30..36).contains(&second)), &[Unavailable]);
}

#[test]
fn a_cut_off_node_must_become_unready_and_refuse_at_once() {
    let mut always_ready = quick_failover();
    always_ready.ops.retain(|op| op.api != Api::Health);
    assert_anomalies(&always_ready, &[Unavailable]);
    let mut slow = quick_failover();
    for op in slow.ops.iter_mut().filter(|op| op.api == Api::Grpc && op.outcome != Outcome::Ok) {
        op.completed += Duration::from_secs(2);
    }
    assert_anomalies(&slow, &[Unavailable]);
}

#[test]
fn leadership_must_leave_a_faulty_node_and_stay_away() {
    let mut kept = quick_failover();
    kept.leaders.pop();
    assert_anomalies(&kept, &[FaultyLeader]);
    let mut returned = quick_failover();
    let lead = |at, node| Leadership { at: Duration::from_secs(at), group: GroupId(1), node: NodeId(node), term: at };
    returned.leaders.extend([lead(20, 1), lead(22, 2)]);
    assert_anomalies(&returned, &[FaultyLeader]);
}

fn with_look(mut history: History, second: u64, problems: &[&str]) -> History {
    let invoked = Duration::from_secs(second);
    let problems = problems.iter().map(ToString::to_string).collect();
    history.looks.push(Look { invoked, completed: invoked + Duration::from_millis(100), problems });
    history
}

#[test]
fn a_cluster_with_a_cut_off_node_must_not_be_called_healthy() {
    assert_anomalies(&with_look(quick_failover(), 25, &[]), &[CalledHealthy]);
    assert_anomalies(&with_look(quick_failover(), 25, &["Node 1 is cut off."]), &[]);
    assert_anomalies(&with_look(quick_failover(), 15, &[]), &[]);
    assert_anomalies(&with_look(quick_failover(), 30, &[]), &[]);
}

#[test]
fn a_cluster_that_has_refused_writes_for_thirty_seconds_must_not_be_called_healthy() {
    let refusing = || History { faults: Vec::new(), ..partition(|node, _, second| node == 2 || second < 2) };
    assert_anomalies(&with_look(refusing(), 35, &[]), &[CalledHealthy]);
    assert_anomalies(&with_look(refusing(), 35, &["Clients of node 1 have failed."]), &[]);
    assert_anomalies(&with_look(refusing(), 25, &[]), &[]);
}

#[test]
fn a_cluster_that_has_refused_reads_for_thirty_seconds_must_not_be_called_healthy() {
    let mut refusing = History { faults: Vec::new(), ..partition(|node, _, second| node == 2 || second < 2) };
    refusing.ops.retain(|op| op.outcome == Outcome::Ok || !matches!(op.action, Action::Append { .. }));
    assert_anomalies(&with_look(refusing, 35, &[]), &[CalledHealthy]);
}

#[test]
fn a_run_that_tested_nothing_or_crashed_is_invalid() {
    let mut harmless = quick_failover();
    harmless.faults[0].effect.count = 0;
    assert_anomalies(&harmless, &[Inconclusive]);
    assert_anomalies(&History { workloads: vec![Workload::Leases], ..History::default() }, &[Inconclusive]);
    assert_anomalies(&History { crashes: vec!["a panic".into()], ..History::default() }, &[Crash]);
    assert_anomalies(&History { aborted: Some("no leader".into()), ..History::default() }, &[Aborted]);
}
