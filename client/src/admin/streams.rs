//! Streams and their settings, and the calls that create, change, list and delete streams.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, SystemTime};

use braid_env::time;
use braid_env::time::Instant;
use braid_proto::v1::{self, change_attributes_request::Change};

use super::{PAGE, all_pages};
use crate::caller::{Reason, Repeat};
use crate::client::Client;
use crate::error::{Error, ErrorKind};
use crate::options::setters;
use crate::wire;

/// How often to poll a stream's status while waiting for it. Creation takes a few Raft round trips, so this adds little
/// delay and only 20 calls/s.
const STATUS_POLL: Duration = Duration::from_millis(50);

/// A stream and its settings.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct StreamDescription {
    /// Its name.
    pub name: String,
    /// Its status.
    pub status: StreamStatus,
    /// When it was created.
    pub created: SystemTime,
    /// How long records are kept.
    pub retention: Duration,
    /// Number of open shards: those that accept writes.
    pub open_shards: u32,
    /// Number of all shards, including closed ones whose records are still kept.
    pub shards: u32,
    /// The limits in force for each of its shards.
    pub limits: ShardLimits,
    /// The change of its number of shards that is in progress.
    pub scaling: Option<Scaling>,
    /// The bounds within which the cluster scales it by load.
    pub autoscale: Option<AutoscaleBounds>,
    /// Who sets its number of shards.
    pub mode: StreamMode,
    /// Its ARN, by which the Kinesis API knows it.
    pub arn: Option<String>,
    /// Its tags: values by key.
    pub tags: BTreeMap<String, String>,
    /// Whether its new records are encrypted on disk.
    pub encrypted: bool,
    /// The only producer whose records it takes; `None`: it takes everybody's.
    pub only_producer: Option<String>,
    /// How long records stay on the nodes' disks; `None` without an object store.
    pub local_retention: Option<Duration>,
    /// Whether it is protected from deletion.
    pub deletion_protection: bool,
    /// Whether its new records are compressed.
    pub compressed: bool,
    /// Whether its records may have [`Metadata`](crate::Metadata). That needs feature level 21.
    pub takes_metadata: bool,
    /// Whether it spreads the records of the Kinesis API evenly over its shards, whatever their keys are.
    pub even_distribution: bool,
    /// Whether it refuses records, because it is a mirror's copy or is fenced.
    pub read_only: bool,
}

/// Who sets the number of a stream's shards.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum StreamMode {
    /// Unset, or a mode newer than this client.
    Unspecified,
    /// Its owner.
    Provisioned,
    /// The cluster, by load. The owner can't split, merge or scale it, but can set the bounds.
    OnDemand,
}

/// In capitals, as in the API's documentation: `ON_DEMAND`.
impl fmt::Display for StreamMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StreamMode::Unspecified => "UNSPECIFIED",
            StreamMode::Provisioned => "PROVISIONED",
            StreamMode::OnDemand => "ON_DEMAND",
        })
    }
}

/// A registered consumer: one with its own 2 MiB/s of every shard.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct RegisteredConsumer {
    /// Its name.
    pub name: String,
    /// When it was registered.
    pub created: SystemTime,
    /// CREATING, ACTIVE or DELETING.
    pub status: StreamStatus,
}

/// A stream's status.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum StreamStatus {
    /// Unset, or a status newer than this client.
    Unspecified,
    /// The name is reserved; the shards do not accept writes yet.
    Creating,
    /// Reads and writes are served.
    Active,
    /// Its shards or settings are being changed. Reads and writes are served.
    Updating,
    /// The records are being removed. No reads or writes are served.
    Deleting,
}

/// In capitals, as in the API's documentation: `ACTIVE`.
impl fmt::Display for StreamStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StreamStatus::Unspecified => "UNSPECIFIED",
            StreamStatus::Creating => "CREATING",
            StreamStatus::Active => "ACTIVE",
            StreamStatus::Updating => "UPDATING",
            StreamStatus::Deleting => "DELETING",
        })
    }
}

/// The limits of each shard of a stream.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ShardLimits {
    /// Bytes appended per second, data plus partition keys.
    pub write_bytes_per_s: u64,
    /// Records appended per second.
    pub write_records_per_s: u64,
    /// Bytes read per second by all pollers together.
    pub read_bytes_per_s: u64,
    /// GetRecords calls per second by all pollers together.
    pub read_calls_per_s: u64,
    /// Maximum size of a record, data plus partition key, in bytes.
    pub record_bytes_max: u64,
}

