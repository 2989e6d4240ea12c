//! Makes shards and keyed state move, groups come and go, and the cluster heal.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use braid_client::{HomeUsage, Shard};
use braid_stream::GroupId;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use rand::seq::IndexedRandom;

use super::Turn;
use super::membership::{Guest, drain, emptied_by, member};
use crate::cluster::BOUND;
use crate::harness::history::Effect;
use crate::harness::operator;
use crate::harness::testbed::retry;

/// Another fault may hold a move up. The cluster completes it all the same.
const MOVE_WAIT: Duration = Duration::from_secs(3);

pub(super) async fn move_shards(turn: &mut Turn<'_>) -> Result<Effect> {
    turn.target = "all streams".into();
    Ok(Effect { count: repeat(turn, |turn| move_one(turn).boxed()).await?, unit: "shards moved".into() })
}

pub(super) async fn migrate(turn: &mut Turn<'_>) -> Result<Effect> {
    turn.target = "all keyed state".into();
    Ok(Effect { count: repeat(turn, |turn| migrate_some(turn).boxed()).await?, unit: "migrations".into() })
}

/// Makes moves for as long as the fault lasts, and at least one. Returns their number.
async fn repeat<'a>(
    turn: &mut Turn<'a>,
    one: for<'b> fn(&'b mut Turn<'a>) -> BoxFuture<'b, Result<()>>,
) -> Result<u64> {
    let (plan, began, mut count) = (&turn.testbed.plan, Instant::now(), 0);
    turn.promise(2, None, false);
    while began.elapsed() < plan.fault_time || count == 0 {
        match tokio::time::timeout(MOVE_WAIT, one(turn)).await.context("a move takes long").flatten() {
            Ok(()) => count += 1,
            Err(error) if count == 0 && began.elapsed() > BOUND => return Err(error),
            Err(_) => {}
        }
        tokio::time::sleep(plan.pace / 2).await;
    }
    Ok(count)
}

async fn move_one(turn: &mut Turn<'_>) -> Result<()> {
    let (client, workloads) = (&turn.testbed.client, &turn.testbed.plan.workloads);
    let streams = Vec::from_iter(workloads.iter().filter(|workload| workload.shards().is_some()));
    let stream = streams.choose(&mut turn.rng).context("no workload has a stream")?.to_string();
    let shards = Vec::from_iter(client.list_shards(&stream).await?.into_iter().filter(Shard::is_open));
    let shard = shards.choose(&mut turn.rng).context("no shard is open")?;
    Ok(client.move_shards(&stream, &[shard.id], other_group(turn, shard.group)?).await?)
}

async fn migrate_some(turn: &mut Turn<'_>) -> Result<()> {
    let client = &turn.testbed.client;
    let mut homes = client.keyed_state().await?;
    homes.retain(|home| home.usage.is_some_and(|usage| usage != HomeUsage::default()));
    let from = homes.choose(&mut turn.rng).context("no workload has keyed state")?.group;
    Ok(client.move_keyed_state(from, other_group(turn, from)?, 50).await.map(drop)?)
}

fn other_group(turn: &mut Turn<'_>, own: GroupId) -> Result<GroupId> {
    let others =
        Vec::from_iter(turn.testbed.leaders().into_keys().filter(|group| ![GroupId::CATALOG, own].contains(group)));
    others.choose(&mut turn.rng).copied().context("no other group is known")
}

pub(super) async fn grow_and_shrink(turn: &mut Turn<'_>) -> Result<Effect> {
    let (testbed, guest) = (turn.testbed, Guest::join(turn).await?);
    let rebalance = async {
        retry("the rebalance to start", || async { Ok(testbed.client.rebalance().await?) }).await?;
        retry("the rebalance to end", || async {
            let balancer = testbed.client.balancer().await?;
            ensure!(!balancer.rebalancing, "{balancer:?}");
            Ok(())
        })
        .await
    };
    let resized = async {
        guest.crash_during(rebalance).await?;
        drain(testbed, guest.node.id).await
    };
    let resized = resized.await;
    Ok(Effect { count: guest.leave(resized).await?, unit: "replicas on the new node".into() })
}

pub(super) async fn lose_node(turn: &mut Turn<'_>) -> Result<Effect> {
    let (testbed, guest) = (turn.testbed, Guest::join(turn).await?);
    let death = async {
        ensure!(guest.node.kill().await, "the new node had ended by itself");
        Ok(())
    };
    let healed = async {
        guest.take_over().await?;
        emptied_by(testbed, guest.node.id, death).await
    };
    let healed = healed.await;
    Ok(Effect { count: guest.leave(healed).await?, unit: "replicas rebuilt".into() })
}

pub(super) async fn lose_node_and_follow_advice(turn: &mut Turn<'_>) -> Result<Effect> {
    let testbed = turn.testbed;
    let guest = Guest::join(turn).await?;
    let repaired = async {
        guest.take_over().await?;
        ensure!(guest.node.kill().await, "the new node had ended by itself");
        operator::follow_advice(testbed, &format!("Node {} in zone", guest.node.id)).await
    };
    let repaired = repaired.await;
    Ok(Effect { count: guest.leave(repaired).await?, unit: "commands pasted".into() })
}

pub(super) async fn lose_log(turn: &mut Turn<'_>) -> Result<Effect> {
    let (testbed, victim) = (turn.testbed, turn.victim());
    let (node, groups) = (testbed.node(victim), retry("the node's replicas", || member(testbed, victim)).await?.groups);
    let rebuilds = || anyhow::Ok(node.logged("is being rebuilt from its peers")?.len() as u64);
    let before = rebuilds()?;
    // A node notices a lost log only if this file lists it, and a replica may just have arrived.
    let noted = || std::fs::read(node.data_dir.join("past.json"));
    let earlier = noted()?;
    let is_newer = || async {
        ensure!(noted()? != earlier, "past.json is unchanged");
        Ok(())
    };
    retry("the node to note its logs", is_newer).await?;
    node.kill().await;
    let logs = Vec::from_iter(
        groups.iter().map(|group| node.data_dir.join(format!("groups/{group}"))).filter(|log| log.exists()),
    );
    logs.choose(&mut turn.rng).map(std::fs::remove_dir_all).transpose()?;
    node.start(&testbed.plan.braid).await;
    retry("the replica to be rebuilt", || testbed.check_node(node)).await?;
    Ok(Effect { count: rebuilds()? - before, unit: "replicas rebuilt".into() })
}
