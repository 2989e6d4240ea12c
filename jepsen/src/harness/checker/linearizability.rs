//! Checks that each compare-and-set register is linearizable, with the `porcupine-rs` library.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use porcupine_rs::{CheckResult, Model, Operation};

use super::{Anomaly, Findings};
use crate::harness::history::{Action, History, Op, Outcome, RegisterCall};
use crate::harness::workload::Workload;

/// The search is exponential at worst. When it takes longer for one register, the run is inconclusive.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(60);

#[derive(Clone)]
struct Register;

impl Model for Register {
    type State = u64;
    type Op = RegisterCall;
    type Metadata = ();

    fn init() -> u64 {
        0
    }

    fn step(&value: &u64, call: &RegisterCall) -> (bool, u64) {
        match *call {
            RegisterCall::Read(seen) => (seen == Some(value), value),
            RegisterCall::Swap { from, to } => (from == value, to),
            RegisterCall::Conflict { from } => (from != value, value),
        }
    }
}

pub(super) fn check(history: &History, findings: &mut Findings) {
    let mut registers: BTreeMap<(Workload, u32), Vec<(&Op, RegisterCall)>> = BTreeMap::new();
    for op in &history.ops {
        if let Action::Register { workload, key, call } = op.action {
            registers.entry((workload, key)).or_default().push((op, call));
        }
    }
    for ((workload, key), calls) in registers {
        let operations = operations(&calls);
        let register = format!("the {} operations on register {key} of {workload}", operations.len());
        match porcupine_rs::check_operations_timeout(&operations, SEARCH_TIME_MAX) {
            CheckResult::Ok => {}
            CheckResult::Illegal => {
                findings.add(Anomaly::NotLinearizable, format_args!("{register} have no valid order"))
            }
            CheckResult::Unknown => {
                findings.add(Anomaly::Inconclusive, format_args!("{register} took too long to check"))
            }
        }
    }
}

/// The calls that took effect, or tell something about the register.
///
/// A swap of unknown outcome stays open for ever, and each open call doubles the search. But values are unique, a value
/// is replaced only by a client that has read it, and every client ends with a read. So such a swap has taken effect
/// exactly if somebody read its value, and the others can be left out.
fn operations(calls: &[(&Op, RegisterCall)]) -> Vec<Operation<Register>> {
    let read: HashSet<u64> =
        calls.iter().filter_map(|(_, call)| if let RegisterCall::Read(seen) = call { *seen } else { None }).collect();
    let operation = |&(op, call): &(&Op, RegisterCall)| {
        let return_time = match (&op.outcome, call) {
            (Outcome::Ok, _) | (_, RegisterCall::Conflict { .. }) => op.completed.as_nanos() as i64,
            (Outcome::Unknown(_), RegisterCall::Swap { to, .. }) if read.contains(&to) => i64::MAX,
            _ => return None,
        };
        Some(Operation {
            client_id: None,
            call_time: op.invoked.as_nanos() as i64,
            return_time,
            op: call,
            metadata: None,
        })
    };
    calls.iter().filter_map(operation).collect()
}
