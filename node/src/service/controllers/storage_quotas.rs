//! Quotas on stored bytes: the catalog's leader adds up what each such account has in streams and the device store, and marks
//! those that are full.
//!
//! Invariant: an account stays full until all its shards' leaders have reported that it is not. A missing report does not mean an
//! empty shard.
//!
//! Not here: refusing the writes of a full account (`write/`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_stream::catalog::{StorageQuota, StorageQuotaChange, StreamStatus};
use braid_stream::catalog_command::CatalogCommand;
use braid_stream::name::StreamName;
use braid_stream::slot::SlotSet;
use braid_stream::{GroupId, Level};
use futures_util::{StreamExt, stream};

use crate::call::{Call, Error};
use crate::service::cluster::Cluster;
use crate::service::stats::ShardStats;
use crate::service::tables::Tables;

/// How long a leader may take to report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// One account's silent Raft group must not hold up the others' marks for long.
const ACCOUNT_TIMEOUT: Duration = Duration::from_secs(30);

/// The accounts that are measured at once, and the streams of each.
const AT_ONCE: usize = 8;

/// Measures what accounts store.
pub struct StorageMeter {
    cluster: Arc<Cluster>,
    stats: Arc<ShardStats>,
    tables: Arc<Tables>,
}

/// About how much an account stores.
#[derive(Clone, Copy, Debug)]
pub struct StoredBytes {
    pub bytes: u64,
    /// Whether every leader has reported.
    pub is_complete: bool,
}

impl StorageMeter {
    pub fn new(cluster: Arc<Cluster>, stats: Arc<ShardStats>, tables: Arc<Tables>) -> StorageMeter {
        StorageMeter { cluster, stats, tables }
    }

    /// As the catalog's leader: marks the accounts that have reached their quotas, and those that have room again.
    pub async fn mark_full_accounts(&self) {
        let quotas = self.cluster.in_catalog(|catalog| catalog.storage_quotas().clone());
        stream::iter(quotas).for_each_concurrent(AT_ONCE, |(account, quota)| self.mark(account, quota)).await;
    }

    async fn mark(&self, account: String, quota: StorageQuota) {
        let StoredBytes { bytes, is_complete } = self.measure(&account, ACCOUNT_TIMEOUT).await;
        let is_full = bytes >= quota.bytes_max;
        if is_full == quota.is_full || !(is_full || is_complete) {
            return;
        }
        tracing::warn!(
            account,
            bytes,
            quota = quota.bytes_max,
            is_full,
            "an account has crossed its quota on stored bytes"
        );
        let change = StorageQuotaChange::Measured { account, bytes };
        if let Err(Error { message, .. }) = self.cluster.decide(CatalogCommand::ChangeStorageQuota(change)).await {
            tracing::debug!("the next round will mark the account: {message}");
        }
    }

    /// Asks the leaders of the account's shards and of the device store, for at most `timeout`.
    pub async fn measure(&self, account: &str, timeout: Duration) -> StoredBytes {
        let until = Instant::now() + timeout;
        let names: Vec<StreamName> = self.cluster.in_catalog(|catalog| {
            let own = catalog.streams().filter(|stream| self.cluster.shares.account_of(&stream.name) == account);
            let serving = own.filter(|stream| matches!(stream.status, StreamStatus::Active | StreamStatus::Updating));
            serving.map(|stream| stream.name.clone()).collect()
        });
        // Below this level, leaders don't know the question.
        let homes = self.cluster.in_catalog(|catalog| {
            if catalog.level() < Level::TENANTS { BTreeMap::new() } else { catalog.homes(&SlotSet::all()) }
        });
        let of_streams = stream::iter(names).map(|name| self.measure_stream(name, until)).buffered(AT_ONCE);
        let of_store =
            stream::iter(homes.into_keys()).map(|home| self.measure_store(home, account, until)).buffered(AT_ONCE);
        let mut reports = of_streams.chain(of_store);
        let mut total = StoredBytes { bytes: 0, is_complete: true };
        while let Some(report) = reports.next().await {
            total.bytes += report.bytes;
            total.is_complete &= report.is_complete;
        }
        total
    }

    async fn measure_store(&self, home: GroupId, account: &str, until: Instant) -> StoredBytes {
        let call = Call::of_node(until.min(Instant::now() + REPORT_TIMEOUT));
        let bytes = self.tables.store_bytes_in(&call, home, account).await;
        StoredBytes { is_complete: bytes.is_ok(), bytes: bytes.unwrap_or_default() }
    }

    async fn measure_stream(&self, name: StreamName, until: Instant) -> StoredBytes {
        let call = Call::of_node(until.min(Instant::now() + REPORT_TIMEOUT));
        match time::timeout_at(until, self.stats.contents(&call, &name, None)).await {
            Ok(Ok(contents)) => StoredBytes {
                bytes: contents.shards.iter().map(|shard| shard.bytes).sum(),
                is_complete: contents.missing.is_empty(),
            },
            _ => StoredBytes { bytes: 0, is_complete: false },
        }
    }
}
