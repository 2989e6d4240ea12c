//! The keys with the most demand, by Space-Saving (Metwally, Agrawal, El Abbadi, "Efficient Computation of Frequent and Top-k
//! Elements in Data Streams", 2005): a new key replaces the one with the least demand, and inherits that demand.
//!
//! Invariant: a key's demand is never underestimated, and overestimated by at most its `error`.

use crate::hash::HashKey;
use crate::load::{KEY_BYTES, KEYS};
use crate::prefetch::prefetch;

#[derive(Clone, Default, Debug)]
pub(crate) struct HotKeys {
    keys: Vec<Key>,
    /// One for each of `keys`.
    demands: Vec<u64>,
    /// The low bits of each key's hash. Every record searches them, so they take only one cache line.
    tags: [u16; KEYS],
    /// Bit N is set if key N has the least demand; none is set if that has to be found out. Most records have the same demand, so
    /// one search finds many keys to replace.
    least: u32,
}

const _: () = assert!(KEYS <= u32::BITS as usize);

#[derive(Clone, Debug)]
pub(crate) struct Key {
    pub hash: HashKey,
    /// The first [`KEY_BYTES`] of its UTF-8, which may end within a character.
    pub text: Vec<u8>,
    /// At most this part of its demand may belong to other keys.
    pub error: u64,
}

impl HotKeys {
    /// The keys with their demands, in no order.
    pub fn iter(&self) -> impl Iterator<Item = (&Key, u64)> {
        self.keys.iter().zip(self.demands.iter().copied())
    }

    /// Prefetches the entry that a new key will probably replace or follow.
    pub fn prefetch(&self) {
        let nth = (self.least.trailing_zeros() as usize).min(self.keys.len().saturating_sub(1));
        if let Some(key) = self.keys.get(nth) {
            prefetch(key);
            prefetch(&self.demands[nth]);
        }
    }

    /// Counts a record, whose demand is at least 1.
    pub fn add(&mut self, hash: HashKey, text: &[u8], demand: u64) {
        let nth = self.position(hash).unwrap_or_else(|| self.insert(hash, &text[..text.len().min(KEY_BYTES)]));
        self.demands[nth] += demand;
        self.least &= !(1 << nth);
    }

    /// Halves all demands `times` times, and forgets the keys that have none left.
    pub fn halve(&mut self, times: u32) {
        let halved = self.keys.drain(..).zip(self.demands.drain(..)).filter_map(|(key, demand)| {
            let demand = demand >> times;
            // Round errors up, because they are upper bounds.
            let error = key.error.div_ceil(1 << times).min(demand);
            (demand > 0).then_some((Key { error, ..key }, demand))
        });
        (self.keys, self.demands) = halved.unzip();
        self.tags.iter_mut().zip(&self.keys).for_each(|(tag, key)| *tag = key.hash.0 as u16);
        self.least = 0;
    }

    fn position(&self, hash: HashKey) -> Option<usize> {
        let wanted = hash.0 as u16;
        // Without an early exit, this compiles to a few vector instructions.
        if !self.tags.iter().fold(false, |found, tag| found | (*tag == wanted)) {
            return None;
        }
        self.tags.iter().zip(&self.keys).position(|(tag, key)| *tag == wanted && key.hash == hash)
    }

    fn insert(&mut self, hash: HashKey, text: &[u8]) -> usize {
        let nth = if self.keys.len() < KEYS {
            self.keys.push(Key { hash, text: Vec::new(), error: 0 });
            self.demands.push(0);
            self.keys.len() - 1
        } else {
            self.first_with_least()
        };
        let key = &mut self.keys[nth];
        text.clone_into(&mut key.text);
        (key.hash, key.error, self.tags[nth]) = (hash, self.demands[nth], hash.0 as u16);
        nth
    }

    fn first_with_least(&mut self) -> usize {
        if self.least == 0 {
            let least = self.demands.iter().copied().fold(u64::MAX, u64::min);
            self.least = self.demands.iter().rfold(0, |bits, demand| bits << 1 | u32::from(*demand == least));
        }
        self.least.trailing_zeros() as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hash, demand and error of each key, by the paper's algorithm.
    fn add_plainly(keys: &mut Vec<(HashKey, u64, u64)>, hash: HashKey, demand: u64) {
        if let Some(known) = keys.iter_mut().find(|key| key.0 == hash) {
            known.1 += demand;
        } else if keys.len() < KEYS {
            keys.push((hash, demand, 0));
        } else {
            let least = keys.iter_mut().min_by_key(|key| key.1).unwrap();
            *least = (hash, least.1 + demand, least.1);
        }
    }

    #[test]
    fn it_equals_plain_space_saving_also_with_equal_tags_and_after_halving() {
        let (mut keys, mut expected) = (HotKeys::default(), Vec::new());
        let state = |keys: &HotKeys| Vec::from_iter(keys.iter().map(|(key, demand)| (key.hash, demand, key.error)));
        for step in 0..5_000 {
            let random = HashKey::of_partition_key(&step.to_string()).0;
            let (hash, demand) = (HashKey((random % 61) << 11), 1 + (random % 3) as u64);
            keys.add(hash, b"key", demand);
            add_plainly(&mut expected, hash, demand);
            assert_eq!(state(&keys), expected, "step {step}");
            if step % 100 == 0 {
                keys.halve(1 + step % 3);
                expected = state(&keys);
            }
        }
    }
}
