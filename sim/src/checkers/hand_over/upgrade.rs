//! The part of the hand-over checker for a new feature level. It may store the producers in another way, but the shards know the same of them.

use braid_stream::command::SetLevel;
use braid_stream::producer::Receipt;
use braid_stream::{Group, GroupCommand, Level, ShardId};

use super::{Knowledge, check_producers};

pub fn check(before: &Group, after: &Group) -> Result<(), String> {
    before.shards().filter(|shard| shard.is_open()).try_for_each(|shard| {
        let known = Knowledge { shard: shard.clone(), producers: before.producers_of(shard.id), is_mirrored: false };
        check_producers(after, shard, &[&known])
    })
}

/// Few upgrades meet a shard between two groups. So this upgrades a copy of the state after each seal, and repeats the hand-over.
pub fn check_while_sealed(before: &Group, sealed: &Group) -> Result<(), String> {
    if sealed.level() == Level::NEWEST {
        return Ok(());
    }
    let mut upgraded = sealed.clone();
    upgraded.apply_next(&GroupCommand::SetLevel(SetLevel { level: Level::NEWEST }));
    for shard in before.shards().filter(|shard| sealed.has_left(shard.id)) {
        let kept = receipts(&upgraded, shard.id);
        if let Some(lost) = receipts(sealed, shard.id).iter().find(|receipt| !kept.contains(receipt)) {
            return Err(format!("after an upgrade, shard {} would move without {lost:?}", shard.id));
        }
    }
    check(sealed, &upgraded)
}

fn receipts(group: &Group, shard: ShardId) -> Vec<Receipt> {
    let hand_over = group.hand_over(shard.stream, &[shard.index]);
    hand_over.all_producers().flat_map(|run| &run.areas).map(|area| area.newest).collect()
}
