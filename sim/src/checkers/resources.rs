//! A resource's spec and state, and a schema, are compare-and-set registers. In the end, its error stream and its consumer group exist if
//! and only if it does, and no consumer group from before a reset is left.

use std::collections::{BTreeMap, BTreeSet};

use braid_pipeline::Kind;
use braid_stream::catalog::{ResourceKey, ResourceUid};
use braid_stream::{Catalog, Group};

use super::{Bounds, Checker, Violation};
use crate::history::{History, Note, Ns, ResourceValue};
use crate::workload::ERROR_STREAM;

pub const CHECKER: Checker = Checker {
    name: "resources",
    promise: "no update of a resource is lost, repeated or read late, and a deleted one leaves nothing behind",
    check,
};

fn check(history: &History, _: &Bounds) -> Vec<Violation> {
    let mut wrong = Vec::new();
    // For each register: its versions, each with its value and the time when a client first knew it.
    let mut registers: BTreeMap<_, BTreeMap<u64, (&String, Ns)>> = BTreeMap::new();
    for (at, note) in history.notes() {
        let Note::Resource { began_ns, value: ResourceValue { uid, part, version, value } } = note else { continue };
        let versions = registers.entry((uid, part)).or_default();
        let contradicts = |(other, (known, since_ns)): &(&u64, &(&String, Ns))| {
            (*other == version) != (*known == value) || (*other > version && since_ns < began_ns)
        };
        if let Some((other, (known, _))) = versions.iter().find(contradicts) {
            let what = format!("{note}, after version {other} was {known:?}");
            wrong.push(Violation::new(CHECKER.name, what).at(at));
        }
        versions.entry(*version).or_insert((value, at.ns));
    }
    wrong
}

/// Compares the catalog's resources with its streams, and with the consumer groups in `homes`.
pub fn unreconciled(catalog: &Catalog, homes: &[Group]) -> Vec<Violation> {
    let mut wanted = BTreeSet::new();
    for (key, resource) in catalog.resources() {
        let reset = Kind::named(&key.kind).and_then(|kind| kind.reset(&resource.definition.spec)).unwrap_or_default();
        let uid = ResourceUid(resource.uid.0.wrapping_add(reset.pass.into()));
        wanted.extend([key.consumer_group(uid).to_string(), resource.errors.name.to_string()]);
    }
    let groups = homes.iter().flat_map(|home| home.consumers().all()).map(|(_, name, _)| name);
    let groups = groups.filter(|name| ResourceKey::parse_consumer_group(name).is_some()).map(ToString::to_string);
    let streams = catalog.names().keys().map(ToString::to_string).filter(|name| name == ERROR_STREAM);
    let found: BTreeSet<String> = groups.chain(streams).collect();
    let missing = wanted.difference(&found).map(|name| format!("a resource lacks {name}"));
    let left = found.difference(&wanted).map(|name| format!("{name} has outlived its resource"));
    missing.chain(left).map(|what| Violation::new(CHECKER.name, what)).collect()
}

#[cfg(test)]
mod tests {
    use super::ResourceValue;
    use crate::checkers::script::*;

    #[test]
    fn lost_repeated_and_stale_values_are_seen() {
        for (second, is_sound) in
            [((3, "b"), true), ((2, "a"), true), ((2, "b"), false), ((3, "a"), false), ((1, "b"), false)]
        {
            let script = Script::new(1);
            for (version, value) in [(2, "a"), second] {
                script.tick(1);
                let value = ResourceValue { uid: "1".into(), part: "spec", version, value: value.into() };
                script.recorder.note(Note::Resource { began_ns: script.recorder.now_ns(), value });
            }
            only(if is_sound { &[] } else { &["resources"] }, script.check());
        }
    }
}
