//! Each account's share of the limits that all accounts have in common.
//!
//! Invariant: in a cluster with several accounts, an account gets no more of a limit once it holds as much as is free. This is the
//! dynamic threshold of Choudhury and Hahne (1998): one account can take half, a second half of the rest, and so on. It needs no
//! list of the accounts, and takes nothing from an account that is above its share.
//!
//! The leader checks a share before it proposes, so shares are no part of any format. The limits themselves are replicated.

mod catalog;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use braid_stream::GroupId;
use braid_stream::catalog::DocumentKind;
use braid_stream::name::StreamName;
use tokio::sync::OwnedMutexGuard;

use crate::access::{Home, Keys, Principal};
use crate::call::{Error, Reason};
use crate::config::NodeConfig;

/// A limit that all accounts share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharedLimit {
    Catalog(CatalogLimit),
    /// In one Raft group, like the next four.
    ConsumerGroups,
    CommitMetadata,
    Tables,
    TableBytes,
    /// Its shares are by stream, and replicated.
    Producers,
    /// On one node.
    Subscriptions,
}

/// A limit of the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatalogLimit {
    Streams,
    Resources,
    Users,
    Roles,
    AccountSettings,
    Documents(DocumentKind),
    DocumentBytes(DocumentKind),
}

impl SharedLimit {
    /// Its label in metrics and JSON.
    pub fn label(self) -> &'static str {
        self.names().0
    }

    /// What it counts, for people.
    pub fn unit(self) -> &'static str {
        self.names().1
    }

    fn names(self) -> (&'static str, &'static str) {
        use CatalogLimit::{AccountSettings, DocumentBytes, Documents, Resources, Roles, Streams, Users};
        use DocumentKind::{Dashboard, Reference, Schema};
        match self {
            SharedLimit::Catalog(Streams) => ("streams", "streams"),
            SharedLimit::Catalog(Resources) => ("resources", "deliveries, triggers and queries"),
            SharedLimit::Catalog(Users) => ("users", "users"),
            SharedLimit::Catalog(Roles) => ("roles", "roles"),
            SharedLimit::Catalog(AccountSettings) => ("account_settings", "regions with account settings"),
            SharedLimit::Catalog(Documents(Schema)) => ("schemas", "schemas"),
            SharedLimit::Catalog(Documents(Reference)) => ("references", "reference tables"),
            SharedLimit::Catalog(Documents(Dashboard)) => ("dashboards", "dashboards"),
            SharedLimit::Catalog(DocumentBytes(Schema)) => ("schema_bytes", "bytes of schemas"),
            SharedLimit::Catalog(DocumentBytes(Reference)) => ("reference_bytes", "bytes of reference tables"),
            SharedLimit::Catalog(DocumentBytes(Dashboard)) => ("dashboard_bytes", "bytes of dashboards"),
            SharedLimit::ConsumerGroups => ("consumer_groups", "consumer groups"),
            SharedLimit::CommitMetadata => ("commit_metadata", "bytes of commit metadata"),
            SharedLimit::Tables => ("tables", "tables"),
            SharedLimit::TableBytes => ("table_bytes", "bytes of tables"),
            SharedLimit::Producers => ("producers", "entries of idempotent producers"),
            SharedLimit::Subscriptions => ("subscriptions", "subscriptions"),
        }
    }
}

/// What each account holds of a limit.
#[derive(Clone, Debug)]
pub struct SharedUsage {
    pub limit: SharedLimit,
    pub most: usize,
    pub by_account: BTreeMap<String, usize>,
}

impl SharedUsage {
    /// Adds up `amounts`, each with its account.
    pub fn new<'a>(limit: SharedLimit, most: usize, amounts: impl Iterator<Item = (&'a str, usize)>) -> SharedUsage {
        let mut sums: BTreeMap<&str, usize> = BTreeMap::new();
        for (account, amount) in amounts {
            *sums.entry(account).or_default() += amount;
        }
        let by_account = sums.into_iter().map(|(account, sum)| (account.to_owned(), sum)).collect();
        SharedUsage { limit, most, by_account }
    }

    pub fn total(&self) -> usize {
        self.by_account.values().sum()
    }

    pub fn held_by(&self, account: &str) -> usize {
        self.by_account.get(account).copied().unwrap_or_default()
    }

    /// What the account can hold in a cluster with several: half of what the others leave.
    pub fn share(&self, account: &str) -> usize {
        self.most.saturating_sub(self.total() - self.held_by(account)).div_ceil(2)
    }

    /// Fails if the account holds its share.
    pub fn check_share(&self, account: &str) -> Result<(), Error> {
        let held = self.held_by(account);
        let share = self.share(account);
        if held < share {
            return Ok(());
        }
        let why = format!(
            "account {account} has {held} {}, and its share is {share}: half of what the other accounts leave of {}",
            self.limit.unit(),
            self.most
        );
        Err(Error::new(Reason::LimitExceeded, why))
    }
}

/// Knows whether shares apply, and whose a stream is.
pub struct Shares {
    home: Home,
    keys: Option<Keys>,
    turns: Mutex<BTreeMap<(GroupId, String), TurnLock>>,
}

type TurnLock = Arc<tokio::sync::Mutex<()>>;

/// While it is held, no other call on this node adds to the account's shares in a Raft group.
pub type Turn = OwnedMutexGuard<()>;

impl Shares {
    pub fn new(config: &NodeConfig, keys: Option<Keys>) -> Shares {
        Shares { home: Home::of(config), keys, turns: Mutex::default() }
    }

    /// Whether the cluster has several accounts. Without access keys, nothing keeps accounts apart anyway.
    pub fn apply(&self) -> bool {
        self.keys.as_ref().is_some_and(Keys::has_several_accounts)
    }

    /// The caller's account, unless that is the cluster's.
    pub fn tenant<'a>(&self, caller: &'a Principal) -> Option<&'a str> {
        caller.user().map(|user| user.account.as_str()).filter(|account| *account != self.home.account)
    }

    /// The account that a stream, a resource or a document belongs to.
    pub fn account_of<'a>(&'a self, name: &'a StreamName) -> &'a str {
        self.home.account_of(name.namespace())
    }

    /// Waits for the account's earlier calls. Otherwise many at once would all find room.
    pub async fn turn(&self, group: GroupId, account: &str) -> Turn {
        let lock = {
            let mut turns = self.turns.lock().expect("no panic while locked");
            turns.retain(|_, lock| Arc::strong_count(lock) > 1);
            turns.entry((group, account.to_owned())).or_default().clone()
        };
        lock.lock_owned().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_account_that_fills_its_share_leaves_as_much_for_the_next() {
        let mut usage = SharedUsage::new(SharedLimit::ConsumerGroups, 1_000, [].into_iter());
        for account in ["a", "b", "c", "d"] {
            while usage.check_share(account).is_ok() {
                *usage.by_account.entry(account.into()).or_default() += 1;
            }
        }
        assert_eq!(Vec::from_iter(usage.by_account.values().copied()), [500, 250, 125, 63]);
        assert_eq!((usage.share("a"), usage.share("e")), (281, 31));
        let refused = usage.check_share("a").unwrap_err();
        assert_eq!(refused.reason, Reason::LimitExceeded);
        assert!(refused.message.starts_with("account a has 500 consumer groups, and its share is 281"));
    }
}
