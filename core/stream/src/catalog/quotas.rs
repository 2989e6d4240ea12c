//! How much of the cluster each account may use: a section of the catalog.
//!
//! Invariant: no command takes an account above its quota. If an operator lowers a quota below what the account has, it
//! keeps that, and gets nothing more.
//!
//! Shards stand for everything that costs something: each has its own limits of throughput, and these, with the retention,
//! bound the records that it stores.
//!
//! From level 7 on, a shard with raised limits counts as several, and the quota of the namespace `ACCOUNT.REGION` also covers
//! the account's other regions that have none of their own: a client chooses the region that it signs for.

use std::collections::BTreeMap;

use braid_probe::{Bug, planted};
use serde::{Deserialize, Serialize};

use super::{
    AttributeError, Catalog, CatalogError, CatalogReply, Change, Stream, StreamError, StreamStatus, Violation,
};
use crate::catalog_command::SetQuota;
use crate::ids::StreamId;
use crate::level::{Level, LevelError};
use crate::limits::{ACCOUNTS_MAX, LimitOverrides, Limits, NAMESPACE_CHARS_MAX};
use crate::name::StreamName;

/// What the streams of a namespace may be at most. `None`: no limit but the cluster's.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Quota {
    /// Streams, in any status.
    pub streams: Option<u32>,
    /// Open shards of all streams together.
    pub shards: Option<u32>,
}

/// What the streams of a namespace are.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    /// Streams, in any status.
    pub streams: u32,
    /// Shards that are open once the changes under way are done, each by its weight.
    pub shards: u32,
}

/// The quotas by namespace; the name of the default one is empty.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Quotas(pub(super) BTreeMap<String, Granted>);

#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Granted {
    pub(super) quota: Quota,
    /// What the namespace used at that moment.
    pub(super) had: Usage,
}

impl Catalog {
    /// The quota of a namespace.
    pub fn quota(&self, namespace: &str) -> Quota {
        self.quotas.0.get(namespace).map(|it| it.quota).unwrap_or_default()
    }

    /// What counts against the quota of a namespace.
    pub fn usage(&self, namespace: &str) -> Usage {
        let mut usage = Usage::default();
        for stream in self.streams().filter(|stream| self.covers(namespace, &stream.name)) {
            let shards = self.planned_shards(stream).saturating_mul(self.shard_weight(stream.limits));
            usage = Usage { streams: usage.streams + 1, shards: usage.shards.saturating_add(shards) };
        }
        usage
    }

    /// Whether a stream of this name counts against any quota.
    pub fn has_quota(&self, stream: &StreamName) -> bool {
        self.quotas.0.keys().any(|namespace| self.covers(namespace, stream))
    }

    /// Whether a stream counts against the quota of `namespace`.
    fn covers(&self, namespace: &str, stream: &StreamName) -> bool {
        let own = stream.namespace().unwrap_or_default();
        own == namespace || (self.spans_regions() && same_account(own, namespace) && !self.quotas.0.contains_key(own))
    }

    fn spans_regions(&self) -> bool {
        self.head.level >= Level::FENCING
    }

    /// The shards that are open once the changes under way are done.
    pub(super) fn planned_shards(&self, stream: &Stream) -> u32 {
        let open = stream.shards.values().filter(|shard| shard.is_open()).count();
        match (stream.status, self.scaling(stream.id), self.change(stream.id)) {
            (StreamStatus::Deleting, ..) => 0,
            (_, Some(scaling), _) => scaling.target,
            (_, None, Some(Change::Reshard(steps))) => {
                let children: usize = steps.iter().map(|step| step.children.len()).sum();
                (open + children).saturating_sub(steps.iter().map(|step| step.parents.len()).sum()) as u32
            }
            _ => open as u32,
        }
    }

    /// How many default shards it takes to have the throughput of one with these limits.
    pub(crate) fn shard_weight(&self, limits: LimitOverrides) -> u32 {
        if self.head.level < Level::FENCING {
            return 1;
        }
        let (limits, default) = (limits.resolve(), Limits::DEFAULT);
        let factors = [
            limits.write_bytes_per_s.div_ceil(default.write_bytes_per_s),
            limits.write_records_per_s.div_ceil(default.write_records_per_s),
            limits.read_bytes_per_s.div_ceil(default.read_bytes_per_s),
        ];
        u32::try_from(factors.into_iter().fold(1, u64::max)).unwrap_or(u32::MAX)
    }

