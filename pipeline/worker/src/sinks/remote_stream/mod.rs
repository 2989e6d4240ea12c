//! Writes to a stream of another cluster: each row once, and in order for each key.
//!
//! Each shard here has its own idempotent producer there, and a row's number follows from its offset. So a repeated batch adds only
//! what is missing. The producer stops at its first failure: a later number would make the missing row look stored.
//!
//! Invariant: a row is sent only if the other cluster would still remember an earlier attempt at it.

mod bandwidth;
mod record;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use braid_client::{Client, Producer, ProducerOptions, PutRecord, StreamDescription};
use braid_env::time::wall_ms;
use braid_pipeline::RemoteStream;
use braid_runner::batch::Batch;
use braid_runner::sinks::{Prepared, Sink};
use braid_stream::limits::PRODUCER_MS;
use tokio::time::{Instant, timeout};

use crate::context::Context;
use crate::remote::{Remote, record_size};
use crate::stall::Stall;
use bandwidth::Bandwidth;
use record::Labels;

pub const STEP: &str = "stream-failed";

/// The other cluster must store a chunk within this time, also if its shards throttle.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);
const CHUNK_RECORDS_MAX: usize = 2_000;

/// After this long, a shard's producer is opened again. So it learns of changed limits, and those of closed shards are dropped.
const REOPEN_AFTER: Duration = Duration::from_secs(600);

struct StreamSink {
    own_cluster: Client,
    /// The stream here.
    source: String,
    remote: Remote,
    stream: String,
    labels: Labels,
    bandwidth: Bandwidth,
    /// The producers between their batches, by the names of the shards here. One that has failed is not put back.
    idle: Mutex<BTreeMap<String, Writer>>,
}

struct Writer {
    producer: Producer,
    stream: StreamDescription,
    opened: Instant,
}

pub fn open(
    context: &Context,
    own_cluster: &Client,
    source: &str,
    spec: &RemoteStream,
) -> Result<Arc<dyn Sink>, Stall> {
    let origin = if spec.origin.is_empty() { &context.uid } else { &spec.origin };
    Ok(Arc::new(StreamSink {
        own_cluster: own_cluster.clone(),
        source: source.to_owned(),
        remote: Remote::new(context, spec.cluster.as_ref().expect("the spec is checked"))?,
        stream: spec.stream.clone(),
        labels: Labels { origin: origin.clone(), uid: context.uid.clone() },
        bandwidth: Bandwidth::new(spec.bytes_per_s),
        idle: Mutex::default(),
    }))
}

#[async_trait]
impl Sink for StreamSink {
    async fn check(&self) -> Result<(), Stall> {
        self.describe().await.map(drop)
    }

    async fn prepare(&self, batch: &Batch) -> Result<Prepared, Stall> {
        let shard = batch.id.shard();
        let cached = self.idle().remove(&shard).filter(|writer| writer.opened.elapsed() < REOPEN_AFTER);
        let is_new = cached.is_none();
        let writer = match cached {
            Some(writer) => writer,
            None => self.open_writer(&shard).await?,
        };
        let (mut records, rejected) = record::convert(&batch.rows, &self.labels);
        if is_new && !batch.id.replay {
            self.check_remembered(&writer, &records, batch.rows[0].arrival_ms)?;
        }
        records.retain(|record| !writer.producer.has_stored(record));
        self.check_sizes(&writer, &records)?;
        self.send(&writer.producer, records).await?;

        let mut idle = self.idle();
        idle.retain(|_, writer| writer.opened.elapsed() < REOPEN_AFTER);
        idle.insert(shard, writer);
        Ok(Prepared { rejected, ..Prepared::default() })
    }
}

impl StreamSink {
    async fn describe(&self) -> Result<StreamDescription, Stall> {
        let stream = self.remote.client().await?.stream(&self.stream).describe().await.map_err(other_cluster)?;
        self.check_not_source(&stream).await?;
        if !stream.takes_metadata {
            return Err(Stall("the other cluster takes no headers yet: upgrade it, and finalize the upgrade".into()));
        }
        if let Some(only) = &stream.only_producer {
            return Err(Stall(format!("the other cluster's stream takes records only from producer {only}")));
        }
        Ok(stream)
    }

