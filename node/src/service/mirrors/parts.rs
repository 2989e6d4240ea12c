//! What the leader of one group does for a call about a mirror or its source.

use braid_env::time::Instant;
use braid_stream::ids::{GroupId, Offset, ShardId, StreamId};
use braid_stream::mirror::MirrorCommand;
use braid_stream::mirror::calls::{MirroredSlice, Reply, ShardEnd, ShardSlices};
use braid_stream::{Applied, GroupCommand, Level};
use futures_util::FutureExt;

use super::Mirrors;
use crate::call::{Call, Error, ExtentCall, ExtentReply, MirrorPart};
use crate::read::{Budget, ReadError};
use crate::replication::GroupHandle;
use crate::routing::StreamRoutes;
use crate::service::cluster::wrong_reply;

impl Mirrors {
    pub(super) async fn ask(
        &self,
        call: &Call,
        group: GroupId,
        routes: &StreamRoutes,
        part: MirrorPart,
    ) -> Result<Reply, Error> {
        let stream = routes.stream.id;
        let request = ExtentCall::Mirror(stream, part.clone());
        let part = &part;
        let serve = |group| async move { self.serve_part(&group, stream, part).await }.boxed();
        match self.cluster.ask_group(call, group, &request, &serve).await? {
            ExtentReply::Mirror(reply) => Ok(reply),
            _ => Err(wrong_reply(group)),
        }
    }

    /// Runs on the group's confirmed leader.
    pub async fn serve_part(
        &self,
        group: &GroupHandle,
        stream: StreamId,
        part: &MirrorPart,
    ) -> Result<ExtentReply, Error> {
        self.cluster.needs_level(group, Level::MIRRORS).await?;
        let reply =
            match part {
                MirrorPart::Ends => Reply::Ends(group.state(|state| {
                    state.shards_of(stream).map(|shard| (shard.id.index, ShardEnd::new(shard))).collect()
                })),
                MirrorPart::Slices { from, bytes_max } => {
                    Reply::Slices(self.read_group(group, stream, from, *bytes_max).await?)
                }
                MirrorPart::Producers(from) => {
                    Reply::Producers(group.state(|state| state.producers_of_open_shards(stream, from.as_ref())))
                }
                MirrorPart::Append { slices, needs_key } => {
                    self.writes.append_mirrored(group, stream, slices, *needs_key).await?;
                    Reply::Done
                }
                MirrorPart::Change(command) => {
                    self.propose(group, command).await?;
                    Reply::Done
                }
            };
        Ok(ExtentReply::Mirror(reply))
    }

    async fn propose(&self, group: &GroupHandle, command: &MirrorCommand) -> Result<(), Error> {
        let applied = group.propose(GroupCommand::Mirror(command.clone())).await;
        match applied.map_err(|error| self.cluster.not_proposed(group.id(), error))? {
            Applied::Mirror(done) => done.map(drop).map_err(Error::from),
            other => panic!("a command for a mirror was answered with {other:?}"),
        }
    }

    /// Reads one shard after the other, until the bytes or the time are used. Of the rest, it returns only the ends.
    async fn read_group(
        &self,
        group: &GroupHandle,
        stream: StreamId,
        from: &[(u32, Offset)],
        bytes_max: u64,
    ) -> Result<Vec<ShardSlices>, Error> {
        let reader = self.readers.reader(group.id())?;
        let failed = |error: ReadError| self.readers.read_failed(group.id(), &error);
        // Whatever was acknowledged before this time is applied once the leadership is confirmed.
        let time_ms = self.cluster.now_ms();
        self.cluster.confirm(group).await?;
        let until = Instant::now() + self.cluster.deadline() / 4;
        let mut bytes_left = bytes_max.max(1);
        let mut shards = Vec::with_capacity(from.len());
        for &(index, from) in from {
            let shard = ShardId { stream, index };
            let end = ShardEnd::new(&reader.extent(shard).map_err(failed)?.shard);
            let mut first = from.max(end.trimmed);
            let mut slices = Vec::new();
            if first < end.next && bytes_left > 0 && Instant::now() < until {
                let budget = Budget::whole_slices(bytes_left, &self.memory.answers).within(until);
                let chunk = reader.read(shard, first, budget).await.map_err(failed)?;
                first = Offset(chunk.next.0 - chunk.records.len() as u64);
                slices = chunk.records.to_slices();
                bytes_left = bytes_left.saturating_sub(slices.iter().map(MirroredSlice::size).sum());
            }
            shards.push(ShardSlices { shard: index, first, slices, end, time_ms, is_encrypted: false });
        }
        // Asked after the reads: the key of every record that they have decrypted is in the catalog by now.
        let is_encrypted = self.cluster.in_catalog(|catalog| catalog.current_key(stream).is_some());
        shards.iter_mut().for_each(|shard| shard.is_encrypted = is_encrypted);
        Ok(shards)
    }
}
