//! Compares the replicas' log entries, one piece at a time.

use std::collections::BTreeMap;
use std::ops::Range;

use braid_log::{Entry, LogIndex, ReadError};
use braid_stream::batch::Slice;
use braid_stream::ids::NodeId;
use serde::{Deserialize, Serialize};

use super::fingerprint::{self, Fingerprint};
use super::protocol::{Erased, Request};
use super::{Difference, Fault, Step};
use crate::peer::Refusal;
use crate::replication::GroupReplica;
use crate::replication::erased::{self, Unverified, slices_of};

/// Bytes of entries in a piece, unless a single entry is larger.
pub(super) const PIECE_BYTES: usize = 1 << 20;

#[derive(Serialize, Deserialize)]
pub(super) enum Reply {
    /// The replica has the leader's fingerprints.
    Same,
    Other(Vec<Fingerprint>),
    /// A checksum is wrong, and the replica repairs that.
    Corrupt(String),
}

/// The leader's entries, and each replica's fingerprints of them.
struct Piece {
    entries: Vec<Entry>,
    replicas: BTreeMap<NodeId, Vec<Fingerprint>>,
}

impl Step<'_> {
    /// Compares the first piece of the remaining entries, and removes it from them.
    pub(super) async fn compare_piece(&mut self) -> Result<(), Unverified> {
        let Some(piece) = self.fetch_piece().await? else { return Ok(()) };
        if let Some(difference) = piece.difference() {
            let again = self.fetch_piece().await?;
            if again.and_then(|piece| piece.difference()).as_ref() != Some(&difference) {
                return Ok(());
            }
            self.resolve(difference).await;
        }
        self.report_erased(&piece).await?;
        self.result.rest.start = piece.end();
        self.result.bytes += piece.entries.iter().map(|entry| entry.wire_len() as u64).sum::<u64>();
        Ok(())
    }

    /// `None` if no entries remain, or if the first ones were trimmed meanwhile or can't be read here.
    async fn fetch_piece(&mut self) -> Result<Option<Piece>, Unverified> {
        let stored = self.entries_with_records();
        let rest = self.result.rest.start.max(stored.start)..self.result.rest.end.min(stored.end);
        self.result.rest = rest.clone();
        if rest.is_empty() {
            return Ok(None);
        }
        let entries = match read(self.leader, rest.clone(), PIECE_BYTES).await {
            Ok(entries) if entries.is_empty() => return Err(Unverified::NotLeader),
            Ok(entries) => entries,
            Err(ReadError::Purged { .. }) => return Ok(None),
            Err(ReadError::Stopped(_)) => return Err(Unverified::NotLeader),
            Err(error) => {
                self.skip_segment(&error);
                return Ok(None);
            }
        };
        let own: Vec<_> = entries.iter().map(Fingerprint::new).collect();
        let mut piece = Piece { entries, replicas: BTreeMap::new() };
        let request = Request::Records { entries: rest.start..piece.end(), digest: fingerprint::digest(&own) };
        let replies = self.ask_peers(request).await;
        // From here on, the state knows of every deletion that a replica may have acted on.
        self.leader.ensure_linearizable().await.map_err(|_| Unverified::NotLeader)?;
        if self.entries_with_records().start > rest.start {
            return Ok(None);
        }
        for (node, reply) in replies {
            match reply {
                Ok(Reply::Same) => _ = piece.replicas.insert(node, own.clone()),
                Ok(Reply::Other(fingerprints)) => _ = piece.replicas.insert(node, fingerprints),
                Ok(Reply::Corrupt(why)) => self.exclude(node, Fault::Damaged, why),
                Err(error) => self.exclude(node, Fault::Unchecked, error.to_string()),
            }
        }
        piece.replicas.insert(self.me, own);
        Ok(Some(piece))
    }

    fn skip_segment(&mut self, error: &ReadError) {
        self.report(self.me, Fault::Damaged, None, error.to_string());
        let next = self.leader.log().segments().into_iter().find(|segment| Some(segment.seq) > error.segment());
        self.result.rest.start = next.map_or(self.result.rest.end, |segment| segment.first_index.0);
    }

    /// Reports the readable slices that a replica has zeroed, and has it repair them.
    async fn report_erased(&mut self, piece: &Piece) -> Result<(), Unverified> {
        let zeroed = piece.zeroed(self.me);
        let slices: Vec<_> = zeroed.iter().map(|((log_index, _), (slice, _))| (*log_index, *slice)).collect();
        let mut refills = BTreeMap::<NodeId, Erased>::new();
        for slice in self.leader.replica.readable_among(&slices).await? {
            let (_, nodes) = &zeroed[&(slice.log_index, slice.pos)];
            let has_source = nodes.len() < piece.replicas.len();
            let fault = if !has_source && self.has_all_voters() { Fault::Lost } else { Fault::Damaged };
            let why = erased::describe(&slice);
            for &node in nodes {
                self.report(node, fault, Some(slice.shard.stream), why.clone());
                let LogIndex(entry) = slice.log_index;
                let erased = refills.entry(node).or_insert_with(|| Erased {
                    entries: entry..entry,
                    why: why.clone(),
                    has_source,
                });
                erased.entries.end = entry + 1;
                erased.has_source |= has_source;
            }
        }
        for (node, erased) in refills {
            if let Err(error) = self.ask::<()>(node, Request::Refill(erased)).await {
                self.exclude(node, Fault::Unchecked, error.to_string());
            }
        }
        Ok(())
    }
}

