//! Selects the shards that a listing contains, by when they were open.
//!
//! Invariant: a closed shard is not listed once all its records are past the stream's retention. For every moment
//! within the retention, the shards that were open then tile the hash space.
//!
//! ```text
//!  parent   ├───────────────┤                    A shard is open from its parents' end to its own end. The parents
//!  children                 ├────────────▶       of a merge end together, when the last one was sealed. No shard
//!                                                ends before it begins: if necessary, its end is set later.
//! ```
//! Creation seconds are less exact: they are whole seconds, and a child's is raised above its parents' if necessary.
//!
//! Not here: pages and their tokens, and the addresses of the shards' leaders.

use braid_probe::{Bug, planted};

use crate::catalog::{Stream, StreamShard};
use crate::shard::ShardState;

/// Which shards to list. Times are in milliseconds since the Unix epoch.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum ShardFilter {
    /// All shards that are kept.
    All,
    /// Shards with a greater index.
    After(u32),
    /// Shards that were open when the oldest kept records arrived.
    AtTrimHorizon,
    /// Shards that were open at the trim horizon, and all later ones.
    FromTrimHorizon,
    /// Shards that are open now.
    AtLatest,
    /// Shards that were open at this time, or at the trim horizon if that is later.
    AtTimestamp(u64),
    /// Shards that were open at this time, and all later ones.
    FromTimestamp(u64),
}

/// The period in which a shard was open. `until_ms` is `None` while it is open.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Span {
    pub since_ms: u64,
    pub until_ms: Option<u64>,
}

impl Stream {
    /// The selected shards, in order of their indexes.
    pub fn listed(&self, filter: ShardFilter, now_ms: u64) -> impl Iterator<Item = (u32, &StreamShard)> {
        let horizon = now_ms.saturating_sub(self.retention_ms);
        let wanted = move |index: u32, span: Span| {
            let until = span.until_ms;
            if until.is_some_and(|until| until <= horizon) {
                return false;
            }
            let open_at = |ms: u64| span.since_ms <= ms && until.is_none_or(|until| ms < until);
            match filter {
                ShardFilter::All | ShardFilter::FromTrimHorizon => true,
                ShardFilter::After(after) => index > after,
                ShardFilter::AtTrimHorizon => open_at(horizon),
                ShardFilter::AtLatest => until.is_none(),
                // For a time in the future, list the shards that are open now.
                ShardFilter::AtTimestamp(ms) if ms >= now_ms => until.is_none(),
                ShardFilter::AtTimestamp(ms) => open_at(ms.max(horizon)),
                ShardFilter::FromTimestamp(ms) => until.is_none_or(|until| ms < until),
            }
        };
        let shards = self.shards.values().zip(self.spans());
        shards.filter(move |&(_, (index, span))| wanted(index, span)).map(|(shard, (index, _))| (index, shard))
    }

    /// The period in which each shard was open, in order of the shards' indexes. A period ends when the children
    /// replace the shard; no record of the shard arrives later. `since_ms` is 0 for a stream's first shards and for
    /// shards whose parents are forgotten: all kept records arrived later.
    ///
    /// Each group seals by its own clock. If a group's clock is behind its parents', a shard may be sealed, by these
    /// times, before it was opened. Such a shard gets an empty period, so that no hash key is open twice (seed
    /// 310000123).
    pub(crate) fn spans(&self) -> Vec<(u32, Span)> {
        let mut spans: Vec<(u32, Span)> = Vec::with_capacity(self.shards.len());
        for (&index, shard) in &self.shards {
            // Parents have smaller indexes than their children.
            let place = |parent: u32| spans.binary_search_by_key(&parent, |it| it.0).ok();
            let parents = shard.parents.map(|parent| parent.and_then(place));
            let ended = parents.into_iter().flatten().filter_map(|parent| spans[parent].1.until_ms);
            let since_ms = ended.max().unwrap_or(0);
            // The two parents of a merge are sealed one after the other, but the child replaces both at the same time.
            for parent in parents.into_iter().flatten().filter(|_| !planted(Bug::OpenUntilSealed)) {
                if let Some(until) = &mut spans[parent].1.until_ms {
                    *until = since_ms;
                }
            }
            let until_ms = match shard.state {
                ShardState::Closed { at_ms, .. } if planted(Bug::ClosedBeforeOpen) => Some(at_ms),
                ShardState::Closed { at_ms, .. } => Some(at_ms.max(since_ms)),
                ShardState::Open => None,
            };
            spans.push((index, Span { since_ms, until_ms }));
        }
        spans
    }
}
