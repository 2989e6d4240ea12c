//! Writes a batch to a directory or an S3 bucket: one file for each prefix that its rows expand to.
//!
//! `layout` groups the rows, `text` or `parquet` encodes each group, and `staging` makes the files visible
//! exactly once in a [`store`].

mod layout;
pub(super) mod parquet;
mod staging;
pub mod store;
mod text;

use std::sync::Arc;

use async_trait::async_trait;
use braid_pipeline::{Compression, Files, Format};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::Semaphore;

use self::layout::{Layout, Partition};
use self::parquet::{Conversion, Table};
use self::staging::{Staging, Upload};
use super::{Leases, Prepared, Recovered, Sink};
use crate::batch::{Attempt, Batch, BatchId};
use crate::context::{Context, Platform};
use crate::stall::Stall;

/// `output` is `data`, `backup` or `errors`. They may share a location. Does no network I/O.
pub fn open(context: &Context, spec: &Files, output: &'static str) -> Result<Arc<dyn Sink>, Stall> {
    let staging = Staging::open(context, spec, output)?;
    let layout = Layout::new(context, spec, output, staging.key_bytes_max())?;
    let table = (spec.format() == Format::Parquet).then(|| Table::new(context, spec, layout.omitted_columns()));
    Ok(Arc::new(FileSink {
        worker: context.worker.clone(),
        layout: Arc::new(layout),
        format: spec.format(),
        compression: spec.compression(),
        table: table.transpose()?,
        staging: Arc::new(staging),
        buffers: Semaphore::new(store::SINK_CALLS_MAX),
    }))
}

struct FileSink {
    worker: Arc<dyn Platform>,
    layout: Arc<Layout>,
    format: Format,
    compression: Compression,
    table: Option<Table>,
    staging: Arc<Staging>,
    /// Permits: one for each encoded file in memory. A small Parquet file is much larger than its rows.
    buffers: Semaphore,
}

/// A row's index in its batch, and its data.
pub type Record = (usize, Bytes);

/// Why rows can't be written, with their indexes in the batch.
pub type Reasons = Vec<(usize, String)>;

pub struct Encoded {
    /// `None` if every row was rejected.
    pub file: Option<Bytes>,
    pub rejected: Reasons,
}

#[async_trait]
impl Sink for FileSink {
    async fn check(&self) -> Result<(), Stall> {
        self.staging.check().await
    }

    async fn prepare(&self, batch: &Batch) -> Result<Prepared, Stall> {
        let upload = self.staging.begin(batch.id, batch.attempt).await?;
        let layout = self.layout.clone();
        let copy = batch.clone();
        let (partitions, unplaced) = self.worker.compute(move || layout.partition(copy)).await;
        let conversion = self.table.as_ref().map(|table| table.conversion(&partitions));
        let unconverted: Reasons = stream::iter(0..partitions.len())
            .map(|index| self.write(&partitions[index], conversion.as_ref(), &upload))
            .buffer_unordered(store::BATCH_CALLS_MAX)
            .try_concat()
            .await?;

        let mut rejected = Vec::new();
        for (reasons, step, code) in [
            (unplaced, "processing-failed", "DynamicPartitioning.InvalidPartitionKey"),
            (unconverted, "format-conversion-failed", "DataFormatConversion.MalformedData"),
        ] {
            rejected.extend(reasons.into_iter().map(|(index, reason)| batch.rows[index].reject(step, code, reason)));
        }
        rejected.sort_by_key(|rejection| (rejection.row.offset, rejection.row.id));
        Ok(Prepared { rejected, transaction: upload.finish().await?, ..Prepared::default() })
    }

    async fn recover(&self, batch: BatchId, attempt: Attempt, receipt: Option<&[u8]>) -> Result<Recovered, Stall> {
        self.staging.recover(batch, attempt, receipt).await
    }

    async fn sweep(&self, leases: &dyn Leases) -> Result<(), Stall> {
        self.staging.sweep(leases).await
    }

    fn former_destination(&self, receipt: &[u8]) -> Option<String> {
        self.staging.former_destination(receipt)
    }
}

impl FileSink {
    async fn write(
        &self,
        partition: &Partition,
        conversion: Option<&Conversion<'_>>,
        upload: &Upload,
    ) -> Result<Reasons, Stall> {
        let _buffer = self.buffers.acquire().await.expect("never closed");
        let records = partition.records.clone();
        let format = self.format;
        let compression = self.compression;
        let encoded = match conversion {
            Some(conversion) => conversion.encode(records).await?,
            None => self.worker.compute(move || text::encode(&records, format, compression)).await?,
        };
        if let Some(file) = encoded.file {
            upload.add(&partition.key, file).await?;
        }
        Ok(encoded.rejected)
    }
}