    /// Lets the chosen namespaces keep what they have, after a change of what counts against their quotas.
    pub(super) fn recount_quotas(&mut self, is_chosen: impl Fn(&str) -> bool) {
        let chosen = self.quotas.0.iter().filter(|(namespace, _)| is_chosen(namespace));
        let recounted =
            chosen.map(|(namespace, granted)| (namespace.clone(), Granted { had: self.usage(namespace), ..*granted }));
        let recounted: Vec<_> = recounted.collect();
        self.quotas.0.extend(recounted);
    }

    pub(super) fn set_quota(&mut self, command: &SetQuota) -> Result<CatalogReply, CatalogError> {
        // Below this level, the catalog's checkpoint has no place for quotas.
        if self.head.level < Level::TABLES {
            return Err(LevelError::NotInForce { needs: Level::TABLES, in_force: self.head.level }.into());
        }
        let SetQuota { namespace, quota } = command;
        if namespace.len() > NAMESPACE_CHARS_MAX {
            return Err(AttributeError::TooLong { what: "namespace", most: NAMESPACE_CHARS_MAX }.into());
        }
        let had = self.usage(namespace);
        let quotas = &mut self.quotas.0;
        if *quota == Quota::default() {
            quotas.remove(namespace);
        } else if quotas.contains_key(namespace) || quotas.len() < ACCOUNTS_MAX {
            quotas.insert(namespace.clone(), Granted { quota: *quota, had });
        } else {
            return Err(AttributeError::TooMany { what: "accounts with quotas", most: ACCOUNTS_MAX }.into());
        }
        if self.spans_regions() {
            self.recount_quotas(|other| same_account(other, namespace));
        }
        Ok(CatalogReply::AccountSet)
    }

    pub(super) fn check_quotas(&self, found: &mut Vec<Violation>) {
        for (namespace, Granted { quota, had }) in &self.quotas.0 {
            let (has, within) =
                (self.usage(namespace), |most: Option<u32>, had: u32, has| most.is_none_or(|it| has <= it.max(had)));
            if !within(quota.streams, had.streams, has.streams) || !within(quota.shards, had.shards, has.shards) {
                found.push(Violation::OverQuota { namespace: namespace.clone() });
            }
        }
    }

    /// Fails if `more` shards of an existing stream would exceed a quota.
    pub(super) fn check_more_shards(&self, stream: &StreamName, more: u32) -> Result<(), StreamError> {
        let weight = self.stream(stream).map_or(1, |stream| self.shard_weight(stream.limits));
        self.check_quota(stream, 0, more.saturating_mul(weight))
    }

    /// Fails if a stream with these limits would exceed a quota.
    pub(super) fn check_new_limits(&self, stream: StreamId, limits: LimitOverrides) -> Result<(), StreamError> {
        let Some(stream) = self.stream_by_id(stream) else { return Ok(()) };
        let heavier = self.shard_weight(limits).saturating_sub(self.shard_weight(stream.limits));
        self.check_quota(&stream.name, 0, self.planned_shards(stream).saturating_mul(heavier))
    }

    /// Fails if `streams` more, and `shards` more by weight, would exceed a quota of the account that owns `stream`.
    pub(super) fn check_quota(&self, stream: &StreamName, streams: u32, shards: u32) -> Result<(), StreamError> {
        let within = |what, most: Option<u32>, has: u32, more: u32| match most {
            Some(most) if more > 0 && has.saturating_add(more) > most && !planted(Bug::QuotaIgnored) => {
                Err(StreamError::Quota { what, has, more, most })
            }
            _ => Ok(()),
        };
        for (namespace, Granted { quota, .. }) in
            self.quotas.0.iter().filter(|(namespace, _)| self.covers(namespace, stream))
        {
            let usage = self.usage(namespace);
            within("streams", quota.streams, usage.streams, streams)?;
            within("open shards", quota.shards, usage.shards, shards)?;
        }
        Ok(())
    }
}

/// Whether two namespaces are `ACCOUNT.REGION` with the same twelve digits.
fn same_account(one: &str, other: &str) -> bool {
    let is_account = |text: &str| text.len() == 12 && text.bytes().all(|byte| byte.is_ascii_digit());
    matches!((one.split_once('.'), other.split_once('.')), (Some((a, _)), Some((b, _))) if a == b && is_account(a))
}
