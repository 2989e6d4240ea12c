//! Counts the subscriptions that this node serves, by the account of their streams.
//!
//! A forwarded subscription does not say who has made it, so the stream's owner pays for all of them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use braid_env::time::Instant;

use crate::call::{Error, Reason};
use crate::service::shares::{SharedLimit, SharedUsage};

/// When to try again. Subscriptions end after five minutes, so some end every second.
const RETRY: Duration = Duration::from_secs(1);

/// An account may renew a subscription within this time, also above its share. Otherwise it would not keep what it has for more than
/// five minutes.
const RENEWAL: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct Permits(Arc<Mutex<Counts>>);

struct Counts {
    usage: SharedUsage,
    /// When each account's subscriptions have ended that it has not renewed, oldest first.
    ended: BTreeMap<String, Vec<Instant>>,
}

/// Counts as subscriptions until it is dropped.
pub(super) struct Permit {
    permits: Permits,
    account: String,
    count: usize,
}

impl Permits {
    pub fn new(most: usize) -> Permits {
        let usage = SharedUsage::new(SharedLimit::Subscriptions, most, [].into_iter());
        Permits(Arc::new(Mutex::new(Counts { usage, ended: BTreeMap::new() })))
    }

    /// `within_share`: whether the cluster has several accounts.
    pub fn take(&self, account: &str, count: usize, within_share: bool) -> Result<Permit, Error> {
        let Counts { usage, ended } = &mut *self.counts();
        if usage.total() + count > usage.most {
            return Err(Error::new(Reason::LimitExceeded, "this node has as many subscriptions as it may").retry(RETRY));
        }
        ended.retain(|_, times| {
            times.retain(|at| at.elapsed() < RENEWAL);
            !times.is_empty()
        });
        match ended.get_mut(account) {
            Some(times) if times.len() >= count => drop(times.drain(..count)),
            _ if within_share => usage.check_share(account).map_err(|error| error.retry(RETRY))?,
            _ => {}
        }
        *usage.by_account.entry(account.to_owned()).or_default() += count;
        Ok(Permit { permits: self.clone(), account: account.to_owned(), count })
    }

    pub fn usage(&self) -> SharedUsage {
        self.counts().usage.clone()
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().expect("no panic while locked")
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let Counts { usage, ended } = &mut *self.permits.counts();
        let held = usage.by_account.remove(&self.account).unwrap_or_default();
        if held > self.count {
            usage.by_account.insert(self.account.clone(), held - self.count);
        }
        ended.entry(self.account.clone()).or_default().extend(vec![Instant::now(); self.count]);
    }
}

#[cfg(test)]
mod tests {
    use braid_env::time;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_account_above_its_share_renews_what_it_has_and_gets_no_more() {
        let permits = Permits::new(10);
        let take = |account| permits.take(account, 1, true).ok();
        let mut held = Vec::from_iter((0..8).map(|_| permits.take("a", 1, false).ok()));
        assert!(take("a").is_none());
        held.pop();
        held.push(take("a"));
        assert!(held.iter().all(Option::is_some) && take("a").is_none());
        held.pop();
        time::sleep(RENEWAL).await;
        assert!(take("a").is_none() && take("b").is_some());
    }
}
