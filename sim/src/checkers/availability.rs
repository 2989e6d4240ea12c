//! During a gray failure, every node with a usable link serves every shard.
//!
//! `workload/round_trips.rs` makes the attempts, and `director/gray.rs` the failures.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{Violation, ms};
use crate::history::Ns;

pub const NAME: &str = "availability";
pub const PROMISE: &str =
    "while a connected quorum is left, every node but the broken one serves every shard within 5 s";

/// The longest time between two round trips.
const GAP_MAX: Ns = 5_000_000_000;

/// A gray failure.
#[derive(Clone, Debug)]
pub struct Outage {
    pub what: String,
    pub during: Range<Ns>,
    /// The addresses of the nodes that need not serve.
    pub excused: Vec<String>,
}

/// By a node's address and a shard's name: the moments at which a record that was put through that node came back through it.
pub type RoundTrips = BTreeMap<(String, String), Vec<Ns>>;

/// Reports the longest gap, if it is too long.
pub fn check(outage: &Outage, round_trips: &RoundTrips) -> Option<Violation> {
    let Outage { what, during, excused } = outage;
    let demanded = round_trips.iter().filter(|((node, _), _)| !excused.contains(node));
    let gaps = demanded.map(|(way, moments)| (longest_gap(moments, during), way));
    match gaps.max_by_key(|(gap, _)| gap.end - gap.start) {
        None => Some(Violation::new(NAME, format!("nothing was tried while {what}"))),
        Some((gap, _)) if gap.end - gap.start <= GAP_MAX => None,
        Some((gap, (node, shard))) => {
            let (length, from) = (ms(gap.end - gap.start), ms(gap.start));
            Some(Violation::new(
                NAME,
                format!("{node} did not serve {shard} for {length}, from {from} on, while {what}"),
            ))
        }
    }
}

fn longest_gap(moments: &[Ns], during: &Range<Ns>) -> Range<Ns> {
    let inside = || moments.iter().copied().filter(|at| during.contains(at));
    let gaps = [during.start].into_iter().chain(inside()).zip(inside().chain([during.end]));
    gaps.map(|(start, end)| start..end).max_by_key(|gap| gap.end - gap.start).expect("there are both ends")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Ns = 1_000_000_000;

    fn is_violated(seconds: &[Ns], excused: &[&str]) -> bool {
        let excused = excused.iter().map(ToString::to_string).collect();
        let outage = Outage { what: "a link is cut".into(), during: 10 * SECOND..25 * SECOND, excused };
        let way = |node: &str| (node.to_string(), "shard".to_string());
        let steady = (0..30).map(|second| second * SECOND).collect();
        let trips = [(way("a"), steady), (way("b"), seconds.iter().map(|second| second * SECOND).collect())];
        check(&outage, &trips.into()).is_some()
    }

    #[test]
    fn a_gap_is_seen_at_the_start_in_the_middle_and_at_the_end() {
        assert!(!is_violated(&[1, 15, 20, 29], &[]));
        assert!(is_violated(&[9, 16, 20], &[]));
        assert!(is_violated(&[14, 20, 24], &[]));
        assert!(is_violated(&[14, 19, 26], &[]));
    }

    #[test]
    fn only_a_broken_node_may_serve_nothing() {
        assert!(is_violated(&[], &[]));
        assert!(!is_violated(&[], &["b"]));
        assert!(is_violated(&[], &["a", "b"]), "a run that tried nothing shows nothing");
    }
}
