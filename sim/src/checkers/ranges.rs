//! The hash ranges of the open shards cover every hash key once, and the shards' lineage is sound.
//!
//! Checks every listing that came in one answer, because only that shows a single moment. A shard's range and parents
//! never change.

use super::{Bounds, Checker, Violation};
use crate::history::{Admin, AdminOp, History, Listing, ShardFacts, ShardKey};
use braid_stream::{GroupId, Route, ShardId, ShardMap, StreamId};
use std::collections::BTreeMap;
use std::sync::Arc;

pub const CHECKER: Checker = Checker {
    name: "ranges",
    promise: "a stream's open shards tile the hash keys, and its shards' lineage is sound",
    check,
};

pub fn check(history: &History, _: &Bounds) -> Vec<Violation> {
    let mut wrong = Vec::new();
    let mut known: BTreeMap<ShardKey, (&ShardFacts, &AdminOp)> = BTreeMap::new();
    for (op, stream, listing) in history.listings() {
        let at = op.returned.unwrap_or(op.invoked);
        let violation = |what: String| {
            Violation::new(CHECKER.name, what).at(at).because(format!("listed by {}: {}", op.op, op.call))
        };
        if listing.at_once {
            wrong.extend(untiled(&op.call, stream, listing).map(violation));
            wrong.extend(lineage(stream, listing).into_iter().map(violation));
        }
        for facts in &listing.shards {
            let key = ShardKey::of(stream, &facts.starting);
            let (first, by) = *known.entry(key.clone()).or_insert((facts, op));
            if history.may_be_reborn(stream, by.invoked, at) {
                continue;
            }
            let same = |it: &ShardFacts| (it.range, it.parents.clone(), it.name.clone());
            if same(first) != same(facts) {
                let what = format!("{key} is not what it was");
                wrong.push(violation(what).because(format!("{first:?} by {}", by.op)).because(format!("{facts:?}")));
            }
        }
    }
    wrong
}

fn untiled(call: &Admin, stream: &Arc<str>, listing: &Listing) -> Option<String> {
    let route = |facts: &ShardFacts| Route {
        range: facts.range,
        shard: ShardId { stream: StreamId(0), index: facts.starting.shard_index },
        group: GroupId(facts.group),
        created_s: facts.starting.created_s,
    };
    // This call asks for the shards that were open at a given moment, whether they are closed now or not.
    let at_moment = matches!(call, Admin::ListOpen { .. });
    let open = listing.shards.iter().filter(|facts| at_moment || facts.ending.is_none());
    let not_tiled = ShardMap::new(open.map(route).collect()).err()?;
    Some(format!("the open shards of {stream} do not tile the hash keys: {not_tiled}"))
}

fn lineage(stream: &Arc<str>, listing: &Listing) -> Vec<String> {
    let mut wrong = Vec::new();
    for child in &listing.shards {
        let (name, number) = (&child.name, child.starting);
        if ShardKey::index_of(name) != Some(number.shard_index) {
            wrong.push(format!("{stream}/{name} has numbers of shard {}", number.shard_index));
        }
        for parent in listing.shards.iter().filter(|it| child.parents.contains(&it.name)) {
            let sound = parent.ending.is_some()
                && parent.starting.shard_index < number.shard_index
                && parent.starting.created_s < number.created_s
                && parent.range.overlaps(&child.range);
            if !sound {
                let open = if parent.ending.is_none() { "open" } else { "closed" };
                wrong.push(format!(
                    "{stream}/{name} {} cannot be a child of {} {}, which is {open}",
                    child.range, parent.name, parent.range
                ));
            }
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use crate::checkers::script::*;

    #[test]
    fn ranges_that_do_not_tile_and_odd_lineage_are_seen() {
        let script = Script::new(2);
        let mut shards = script.facts();
        shards.remove(1);
        script.list_as(shards);
        only(&["ranges"], script.finish(&[]));

        let script = Script::new(2);
        let mut shards = script.facts();
        shards[1].parents = vec![shards[0].name.clone()];
        script.list_as(shards);
        only(&["ranges"], script.finish(&[]));

        let script = Script::new(2);
        let mut shards = script.facts();
        shards[1].group = 2;
        script.list_as(shards);
        only(&[], script.finish(&[]));

        let script = Script::new(2);
        let mut shards = script.facts();
        (shards[0].range, shards[1].range) = (shards[1].range, shards[0].range);
        script.list_as(shards);
        only(&["ranges"], script.finish(&[]));
    }

    #[test]
    fn a_split_is_sound() {
        let script = Script::new(1);
        let records = script.puts(2);
        let mut shards = script.facts();
        let halves = HashRange::split_even(2);
        shards[0].ending = Some(number(0, 1, script.now_ms()));
        for (index, range) in (1..).zip(halves) {
            let starting = SequenceNumber { created_s: CREATED_S + 1, arrival_s: 0, ..number(index, 0, 0) };
            let name = script.recorder.intern(&shard_name(index));
            let parents = vec![shards[0].name.clone()];
            shards.push(ShardFacts { name, range, parents, starting, ending: None, group: 1 });
        }
        script.list_as(shards);
        let iterator = script.iterator(IteratorKind::TrimHorizon);
        let op = script.recorder.invoke(ClientId(2), script.via(), Call::Records { iterator, limit: 0 });
        let page = Page { records, ended: Some(vec![]), ..Page::default() };
        script.recorder.returned(op, Returned::Page(Arc::new(page)));
        only(&[], script.check());
    }
}
