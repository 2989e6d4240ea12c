//! Measures the limits that all accounts share. The budgets of lease tables have a report of their own.

use std::collections::{BTreeMap, BTreeSet};

use braid_stream::catalog::StorageQuota;
use braid_stream::limits::{PRODUCERS_MAX, Size};
use braid_stream::{Catalog, Group, GroupId, StreamId};

use super::Prober;
use crate::call::Check;
use crate::replication::{CatalogHandle, Groups};
use crate::service::checks::Symptom;
use crate::service::shares::{CatalogLimit, SharedLimit, SharedUsage};

/// A limit or a share that is used above this part fails the check.
const USED_MAX: f64 = 0.8;

struct Measurement {
    /// `None`: the limit is the node's.
    group: Option<GroupId>,
    usage: SharedUsage,
    /// Whether each account is held to its share.
    has_shares: bool,
    /// The streams that it would refuse.
    streams: BTreeSet<StreamId>,
}

impl Prober {
    /// Sets the metrics of this node, and of the groups that it leads. Returns a symptom for each limit that is nearly used up.
    pub(super) fn limit_symptoms(&self, catalog: &CatalogHandle, groups: &Groups) -> Vec<Symptom> {
        let shares = &self.cluster.shares;
        let has_shares = shares.apply();
        let measurement = |group, usage| Measurement { group, usage, has_shares, streams: BTreeSet::new() };
        let mut measured = vec![measurement(None, self.reads.subscription_usage())];
        if catalog.is_leader() {
            let usages = CatalogLimit::all().map(|limit| catalog.state(|state| shares.usage(state, limit)));
            measured.extend(usages.map(|usage| measurement(Some(GroupId::CATALOG), usage)));
        }
        for group in groups.leaderships().into_iter().filter_map(|(id, _)| groups.get(id)) {
            measured.extend(self.consumer_groups.usage(&group).map(|usage| measurement(Some(group.id()), usage)));
            measured.push(group.state(|state| producers(group.id(), state)));
        }

        let of_groups = [SharedLimit::ConsumerGroups, SharedLimit::CommitMetadata, SharedLimit::Producers];
        let limits = CatalogLimit::all().map(SharedLimit::Catalog).chain(of_groups);
        let mut fullest = BTreeMap::from_iter(limits.map(|limit| (limit.label(), 0.0)));
        let mut symptoms = Vec::new();
        for measurement in measured {
            let label = measurement.usage.limit.label();
            let (part, cause) = measurement.fullness();
            let known = fullest.entry(label).or_default();
            *known = part.max(*known);
            if part > USED_MAX {
                let Measurement { group, streams, .. } = measurement;
                symptoms.push(Symptom { group, identity: label.into(), streams, ..Symptom::new(Check::Limits, cause) });
            }
        }
        let full_accounts = if catalog.is_leader() { catalog.state(full_accounts) } else { Vec::new() };
        fullest.insert("stored_bytes", if full_accounts.is_empty() { 0.0 } else { 1.0 });
        symptoms.extend(full_accounts);
        fullest.into_iter().for_each(|(label, part)| self.cluster.metrics.show_limit(label, part));
        symptoms
    }
}

/// A symptom for each account whose writes are refused by its quota on stored bytes.
fn full_accounts(catalog: &Catalog) -> Vec<Symptom> {
    let full = catalog.storage_quotas().iter().filter(|(_, quota)| quota.is_full);
    let symptom = |(account, quota): (&String, &StorageQuota)| {
        let cause =
            format!("{} stored by account {account}, whose quota now refuses its writes", Size(quota.bytes_max));
        Symptom { group: Some(GroupId::CATALOG), identity: account.clone(), ..Symptom::new(Check::Limits, cause) }
    };
    full.map(symptom).collect()
}

fn producers(id: GroupId, group: &Group) -> Measurement {
    let mut streams = BTreeSet::from_iter(group.stored_shards().map(|shard| shard.id.stream));
    streams.retain(|stream| group.producer_entries(*stream) > 0);
    let entries = streams.iter().map(|stream| ("", group.producer_entries(*stream)));
    let usage = SharedUsage::new(SharedLimit::Producers, PRODUCERS_MAX, entries);
    Measurement { group: Some(id), usage, has_shares: false, streams }
}

impl Measurement {
    /// The used part of the limit or of the fullest share, whichever is larger, and the same in words.
    fn fullness(&self) -> (f64, String) {
        let usage = &self.usage;
        let unit = usage.limit.unit();
        let total = usage.total();
        let of_limit = total as f64 / usage.most as f64;
        if self.has_shares
            && let Some((account, held)) = usage.by_account.iter().max_by_key(|(_, held)| **held)
        {
            let share = usage.share(account).max(1);
            let of_share = *held as f64 / share as f64;
            if of_share > of_limit {
                return (of_share, format!("{held} {unit} of account {account}, whose share is {share}"));
            }
        }
        (of_limit, format!("{total} of {} {unit}", usage.most))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_several_accounts_the_fullest_share_counts() {
        let fullness = |has_shares| {
            let held = [("a", 2_000), ("b", 3_000)].into_iter();
            let usage = SharedUsage::new(SharedLimit::Catalog(CatalogLimit::Streams), 10_000, held);
            Measurement { group: None, usage, has_shares, streams: BTreeSet::new() }.fullness()
        };
        assert_eq!(fullness(false), (0.5, "5000 of 10000 streams".into()));
        assert_eq!(fullness(true), (0.75, "3000 streams of account b, whose share is 4000".into()));
    }
}
