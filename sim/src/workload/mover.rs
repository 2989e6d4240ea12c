//! An operator who moves the shards of all clients' streams between groups, and now and then grows or shrinks the cluster.

use super::Actor;
use super::admin::move_replicas;
use super::spec::MoverSpec;
use crate::history::{Admin, AdminDone};

pub async fn work(mut actor: Actor, spec: MoverSpec) {
    while !actor.is_over() {
        if actor.dice.percent(spec.resize_percent) {
            move_replicas(&mut actor, true).await;
        } else {
            move_shards(&mut actor, spec.groups).await;
        }
        actor.rest_us(spec.interval_ms * 1_000).await;
    }
}

async fn move_shards(actor: &mut Actor, groups: u32) {
    let node = actor.node();
    let Ok(AdminDone::Streams(streams)) = actor.calls.admin(node, Admin::ListStreams).await else { return };
    if streams.is_empty() {
        return;
    }
    let stream = actor.dice.one_of(&streams).name.clone();
    let Ok(AdminDone::Shards(listing)) = actor.calls.admin(node, Admin::ListShards { stream: stream.clone() }).await
    else {
        return;
    };
    let open = listing.shards.into_iter().filter(|shard| shard.ending.is_none());
    let shards: Vec<_> = open.filter(|_| actor.dice.percent(70)).map(|shard| shard.name).collect();
    // One more than the cluster began with: that group may be missing, added or retired.
    let to = actor.dice.between(1, u64::from(groups) + 1) as u32;
    if !shards.is_empty() {
        let _ = actor.calls.admin(node, Admin::MoveShards { stream, shards, to }).await;
    }
}
