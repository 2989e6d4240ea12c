//! What a gateway remembers of logins: right passwords, to save hashes, and wrong ones, to limit guessing.
//!
//! Invariant: a throttled client learns nothing, so its right password is refused too. Two rules protect the real devices:
//!
//! 1. The same wrong password counts once, so a device with an old one does not lock out its neighbors.
//! 2. Where an account has logged in before, only guesses at that account from that address count.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv6Addr};

const WINDOW_S: u64 = 60;
/// In a window, for one account from one address.
const PAIR_GUESSES_MAX: u32 = 10;
/// In a window, for one account or from one address.
const GUESSES_MAX: u32 = 100;
/// Of remembered logins, and of guesses in a window. They take some tens of megabytes.
const ENTRIES_MAX: usize = 100_000;

/// It has a secret key, so the time of a comparison tells nothing.
type Digest = [u8; 16];

pub struct Attempt {
    /// Changes when the account gets a new password.
    account: Digest,
    /// Of the account and the password.
    guess: Digest,
    address: IpAddr,
}

#[derive(PartialEq, Debug)]
pub enum Verdict {
    Right,
    Wrong,
    Throttled,
}

#[derive(PartialEq, Eq, Hash)]
enum Scope {
    Pair(Digest, IpAddr),
    Account(Digest),
    Address(IpAddr),
}

impl Attempt {
    pub fn new(account: Digest, guess: Digest, address: IpAddr) -> Attempt {
        let address = match address {
            // One host may have a whole /64.
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address => address,
        };
        Attempt { account, guess, address }
    }

    fn scopes(&self) -> [Scope; 3] {
        [Scope::Pair(self.account, self.address), Scope::Account(self.account), Scope::Address(self.address)]
    }
}

#[derive(Default)]
pub struct Attempts {
    right: HashMap<Digest, Digest>,
    familiar: HashSet<(Digest, IpAddr)>,
    window_start_s: u64,
    wrong: HashSet<Digest>,
    counts: HashMap<Scope, u32>,
}

impl Attempts {
    /// `None`: the caller must compute the hash, and [record](Attempts::record) the result.
    pub fn recall(&mut self, attempt: &Attempt, now_s: u64) -> Option<Verdict> {
        if self.wrong.is_empty() || now_s.abs_diff(self.window_start_s) >= WINDOW_S {
            (self.window_start_s, self.wrong, self.counts) = (now_s, HashSet::new(), HashMap::new());
        }
        let [pair, account, address] = attempt.scopes().map(|scope| self.counts.get(&scope).copied().unwrap_or(0));
        let is_flooded = account.max(address) >= GUESSES_MAX || self.wrong.len() >= ENTRIES_MAX;
        if pair >= PAIR_GUESSES_MAX || is_flooded && !self.familiar.contains(&(attempt.account, attempt.address)) {
            return Some(Verdict::Throttled);
        }
        if self.wrong.contains(&attempt.guess) {
            return Some(Verdict::Wrong);
        }
        let is_right = *self.right.get(&attempt.account)? == attempt.guess;
        Some(self.record(attempt, is_right))
    }

    pub fn record(&mut self, attempt: &Attempt, is_right: bool) -> Verdict {
        if !is_right {
            if self.wrong.insert(attempt.guess) {
                attempt.scopes().into_iter().for_each(|scope| *self.counts.entry(scope).or_default() += 1);
            }
            return Verdict::Wrong;
        }
        if self.familiar.len() >= ENTRIES_MAX {
            self.familiar.clear();
            self.right.clear();
        }
        self.familiar.insert((attempt.account, attempt.address));
        self.right.insert(attempt.account, attempt.guess);
        Verdict::Right
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guesses_from_many_addresses_throttle_only_new_addresses_for_a_minute() {
        let attempt = |guess, host| Attempt::new([0; 16], [guess; 16], [10, 0, 0, host].into());
        let mut attempts = Attempts::default();
        assert_eq!(attempts.recall(&attempt(0, 0), 0), None);
        attempts.record(&attempt(0, 0), true);
        (1..=100).for_each(|n| assert_eq!(attempts.recall(&attempt(n, n), 0), Some(Verdict::Wrong)));
        assert_eq!(attempts.recall(&attempt(0, 200), 59), Some(Verdict::Throttled));
        assert_eq!(attempts.recall(&attempt(0, 0), 59), Some(Verdict::Right));
        assert_eq!(attempts.recall(&attempt(0, 200), 60), Some(Verdict::Right));
    }
}
