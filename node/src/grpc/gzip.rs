//! gzip for the gRPC API: a compressed request gets a compressed response.
//!
//! Invariant: a request counts in the node's memory with its decompressed size, and has the same limit as any other. tonic would
//! decompress it where nothing counts.
//!
//! Most clients accept gzip without being told to. So only a request's own compression shows that the client wants to pay for it.

use std::io::Read;

use braid_transport::PREFIX_BYTES;
use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use http::HeaderMap;

use crate::intake::{Intake, Received, Refusal};

const ENCODING: &str = "grpc-encoding";
const ACCEPT_ENCODING: &str = "grpc-accept-encoding";

/// The first byte of a compressed message.
const COMPRESSED: u8 = 1;

/// The memory is taken in steps of this size.
const STEP_BYTES: u64 = 64 << 10;

/// Returns the request without compression. Leaves only those headers that make tonic compress the response.
pub fn decompress(
    intake: &Intake,
    headers: &mut HeaderMap,
    received: Received,
    bytes_max: usize,
) -> Result<Received, Refusal> {
    if headers.get(ENCODING).is_none_or(|encoding| encoding != "gzip") {
        headers.remove(ACCEPT_ENCODING);
        return Ok(received);
    }
    headers.remove(ENCODING);
    let body = received.bytes();
    let Some((&[COMPRESSED, ..], compressed)) = body.split_first_chunk::<PREFIX_BYTES>() else { return Ok(received) };
    let mut decoder = MultiGzDecoder::new(compressed);
    let mut plain = vec![0; PREFIX_BYTES];
    let mut room = intake.no_room_yet();
    while decoder.by_ref().take(STEP_BYTES).read_to_end(&mut plain).map_err(|_| Refusal::NotGzip)? > 0 {
        intake.make_room(&mut room, plain.len(), bytes_max + PREFIX_BYTES)?;
    }
    let length = u32::try_from(plain.len() - PREFIX_BYTES).map_err(|_| Refusal::TooLong(bytes_max))?;
    plain[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    Ok(Received::whole(Bytes::from(plain), room))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use braid_stream::ids::NodeId;
    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;
    use crate::memory::Part;
    use crate::metrics::NodeMetrics;

    fn compressed(bytes: usize) -> Vec<u8> {
        let mut encoder = GzEncoder::new(vec![COMPRESSED, 0, 0, 0, 0], Compression::fast());
        encoder.write_all(&vec![7; bytes]).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn a_request_counts_with_its_decompressed_size() {
        let memory = Part::new(300_000);
        let intake = Intake::new(1, memory.clone(), NodeMetrics::new(NodeId(1)));
        let decompressed = |body: Vec<u8>| {
            let mut headers = HeaderMap::from_iter([(ENCODING.parse().unwrap(), "gzip".parse().unwrap())]);
            decompress(&intake, &mut headers, Received::whole(body.into(), intake.no_room_yet()), 200_000)
        };
        let first = decompressed(compressed(200_000)).unwrap();
        assert_eq!((&first.bytes()[..6], memory.held()), (&[0, 0, 3, 13, 64, 7][..], 200_005));
        assert_eq!(decompressed(compressed(150_000)).err(), Some(Refusal::NoRoom));
        drop(first);
        assert_eq!(decompressed(compressed(200_001)).err(), Some(Refusal::TooLong(200_005)));
        assert_eq!(decompressed(compressed(100)[..20].to_vec()).err(), Some(Refusal::NotGzip));
        assert_eq!(memory.held(), 0);
    }
}
