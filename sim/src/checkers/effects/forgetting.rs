//! The part of the effects checker for closed shards: long after a resharding, the catalog forgets exactly these, parents first.

use braid_stream::catalog::Stream;
use braid_stream::catalog_command::{ForgetShards, ShardsForgotten};
use braid_stream::limits::TIME_MS_MAX;
use braid_stream::{Catalog, CatalogCommand, StreamStatus};

use crate::checkers::transitions::CatalogStep;

pub fn check(step: &CatalogStep<'_>) -> Result<(), String> {
    let catalog = step.after;
    for stream in catalog.streams() {
        let mut future = catalog.to_come(stream.id).into_iter().chain([stream.next_shard]);
        if let Some(index) = future.find(|index| catalog.has_forgotten(stream, *index)) {
            return Err(format!("shard {index} of stream {} counts as forgotten before it exists", stream.name));
        }
    }
    let CatalogCommand::CommitReshard(commit) = step.command else { return Ok(()) };
    match catalog.stream_by_id(commit.stream) {
        Some(stream) if stream.status != StreamStatus::Deleting => {
            check_refusals(catalog, stream)?;
            check_effect(catalog, stream)
        }
        _ => Ok(()),
    }
}

/// An open shard is never forgotten, nor one that does not exist yet, nor a child before its parents.
fn check_refusals(catalog: &Catalog, stream: &Stream) -> Result<(), String> {
    let closed = closed_shards(stream);
    let open = stream.shards.iter().filter(|(_, shard)| shard.is_open()).map(|(index, _)| *index);
    let after_all_closed = open.take(1).chain([stream.next_shard]).map(|index| [&closed[..], &[index]].concat());
    let has_parent = |index: &&u32| stream.shards[index].parents.iter().flatten().any(|parent| closed.contains(parent));
    let children = closed.iter().filter(has_parent).take(1).map(|index| vec![*index]);

    let mut copy = catalog.clone();
    match after_all_closed.chain(children).find(|shards| copy.apply(&forget(stream, shards.clone())).is_ok()) {
        Some(shards) => Err(format!("the shards {shards:?} of stream {} could be forgotten", stream.name)),
        None => Ok(()),
    }
}

fn check_effect(catalog: &Catalog, stream: &Stream) -> Result<(), String> {
    let closed = closed_shards(stream);
    let due = |most| catalog.forgettable(TIME_MS_MAX, 0, most).remove(&stream.id).unwrap_or_default();
    if due(usize::MAX) != closed || !due(1).iter().eq(closed.first()) {
        return Err(format!("of the closed shards {closed:?}, {:?} would be due in the end", due(usize::MAX)));
    }
    let Some((first, others)) = closed.split_first() else { return Ok(()) };

    let mut copy = catalog.clone();
    // A leader may repeat the command.
    for _ in 0..2 {
        copy.apply(&forget(stream, closed.clone())).map_err(|why| format!("closed shards would stay: {why}"))?;
    }
    let remaining = copy.stream_by_id(stream.id).ok_or("a stream would be forgotten with its shards")?;
    if !stream.shards.keys().filter(|index| copy.has_forgotten(remaining, **index)).eq(&closed) {
        return Err(format!("other shards than {closed:?} of stream {} would be forgotten", stream.name));
    }

    let told = ShardsForgotten { stream: stream.id, shards: vec![*first] };
    copy.apply(&CatalogCommand::ShardsForgotten(told)).map_err(|why| why.to_string())?;
    let is_untold = |index: &u32| copy.forgetting().get(&stream.id).is_some_and(|shards| shards.contains_key(index));
    if is_untold(first) || !others.iter().all(is_untold) {
        return Err(format!("the catalog would lose track of the groups that still have the shards {others:?}"));
    }
    Ok(())
}

fn closed_shards(stream: &Stream) -> Vec<u32> {
    stream.shards.iter().filter(|(_, shard)| !shard.is_open()).map(|(index, _)| *index).collect()
}

fn forget(stream: &Stream, shards: Vec<u32>) -> CatalogCommand {
    CatalogCommand::ForgetShards(ForgetShards { at_ms: TIME_MS_MAX, stream: stream.id, shards })
}
