//! The idempotency tokens of recent transactions (DynamoDB's `ClientRequestToken`).
//!
//! Invariant: `by_age` and `writes` hold the same tokens, at most [`TABLE_TOKENS_MAX`]. Only committed transactions are here:
//! a refused one changed nothing, so its retry may run.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::{TableError, Write};
use crate::limits::{TABLE_TOKEN_VALID_MS, TABLE_TOKENS_MAX};
use crate::versioned;

/// Half of a SHA-256 hash.
type Digest = [u8; 16];

/// A section of the group's state.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tokens {
    /// Each token with the time of its commit.
    by_age: BTreeSet<(u64, Digest)>,
    /// What each token's transaction wrote.
    writes: BTreeMap<Digest, Digest>,
}

/// Identifies a transaction.
pub(crate) struct Receipt {
    pub token: Digest,
    pub writes: Digest,
}

impl Receipt {
    pub(crate) fn new(token: &str, writes: &[Write]) -> Receipt {
        let digest = |bytes: &[u8]| Digest::try_from(&Sha256::digest(bytes)[..16]).expect("16 bytes");
        Receipt { token: digest(token.as_bytes()), writes: digest(&versioned::encode(&[], &writes)) }
    }

    /// Without hashing, which is slow in a debug build.
    #[cfg(test)]
    pub(super) fn numbered(number: usize) -> Receipt {
        Receipt { token: (number as u128).to_be_bytes(), writes: [0; 16] }
    }
}

impl Tokens {
    /// Whether this transaction was committed before. Fails if its token was used for other writes.
    pub(super) fn contains(&self, receipt: &Receipt) -> Result<bool, TableError> {
        match self.writes.get(&receipt.token) {
            Some(writes) if *writes != receipt.writes => Err(TableError::TokenReused),
            known => Ok(known.is_some()),
        }
    }

    /// Remembers a committed transaction. SDKs put a token on every transaction, so refusing at the limit would cap their
    /// rate. Dropping the oldest token still covers an SDK's retries, which take seconds.
    pub(super) fn insert(&mut self, receipt: Receipt, now_ms: u64) {
        if self.by_age.len() >= TABLE_TOKENS_MAX {
            self.drop_oldest();
        }
        self.by_age.insert((now_ms, receipt.token));
        self.writes.insert(receipt.token, receipt.writes);
    }

    /// Adds another group's tokens. Of two transactions with one token, the later one stays.
    pub(super) fn absorb(&mut self, other: Tokens) {
        if other.by_age.is_empty() {
            return;
        }
        let both = [std::mem::take(self), other];
        let all = both
            .iter()
            .flat_map(|part| part.by_age.iter().filter_map(|entry| Some((*entry, *part.writes.get(&entry.1)?))));
        for ((at_ms, token), writes) in BTreeSet::from_iter(all).into_iter().rev() {
            if self.by_age.len() < TABLE_TOKENS_MAX && !self.writes.contains_key(&token) {
                self.insert(Receipt { token, writes }, at_ms);
            }
        }
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        while self.by_age.first().is_some_and(|(at_ms, _)| now_ms.saturating_sub(*at_ms) > TABLE_TOKEN_VALID_MS) {
            self.drop_oldest();
        }
    }

    pub(super) fn is_consistent(&self) -> bool {
        self.by_age.len() == self.writes.len() && self.by_age.iter().all(|(_, token)| self.writes.contains_key(token))
    }

    fn drop_oldest(&mut self) {
        if let Some((_, token)) = self.by_age.pop_first() {
            self.writes.remove(&token);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_token_is_dropped_at_the_limit() {
        let receipt = Receipt::numbered;
        let mut tokens = Tokens::default();
        for index in 0..=TABLE_TOKENS_MAX {
            tokens.insert(receipt(index), index as u64);
        }
        assert_eq!([0, 1, TABLE_TOKENS_MAX].map(|index| tokens.contains(&receipt(index))), [false, true, true].map(Ok));
        assert!(tokens.is_consistent());
    }
}
