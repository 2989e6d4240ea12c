//! Users and their access keys, and how much an account may use.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use braid_proto::v1;
use braid_proto::v1::change_access_request::{Change, CreateKey, DeleteKey, DeleteUser, PutUser};

use super::all_pages;
use crate::access_key::AccessKey;
use crate::caller::{Reason, Repeat};
use crate::client::Client;
use crate::error::Error;
use crate::options::within;
use crate::wire;

/// A user of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct User {
    /// The account, twelve digits.
    pub account: String,
    /// The name, unique within the account.
    pub name: String,
    /// When the user was created.
    pub created: SystemTime,
    /// What the user may do: a policy as in IAM. `None`: everything in the account.
    pub policy: Option<String>,
    /// The user's access keys.
    pub keys: Vec<UserKey>,
}

/// An access key without its secret.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct UserKey {
    /// Its id.
    pub id: String,
    /// When it was created.
    pub created: SystemTime,
    /// When it expires, if ever.
    pub until: Option<SystemTime>,
}

/// A user whose deliveries may write to any bucket, or any directory, only because no policy says otherwise.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct UnscopedUser {
    /// The account, twelve digits.
    pub account: String,
    /// The user's name.
    pub name: String,
    /// The action that the policy omits: `s3:PutObject` or `file:PutObject`.
    pub action: String,
}

/// What an account may use at most. `None`: as much as the cluster allows.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Quota {
    /// Streams, in any status.
    pub streams: Option<u32>,
    /// Open shards of all its streams together.
    pub shards: Option<u32>,
    /// Bytes in all its streams and the device store. Beyond them, its writes are refused.
    pub stored_bytes: Option<u64>,
}

/// What an account uses.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct AccountUsage {
    /// What it may use at most.
    pub quota: Quota,
    /// Number of its streams, in any status.
    pub streams: u32,
    /// Number of open shards in all its streams. Under a quota, a shard with raised limits counts as several.
    pub open_shards: u32,
    /// About how many bytes its streams hold. `None` after a change, if a shard's leader has not responded, or if the node has an
    /// older version.
    pub stored_bytes: Option<u64>,
}

/// An account's parts of the catalog's limits, which all accounts share.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct AccountShares {
    /// The account, twelve digits. Empty if the node has an older version.
    pub account: String,
    /// One for each limit.
    pub shares: Vec<AccountShare>,
}

/// An account's part of one limit.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct AccountShare {
    /// The limit, such as `users`.
    pub limit: String,
    /// What the account holds.
    pub used: u64,
    /// What it can hold, as long as the other accounts hold what they do now.
    pub most: u64,
}

/// Whether a user may do something.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessExplained {
    /// Whether the user may.
    pub allowed: bool,
    /// The statement that decides it, or what is missing. Empty if it is allowed and the node has an older version.
    pub reason: String,
}

impl Client {
    /// Returns what an account (twelve digits, or empty for the caller's) uses: in all regions if it has a quota, else in the
    /// cluster's.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// `InvalidArgument`: this is no account.
    pub async fn account_usage(&self, account: &str) -> Result<AccountUsage, Error> {
        let request = v1::UpdateAccountRequest { account: account.into(), measure_storage: true, ..Default::default() };
        self.update_account(Repeat::Read, request).await.map(to_usage)
    }

    /// Returns an account's shares; for an empty one, the caller's.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// `InvalidArgument`: this is no account.
    pub async fn account_shares(&self, account: &str) -> Result<AccountShares, Error> {
        let request = v1::UpdateAccountRequest { account: account.into(), ..Default::default() };
        let v1::UpdateAccountResponse { account, shares, .. } = self.update_account(Repeat::Read, request).await?;
        let share = |v1::AccountShare { limit, used, most }| AccountShare { limit, used, most };
        Ok(AccountShares { account, shares: shares.into_iter().map(share).collect() })
    }

    /// Sets what an account may use at most. What it has already, it keeps.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// `InvalidArgument`: this is no account, or `stored_bytes` is 0. Refused: an upgrade of the cluster is not finalized.
    pub async fn set_quota(&self, account: &str, quota: Quota) -> Result<AccountUsage, Error> {
        if let Some(bytes) = quota.stored_bytes {
            within("stored_bytes", bytes, 1..=u64::MAX)?;
            // An older node would ignore the field, and set the other two.
            if self.account_shares(account).await?.account.is_empty() {
                let why = "a quota on stored bytes needs feature level 18: upgrade all nodes first";
                return Err(Error::refused(Reason::Unsupported, why.to_owned()));
            }
        }
        let request = v1::UpdateAccountRequest {
            account: account.into(),
            quota: Some(v1::Quota { streams: quota.streams, shards: quota.shards }),
            stored_bytes_max: Some(quota.stored_bytes.unwrap_or(0)),
            ..Default::default()
        };
        self.update_account(Repeat::Idempotent, request).await.map(to_usage)
    }

    async fn update_account(
        &self,
        repeat: Repeat,
        request: v1::UpdateAccountRequest,
    ) -> Result<v1::UpdateAccountResponse, Error> {
        self.caller.call(repeat, request, |mut node, request| async move { node.update_account(request).await }).await
    }

    /// Creates a user, or replaces the user's policy. Without a policy, the user may do everything in the account.
    ///
    /// Here and below, a name is about the caller's account. Operators name a user of another one as `ACCOUNT/NAME`.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// `InvalidArgument`: the name or the policy is malformed. Refused: the nodes ask nobody for an access key, or their
    /// credentials file has this user.
    pub async fn put_user(&self, name: &str, policy: Option<&str>) -> Result<(), Error> {
        let (account, name) = account_and_name(name);
        let user = PutUser { account, name, policy: policy.map(str::to_owned) };
        self.change_access(Repeat::Idempotent, Change::PutUser(user)).await.map(drop)
    }

