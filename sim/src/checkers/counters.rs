//! A bookkeeper reads exactly what its transactions have made, and a replica's index has exactly the rows that its state counts.

use braid_stream::Group;
use braid_stream::device_store::{OrderedBytes, Rows};
use braid_stream::limits::TABLE_TOKEN_VALID_MS;
use braid_stream::slot::StateKind;

use super::{Bounds, Checker, Violation};
use crate::history::{History, Note};

pub const CHECKER: Checker = Checker {
    name: "counters",
    promise: "tables and the device store apply a transaction once and whole, and lose no item, wherever it migrates",
    check,
};

fn check(history: &History, bounds: &Bounds) -> Vec<Violation> {
    // A jump of the cluster's clock may end a token's validity.
    let may_repeat = bounds.ahead_ms + bounds.behind_ms > TABLE_TOKEN_VALID_MS / 2;
    let is_wrong = |note: &Note| match note {
        Note::Counters { expected, found, .. } => !found.as_ref().is_ok_and(|found| found == expected || may_repeat),
        _ => false,
    };
    let wrong = history.notes().filter(|(_, note)| is_wrong(note));
    wrong.map(|(at, note)| Violation::new(CHECKER.name, note.to_string()).at(at)).collect()
}

/// For a replica that has applied all of its log, which begins at `first_index`.
pub fn check_rows(node: u64, group: &Group, index: &dyn OrderedBytes, first_index: u64) -> Option<Violation> {
    StateKind::DeviceStore.slots().find_map(|slot| {
        let (partition, census) = (group.device_store().partition(slot), Rows { index, applied: 0 }.census(slot));
        let is_kept = |oldest: u64| (first_index..=oldest).contains(&partition.floor);
        let agrees = census.clone().is_ok_and(|(rows, oldest)| rows == partition.rows && oldest.is_none_or(is_kept));
        (!agrees).then(|| {
            let what = format!("node {node}, group {}: slot {slot} is {partition:?}", group.id());
            Violation::new(CHECKER.name, what)
                .because(format!("its rows and their oldest write: {census:?}; the log begins at {first_index}"))
        })
    })
}
