//! A cluster without faults or load elects no leaders, and once its jobs have finished, its logs stop growing.
//!
//! Runs at the end of a run, when every remaining node has served requests. Offering a leadership to a node that can't
//! take it costs a second of writes each time. Clients notice only calls that take longer.

use std::collections::BTreeMap;

use super::Violation;

pub const NAME: &str = "rest";
pub const PROMISE: &str = "once all is well, leaderships stay where they are, and no job proposes in every round";

/// The current term of each group.
pub type Terms = BTreeMap<u32, u64>;

/// Reports the groups whose term has changed.
pub fn restless(before: &Terms, now: &Terms) -> Vec<Violation> {
    let rose = now.iter().filter_map(|(group, term)| Some((group, before.get(group)?, term)));
    let rose = rose.filter(|(_, before, term)| before != term);
    rose.map(|(group, before, term)| {
        let what = format!("group {group} went from term {before} to {term} although nothing happens any more");
        Violation::new(NAME, what)
    })
    .collect()
}

/// The entries that each group has applied, without the catalog's renewals of its claim.
pub type Entries = BTreeMap<u32, u64>;

/// Reports the groups whose log has grown.
pub fn busy(before: &Entries, now: &Entries) -> Vec<Violation> {
    let grown = now.iter().filter(|(group, entries)| before.get(group) != Some(entries));
    grown
        .map(|(group, _)| Violation::new(NAME, format!("group {group} keeps applying entries without a client")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_log_that_has_grown_is_busy() {
        let before = Entries::from([(1, 4), (2, 7)]);
        assert!(busy(&before, &before).is_empty());
        assert_eq!(busy(&before, &Entries::from([(1, 4), (2, 8)])).len(), 1);
    }

    #[test]
    fn a_new_term_is_seen_and_a_new_group_is_none() {
        let before = Terms::from([(1, 4), (2, 7)]);
        assert!(restless(&before, &Terms::from([(1, 4), (2, 7), (3, 1)])).is_empty());
        assert_eq!(restless(&before, &Terms::from([(1, 4), (2, 8)])).len(), 1);
    }
}