/// Limits to set for each shard of a stream. `None` means the default.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct LimitSettings {
    /// Bytes appended per second, data plus partition keys. Default 1 MiB.
    pub write_bytes_per_s: Option<u64>,
    /// Records appended per second. Default 1,000.
    pub write_records_per_s: Option<u64>,
    /// Bytes read per second by all pollers together. Default 2 MiB.
    pub read_bytes_per_s: Option<u64>,
    /// GetRecords calls per second by all pollers together. Default 5.
    pub read_calls_per_s: Option<u64>,
    /// Maximum size of a record, data plus partition key, in bytes: 4 KiB to 10 MiB. Default 1 MiB.
    pub record_bytes_max: Option<u64>,
}

impl LimitSettings {
    setters! {
        write_bytes_per_s: Option<u64>,
        write_records_per_s: Option<u64>,
        read_bytes_per_s: Option<u64>,
        read_calls_per_s: Option<u64>,
        record_bytes_max: Option<u64>,
    }
}

impl From<ShardLimits> for LimitSettings {
    fn from(limits: ShardLimits) -> LimitSettings {
        LimitSettings {
            write_bytes_per_s: Some(limits.write_bytes_per_s),
            write_records_per_s: Some(limits.write_records_per_s),
            read_bytes_per_s: Some(limits.read_bytes_per_s),
            read_calls_per_s: Some(limits.read_calls_per_s),
            record_bytes_max: Some(limits.record_bytes_max),
        }
    }
}

/// The progress of a change of a stream's number of shards.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Scaling {
    /// The target number of open shards.
    pub target: u32,
    /// Total number of splits and merges that the change takes.
    pub steps: u32,
    /// Number of those splits and merges that are not done yet.
    pub steps_left: u32,
}

/// The bounds for a stream's number of open shards while it scales by load.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct AutoscaleBounds {
    /// Smallest number of open shards.
    pub min: u32,
    /// Largest number of open shards, up to 10,000.
    pub max: u32,
}

/// Settings of a stream. In `create_stream`, `None` means the cluster's default. In `update_stream`, it leaves the
/// setting unchanged.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct StreamSettings {
    /// How long records are kept. Default 24 hours.
    pub retention: Option<Duration>,
    /// The limits of each of its shards.
    pub limits: Option<LimitSettings>,
    /// For a new stream: who sets the number of its shards. Default: its owner.
    pub mode: Option<StreamMode>,
    /// For a new stream: its tags, up to 50.
    pub tags: BTreeMap<String, String>,
    /// How long records stay on the nodes' disks: at most the retention. It needs an object store.
    pub local_retention: Option<Duration>,
}

impl StreamSettings {
    /// Sets `retention`.
    pub fn retention(mut self, retention: Duration) -> StreamSettings {
        self.retention = Some(retention);
        self
    }

    /// Sets `local_retention`.
    pub fn local_retention(mut self, local_retention: Duration) -> StreamSettings {
        self.local_retention = Some(local_retention);
        self
    }

    /// Sets `limits`.
    pub fn limits(mut self, limits: LimitSettings) -> StreamSettings {
        self.limits = Some(limits);
        self
    }

    /// Settings with only these limits.
    pub fn of_limits(limits: LimitSettings) -> StreamSettings {
        StreamSettings { limits: Some(limits), ..StreamSettings::default() }
    }

    /// Settings with only this retention.
    pub fn of_retention(retention: Duration) -> StreamSettings {
        StreamSettings { retention: Some(retention), ..StreamSettings::default() }
    }
}

/// Calls for streams.
impl Client {
    /// Creates a stream of `shard_count` shards. It is CREATING when this returns.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: the name is taken or malformed, or a limit is reached. Unknown: the stream may exist.
    pub async fn create_stream(&self, stream: &str, shard_count: u32, settings: StreamSettings) -> Result<(), Error> {
        let request = v1::CreateStreamRequest {
            stream_name: stream.to_owned(),
            shard_count,
            retention_ms: settings.retention.map_or(0, wire::ms),
            local_retention_ms: settings.local_retention.map(wire::ms),
            limits: settings.limits.map(wire::limit_settings),
            mode: settings.mode.map_or(0, wire::stream_mode),
            tags: wire::tags(settings.tags),
        };
        let call = self
            .caller
            .call(Repeat::Harmful, request, |mut node, request| async move { node.create_stream(request).await });
        call.await?;
        self.check_local_retention(stream, settings.local_retention.map(wire::ms)).await
    }