impl Piece {
    fn end(&self) -> u64 {
        self.entries.last().expect("a piece has entries").id().index.next().0
    }

    /// Each replica's fingerprint of one entry.
    fn fingerprints(&self, nth: usize) -> impl Iterator<Item = (NodeId, &Fingerprint)> {
        self.replicas.iter().filter_map(move |(node, fingerprints)| Some((*node, fingerprints.get(nth)?)))
    }

    /// The first difference. A zeroed slice differs from nothing.
    fn difference(&self) -> Option<Difference> {
        self.entries.iter().enumerate().find_map(|(nth, entry)| {
            let subject = || format!("log entry {}", entry.id().index);
            // Most entries are equal in every slice.
            Difference::find(self.fingerprints(nth), None, String::new)?;
            let frames = self.fingerprints(nth).map(|(node, fingerprint)| (node, fingerprint.frame));
            Difference::find(frames, None, subject).or_else(|| {
                slices_of(entry).iter().enumerate().find_map(|(position, slice)| {
                    let crc = |fingerprint: &Fingerprint| fingerprint.slices.get(position).copied().flatten();
                    let crcs = self.fingerprints(nth).filter_map(|(node, fingerprint)| Some((node, crc(fingerprint)?)));
                    Difference::find(crcs, Some(slice.shard.stream), subject)
                })
            })
        })
    }

    /// The slices that some replicas have zeroed, with those replicas, by log index and position.
    fn zeroed(&self, leader: NodeId) -> BTreeMap<(LogIndex, u32), (Slice, Vec<NodeId>)> {
        let mut zeroed = BTreeMap::new();
        for (nth, entry) in self.entries.iter().enumerate() {
            let frame = self.replicas[&leader][nth].frame;
            let slices = slices_of(entry);
            for (node, fingerprint) in self.fingerprints(nth).filter(|(_, fingerprint)| fingerprint.frame == frame) {
                for (slice, _) in slices.iter().zip(&fingerprint.slices).filter(|(_, crc)| crc.is_none()) {
                    let (_, nodes) = zeroed.entry((entry.id().index, slice.pos)).or_insert((*slice, Vec::new()));
                    nodes.push(node);
                }
            }
        }
        zeroed
    }
}

pub(super) async fn answer(replica: &GroupReplica, entries: Range<u64>, leaders_digest: u32) -> Result<Reply, Refusal> {
    replica.wait_applied(LogIndex(entries.end.saturating_sub(1))).await?;
    // Equal entries fit into one piece. If these don't, one of them differs in its size, and is among those that are read.
    let fingerprints: Vec<_> = match read(replica, entries, PIECE_BYTES + braid_log::PAYLOAD_BYTES_MAX).await {
        Ok(entries) => entries.iter().map(Fingerprint::new).collect(),
        Err(error) if error.segment().is_some() => return Ok(Reply::Corrupt(error.to_string())),
        Err(error) => return Err(error.into()),
    };
    Ok(if fingerprint::digest(&fingerprints) == leaders_digest { Reply::Same } else { Reply::Other(fingerprints) })
}

/// Reads what a restart would find, not what is in memory. Begins a repair if the entries can't be read twice.
pub(super) async fn read(
    replica: &GroupReplica,
    entries: Range<u64>,
    bytes_max: usize,
) -> Result<Vec<Entry>, ReadError> {
    let entries = LogIndex(entries.start)..LogIndex(entries.end);
    if let Ok(entries) = replica.log().read_from_files(entries.clone(), bytes_max).await {
        return Ok(entries);
    }
    replica.log().read_from_files(entries, bytes_max).await.inspect_err(|error| {
        if let ReadError::Damaged { segment, .. } = error {
            replica.repairs.note(&error.to_string(), Some(*segment));
        }
    })
}
