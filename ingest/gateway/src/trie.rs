//! Finds the subscribers or the rules of a topic, in a time that does not grow with the number of filters.

use std::collections::{BTreeSet, HashMap};

/// One level of the filters.
pub struct Trie<T> {
    subscribers: BTreeSet<T>,
    children: HashMap<Box<str>, Trie<T>>,
}

impl<T> Default for Trie<T> {
    fn default() -> Trie<T> {
        Trie { subscribers: BTreeSet::new(), children: HashMap::new() }
    }
}

impl<T: Ord> Trie<T> {
    pub fn insert(&mut self, filter: &str, subscriber: T) {
        let node = filter.split('/').fold(self, |node, level| node.children.entry(level.into()).or_default());
        node.subscribers.insert(subscriber);
    }

    pub fn remove(&mut self, filter: &str, subscriber: &T) {
        let (level, rest) = filter.split_once('/').map_or((filter, None), |(level, rest)| (level, Some(rest)));
        let Some(child) = self.children.get_mut(level) else { return };
        match rest {
            Some(rest) => child.remove(rest, subscriber),
            None => drop(child.subscribers.remove(subscriber)),
        }
        if child.subscribers.is_empty() && child.children.is_empty() {
            self.children.remove(level);
        }
    }

    pub fn find(&self, topic: &str) -> BTreeSet<&T> {
        let mut found = BTreeSet::new();
        self.collect(topic.split('/'), !topic.starts_with('$'), &mut found);
        found
    }

    fn collect<'a>(&'a self, mut levels: std::str::Split<'_, char>, with_wildcards: bool, found: &mut BTreeSet<&'a T>) {
        let wildcard = |level| self.children.get(level).filter(|_| with_wildcards);
        found.extend(wildcard("#").into_iter().flat_map(|rest| &rest.subscribers));
        let Some(level) = levels.next() else { return found.extend(&self.subscribers) };
        for child in [self.children.get(level), wildcard("+")].into_iter().flatten() {
            child.collect(levels.clone(), true, found);
        }
    }
}

#[cfg(test)]
mod tests {
    use braid_devices::topic::matches;
    use proptest::prelude::*;
    use proptest::sample::select;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn levels(choices: &'static [&'static str]) -> impl Strategy<Value = String> {
        prop::collection::vec(select(choices), 1..4).prop_map(|levels| levels.join("/"))
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn it_finds_what_matches_and_leaves_nothing_behind(
            filters in prop::collection::vec((levels(&["a", "", "$b", "+"]), select(&["", "/#"][..])), 0..20),
            topic in levels(&["a", "", "$b"]),
        ) {
            let filters = Vec::from_iter((0..).zip(filters.iter().map(|(head, tail)| format!("{head}{tail}")).chain(["#".into()])));
            let mut trie = Trie::<u64>::default();
            filters.iter().for_each(|(id, filter)| trie.insert(filter, *id));
            let expected = filters.iter().filter(|(_, filter)| matches(filter, &topic)).map(|(id, _)| id);
            prop_assert_eq!(trie.find(&topic), expected.collect());
            filters.iter().for_each(|(id, filter)| trie.remove(filter, id));
            prop_assert!(trie.children.is_empty());
        }
    }
}
