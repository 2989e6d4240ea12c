//! A backup from the middle of a migration has all keyed state: its restore gives each slot one home, with what the slot held.
//!
//! Few backups meet a migration. So after each freeze and import, this checker restores a copy of the newest states. It does so again
//! with a later catalog, and with the source before its freeze: the logs of a backup or a salvage end at different moments.

use std::collections::BTreeMap;

use braid_stream::catalog::{HomeChange, TopologyChange};
use braid_stream::migration::{MigrationCommand, MigrationId, MigrationStep};
use braid_stream::slot::SlotUsage;
use braid_stream::{Catalog, CatalogCommand, Group, GroupCommand, GroupId};

use super::transitions::GroupStep;

pub const NAME: &str = "restores";
pub const PROMISE: &str = "a restore from the middle of a migration gives each slot one home, with all of its state";

#[derive(Default)]
pub struct Restores {
    /// The source of each migration that is not imported yet, just before its freeze.
    sources: BTreeMap<MigrationId, Group>,
}

impl Restores {
    /// `groups` are the newest states before the step.
    pub fn check(
        &mut self,
        step: &GroupStep<'_>,
        catalog: &Catalog,
        groups: &BTreeMap<GroupId, Group>,
    ) -> Result<(), String> {
        let GroupCommand::Migration(command) = step.command else { return Ok(()) };
        let has_changed_slots = step.before.slots() != step.after.slots();
        if command.step == MigrationStep::Freeze && has_changed_slots {
            self.sources.insert(command.id, step.before.clone());
        }
        let Some(source) = self.sources.get(&command.id) else { return Ok(()) };
        let mut held = source.slot_usage();
        held.retain(|slot, _| command.slots.contains(*slot));

        let mut backup = groups.clone();
        backup.retain(|id, _| catalog.groups().contains_key(id));
        backup.insert(step.after.id(), step.after.clone());
        check_restore(catalog.clone(), backup.clone(), &held)?;
        let mut committed = catalog.clone();
        let commit = CatalogCommand::ChangeTopology(TopologyChange::Homes(HomeChange::Commit(command.id)));
        committed.apply(&commit).map_err(|refused| refused.to_string())?;
        check_restore(committed.clone(), backup.clone(), &held)?;
        if has_changed_slots && backup.len() == catalog.groups().len() {
            check_salvage(catalog, &committed, &backup, command, source.id())?;
        }
        backup.insert(source.id(), source.clone());
        check_restore(catalog.clone(), backup, &held)?;

        // From now on, clients change the slots again.
        if matches!(command.step, MigrationStep::Import(_)) && has_changed_slots {
            self.sources.remove(&command.id);
        }
        Ok(())
    }
}

/// A salvage tells the operator if keyed state is lost or older than the catalog, and only then. Call it after a freeze or the last import.
fn check_salvage(
    catalog: &Catalog,
    committed: &Catalog,
    groups: &BTreeMap<GroupId, Group>,
    command: &MigrationCommand,
    source: GroupId,
) -> Result<(), String> {
    let is_imported = command.step != MigrationStep::Freeze;
    let mut cases = vec![
        ("all logs", catalog, groups.clone(), false),
        ("a later catalog", committed, groups.clone(), !is_imported),
    ];
    // A new group 1 serves all slots, so only its missing log tells of that loss.
    if source != GroupId::PLACES {
        let mut others = groups.clone();
        others.insert(source, Group::new(source));
        let has_only_copy = !is_imported || !groups[&source].slots().is_empty();
        cases.push(("no log of the source", catalog, others, has_only_copy));
    }
    for (case, catalog, mut groups, expected) in cases {
        let salvaged = catalog.clone().reconcile(&mut groups, &BTreeMap::new(), false, 0);
        let salvaged = salvaged.map_err(|why| format!("a salvage with {case} would fail: {why}"))?;
        if salvaged.lacks_slots != expected {
            return Err(format!("a salvage with {case} would misjudge whether keyed state is lost"));
        }
    }
    Ok(())
}

fn check_restore(mut catalog: Catalog, mut groups: BTreeMap<GroupId, Group>, held: &SlotUsage) -> Result<(), String> {
    catalog.settle_slots(&mut groups);
    if !catalog.migrations().is_empty() {
        return Err("a migration outlasts a restore".to_owned());
    }
    let mut restored = SlotUsage::new();
    for group in groups.values() {
        if group.is_migrating() || group.slots() != catalog.slots_in(group.id()) {
            return Err(format!("after a restore, group {} and the catalog disagree on its slots", group.id()));
        }
        if group.last_migration() > catalog.revision() {
            return Err(format!("after a restore, group {} would refuse the next migration", group.id()));
        }
        if let Some(broken) = group.check().first() {
            return Err(format!("after a restore, group {} breaks an invariant: {broken}", group.id()));
        }
        restored.extend(group.slot_usage());
    }
    match held.iter().find(|(slot, usage)| restored.get(slot) != Some(usage)) {
        Some((slot, usage)) => Err(format!("slot {slot} held {usage:?}, and after a restore {:?}", restored.get(slot))),
        None => Ok(()),
    }
}
