//! Limits that the simulator shrinks, so that its small clusters reach them.

/// A limit with the same value on all nodes, for a whole run.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Limit {
    /// The entries of producers that fill a Raft group.
    ProducerEntries,
    /// The entries of producers in one piece of a hand-over.
    PieceEntries,
    /// The bytes of a peer's request that opens shards.
    ProposalBytes,
    /// The rows that one manifest replaces.
    ManifestFanOut,
    /// The bytes in one piece of a migration, or of the device store's compaction.
    PieceBytes,
    /// The segments that one run of compaction looks at.
    CompactionSegments,
    /// The bytes that the rewrite of a segment collects for one write.
    RewriteBytes,
    /// The objects that a sweep checks in one step.
    SweepIds,
    /// The bytes of an object that one request fetches.
    ObjectPartBytes,
    /// The consumer groups that fill a Raft group.
    ConsumerGroups,
    /// The sealed extents with which a shard can't move, below feature level 16.
    ShortChainExtents,
    /// The same from feature level 16 on.
    LongChainExtents,
    /// The bytes of omitted records that a leader may be ahead of a subscriber.
    SubscriptionWindow,
    /// The connections that carry entries to one peer. The simulator raises this one: its nodes have a single thread.
    BulkLanes,
}

/// Returns `value`, unless the simulator has shrunk the limit.
#[cfg(not(feature = "sim"))]
#[inline(always)]
pub const fn limit(_limit: Limit, value: usize) -> usize {
    value
}

/// Returns `value`, unless the simulator has shrunk the limit.
#[cfg(feature = "sim")]
pub fn limit(limit: Limit, value: usize) -> usize {
    crate::watch::limit(limit).unwrap_or(value)
}
