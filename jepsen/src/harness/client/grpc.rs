//! Single calls of the gRPC API, and what their errors say about their effect.

use braid_client::{Channel, SequenceNumber};
use braid_proto::v1::braid_client::BraidClient;
use braid_proto::v1::{self, ShardIteratorType};
use prost::Message;
use tonic::{Status, Streaming};

use super::{Batch, Cursor, Failure, Page, Seek, parse_sequence_number};
use crate::harness::history::Stored;
use crate::harness::workload::Workload;

/// The code of a conditional append that found another last record.
pub const NOT_LAST: &str = "NotLast";

/// A response has up to 10 MiB of data, plus keys and sequence numbers.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// A connection to one node.
#[derive(Clone)]
pub struct Grpc(BraidClient<Channel>);

impl Grpc {
    pub fn new(channel: Channel) -> Grpc {
        Grpc(BraidClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX))
    }

    pub(super) async fn put_records(
        &self,
        batch: Batch,
        after: Option<SequenceNumber>,
    ) -> Result<Vec<Stored>, Failure> {
        let entry = |data: Vec<u8>| v1::PutRecordsRequestEntry {
            data: data.into(),
            partition_key: batch.first.key(),
            explicit_hash_key: batch.hash_key.map(|key| key.to_string()).unwrap_or_default(),
            ..Default::default()
        };
        let request = v1::PutRecordsRequest {
            stream_name: batch.stream.to_string(),
            records: batch.data().map(entry).collect(),
            after_sequence_number: after.map(|number| number.to_string()).unwrap_or_default(),
            ..Default::default()
        };
        let entries = self.0.clone().put_records(request).await?.into_inner().records;
        let stored = |entry: &v1::PutRecordsResultEntry| match entry.outcome() {
            v1::Outcome::Appended => Ok(parse_sequence_number(&entry.sequence_number)?.into()),
            v1::Outcome::Refused => Ok(Stored::Refused),
            v1::Outcome::Unknown | v1::Outcome::Unspecified => Ok(Stored::Unknown),
        };
        let results = entries.iter().map(stored).collect::<Result<_, Failure>>()?;
        super::batch_result(batch, results, || format!("{:?}", entries[0].error_code()))
    }

    pub(super) async fn shard_iterator(&self, cursor: &Cursor) -> Result<String, Failure> {
        let position = starting_position(cursor.seek);
        let request = v1::GetShardIteratorRequest {
            stream_name: cursor.shard.stream.to_string(),
            shard_id: cursor.shard_name(),
            shard_iterator_type: position.r#type,
            starting_sequence_number: position.sequence_number,
            timestamp_ms: position.timestamp_ms,
        };
        Ok(self.0.clone().get_shard_iterator(request).await?.into_inner().shard_iterator)
    }

    pub(super) async fn get_records(&self, shard_iterator: String, limit: u32) -> Result<Page, Failure> {
        let request = v1::GetRecordsRequest { shard_iterator, limit, ..Default::default() };
        let response = self.0.clone().get_records(request).await?.into_inner();
        let next_iterator = Some(response.next_shard_iterator).filter(|iterator| !iterator.is_empty());
        Ok(Page { next_iterator, ..page(&response.records)? })
    }

    pub(super) async fn subscribe(&self, cursor: &Cursor) -> Result<Events, Failure> {
        let request = v1::SubscribeToShardRequest {
            stream_name: cursor.shard.stream.to_string(),
            shard_id: cursor.shard_name(),
            starting_position: Some(starting_position(cursor.seek)),
            ..Default::default()
        };
        Ok(Events(self.0.clone().subscribe_to_shard(request).await?.into_inner()))
    }

    /// Sends a heartbeat for `member` of a consumer group that has the stream's name.
    pub async fn heartbeat(&self, stream: Workload, member: String) -> Result<(), Failure> {
        let request = v1::ConsumerGroupHeartbeatRequest {
            stream_name: stream.to_string(),
            group_name: stream.to_string(),
            member,
            starting_position: Some(starting_position(Seek::Oldest)),
            session_ms: 15_000,
            ..Default::default()
        };
        self.0.clone().consumer_group_heartbeat(request).await?;
        Ok(())
    }
}

/// A running subscription.
pub(super) struct Events(Streaming<v1::SubscribeToShardEvent>);

impl Events {
    pub(super) async fn next(&mut self) -> Result<Option<Page>, Failure> {
        self.0.message().await?.map(|event| page(&event.records)).transpose()
    }
}

fn page(records: &[v1::Record]) -> Result<Page, Failure> {
    let mut page = Page { records: Vec::with_capacity(records.len()), ..Page::default() };
    for record in records {
        page.push(&record.sequence_number, record.approximate_arrival_timestamp_ms, &record.data)?;
    }
    Ok(page)
}

fn starting_position(seek: Seek) -> v1::StartingPosition {
    let (kind, sequence_number, timestamp_ms) = match seek {
        Seek::Oldest => (ShardIteratorType::TrimHorizon, String::new(), 0),
        Seek::After(number) => (ShardIteratorType::AfterSequenceNumber, number.to_string(), 0),
        Seek::Timestamp(ms) => (ShardIteratorType::AtTimestamp, String::new(), ms),
    };
    v1::StartingPosition { r#type: kind.into(), sequence_number, timestamp_ms }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        let details = braid_proto::google_rpc::Status::decode(status.details()).unwrap_or_default().details;
        let detail = details.iter().find(|any| any.type_url.ends_with("braid.v1.ErrorDetail"));
        match detail.and_then(|any| v1::ErrorDetail::decode(any.value.as_slice()).ok()) {
            Some(detail) => {
                Failure { code: format!("{:?}", detail.reason()), definite: detail.outcome() == v1::Outcome::Refused }
            }
            None => Failure::indefinite(format!("{:?}", status.code())),
        }
    }
}
