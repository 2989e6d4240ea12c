//! The shards of a delivery's source and error stream, and what their progress claims.

use std::collections::{BTreeMap, BTreeSet};

use braid_client::{ConsumerGroupShard, Position, Reason, Shard};

use crate::batch::BatchId;
use crate::runner::Runner;
use crate::runner::ledger::{decode_progress, group_name};
use crate::sinks::Claim;
use crate::sinks::postgres::Gap;
use crate::stall::Stall;

/// By their names in [`BatchId::shard`].
#[derive(Default)]
pub struct Shards(BTreeMap<String, Source>);

#[derive(Clone)]
pub struct Source {
    pub stream: String,
    pub replay: bool,
    pub shard: Shard,
    parents: Vec<String>,
    /// The offset of a finished shard's last record, once it was needed.
    end: Option<u64>,
}

impl Shards {
    /// Returns the claims by shard.
    pub async fn refresh(&mut self, runner: &Runner) -> Result<BTreeMap<String, Claim>, Stall> {
        let Runner { client, resource, pipeline, .. } = runner;
        let (mut sources, mut claims) = (BTreeMap::new(), BTreeMap::new());
        let replays = (pipeline.input.replay_until_ms > 0).then_some((&resource.error_stream, true));
        for (stream, replay) in [(&resource.source, false)].into_iter().chain(replays) {
            let leases = match client.consumer_groups(stream, Some(&group_name(resource, replay))).await {
                Err(error) if error.reason() == Some(Reason::ConsumerNotFound) => Vec::new(),
                groups => groups?.into_iter().flat_map(|group| group.shards).collect(),
            };
            let leases = BTreeMap::from_iter(leases.into_iter().map(|lease| (lease.shard, lease)));
            let shards = client.list_shards(stream).await?;
            let name = |Shard { starting_number, .. }: &Shard| {
                BatchId { replay, pass: pipeline.input.pass, first: *starting_number, last: *starting_number }.shard()
            };
            let names = BTreeMap::from_iter(shards.iter().map(|shard| (shard.id, name(shard))));
            for shard in shards {
                let (name, lease) = (&names[&shard.id], leases.get(&shard.id));
                let parents = shard.parents.iter().filter_map(|parent| names.get(parent).cloned()).collect();
                let end = self.0.get(name).and_then(|known| known.end);
                let mut source = Source { stream: stream.clone(), replay, shard, parents, end };
                if let Some(lease) = lease {
                    claims.extend(source.claim(runner, lease).await?.map(|claim| (name.clone(), claim)));
                }
                sources.insert(name.clone(), source);
            }
        }
        self.0 = sources;
        Ok(claims)
    }

    /// `None` if retention has removed the whole shard.
    pub fn get(&self, gap: &Gap) -> Option<&Source> {
        self.0.get(&gap.shard)
    }

    /// Whether the gap's shard, or an ancestor of it, is among `loading`.
    pub fn waits_for(&self, gap: &Gap, loading: &BTreeSet<String>) -> bool {
        let (mut due, mut seen) = (vec![&gap.shard], BTreeSet::new());
        while let Some(shard) = due.pop() {
            if loading.contains(shard) {
                return true;
            }
            if seen.insert(shard) {
                due.extend(self.0.get(shard).into_iter().flat_map(|source| &source.parents));
            }
        }
        false
    }

    pub fn name(&self, gap: &Gap) -> String {
        let named = |Source { stream, shard, .. }: &Source| format!("{} of {stream}", shard.id);
        let shard = self.get(gap).map_or_else(|| format!("the removed shard {}", gap.shard), named);
        format!("offsets {} to {} in {shard}", gap.first, gap.last)
    }
}

impl Source {
    async fn claim(&mut self, runner: &Runner, lease: &ConsumerGroupShard) -> Result<Option<Claim>, Stall> {
        let Runner { client, resource, .. } = runner;
        let progress = decode_progress(lease.metadata.clone())?;
        let has_delivered = progress.counts.is_some_and(|counts| counts.delivered > 0);
        // The lease of a finished shard has no position.
        if lease.finished && has_delivered && progress.loaded.is_none() && self.end.is_none() {
            let end = client.fetch(&self.stream, &self.shard, Position::Latest, 0, &resource.consumer_group).await?;
            self.end = end.continuation.map(|last| last.offset.0);
        }
        let processed = lease.processed.filter(|last| !last.is_beginning());
        let position = if lease.finished { self.end } else { processed.map(|last| last.offset.0) };
        Ok(Claim::new(&progress, position, resource.version))
    }
}
