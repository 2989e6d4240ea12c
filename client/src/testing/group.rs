//! The consumer group of a fake cluster: one lease, of the stream's first shard, which any member gets.

use braid_proto::v1;
use braid_stream::SequenceNumber;
use bytes::Bytes;

use super::model::FakeShard;

#[derive(Default)]
pub struct FakeGroup {
    epoch: u64,
    /// Whether a member holds the lease.
    pub is_held: bool,
    /// The holder is asked to give the shard back. While this is set, nobody gets it again.
    pub is_recalled: bool,
    /// The offset of the last processed record.
    pub committed: Option<usize>,
    pub is_finished: bool,
    /// Progress is not stored, as if the member had made it while its heartbeat was under way.
    pub misses_progress: bool,
    /// The first `start_offset` that a holder has reported.
    pub start_offset: Option<u64>,
    /// As in the last heartbeat.
    pub since_poll_ms: u64,
    /// How long members wait between heartbeats, if not 10 ms.
    pub next_ms: Option<u32>,
}

impl FakeGroup {
    /// The holder loses the shard, and others process it up to this offset.
    pub fn process_elsewhere(&mut self, offset: usize) {
        self.is_held = false;
        self.committed = Some(offset);
    }

    pub(super) fn heartbeat(
        &mut self,
        request: &v1::ConsumerGroupHeartbeatRequest,
        shard: &FakeShard,
    ) -> v1::ConsumerGroupHeartbeatResponse {
        if request.incarnation == Some(0) {
            return v1::ConsumerGroupHeartbeatResponse { incarnation: Some(1), ..Default::default() };
        }
        self.since_poll_ms = request.since_poll_ms;
        for progress in &request.progress {
            if self.is_held && progress.epoch == self.epoch && !self.misses_progress {
                self.store(progress);
            }
        }
        if request.leaves {
            self.is_held = false;
        } else if !self.is_held && !self.is_recalled && !self.is_finished {
            self.is_held = true;
            self.epoch += 1;
        }
        let leases = if self.is_held { vec![self.lease(shard)] } else { Vec::new() };
        v1::ConsumerGroupHeartbeatResponse { leases, next_ms: self.next_ms.unwrap_or(10), ..Default::default() }
    }

    fn store(&mut self, progress: &v1::ShardProgress) {
        let last = SequenceNumber::parse(&progress.sequence_number).ok();
        self.committed = self.committed.max(last.map(|number| number.offset.0 as usize));
        self.start_offset = self.start_offset.or(progress.start_offset);
        self.is_finished = progress.finished;
        self.is_held = !progress.finished && !progress.released;
    }

    fn lease(&self, shard: &FakeShard) -> v1::ShardLease {
        let (kind, sequence_number, next_offset) = match self.committed {
            Some(last) => (v1::ShardIteratorType::AfterSequenceNumber, shard.number(last), Some(last as u64 + 1)),
            None => (v1::ShardIteratorType::TrimHorizon, String::new(), self.start_offset),
        };
        let start = v1::StartingPosition { r#type: kind.into(), sequence_number, ..Default::default() };
        v1::ShardLease {
            shard_id: shard.id(),
            epoch: self.epoch,
            starting_position: Some(start),
            release: self.is_recalled,
            next_offset,
            group: shard.group,
            metadata: Some(Bytes::new()),
        }
    }
}
