//! The records of a forwarded put, and their results, as one zstd frame each.
//!
//! A Kinesis client's call has only a few records for each shard. Together they shrink three times as much as their slices will.

use braid_proto::codec::check_fields;
use braid_proto::v1;
use braid_stream::compression;
use prost::{Message, Name};

use crate::call::Error;

/// A smaller put is forwarded as it is: its bytes cost less than the CPU time of compressing them twice.
const PUT_BYTES_MIN: usize = 2 << 10;

/// Moves the records into `compressed`, if that pays.
pub fn compress_put(put: &mut v1::PutRecordsRequest) {
    let data = || put.records.iter().map(|record| &record.data);
    if data().map(|data| data.len()).sum::<usize>() < PUT_BYTES_MIN {
        return;
    }
    // Its first bytes decide, so that random data is not even encoded twice.
    if !compression::is_promising(&Vec::from_iter(data().flatten().take(PUT_BYTES_MIN / 2).copied())) {
        return;
    }
    let inner = v1::PutRecordsRequest { records: std::mem::take(&mut put.records), ..Default::default() };
    put.compressed = compress(&inner);
    if put.compressed.is_none() {
        put.records = inner.records;
    }
}

/// The records that [`compress_put`] has moved.
pub fn decompress_put(compressed: &v1::CompressedMessage) -> Result<Vec<v1::PutRecordsRequestEntry>, Error> {
    let inner: v1::PutRecordsRequest = decompress(compressed).map_err(|why| Error::invalid("compressed", why))?;
    Ok(inner.records)
}

/// The same response, compressed if that pays.
pub fn compress_results(response: v1::PutRecordsResponse) -> v1::PutRecordsResponse {
    match compress(&response) {
        None => response,
        compressed => v1::PutRecordsResponse { compressed, ..Default::default() },
    }
}

/// The results in a response, compressed or not.
pub fn decompress_results(response: v1::PutRecordsResponse) -> Result<Vec<v1::PutRecordsResultEntry>, Error> {
    let Some(compressed) = &response.compressed else { return Ok(response.records) };
    let inner: v1::PutRecordsResponse = decompress(compressed).map_err(Error::lost)?;
    Ok(inner.records)
}

fn compress(message: &impl Message) -> Option<v1::CompressedMessage> {
    let plain = message.encode_to_vec();
    let frame = compression::compress(&plain)?;
    Some(v1::CompressedMessage { frame, plain_bytes: plain.len() as u32 })
}

fn decompress<M: Name + Default>(compressed: &v1::CompressedMessage) -> Result<M, String> {
    let plain = compression::decompress(&compressed.frame, compressed.plain_bytes as usize);
    let plain = plain.map_err(|why| why.to_string())?;
    check_fields::<M>(&plain).map_err(|status| status.message().to_owned())?;
    M::decode(plain).map_err(|why| why.to_string())
}
