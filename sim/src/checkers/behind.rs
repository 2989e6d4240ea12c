//! MillisBehindLatest is 0 at the tip, and otherwise the age of the newest record returned.
//!
//! A page certainly reached the tip if no later record was sent before the page came. It certainly did not if a later
//! record was known before the client asked for the page. In between, the checker only tests that the age fits the
//! clocks.

use std::collections::BTreeSet;

use super::{Bounds, Checker, Violation};
use crate::history::{FinalPass, History, PageRead, Read, ReadKind, ShardKey, ShardView};

pub const CHECKER: Checker = Checker {
    name: "behind",
    promise: "MillisBehindLatest is 0 at the tip and the age of the newest record given before it",
    check,
};

pub fn check(history: &History, bounds: &Bounds) -> Vec<Violation> {
    // Shards of which the history shows every record that ever followed a page.
    let passes = history.final_passes();
    let whole = |pass: &FinalPass<'_>| {
        let Some(view) = history.view(pass.key.as_ref()) else { return false };
        let untrimmed = || bounds.trimmed_by(history, &pass.stream, view, pass.at) == 0;
        // A shard that is trimmed to its end does not show where its end is.
        pass.complete && (!pass.records.is_empty() || untrimmed())
    };
    let known: BTreeSet<ShardKey> = passes.into_iter().filter(whole).filter_map(|pass| pass.key).collect();
    let mut wrong = Vec::new();
    for read in &history.reads {
        let Some(view) = history.view(read.key.as_ref()) else { continue };
        let whole = read.key.as_ref().is_some_and(|key| known.contains(key));
        let page = read.pages.iter().find_map(|page| Some((page, judge(bounds, read, view, whole, page)?)));
        if let Some((page, why)) = page {
            let what =
                format!("{} said {} ms behind {}/{}: {why}", page.op, page.page.behind_ms, read.stream, read.shard);
            let line = format!("asked at {}: {}", page.invoked, page.page);
            wrong.push(Violation::new(CHECKER.name, what).at(page.returned).because(line));
        }
    }
    wrong
}

fn judge(bounds: &Bounds, read: &Read, view: &ShardView, whole: bool, page: &PageRead) -> Option<String> {
    let said = page.page.behind_ms;
    let Some(last) = page.page.records.last() else {
        return (said > 0).then(|| "no record was given, so it is at the tip".to_owned());
    };
    let end = last.offset() + 1;
    let most = bounds.clock_max_ms(page.returned).saturating_sub(last.arrival_ms).max(1);
    if said > most {
        return Some(format!("the newest record given is at most {most} ms old"));
    }
    // A record that no client read may have existed unnoticed, and may be trimmed by now.
    let seen = || view.places.range(end..).count() as u64 == view.next().saturating_sub(end);
    let tip = || whole && view.ended_by(page.returned, end) && seen();
    if said > 0 && tip() {
        return Some(format!("nothing behind offset {} was sent before it came", last.offset()));
    }
    // The library passes on what a node said earlier, perhaps much earlier.
    let known = read.how == ReadKind::Poll && view.next_at_least(page.invoked) > end;
    let least = bounds.clock_min_ms(page.invoked).saturating_sub(last.arrival_ms).max(1);
    (known && said < least).then(|| format!("offset {end} was there, and the newest given is {least} ms old"))
}

#[cfg(test)]
mod tests {
    use crate::checkers::script::*;

    #[test]
    fn a_wrong_distance_from_the_tip_is_seen() {
        // (records returned out of three, MillisBehindLatest, names of the checkers that fire)
        let cases: [(usize, u64, &[&str]); 5] =
            [(3, 0, &[]), (3, 5, &["behind"]), (2, 0, &["behind"]), (2, 500, &[]), (2, 90_000, &["behind"])];
        for (given, said, names) in cases {
            let script = Script::new(1);
            let records = script.puts(3);
            script.tick(500);
            let it = script.iterator(IteratorKind::TrimHorizon);
            let age = said.min(script.now_ms() + 1 - records[given - 1].arrival_ms);
            let said = if said == 500 { age.max(script.now_ms() - records[given - 1].arrival_ms) } else { said };
            script.page_behind(it, given as u32, &records[..given], said);
            only(names, script.finish(&records));
        }
    }
}
