//! One read of a shard at a position, without an iterator or a subscription.
//!
//! Not here: keeping a position, and following splits and merges (`consumer`, `group`).

use std::ops::Range;
use std::time::{Duration, SystemTime};

use braid_env::time::from_unix_ms;
use braid_proto::v1;
use braid_stream::{GroupId, Offset, SequenceNumber};

use crate::admin::shards::{Shard, ShardId};
use crate::caller::{Reason, Repeat};
use crate::client::Client;
use crate::consumer::{Position, Record};
use crate::error::Error;
use crate::slice::RecordSlice;
use crate::wire::{self, Unreadable};

/// The result of [`Client::fetch`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Fetched {
    /// In the shard's order. Aggregates are still [packed](Record::unpack).
    pub records: Vec<Record>,
    /// The offsets of the lost records that came before them. An operator has accepted that loss.
    pub gap: Option<Range<Offset>>,
    /// Continue after this number, also if there are no records. `None`: no record ever came before this position.
    pub continuation: Option<SequenceNumber>,
    /// The age of the newest of these records. Zero at the tip.
    pub behind_latest: Duration,
    /// More records follow.
    pub has_more: bool,
    /// The shard is closed and read to its end, or retention has removed it.
    pub end_of_shard: bool,
    /// With `end_of_shard`: the shards that follow after a split or merge, as far as the node named them.
    pub children: Vec<ShardId>,
    /// How long this reader's next fetch from the shard has to wait.
    pub throttle: Duration,
    /// The cluster's time just before the read, by the clock that gives records their arrival time. `None` if retention has
    /// removed the shard.
    pub time: Option<SystemTime>,
}

impl Client {
    /// Reads a shard's records at `from`, without waiting for new ones: up to `max_bytes` (at most 10 MiB), or one larger
    /// record. With 0, it returns only the position.
    ///
    /// `reader` is a name like a consumer group's. Each reader has its own rate in a shard, so a fetch takes nothing from the
    /// limits of GetRecords. The cluster does not track its lag. It needs the action `kinesis:SubscribeToShard`.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Refused: no such stream or shard, or the sequence number belongs to another shard. `Throttled`: the reader's rate
    /// was used up for all of `call_timeout`.
    pub async fn fetch(
        &self,
        stream: &str,
        shard: &Shard,
        from: Position,
        max_bytes: u64,
        reader: &str,
    ) -> Result<Fetched, Error> {
        self.fetch_slice(stream, shard, from, max_bytes, reader).await.map(copy_records)
    }

    /// Like [`fetch`](Client::fetch), but without an allocation or a copy for each record. The records come as a slice, and
    /// [`Fetched::records`] is empty.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Those of `fetch`.
    pub async fn fetch_slice(
        &self,
        stream: &str,
        shard: &Shard,
        from: Position,
        max_bytes: u64,
        reader: &str,
    ) -> Result<(RecordSlice, Fetched), Error> {
        self.fetch_in_group(stream, (shard.id, shard.group), from, max_bytes, reader).await
    }

    pub(crate) async fn fetch_in_group(
        &self,
        stream: &str,
        (shard, group): (ShardId, GroupId),
        from: Position,
        max_bytes: u64,
        reader: &str,
    ) -> Result<(RecordSlice, Fetched), Error> {
        let (kind, sequence_number, timestamp_ms) = wire::position(from);
        let request = v1::FetchRecordsRequest {
            stream_name: stream.to_owned(),
            shard_id: shard.to_string(),
            starting_position: Some(v1::StartingPosition { r#type: kind.into(), sequence_number, timestamp_ms }),
            max_bytes,
            reader: reader.to_owned(),
            accept_encoded: true,
            accept_metadata: true,
            accept_compressed: true,
            track_lag: false,
        };
        let caller = self.caller.bounded().for_records().routed_to(group);
        let call =
            caller.call(Repeat::Read, request, |mut node, request| async move { node.fetch_records(request).await });
        match call.await {
            Ok(response) => {
                caller.nodes().learn_leader(group, &response.leader_address);
                decode(response).map_err(|error| error.in_answer_to("FetchRecords"))
            }
            Err(error) if error.reason() == Some(Reason::ShardForgotten) => {
                Ok((RecordSlice::default(), Fetched { end_of_shard: true, ..Fetched::default() }))
            }
            Err(error) => Err(error.of_shard(shard).context(format!("{shard} can't be read"))),
        }
    }
}

/// Copies the records, because one that the caller keeps would otherwise keep the response's whole buffer alive.
pub(crate) fn copy_records((slice, fetched): (RecordSlice, Fetched)) -> Fetched {
    let mut records = Vec::with_capacity(slice.len());
    records.extend(slice.iter().map(|record| record.to_record()));
    Fetched { records, ..fetched }
}

fn decode(response: v1::FetchRecordsResponse) -> Result<(RecordSlice, Fetched), Unreadable> {
    let event = response.event.unwrap_or_default();
    let fetched = Fetched {
        records: Vec::new(),
        gap: wire::gap(event.gap),
        continuation: wire::sequence_number(&event.continuation_sequence_number)?,
        behind_latest: Duration::from_millis(event.millis_behind_latest),
        has_more: response.has_more,
        end_of_shard: event.end_of_shard,
        children: event.child_shards.iter().map(|child| wire::shard_id(&child.shard_id)).collect::<Result<_, _>>()?,
        throttle: Duration::from_millis(response.throttle_ms.into()),
        time: (response.time_ms > 0).then(|| from_unix_ms(response.time_ms)),
    };
    Ok((RecordSlice::decode(event.records, event.encoded)?, fetched))
}
