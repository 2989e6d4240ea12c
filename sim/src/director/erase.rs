//! Replaces readable records with zeroes under valid checksums, as the faulty compaction of some releases did.

use std::ops::Range;
use std::sync::Arc;

use braid_log::{LogIndex, Unread};
use braid_node::Node;
use braid_stream::{BatchView, GroupId};

use super::Director;
use crate::inspect;

/// A garbled slice keeps this many bytes of its records, so it does not look erased.
const GARBLED_KEPT_BYTES: usize = 100;

impl Director {
    /// Erases records on these nodes. From now on, they may report damage.
    pub async fn erase(&self, nodes: &[u64], group: GroupId, appends: Range<usize>) {
        self.tell(format!("nodes {nodes:?} erase the appends {appends:?} of group {group}"));
        self.compact_live_records(nodes, group, appends, 0).await;
    }

    /// Erases the ends of records on this node. Once its record index is rebuilt, only another replica can tell.
    pub async fn garble(&self, node: u64, group: GroupId) {
        self.tell(format!("node {node} garbles the records of group {group}"));
        self.compact_live_records(&[node], group, 0..usize::MAX, GARBLED_KEPT_BYTES).await;
    }

    async fn compact_live_records(&self, nodes: &[u64], group: GroupId, appends: Range<usize>, kept_bytes: usize) {
        for &number in nodes {
            self.state().damaged.entry(number).or_default();
        }
        let erase = |_, node: Arc<Node>| {
            let appends = appends.clone();
            async move { Vec::from_iter(erase_records(&node, group, appends, kept_bytes).await) }
        };
        inspect::on_each(&self.world, nodes, erase).await;
    }
}

/// Compacts the first slice of these appends, counted from the log's start, but for its first `kept_bytes`. Only full segments change.
/// Returns the freed bytes; `None` if the node has no such replica, or its log can't be read or rewritten.
pub async fn erase_records(node: &Node, group: GroupId, appends: Range<usize>, kept_bytes: usize) -> Option<u64> {
    let log = node.groups().replica(group)?.log().clone();
    let entries = log.read(log.first_index()..LogIndex::MAX, usize::MAX).await.ok()?;
    let slices = entries.iter().filter_map(|entry| {
        let mut bytes = BatchView::decode(entry.payload().clone()).ok()?.slices().next()?.records();
        bytes.start = bytes.end.min(bytes.start + kept_bytes);
        Some((entry.id().index, vec![bytes]))
    });
    let unread: Unread = slices.take(appends.end).skip(appends.start).collect();
    let mut freed = 0;
    for segment in log.segments() {
        freed += log.hollow(segment.seq, &unread).await.ok()?;
    }
    Some(freed)
}
