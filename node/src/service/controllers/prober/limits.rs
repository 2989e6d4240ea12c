//! Measures the limits that all accounts share. The budgets of lease tables have a report of their own.

use std::collections::{BTreeMap, BTreeSet};

use braid_stream::limits::{CONSUMER_GROUPS_MAX, PRODUCERS_MAX, STREAMS_MAX};
use braid_stream::{Catalog, Group, GroupId, StreamId};

use crate::call::Check;
use crate::metrics::NodeMetrics;
use crate::replication::{CatalogHandle, Groups};
use crate::service::checks::Symptom;

/// A limit that is used above this part fails the check.
const USED_MAX: f64 = 0.8;

/// The limits' labels in the metrics.
const LIMITS: [&str; 4] = ["streams", "resources", "producers", "consumer_groups"];

struct Usage {
    limit: &'static str,
    /// What it counts, for operators.
    unit: &'static str,
    used: usize,
    most: usize,
    /// The streams that it would refuse.
    streams: BTreeSet<StreamId>,
}

/// Sets the metrics of the groups that this node leads. Returns a symptom for each limit that is nearly used up.
pub(super) fn measure(catalog: &CatalogHandle, groups: &Groups, metrics: &NodeMetrics) -> Vec<Symptom> {
    let mut measured = Vec::new();
    if catalog.is_leader() {
        measured.push((GroupId::CATALOG, catalog.state(catalog_usage)));
    }
    let led = groups.leaderships().into_iter().filter_map(|(id, _)| groups.get(id));
    measured.extend(led.map(|group| (group.id(), group.state(group_usage))));

    let mut fullest = BTreeMap::from(LIMITS.map(|limit| (limit, 0.0)));
    let mut symptoms = Vec::new();
    for (group, usages) in measured {
        for usage in usages {
            let part = usage.part();
            fullest.entry(usage.limit).and_modify(|known| *known = part.max(*known));
            symptoms.extend(usage.symptom(group));
        }
    }
    fullest.into_iter().for_each(|(limit, part)| metrics.show_limit(limit, part));
    symptoms
}

fn catalog_usage(catalog: &Catalog) -> [Usage; 2] {
    let usage = |limit, unit, used, most| Usage { limit, unit, used, most, streams: BTreeSet::new() };
    [
        usage("streams", "streams", catalog.streams().len(), STREAMS_MAX),
        usage("resources", "deliveries, triggers and queries", catalog.resources().len(), catalog.resources_max()),
    ]
}

fn group_usage(group: &Group) -> [Usage; 2] {
    let mut streams = BTreeSet::from_iter(group.stored_shards().map(|shard| shard.id.stream));
    streams.retain(|stream| group.producer_entries(*stream) > 0);
    let entries = streams.iter().map(|stream| group.producer_entries(*stream)).sum();
    [
        Usage {
            limit: "producers",
            unit: "entries of idempotent producers",
            used: entries,
            most: PRODUCERS_MAX,
            streams,
        },
        Usage {
            limit: "consumer_groups",
            unit: "consumer groups",
            used: group.consumers().all().count(),
            most: CONSUMER_GROUPS_MAX,
            streams: BTreeSet::new(),
        },
    ]
}

impl Usage {
    fn part(&self) -> f64 {
        self.used as f64 / self.most as f64
    }

    fn symptom(self, group: GroupId) -> Option<Symptom> {
        if self.part() <= USED_MAX {
            return None;
        }
        let Usage { limit, unit, used, most, streams } = self;
        let cause = format!("{used} of {most} {unit}");
        Some(Symptom { group: Some(group), identity: limit.into(), streams, ..Symptom::new(Check::Limits, cause) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_limit_has_a_metric_and_fails_above_four_fifths() {
        let usages = catalog_usage(&Catalog::new()).into_iter().chain(group_usage(&Group::new(GroupId(1))));
        assert_eq!(Vec::from_iter(usages.map(|usage| usage.limit)), LIMITS);
        let cause = |used| {
            let [streams, _] = catalog_usage(&Catalog::new());
            Usage { used, ..streams }.symptom(GroupId::CATALOG).map(|symptom| symptom.cause)
        };
        assert_eq!(cause(8_000), None);
        assert_eq!(cause(8_001).as_deref(), Some("8001 of 10000 streams"));
    }
}