    /// Deletes a user and all of the user's access keys.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// `NotFound`: there is no such user. Refused: the nodes' credentials file has this user.
    pub async fn delete_user(&self, name: &str) -> Result<(), Error> {
        let (account, name) = account_and_name(name);
        let user = DeleteUser { account, name };
        self.change_access(Repeat::Idempotent, Change::DeleteUser(user)).await.map(drop)
    }

    /// Creates an access key for a user, for ever or for the time `valid`. The cluster does not store its secret, so nobody
    /// can ask for it again.
    ///
    /// Not cancel-safe: if it is dropped, the user may have a key that nobody knows.
    ///
    /// # Errors
    /// `NotFound`: there is no such user. Refused: the user has ten keys, or the nodes have no cluster key.
    pub async fn create_key(&self, user: &str, valid: Option<Duration>) -> Result<AccessKey, Error> {
        // Less than a millisecond would mean "for ever".
        let valid_ms = valid.map_or(0, |valid| wire::ms(valid).max(1));
        let (account, user) = account_and_name(user);
        let key = CreateKey { account, user, valid_ms };
        let made = self.change_access(Repeat::Harmful, Change::CreateKey(key)).await?;
        AccessKey::new(made.key_id, made.secret)
    }

    /// Deletes an access key. The nodes refuse it within a second, and a node that is cut off from the others within five
    /// minutes. Keys that were made from it with [`AccessKey::limited`] are refused, too.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// `NotFound`: there is no such key.
    pub async fn delete_key(&self, id: &str) -> Result<(), Error> {
        self.change_access(Repeat::Idempotent, Change::DeleteKey(DeleteKey { id: id.into() })).await.map(drop)
    }

    pub(super) async fn change_access(
        &self,
        repeat: Repeat,
        change: Change,
    ) -> Result<v1::ChangeAccessResponse, Error> {
        let request = v1::ChangeAccessRequest { change: Some(change) };
        self.caller.call(repeat, request, |mut node, request| async move { node.change_access(request).await }).await
    }

    /// Returns the users that the caller may see, in order of account and name. Those of the nodes' credentials files are not among them.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Unavailable.
    pub async fn users(&self) -> Result<Vec<User>, Error> {
        Ok(self.describe_access().await?.users.into_iter().map(wire::user).collect())
    }

    /// Returns the user whom [`put_user`](Client::put_user) with this name would change, if there is one.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Unavailable.
    pub async fn user(&self, name: &str) -> Result<Option<User>, Error> {
        let v1::DescribeAccessResponse { users, home_account, .. } = self.describe_access().await?;
        let (account, name) = account_and_name(name);
        let account = if account.is_empty() { home_account } else { account };
        let is_wanted = |user: &v1::User| user.name == name && (account.is_empty() || user.account == account);
        Ok(users.into_iter().find(is_wanted).map(wire::user))
    }

    /// Returns the users whose policies don't restrict their deliveries' files, also those of the credentials file.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Unavailable.
    pub async fn unscoped_users(&self) -> Result<Vec<UnscopedUser>, Error> {
        Ok(self.describe_access().await?.unscoped_users.into_iter().map(wire::unscoped_user).collect())
    }

    pub(super) async fn describe_access(&self) -> Result<v1::DescribeAccessResponse, Error> {
        let page =
            |page| {
                let request = v1::DescribeAccessRequest { page: Some(page) };
                self.caller
                    .call(Repeat::Read, request, |mut node, request| async move { node.describe_access(request).await })
            };
        let mut first = page(String::new()).await?;
        if !first.next_page.is_empty() {
            let second = first.next_page.clone();
            let rest = all_pages("DescribeAccess", |token| {
                let next = page(if token.is_empty() { second.clone() } else { token });
                async move { next.await.map(|response| (response.users, response.next_page)) }
            });
            first.users.extend(rest.await?);
        }
        Ok(first)
    }

    /// Says whether a user may perform `action`, such as `kinesis:PutRecord` or `braid:DrainNode`, on a stream or on the
    /// cluster, and why. `from`: where the user calls from, if a policy asks for that.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// `NotFound`: there is no such user. `InvalidArgument`: there is no such action.
    pub async fn explain_access(
        &self,
        user: &str,
        action: &str,
        stream: Option<&str>,
        from: Option<IpAddr>,
    ) -> Result<AccessExplained, Error> {
        let (account, user) = account_and_name(user);
        let request = v1::ExplainAccessRequest {
            account,
            user,
            action: action.into(),
            stream_name: stream.unwrap_or_default().into(),
            source_address: from.map_or(String::new(), |it| it.to_string()),
        };
        let call = self
            .caller
            .call(Repeat::Read, request, |mut node, request| async move { node.explain_access(request).await });
        call.await.map(|answer| AccessExplained { allowed: answer.allowed, reason: answer.reason })
    }
}

fn to_usage(response: v1::UpdateAccountResponse) -> AccountUsage {
    let v1::Quota { streams, shards } = response.quota.unwrap_or_default();
    AccountUsage {
        quota: Quota { streams, shards, stored_bytes: response.stored_bytes_max },
        streams: response.streams,
        open_shards: response.open_shards,
        stored_bytes: response.stored_bytes,
    }
}

/// Splits `ACCOUNT/NAME`. A plain name has an empty account.
pub(super) fn account_and_name(name: &str) -> (String, String) {
    let (account, name) = name.split_once('/').unwrap_or(("", name));
    (account.into(), name.into())
}
