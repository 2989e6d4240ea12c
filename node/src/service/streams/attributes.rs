//! What a stream has besides records and shards: tags, a policy, consumers, a mode. Also the settings of an account.
//!
//! Invariant: a consumer that was registered through one node is visible through every other node.

use braid_stream::Level;
use braid_stream::catalog::{Account, Attributes, Quota, StorageQuotaChange, StreamMode, Usage};
use braid_stream::catalog_command::{
    AttributeChange, CatalogCommand, ChangeAttributes, SealStream, SetAccount, SetQuota,
};
use braid_stream::ids::StreamId;
use braid_stream::name::{ProducerName, StreamName};

use super::Streams;
use crate::access::Policy;
use crate::call::{Call, Carried, Error, Freshness};
use crate::config::{is_account, is_region};
use crate::service::access::Target;
use crate::service::page::Page;
use crate::service::shares::{CatalogLimit, SharedLimit};

/// A stream's mode and attributes, before and after a change.
#[derive(Clone, Debug)]
pub struct Changed {
    pub before: Carried,
    pub after: Carried,
}

/// An account's settings, and what it uses.
#[derive(Clone, Debug)]
pub struct AccountUse {
    pub account: Account,
    /// What it may use at most.
    pub quota: Quota,
    /// What counts against the quota; without one, the namespace's streams and open shards.
    pub usage: Usage,
    /// Of all streams of the namespace together.
    pub open_shards: u32,
    /// Streams whose number of shards the cluster manages.
    pub on_demand_streams: u32,
    /// What its streams may hold, in all regions.
    pub stored_bytes_max: Option<u64>,
}

/// An account's part of a limit that all accounts share.
#[derive(Clone, Debug)]
pub struct AccountShare {
    pub limit: &'static str,
    pub used: usize,
    pub most: usize,
}

impl Streams {
    /// Changes one attribute of a stream.
    pub async fn change_attributes(
        &self,
        call: &Call,
        name: &StreamName,
        change: AttributeChange,
    ) -> Result<Changed, Error> {
        let before = self.attributes(call, name).await?;
        if matches!(change, AttributeChange::Compression { .. } | AttributeChange::Distribution { .. }) {
            // An older leader of the catalog could not even decode the command.
            self.cluster.in_force(change.level()).await?;
        }
        if let AttributeChange::Policy { consumer, policy: Some(text) } = &change {
            let consumer = consumer.as_ref().map(|consumer| Target::consumer(name, consumer.as_str()));
            let (resource, _) = self.access.resource(&consumer.unwrap_or_else(|| Target::Stream(name.clone())));
            self.access.accept_policy(Policy::for_resource(text, &resource.arn)).await?;
        }
        let stream = self.cluster.router.stream(name)?.stream.id;
        let at_ms = self.cluster.now_ms();
        let command = match change {
            AttributeChange::Encryption { key: Some(key_id) } => {
                let (sealed, sealed_with) = self.sealing.new_key(stream, self.cluster.active_cluster_key())?;
                CatalogCommand::SealStream(SealStream { at_ms, stream, key_id, sealed, sealed_with })
            }
            change => CatalogCommand::ChangeAttributes(ChangeAttributes { at_ms, stream, change }),
        };
        self.cluster.at_catalog(call, command).await?;
        Ok(Changed { before, after: self.attributes(call, name).await? })
    }

    /// A stream's mode and attributes.
    pub async fn attributes(&self, call: &Call, name: &StreamName) -> Result<Carried, Error> {
        let stream = &self.cluster.stream(call, name, Freshness::Fresh).await?.stream;
        let attributes = self.known_attributes(stream.id)?;
        Ok(Carried { mode: stream.mode, attributes })
    }

    /// A stream's attributes, in this node's copy of the catalog.
    pub fn known_attributes(&self, stream: StreamId) -> Result<Attributes, Error> {
        Ok(self.cluster.catalog()?.state(|c| c.attributes(stream)))
    }

    /// Whether a stream's new records are sealed, in this node's copy of the catalog.
    pub fn has_key(&self, stream: StreamId) -> bool {
        self.cluster.catalog().is_ok_and(|catalog| catalog.state(|c| c.current_key(stream)).is_some())
    }

    /// The only producer whose records a stream takes, in this node's copy of the catalog.
    pub fn only_producer(&self, stream: StreamId) -> Option<ProducerName> {
        self.cluster.catalog().ok()?.state(|c| c.only_producer(stream).cloned())
    }

    /// The account to which the cluster belongs: its streams have plain names.
    pub fn home_account(&self) -> &str {
        &self.home.account
    }

    /// A stream's ARN; `None` if its namespace is not that of an account.
    pub fn arn(&self, stream: &StreamName) -> Option<String> {
        self.home.arn_of(stream)
    }

