//! A command that has taken effect changes nothing if it arrives again, however late.
//!
//! Leaders and clients repeat commands whose outcome they don't know, and a request may wait in a queue for long. Faults rarely
//! delay one beyond the next move or migration. So this checker applies earlier commands to a copy of each later state.
//! A command that begins an operation may rightly begin it again, but must keep the catalog's invariants.

use std::collections::{BTreeMap, VecDeque};

use braid_stream::catalog::{HomeChange, TopologyChange};
use braid_stream::consumer_group::{Change, ConsumerGroupCommand};
use braid_stream::extent::ExtentCommand;
use braid_stream::limits::HOUR_MS;
use braid_stream::tier::TierCommand;
use braid_stream::{BatchView, Catalog, CatalogCommand, Group, GroupCommand, GroupId};

use super::transitions::{CatalogStep, GroupStep};

pub const NAME: &str = "repeats";
pub const PROMISE: &str = "a step of a move, migration or deletion, a numbered append or a member's join changes nothing if it is repeated later";

/// Each list keeps its newest commands.
const KEPT: usize = 16;

/// Groups forget their fences after a day, which a jump of the clocks can reach.
const DELAY_MS_MAX: u64 = HOUR_MS;

#[derive(Default)]
pub struct Repeats {
    /// Appends have their own list, or they would displace all other commands.
    groups: BTreeMap<(GroupId, Kind), VecDeque<Earlier>>,
    catalog: VecDeque<CatalogCommand>,
    beginnings: VecDeque<CatalogCommand>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Append,
    Tier,
    Shards,
    Migration,
    Join,
}

struct Earlier {
    index: u64,
    time_ms: u64,
    command: GroupCommand,
}

impl Repeats {
    pub fn remember(&mut self, step: &GroupStep<'_>) {
        if may_forget_members(step.command) {
            self.groups.remove(&(step.after.id(), Kind::Join));
        }
        if let Some(kind) = repeatable_kind(step.command)
            && has_taken_effect(step)
        {
            let earlier =
                Earlier { index: step.index, time_ms: step.after.last_time_ms(), command: step.command.clone() };
            push(self.groups.entry((step.after.id(), kind)).or_default(), earlier);
        }
    }

    pub fn check_group(&self, step: &GroupStep<'_>) -> Result<(), String> {
        let lists = self.groups.iter().filter(|((group, _), _)| *group == step.after.id());
        let is_recent = |earlier: &&Earlier| step.after.last_time_ms() < earlier.time_ms + DELAY_MS_MAX;
        let mut repeated = step.after.clone();
        let mut expected = step.after.clone();
        for (index, earlier) in (step.index + 1..).zip(lists.flat_map(|(_, list)| list).filter(is_recent)) {
            repeated.apply(index, &earlier.command);
            expected.pass(index);
            // This command also frees producers' numbers, of which there may be more by now.
            let may_free_more = matches!(earlier.command, GroupCommand::Extents(ExtentCommand::Trim { .. }));
            if may_free_more && repeated.departed().eq(expected.departed()) {
                expected = repeated.clone();
            }
            if repeated != expected {
                let command = format!("{:?}", earlier.command);
                return Err(format!("entry {} would change the state again: {command:.300}", earlier.index));
            }
        }
        Ok(())
    }

    pub fn check_catalog(&mut self, step: &CatalogStep<'_>) -> Result<(), String> {
        if is_repeatable(step.command) && !have_same_layout(step.before, step.after) {
            push(&mut self.catalog, step.command.clone());
        }
        let mut repeated = step.after.clone();
        for command in &self.catalog {
            // It may be refused or ignored.
            let _ = repeated.apply(command);
            if !have_same_layout(&repeated, step.after) {
                return Err(format!("{command:?} would change the catalog again"));
            }
        }
        self.check_beginnings(step)
    }

    fn check_beginnings(&mut self, step: &CatalogStep<'_>) -> Result<(), String> {
        if begins_operation(step.command) {
            push(&mut self.beginnings, step.command.clone());
        }
        let mut repeated = step.after.clone();
        for command in &self.beginnings {
            if repeated.apply(command).is_ok() {
                if let Some(broken) = repeated.check().first() {
                    return Err(format!("{command:?} would break an invariant: {broken}"));
                }
                if !keeps_operations(step.after, &repeated) {
                    return Err(format!("{command:?} would displace an operation in progress"));
                }
                repeated = step.after.clone();
            }
        }
        Ok(())
    }
}

