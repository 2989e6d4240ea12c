//! How long the checkers take for ten million operations, and how much memory the process needs with the history.
//!
//!     cargo bench -p braid-jepsen
//!
//! Every append carries one record, which is the worst case: real histories have batches.

// A benchmark reads the machine's own clock.
#![allow(clippy::disallowed_methods)]

use std::time::{Duration, Instant};

use braid_jepsen::harness::checker;
use braid_jepsen::harness::history::{
    Action, Api, History, Op, Outcome, Position, RegisterCall, Seen, Shard, Start, Stored, Writer,
};
use braid_jepsen::harness::record::RecordId;
use braid_jepsen::harness::workload::Workload;
use braid_stream::NodeId;

const OPERATIONS: u64 = 10_000_000;
const WRITERS: u64 = 64;
const SHARDS: u64 = 16;

/// With one register operation in a hundred, each register gets 10,000: as many as in a round of the long run.
const REGISTERS: u64 = 10;

fn main() {
    let history = history();
    let start = Instant::now();
    let verdict = checker::check(&history);
    let time = start.elapsed();
    assert!(verdict.is_valid(), "{verdict:?}");
    let status = std::fs::read_to_string("/proc/self/status").expect("this runs on Linux");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("the kernel reports it");
    println!("{} operations checked in {time:.1?}; peak memory {}", history.ops.len(), peak.trim());
}

/// Of 100 operations, 69 append, 30 read, and one swaps a register. Each overlaps with the eight before it.
fn history() -> History {
    let mut history = History { writers: vec![Writer { sequential: true }; WRITERS as usize], ..History::default() };
    let mut logs: Vec<Vec<Seen>> = vec![Vec::new(); SHARDS as usize];
    let shard = |id: u64| Shard { stream: Workload::Append, id: (id % SHARDS) as u32 };
    let mut push = |nth: u64, action| {
        let (invoked, completed) = (Duration::from_micros(nth), Duration::from_micros(nth + 8));
        let node = Some(NodeId(1 + nth % 3));
        history.ops.push(Op { node, api: Api::Grpc, invoked, completed, outcome: Outcome::Ok, action });
    };
    let mut appended = 0;
    for nth in 0..OPERATIONS {
        let action = match nth % 100 {
            0..69 => {
                let id = RecordId { writer: (appended % WRITERS) as u32, n: (appended / WRITERS) as u32 };
                let log = &mut logs[(appended % SHARDS) as usize];
                let position = Position { shard: shard(appended).id, offset: log.len() as u64 };
                log.push(Seen { offset: position.offset, id, arrival_ms: nth / 1_000 });
                appended += 1;
                Action::Append { stream: Workload::Append, first: id, results: vec![Stored::At(position)] }
            }
            69..99 => {
                let log = &logs[(nth % SHARDS) as usize];
                let records = log[log.len() - 2..].to_vec();
                Action::Read { shard: shard(nth), start: Start::Offset(records[0].offset), records }
            }
            _ => {
                let (key, from) = ((nth / 100 % REGISTERS) as u32, nth / 100 / REGISTERS);
                Action::Register { workload: Workload::Leases, key, call: RegisterCall::Swap { from, to: from + 1 } }
            }
        };
        push(nth, action);
    }
    for (id, log) in (0..).zip(&logs) {
        for _replica in 0..3 {
            push(OPERATIONS + 10, Action::FinalRead { shard: shard(id), records: log.clone() });
        }
    }
    history
}
