//! Builds the inputs of unit tests.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use braid_client::{Offset, SequenceNumber};
use bytes::Bytes;

use crate::batch::{Attempt, Batch, BatchId, Row, RowId};
use crate::context::{Context, SharedState};
use crate::stall::Stall;

/// 2026-02-25T13:20:00Z.
pub const ARRIVAL_MS: u64 = 1_772_025_600_000;

pub fn context<W: ?Sized>(worker: Arc<W>) -> Context<W> {
    Context {
        worker,
        name: "lake".into(),
        uid: "0123456789abcdef".into(),
        version: 1,
        pass: 0,
        arn: "arn:aws:firehose:us-east-1:000000000000:deliverystream/lake".into(),
        source_arn: "arn:aws:kinesis:us-east-1:000000000000:stream/clicks".into(),
        owner: "analytics".into(),
        secrets: Default::default(),
        state: Arc::new(MemoryState::default()),
    }
}

pub fn sequence_number(offset: u64) -> SequenceNumber {
    SequenceNumber { created_s: 1_772_000_000, shard_index: 0, offset: Offset(offset), arrival_s: ARRIVAL_MS / 1000 }
}

/// These records, from offset `first` of shard 0.
pub fn batch(first: u64, records: impl IntoIterator<Item = impl Into<Bytes>>) -> Batch {
    let row = |(data, offset): (Bytes, u64)| Row {
        id: RowId { sequence_number: sequence_number(offset), sub_sequence: 0, output: None },
        offset,
        arrival_ms: ARRIVAL_MS,
        partition_key: "k".into(),
        metadata: Default::default(),
        source: data.clone(),
        data,
        partition_values: Vec::new(),
        replayed: false,
        origin: None,
    };
    let rows: Vec<Row> = records.into_iter().map(Into::into).zip(first..).map(row).collect();
    let id = BatchId {
        replay: false,
        pass: 0,
        first: sequence_number(first),
        last: rows.last().unwrap().id.sequence_number,
    };
    Batch { id, attempt: Attempt { epoch: 1, number: first + 1 }, rows }
}

#[derive(Default)]
struct MemoryState(Mutex<(u64, Bytes)>);

#[async_trait]
impl SharedState for MemoryState {
    async fn load(&self) -> Result<(u64, Bytes), Stall> {
        Ok(self.0.lock().unwrap().clone())
    }

    async fn store(&self, if_version: u64, value: Bytes) -> Result<bool, Stall> {
        let mut state = self.0.lock().unwrap();
        let current = state.0 == if_version;
        if current {
            *state = (if_version + 1, value);
        }
        Ok(current)
    }
}