fn push<T>(list: &mut VecDeque<T>, newest: T) {
    if list.len() == KEPT {
        list.pop_front();
    }
    list.push_back(newest);
}

fn repeatable_kind(command: &GroupCommand) -> Option<Kind> {
    match command {
        GroupCommand::Append(batch) => is_one_numbered_slice(batch).then_some(Kind::Append),
        GroupCommand::Tier(TierCommand::Commit { .. } | TierCommand::Evict { .. } | TierCommand::Expire { .. }) => {
            Some(Kind::Tier)
        }
        GroupCommand::OpenShards(_)
        | GroupCommand::SealShard(_)
        | GroupCommand::ForgetShards(_)
        | GroupCommand::DropStream(_)
        | GroupCommand::SetSettings(_)
        | GroupCommand::Extents(_) => Some(Kind::Shards),
        GroupCommand::Migration(_) => Some(Kind::Migration),
        // A join that forgets former members may find more of them idle later.
        GroupCommand::ConsumerGroup(ConsumerGroupCommand { change: Change::Join(join), .. }) => {
            join.expired.is_empty().then_some(Kind::Join)
        }
        _ => None,
    }
}

/// A late join rightly adds a name again that its consumer group has forgotten.
fn may_forget_members(command: &GroupCommand) -> bool {
    let GroupCommand::ConsumerGroup(ConsumerGroupCommand { change, .. }) = command else { return false };
    match change {
        Change::Join(join) => !join.expired.is_empty(),
        _ => matches!(change, Change::Delete | Change::Expire { .. } | Change::Reset { .. }),
    }
}

/// Of several slices, the shards may have taken only some.
fn is_one_numbered_slice(batch: &BatchView) -> bool {
    let is_numbered = |slice| batch.terms(&slice).is_some_and(|terms| terms.numbered.is_some());
    batch.slice_count() == 1 && batch.slices().all(is_numbered)
}

/// A refused command only advances the group's time, and may rightly succeed later.
fn has_taken_effect(step: &GroupStep<'_>) -> bool {
    let &GroupStep { before, after, .. } = step;
    if !before.stored_shards().eq(after.stored_shards()) || !before.departed().eq(after.departed()) {
        return true;
    }
    before.last_time_ms() == after.last_time_ms() && *after != passed(before, step.index)
}

fn passed(group: &Group, index: u64) -> Group {
    let mut passed = group.clone();
    passed.pass(index);
    passed
}

fn is_repeatable(command: &CatalogCommand) -> bool {
    match command {
        CatalogCommand::ChangeTopology(change) => matches!(
            change,
            TopologyChange::EndShardMoves { .. } | TopologyChange::Homes(HomeChange::Commit(_) | HomeChange::End(_))
        ),
        CatalogCommand::CommitReshard(_) | CatalogCommand::ForgetShards(_) | CatalogCommand::ShardsForgotten(_) => true,
        _ => false,
    }
}

fn begins_operation(command: &CatalogCommand) -> bool {
    match command {
        CatalogCommand::ChangeTopology(change) => {
            matches!(change, TopologyChange::BeginShardMoves { .. } | TopologyChange::Homes(HomeChange::Begin { .. }))
        }
        CatalogCommand::BeginMove(_) | CatalogCommand::SetStanding(_) | CatalogCommand::ReplaceNode(_) => true,
        _ => false,
    }
}

/// A move of shards or a migration that has begun is always completed. Only the move of a replica can be turned around.
fn keeps_operations(before: &Catalog, after: &Catalog) -> bool {
    before.shard_moves().iter().all(|(stream, moves)| after.shard_moves().get(stream) == Some(moves))
        && before.migrations().iter().all(|(id, migration)| after.migrations().get(id) == Some(migration))
}

/// Whether shards and slots are in the same groups, and on the same ways. Even an ignored command raises the revision.
fn have_same_layout(left: &Catalog, right: &Catalog) -> bool {
    left.streams().eq(right.streams())
        && left.shard_moves() == right.shard_moves()
        && left.forgetting() == right.forgetting()
        && left.migrations() == right.migrations()
        && left.keyed_groups().into_iter().all(|group| left.slots_in(group) == right.slots_in(group))
}
