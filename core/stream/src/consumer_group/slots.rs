//! Measures, splits and merges consumer groups by [slot](crate::slot).
//!
//! Invariant: a consumer group moves with all of its sections.

use std::collections::BTreeMap;

use braid_probe::{Bug, planted};

use super::{ConsumerGroups, Idle, Incarnations};
use crate::ids::StreamId;
use crate::maps::extract;
use crate::name::ConsumerName;
use crate::slot::{Slot, SlotSet, StateUsage};

type ByStream<T> = BTreeMap<StreamId, BTreeMap<ConsumerName, T>>;

impl ConsumerGroups {
    pub(crate) fn slot_usage(&self) -> impl Iterator<Item = (Slot, StateUsage)> {
        self.all().map(|(stream, name, group)| {
            let (entries, bytes) = (group.leases.len() as u64, self.commits.metadata_bytes(stream, name) as u64);
            (Slot::of_consumer_group(stream, name), StateUsage { count: 1, entries, bytes })
        })
    }

    pub(crate) fn split_off(&mut self, slots: &SlotSet) -> ConsumerGroups {
        let leaves = |stream: StreamId, name: &ConsumerName| slots.contains(Slot::of_consumer_group(stream, name));
        ConsumerGroups {
            by_stream: split_off(&mut self.by_stream, leaves),
            idle: Idle(split_off(&mut self.idle.0, leaves)),
            incarnations: Incarnations(extract(&mut self.incarnations.0, |(stream, name)| leaves(*stream, name))),
            commits: self.commits.split_off(leaves),
        }
    }

    pub(crate) fn absorb(&mut self, other: ConsumerGroups) {
        let ConsumerGroups { by_stream, idle, incarnations, commits } = other;
        absorb(&mut self.by_stream, by_stream);
        absorb(&mut self.idle.0, idle.0);
        self.incarnations.0.extend(incarnations.0);
        if !planted(Bug::CommitsLeftBehind) {
            self.commits.absorb(commits);
        }
    }
}

fn split_off<T>(all: &mut ByStream<T>, leaves: impl Fn(StreamId, &ConsumerName) -> bool) -> ByStream<T> {
    let mut part = ByStream::new();
    all.retain(|&stream, groups| {
        for (name, group) in extract(groups, |name| leaves(stream, name)) {
            part.entry(stream).or_default().insert(name, group);
        }
        !groups.is_empty()
    });
    part
}

fn absorb<T>(all: &mut ByStream<T>, part: ByStream<T>) {
    part.into_iter().for_each(|(stream, groups)| all.entry(stream).or_default().extend(groups));
}
