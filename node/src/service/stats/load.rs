//! Shards' loads: each leader reports the load of its shards; the node that the client asked merges the reports.

use std::time::Duration;

use braid_stream::ids::{GroupId, ShardId};
use braid_stream::load::{Advice, ShardLoad};
use braid_stream::name::StreamName;

use super::ShardStats;
use crate::call::{Call, Error, LoadReport, Measured, ShardLoads, SplitAdvice};
use crate::remote::Remote;
use crate::routing::StreamRoutes;
use crate::service::cluster::{ByGroup, PartialReport};

/// Most shards in an answer.
pub const SHARDS_MAX: usize = 1_000;

/// Most hot keys per shard in an answer.
const KEYS_MAX: usize = 10;

impl ShardStats {
    /// The load of a stream's open shards, or of one shard. Returns at most `most` shards, the busiest first.
    pub async fn shard_loads(
        &self,
        call: &Call,
        name: &StreamName,
        only: Option<u32>,
        most: usize,
    ) -> Result<ShardLoads, Error> {
        let (routes, only) = match only {
            None => (self.cluster.router.serving_stream(name).await?, None),
            Some(index) => {
                let subject = self.cluster.subject_named(name, index).await?;
                (subject.routes, Some(subject.shard))
            }
        };
        let index = only.map(|shard| shard.index);
        let here = |group, shards: &[u32]| {
            let shards = shards.iter().map(|&index| self.load_here(&routes, group, routes.stream.shard_id(index)));
            let shards: Vec<LoadReport> = shards.collect();
            let write_percent = shards.iter().map(LoadReport::write_percent).sum();
            ShardLoads { shards, missing: Vec::new(), write_percent }
        };
        let there = |node: Remote, deadline| async move {
            // Ask for as many as an answer can hold: then the busiest of all shards are among them.
            node.shard_loads(name, only, SHARDS_MAX, deadline).await
        };
        let (parts, missing) = self.cluster.ask_leaders(call, by_group(&routes, index), here, there).await;
        let mut all = ShardLoads { missing, ..ShardLoads::default() };
        for part in parts {
            all.write_percent += part.write_percent;
            all.shards.extend(part.shards);
        }
        let busier = |a: &LoadReport, b: &LoadReport| b.write_percent().total_cmp(&a.write_percent());
        all.shards.sort_by(|a, b| busier(a, b).then_with(|| a.shard.cmp(&b.shard)));
        all.shards.truncate(most);
        all.missing.truncate(most);
        Ok(all)
    }

    fn load_here(&self, routes: &StreamRoutes, group: GroupId, shard: ShardId) -> LoadReport {
        LoadReport {
            shard: shard.index,
            range: routes.shard(shard).expect("it is one of the stream's").range,
            leader: self.cluster.router.me().ok(),
            iterator_age: self.iterator_age(group, shard),
            measured: self.throttle.look_at(group, shard, measured),
        }
    }
}

impl PartialReport for ShardLoads {
    fn only(&mut self, asked: &[u32]) -> Vec<u32> {
        // The sum is of all shards that the node leads.
        let others = self.shards.iter().filter(|load| !asked.contains(&load.shard));
        self.write_percent -= others.map(LoadReport::write_percent).sum::<f64>();
        self.shards.retain(|load| asked.contains(&load.shard));
        // A shard that is neither here nor there is not among the busiest.
        std::mem::take(&mut self.missing).into_iter().filter(|index| asked.contains(index)).collect()
    }
}

/// The shards that the call is about, by group.
fn by_group(routes: &StreamRoutes, only: Option<u32>) -> ByGroup {
    // A closed shard takes no writes, so the map does not have it. Its leader may still remember its load.
    if let Some(index) = only {
        return ByGroup::from([(routes.stream.shards[&index].group, vec![index])]);
    }
    let mut by_group = ByGroup::new();
    for route in routes.map.routes() {
        by_group.entry(route.group).or_default().push(route.shard.index);
    }
    by_group
}

fn measured(load: &mut ShardLoad, now: Duration) -> Measured {
    let advice = match load.advice(now) {
        Advice::Split { at, larger_percent } => SplitAdvice::Split(at, larger_percent),
        Advice::OneKey { percent, .. } => SplitAdvice::OneKey(percent),
        Advice::NotNeeded { .. } => SplitAdvice::NotNeeded(load.best_split(now)),
        Advice::Unknown => SplitAdvice::Unknown,
    };
    Measured { rates: load.rates(now), hot_keys: load.hottest(now, KEYS_MAX), advice }
}