    /// Creates a stream and waits until it is ACTIVE, for at most `call_timeout` altogether. If the outcome of the
    /// creation is unknown, and a stream of that name has that number of shards, this assumes that the creation
    /// succeeded.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Same as `create_stream`. Unavailable: the stream exists, but was not ACTIVE in time.
    pub async fn create_and_wait_active(
        &self,
        stream: &str,
        shard_count: u32,
        settings: StreamSettings,
    ) -> Result<StreamDescription, Error> {
        let client = self.bounded();
        let mut doubt = None;
        loop {
            match client.create_stream(stream, shard_count, settings.clone()).await {
                Ok(()) => break,
                Err(e) if doubt.is_none() && !e.certainly_not_done() => doubt = Some(e),
                Err(e) if doubt.is_some() && e.reason() == Some(Reason::StreamExists) => {
                    if client.describe_stream(stream).await?.shards != shard_count {
                        return Err(e);
                    }
                    break;
                }
                // Whatever the second attempt says, the first one may have created the stream.
                Err(e) => return Err(doubt.unwrap_or(e)),
            }
        }
        client.wait_active(stream).await
    }

    /// Waits until a stream is ACTIVE, for at most `call_timeout`.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Refused: no such stream. Unavailable: it was not ACTIVE in time.
    pub async fn wait_active(&self, stream: &str) -> Result<StreamDescription, Error> {
        let client = self.bounded();
        loop {
            let found = client.describe_stream(stream).await?;
            if found.status == StreamStatus::Active {
                return Ok(found);
            }
            client.pause(stream, found.status).await?;
        }
    }

