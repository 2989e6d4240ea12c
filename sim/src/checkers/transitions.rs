//! Follows each group's state from entry to entry, for the checkers that judge a single step.
//!
//! Fed during a run, with each entry when the first replica applies it. Every state must keep its invariants, not only the last one.

use std::collections::BTreeMap;

use braid_probe::AppliedEntry;
use braid_stream::{Catalog, CatalogCommand, Group, GroupCommand, GroupId, Offset, ShardId};
use bytes::Bytes;

use super::proofs::{self, Proofs};
use super::repeats::{self, Repeats};
use super::restores::{self, Restores};
use super::{Violation, agreement, effects};

/// One entry, with the states around it.
pub struct Step<'a, Command, State> {
    pub index: u64,
    pub command: &'a Command,
    pub before: &'a State,
    pub after: &'a State,
}

pub type GroupStep<'a> = Step<'a, GroupCommand, Group>;
pub type CatalogStep<'a> = Step<'a, CatalogCommand, Catalog>;

/// The checker's name, and what it has found.
type Finding = (&'static str, Result<(), String>);

#[derive(Default)]
pub struct Transitions {
    /// Each group's newest applied index.
    applied: BTreeMap<u32, u64>,
    groups: BTreeMap<GroupId, Group>,
    catalog: Option<Catalog>,
    proofs: Proofs,
    repeats: Repeats,
    restores: Restores,
}

impl Transitions {
    pub fn applied(&mut self, entry: &AppliedEntry<'_>, state: &[u8]) -> Vec<Violation> {
        if self.applied.get(&entry.group) >= Some(&entry.index) {
            return Vec::new();
        }
        self.applied.insert(entry.group, entry.index);
        let findings = if GroupId(entry.group) == GroupId::CATALOG {
            self.check_catalog(entry, state)
        } else {
            self.check_group(entry, state)
        };
        let findings = findings.unwrap_or_else(|why| vec![(agreement::NAME, Err(format!("no valid state: {why}")))]);
        let violation = |(checker, found): Finding| {
            Some(Violation::new(checker, format!("group {}, entry {}: {}", entry.group, entry.index, found.err()?)))
        };
        findings.into_iter().filter_map(violation).collect()
    }

    pub fn arrival_ms(&self, shard: ShardId, offset: Offset) -> Option<u64> {
        self.proofs.arrival_ms(shard, offset)
    }

    fn check_catalog(&mut self, entry: &AppliedEntry<'_>, state: &[u8]) -> Result<Vec<Finding>, String> {
        let after = Catalog::decode(state).map_err(|error| error.to_string())?;
        let mut findings = vec![(agreement::NAME, first_broken(after.check()))];
        let command = entry.payload.and_then(|payload| CatalogCommand::decode(payload).ok());
        if let (Some(before), Some(command)) = (&self.catalog, &command) {
            let step = Step { index: entry.index, command, before, after: &after };
            findings.push((proofs::NAME, self.proofs.check_catalog(&step)));
            findings.push((repeats::NAME, self.repeats.check_catalog(&step)));
            findings.push((effects::NAME, effects::nodes::check(&step)));
            findings.push((effects::NAME, effects::shards::check(&step)));
            findings.push((effects::NAME, effects::forgetting::check(&step)));
        }
        self.catalog = Some(after);
        Ok(findings)
    }

    fn check_group(&mut self, entry: &AppliedEntry<'_>, state: &[u8]) -> Result<Vec<Finding>, String> {
        let after = Group::decode(state).map_err(|error| error.to_string())?;
        let mut findings = Vec::new();
        let command = entry.payload.and_then(|payload| GroupCommand::decode(Bytes::copy_from_slice(payload)).ok());
        if let (Some(before), Some(command)) = (self.groups.get(&after.id()), &command) {
            let step = Step { index: entry.index, command, before, after: &after };
            findings.push((proofs::NAME, self.proofs.check_group(&step)));
            if let Some(catalog) = &self.catalog {
                findings.push((restores::NAME, self.restores.check(&step, catalog, &self.groups)));
            }
            findings.push((effects::NAME, effects::groups::check(&step)));
            findings.push((effects::NAME, effects::near_misses::check(&step)));
            findings.push((effects::NAME, effects::objects::check(&step)));
            findings.push((effects::NAME, effects::memory::check(&step)));
            self.repeats.remember(&step);
            if !is_frequent(command) {
                findings.push((agreement::NAME, first_broken(after.check())));
                findings.push((repeats::NAME, self.repeats.check_group(&step)));
                findings.push((effects::NAME, effects::groups::check_deletion(&step)));
            }
        }
        self.groups.insert(after.id(), after);
        Ok(findings)
    }
}

/// The clients' own commands are too many for checks of the whole state.
fn is_frequent(command: &GroupCommand) -> bool {
    use GroupCommand::{Append, ConsumerGroup, DeviceStore, OpenProducer, Tables};
    matches!(command, Append(_) | ConsumerGroup(_) | DeviceStore(_) | OpenProducer(_) | Tables(_))
}

fn first_broken(broken: Vec<impl std::fmt::Display>) -> Result<(), String> {
    broken.first().map_or(Ok(()), |invariant| Err(format!("the state breaks an invariant: {invariant}")))
}
