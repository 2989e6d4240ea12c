//! Where a stream's records are.

use serde::Serialize;
use ts_rs::TS;

/// A stream's bytes on the nodes' disks and in the object store.
#[derive(Serialize, TS)]
pub struct StreamStorage {
    stream: String,
    local_bytes: u64,
    tiered_bytes: u64,
    stored_bytes: u64,
    objects: u64,
    upload_lag_ms: u64,
    complete: bool,
}

impl From<&braid_client::StreamStorage> for StreamStorage {
    fn from(storage: &braid_client::StreamStorage) -> StreamStorage {
        StreamStorage {
            stream: storage.stream.clone(),
            local_bytes: storage.local_bytes,
            tiered_bytes: storage.tiered_bytes,
            stored_bytes: storage.stored_bytes,
            objects: storage.objects,
            upload_lag_ms: super::ms(storage.upload_lag),
            complete: storage.is_complete,
        }
    }
}