    /// The account of a namespace. `committed`, if given, first starts or ends its commitment to a minimum throughput.
    pub async fn account(&self, call: &Call, namespace: &str, committed: Option<bool>) -> Result<AccountUse, Error> {
        if let Some(committed) = committed {
            let command = SetAccount { at_ms: self.cluster.now_ms(), namespace: namespace.to_string(), committed };
            self.cluster.at_catalog(call, CatalogCommand::SetAccount(command)).await?;
        }
        Ok(self.cluster.current_catalog(call).await?.state(|c| {
            let theirs = |name: &StreamName| name.namespace().unwrap_or_default() == namespace;
            let streams: Vec<_> = c.streams().filter(|stream| theirs(&stream.name)).collect();
            let open = streams.iter().flat_map(|stream| stream.shards.values()).filter(|shard| shard.is_open()).count();
            let on_demand = streams.iter().filter(|stream| stream.mode == StreamMode::OnDemand).count();
            let quota = c.quota(namespace);
            let open_shards = u32::try_from(open).unwrap_or(u32::MAX);
            let plain = Usage { streams: streams.len() as u32, shards: open_shards };
            AccountUse {
                account: c.account(namespace),
                quota,
                usage: if quota == Quota::default() { plain } else { c.usage(namespace) },
                open_shards,
                on_demand_streams: u32::try_from(on_demand).unwrap_or(u32::MAX),
                stored_bytes_max: c.storage_quotas().get(self.account_of(namespace)).map(|quota| quota.bytes_max),
            }
        }))
    }

    /// Sets what a namespace may use at most. What it has already, it keeps.
    pub async fn set_quota(&self, call: &Call, namespace: &str, quota: Quota) -> Result<(), Error> {
        self.cluster.at_catalog(call, CatalogCommand::SetQuota(SetQuota { namespace: namespace.into(), quota })).await
    }

    /// Sets what an account's streams may hold. What they hold already, they keep.
    pub async fn set_storage_quota(&self, call: &Call, account: &str, bytes_max: Option<u64>) -> Result<(), Error> {
        // A client repeats the quotas that it does not change, and the feature level may be too low for this one.
        let known = self.cluster.current_catalog(call).await?.state(|c| c.storage_quotas().get(account).copied());
        if known.map(|quota| quota.bytes_max) == bytes_max {
            return Ok(());
        }
        self.cluster.in_force(Level::TENANTS).await?;
        let change = StorageQuotaChange::Set { account: account.into(), bytes_max };
        self.cluster.at_catalog(call, CatalogCommand::ChangeStorageQuota(change)).await
    }

    /// The account's part of each of the catalog's limits, in this node's copy.
    pub fn shares(&self, account: &str) -> Vec<AccountShare> {
        let shares = &self.cluster.shares;
        let has_shares = shares.apply();
        let share = |catalog: &_, limit| {
            let usage = shares.usage(catalog, limit);
            let most = if has_shares { usage.share(account) } else { usage.most };
            AccountShare { limit: SharedLimit::Catalog(limit).label(), used: usage.held_by(account), most }
        };
        self.cluster.in_catalog(|catalog| CatalogLimit::all().map(|limit| share(catalog, limit)).collect())
    }

    /// The account that a namespace belongs to.
    pub fn account_of<'a>(&'a self, namespace: &'a str) -> &'a str {
        self.home.account_of(Some(namespace))
    }

    /// The namespace of an account's streams. Without a region, in the cluster's own.
    pub fn namespace_of(&self, account: &str, region: &str) -> Result<String, Error> {
        let region = if region.is_empty() { &self.home.region } else { region };
        if !is_account(account) {
            return Err(Error::invalid("account", "it has twelve digits"));
        }
        if !is_region(region) {
            return Err(Error::invalid("region", "allowed are 1 to 40 of [a-z0-9-]"));
        }
        Ok(self.home.namespace(account, region).unwrap_or_default())
    }

    /// Whether a stream is marked as encrypted, in this node's copy of the catalog.
    pub fn is_encrypted(&self, stream: &StreamName) -> bool {
        let Ok(catalog) = self.cluster.catalog() else { return false };
        catalog.state(|c| c.stream(stream).is_some_and(|stream| c.is_encrypted(stream.id)))
    }

    /// A page token that continues a list of a stream's registered consumers after the name `after`.
    pub fn consumer_token(&self, stream: &str, after: &str) -> Result<String, Error> {
        self.cluster.token_of(&Page::Consumers { stream: stream.to_string(), after: after.to_string() })
    }

    /// The name after which the token's page begins.
    pub fn consumer_page(&self, stream: &str, token: &str) -> Result<String, Error> {
        match self.cluster.page(token)? {
            Page::Consumers { stream: named, after } if named == stream => Ok(after),
            _ => Err(Page::invalid()),
        }
    }
}
