//! A backup has every record that was acknowledged before it began.
//!
//! `braid_backup::verify` has already applied all of its entries, rolled its shards over as a restore does, and checked
//! both states.

use super::{Bounds, Checker, Violation};
use crate::history::{History, Note};

pub const CHECKER: Checker = Checker {
    name: "backups",
    promise: "a backup is sound, and has every record that was acknowledged before it began",
    check,
};

pub fn check(history: &History, _: &Bounds) -> Vec<Violation> {
    let mut wrong = Vec::new();
    for (at, note) in history.notes() {
        let Note::Backup { began_ns, holds } = note else { continue };
        let ends = match holds {
            Ok(ends) => ends,
            Err(why) => {
                wrong.push(Violation::new(CHECKER.name, format!("a backup is broken: {why}")).at(at));
                continue;
            }
        };
        for (key, view) in history.views() {
            // A shard that the backup does not have belongs to a stream that was deleted, or was forgotten. If it does
            // not have a stream that exists, `verify` has found out.
            let Some(end) = ends.get(key) else { continue };
            let lost = view.acks.iter().find(|ack| ack.returned.ns < *began_ns && ack.number.offset.0 >= *end);
            if let Some(ack) = lost {
                let what = format!(
                    "value {} was acknowledged at {key} offset {}, and a backup that began later ends at {end}",
                    ack.value, ack.number.offset.0
                );
                wrong.push(Violation::new(CHECKER.name, what).at(at).because(history.tell(ack.attempt)));
            }
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::checkers::script::*;
    use crate::history::ShardKey;

    /// Three records, then a backup whose shard ends at `end`.
    fn backup(end: u64) -> Script {
        let script = Script::new(1);
        let records = script.puts(3);
        script.tick(1);
        let key = ShardKey::of(&script.stream, &records[0].number);
        let began_ns = (script.now_ms() - EPOCH_MS) * 1_000_000;
        script.recorder.note(Note::Backup { began_ns, holds: Ok(BTreeMap::from([(key, end)])) });
        script
    }

    #[test]
    fn a_record_that_is_missing_in_a_backup_is_seen() {
        only(&[], backup(3).check());
        only(&["backups"], backup(2).check());
        let script = Script::new(1);
        script.recorder.note(Note::Backup { began_ns: 0, holds: Err("a shard is missing".into()) });
        only(&["backups"], script.check());
    }
}
