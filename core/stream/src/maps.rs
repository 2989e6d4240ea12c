//! What `BTreeMap` lacks in the oldest supported Rust.

use std::collections::BTreeMap;
use std::mem;

/// Removes the entries whose keys match, and returns them.
pub fn extract<K: Ord, V>(map: &mut BTreeMap<K, V>, matches: impl Fn(&K) -> bool) -> BTreeMap<K, V> {
    let (extracted, rest) = mem::take(map).into_iter().partition(|(key, _)| matches(key));
    *map = rest;
    extracted
}