    /// A longer loop shows only in the records' headers.
    async fn check_not_source(&self, stream: &StreamDescription) -> Result<(), Stall> {
        let own = self.own_cluster.stream(&self.source).describe().await?;
        let is_namesake = own.name.rsplit('/').next() == stream.name.rsplit('/').next();
        if !is_namesake || own.created != stream.created {
            return Ok(());
        }
        let other_id = self.remote.client().await?.cluster_id(&self.stream).await.map_err(other_cluster)?;
        if other_id == self.own_cluster.cluster_id(&self.source).await? {
            return Err(Stall("it is a loop: the destination is the stream that this delivery reads".into()));
        }
        Ok(())
    }

    async fn open_writer(&self, shard: &str) -> Result<Writer, Stall> {
        let stream = self.describe().await?;
        let options = ProducerOptions::default().exactly_once(format!("delivery.{}.{shard}", self.labels.uid));
        let producer =
            self.remote.client().await?.stream(&self.stream).producer(options).await.map_err(other_cluster)?;
        Ok(Writer { producer, stream, opened: Instant::now() })
    }

    /// An earlier attempt came after the rows' arrival. If that is too long ago, only a number of this producer shows that it is known.
    fn check_remembered(&self, writer: &Writer, records: &[PutRecord], oldest_arrival_ms: u64) -> Result<(), Stall> {
        let remembered_ms = PRODUCER_MS.max(writer.stream.retention.as_millis() as u64);
        let age_ms = wall_ms().saturating_sub(oldest_arrival_ms);
        let is_known = |record: &PutRecord| writer.producer.has_stored(&record.clone().number(1));
        if age_ms < remembered_ms || records.is_empty() || records.iter().any(is_known) {
            return Ok(());
        }
        Err(Stall(format!(
            "these records are {} hours old, and the other cluster remembers a producer for only {} hours. It may have forgotten \
             that it has some of them. Raise the retention of its stream {} to that of this one. Then each shard's last batch \
             before the outage may be stored twice",
            age_ms / 3_600_000,
            remembered_ms / 3_600_000,
            self.stream
        )))
    }

    /// The limit may change between two attempts at a batch. A row that only the first one had set aside would then look stored.
    fn check_sizes(&self, writer: &Writer, records: &[PutRecord]) -> Result<(), Stall> {
        let limit = writer.stream.limits.record_bytes_max;
        let Some(size) = records.iter().map(record_size).find(|size| *size > limit) else { return Ok(()) };
        Err(Stall(format!(
            "a record has {size} bytes with its headers, and the other cluster's stream takes {limit}. Raise that there: \
             braid stream update {} --max-record-bytes SIZE",
            self.stream
        )))
    }

    async fn send(&self, producer: &Producer, records: Vec<PutRecord>) -> Result<(), Stall> {
        let mut records = records.into_iter().peekable();
        while records.peek().is_some() {
            let mut chunk = Vec::new();
            let mut bytes = 0;
            while bytes < self.bandwidth.chunk_bytes()
                && chunk.len() < CHUNK_RECORDS_MAX
                && let Some(record) = records.next()
            {
                bytes += record_size(&record);
                chunk.push(record);
            }
            self.bandwidth.take(bytes).await;
            let silent = |_| Stall(format!("the other cluster has not stored the records within {CHUNK_TIMEOUT:?}"));
            let stored = timeout(CHUNK_TIMEOUT, producer.put_all(chunk)).await.map_err(silent)?;
            stored.map_err(|failed| other_cluster(failed.into()))?;
        }
        Ok(())
    }

    fn idle(&self) -> MutexGuard<'_, BTreeMap<String, Writer>> {
        self.idle.lock().expect("no panic while locked")
    }
}

fn other_cluster(error: braid_client::Error) -> Stall {
    Stall::caused_by("the other cluster", &error)
}