    /// Waits until there is no stream of this name, for at most `call_timeout`.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// `TimedOut`: it was still there.
    pub async fn wait_deleted(&self, stream: &str) -> Result<(), Error> {
        let client = self.bounded();
        loop {
            match client.describe_stream(stream).await {
                Ok(found) => client.pause(stream, found.status).await?,
                Err(error) if error.reason() == Some(Reason::StreamNotFound) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits before the next look at a stream's status. Fails if no time is left for it.
    async fn pause(&self, stream: &str, status: StreamStatus) -> Result<(), Error> {
        if Instant::now() + STATUS_POLL >= self.caller.deadline() {
            let message = format!("stream {stream:?} is {status} after {:?}", self.options().call_timeout);
            return Err(Error::new(ErrorKind::TimedOut, message));
        }
        time::sleep(STATUS_POLL).await;
        Ok(())
    }

    /// Changes a stream's settings. When this returns, the stream is UPDATING; it serves reads and writes all the time.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: no such stream, a setting out of bounds, or the stream is not ACTIVE. Unknown: the settings may have
    /// changed. The call is idempotent.
    pub async fn update_stream(&self, stream: &str, settings: StreamSettings) -> Result<(), Error> {
        self.update(v1::UpdateStreamRequest {
            stream_name: stream.to_owned(),
            retention_ms: settings.retention.map_or(0, wire::ms),
            local_retention_ms: settings.local_retention.map(wire::ms),
            limits: settings.limits.map(wire::limit_settings),
            ..v1::UpdateStreamRequest::default()
        })
        .await
    }

    /// As [`update_stream`](Client::update_stream), but a limit that is `None` stays as it is. Concurrent changes of different
    /// limits all hold, from feature level 7.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Same as `update_stream`.
    pub async fn patch_stream(&self, stream: &str, settings: StreamSettings) -> Result<(), Error> {
        let Some(changed) = settings.limits else { return self.update_stream(stream, settings).await };
        // An older node can only replace all limits.
        let now = self.describe_stream(stream).await?.limits;
        let all = v1::StreamLimits {
            write_bytes_per_s: changed.write_bytes_per_s.unwrap_or(now.write_bytes_per_s),
            write_records_per_s: changed.write_records_per_s.unwrap_or(now.write_records_per_s),
            read_bytes_per_s: changed.read_bytes_per_s.unwrap_or(now.read_bytes_per_s),
            read_calls_per_s: changed.read_calls_per_s.unwrap_or(now.read_calls_per_s),
            max_record_bytes: changed.record_bytes_max.unwrap_or(now.record_bytes_max),
        };
        self.update(v1::UpdateStreamRequest {
            stream_name: stream.to_owned(),
            retention_ms: settings.retention.map_or(0, wire::ms),
            local_retention_ms: settings.local_retention.map(wire::ms),
            limits: Some(all),
            changed_limits: Some(wire::limit_settings(changed)),
            autoscale: None,
        })
        .await
    }

    /// Lets the cluster scale a stream by load within these bounds. `None` removes them.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: no such stream, or the bounds are invalid. Unknown: the bounds may have changed. The call is
    /// idempotent.
    pub async fn set_autoscale(&self, stream: &str, bounds: Option<AutoscaleBounds>) -> Result<(), Error> {
        let autoscale = wire::autoscale(bounds);
        let stream_name = stream.to_owned();
        self.update(v1::UpdateStreamRequest { stream_name, autoscale: Some(autoscale), ..Default::default() }).await
    }

    async fn update(&self, request: v1::UpdateStreamRequest) -> Result<(), Error> {
        let call = self.caller.call(Repeat::Idempotent, request.clone(), |mut node, request| async move {
            node.update_stream(request).await
        });
        call.await?;
        self.check_local_retention(&request.stream_name, request.local_retention_ms).await
    }

    /// Changes a stream's number of open shards, with hash ranges of equal size and without Kinesis' limits on such
    /// changes. When this returns, the stream is UPDATING. The cluster runs the splits and merges; `describe_stream`
    /// reports the progress.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: no such stream, 0 or too many shards, or the stream is not ACTIVE. Unknown: the change may have begun;
    /// `describe_stream` shows it.
    pub async fn update_shard_count(&self, stream: &str, shards: u32) -> Result<(), Error> {
        let request = v1::UpdateShardCountRequest {
            stream_name: stream.to_owned(),
            target_shard_count: shards,
            scaling_type: v1::ScalingType::EqualShares as i32,
            unbounded: true,
        };
        let call = self
            .caller
            .call(Repeat::Harmful, request, |mut node, request| async move { node.update_shard_count(request).await });
        call.await.map(drop)
    }

    /// Deletes a stream and its records. It is DELETING when this returns.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: no such stream, or it is protected from deletion. Unknown: the stream may be deleted.
    pub async fn delete_stream(&self, stream: &str) -> Result<(), Error> {
        let request = v1::DeleteStreamRequest { stream_name: stream.to_owned() };
        let call = self
            .caller
            .call(Repeat::Harmful, request, |mut node, request| async move { node.delete_stream(request).await });
        call.await.map(drop)
    }

    /// Protects a stream from deletion, or ends that. While it is protected, every call that would delete it fails with
    /// [`Reason::DeletionProtected`]. Its records still expire.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: no such stream, it is DELETING, or the cluster's feature level is below 17. Unknown: the protection may
    /// have changed. The call is idempotent.
    pub async fn set_deletion_protection(&self, stream: &str, on: bool) -> Result<(), Error> {
        let request = v1::SetDeletionProtectionRequest { stream_name: stream.to_owned(), enabled: on };
        let call = self.caller.call(Repeat::Idempotent, request, |mut node, request| async move {
            node.set_deletion_protection(request).await
        });
        call.await.map(drop)
    }

    /// Returns a stream's status and settings.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Refused: no such stream.
    pub async fn describe_stream(&self, stream: &str) -> Result<StreamDescription, Error> {
        let request = v1::DescribeStreamRequest { stream_name: stream.to_owned() };
        let call = self
            .caller
            .call(Repeat::Read, request, |mut node, request| async move { node.describe_stream(request).await });
        let lacking = || Error::new(ErrorKind::Internal, "the answer to DescribeStream lacks its content");
        call.await?.stream.map(wire::stream).ok_or_else(lacking)
    }

    /// Returns the id of the cluster that has this stream, or `None` from a node before release 0.3.0. A restore makes a cluster with
    /// another id, which lacks the records that were acknowledged after the backup. It needs only `kinesis:DescribeStream`.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Refused: no such stream.
    pub async fn cluster_id(&self, stream: &str) -> Result<Option<String>, Error> {
        let request = v1::DescribeStreamRequest { stream_name: stream.to_owned() };
        let call = self
            .caller
            .call(Repeat::Read, request, |mut node, request| async move { node.describe_stream(request).await });
        let id = call.await?.cluster_id;
        Ok((!id.is_empty()).then_some(id))
    }

    /// Sets and removes tags of a stream. A tag that is removed and not there is no error.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: no such stream, or it would have more than 50 tags. Unknown: the tags may have changed. The call is
    /// idempotent.
    pub async fn tag_stream(
        &self,
        stream: &str,
        set: BTreeMap<String, String>,
        remove: Vec<String>,
    ) -> Result<(), Error> {
        let tags = v1::TagsChange { set: wire::tags(set), remove };
        let request = v1::ChangeAttributesRequest {
            stream_name: stream.to_owned(),
            change: Some(v1::change_attributes_request::Change::Tags(tags)),
            ..v1::ChangeAttributesRequest::default()
        };
        let call = self.caller.call(Repeat::Idempotent, request, |mut node, request| async move {
            node.change_attributes(request).await
        });
        call.await.map(drop)
    }

    /// Encrypts a stream's new records on disk, or no longer. Call it again for a new key. Clients notice nothing: the nodes
    /// open the records before they send them.
    ///
    /// Returns once all shards know: records that are put after that are encrypted.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: no such stream, or the nodes have no cluster key. Unknown: the stream may have a new key. Nothing speaks
    /// against another try.
    pub async fn encrypt_stream(&self, stream: &str, on: bool) -> Result<StreamDescription, Error> {
        let key = on.then(|| "alias/aws/kinesis".to_owned());
        self.change(stream, Change::Encryption(v1::EncryptionChange { key }), |found| found.encrypted == on).await
    }

    /// Makes a stream take records only from the [exactly-once](crate::ProducerOptions::exactly_once) producer with this name. It
    /// refuses all others, also those that are on their way already. `None`: the stream takes all records again.
    ///
    /// Returns once all shards know.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: no such stream, or the cluster's feature level is below 6. Unknown: some shards may know the new producer.
    /// Call it again.
    pub async fn set_only_producer(&self, stream: &str, producer: Option<&str>) -> Result<StreamDescription, Error> {
        let change = v1::OnlyProducerChange { producer: producer.map(str::to_owned) };
        self.change(stream, Change::OnlyProducer(change), |found| found.only_producer.as_deref() == producer).await
    }

    /// Turns the compression of a stream's new records on or off. Stored records stay as they are. Running producers go on
    /// sending as they did.
    ///
    /// Not cancel-safe: if it is dropped, the change may still be made.
    ///
    /// # Errors
    /// Refused: no such stream, it is encrypted, or the cluster's feature level is below 21. Unknown: call it again.
    pub async fn set_compression(&self, stream: &str, on: bool) -> Result<StreamDescription, Error> {
        self.change(stream, Change::Compression(on), |found| found.compressed == on).await
    }

    /// Changes an attribute of a stream. Returns once all shards know.
    async fn change(
        &self,
        stream: &str,
        change: Change,
        is_made: impl Fn(&StreamDescription) -> bool,
    ) -> Result<StreamDescription, Error> {
        let client = self.bounded();
        let request = v1::ChangeAttributesRequest {
            stream_name: stream.to_owned(),
            change: Some(change),
            ..v1::ChangeAttributesRequest::default()
        };
        let call = client.caller.call(Repeat::Idempotent, request, |mut node, request| async move {
            node.change_attributes(request).await
        });
        call.await?;
        loop {
            // A node may not have heard of the change yet.
            let found = client.wait_active(stream).await?;
            if is_made(&found) {
                return Ok(found);
            }
            client.pause(stream, found.status).await?;
        }
    }

    /// Returns a stream's registered consumers, in order of their names.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Refused: no such stream.
    pub async fn registered_consumers(&self, stream: &str) -> Result<Vec<RegisteredConsumer>, Error> {
        let request = v1::DescribeAttributesRequest { stream_name: stream.to_owned() };
        let call = self
            .caller
            .call(Repeat::Read, request, |mut node, request| async move { node.describe_attributes(request).await });
        let consumers = call.await?.attributes.unwrap_or_default().consumers;
        Ok(consumers.into_iter().map(wire::registered_consumer).collect())
    }

    /// Lists all streams, in byte order of their names.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Unavailable, or a malformed answer.
    pub async fn list_streams(&self) -> Result<Vec<StreamDescription>, Error> {
        let caller = &self.caller.bounded();
        all_pages("ListStreams", |next_token| async move {
            let request = v1::ListStreamsRequest { limit: PAGE, next_token, ..v1::ListStreamsRequest::default() };
            let call =
                caller.call(Repeat::Read, request, |mut node, request| async move { node.list_streams(request).await });
            let page = call.await?;
            Ok((page.streams.into_iter().map(wire::stream).collect(), page.next_token))
        })
        .await
    }
}
