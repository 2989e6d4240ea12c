//! A record per piece of a file. `pieces` owns their keys, and puts them together again.

use std::io::{ErrorKind, Read};

use braid_stream::limits::RECORD_BYTES_CEILING;

use super::{Item, Sink, too_long};
use crate::exit::Failure;
use crate::records::chunks::PieceKey;

/// Cuts the `total` bytes of a file into pieces. An empty file becomes one empty piece, so that it can be read back too.
pub fn chunks(
    mut file: impl Read,
    name: &str,
    total: u64,
    piece_bytes: u64,
    sink: Sink<'_, Item>,
) -> Result<(), Failure> {
    if piece_bytes.min(total) > RECORD_BYTES_CEILING {
        return Err(too_long("--chunk-bytes: the first piece"));
    }
    for index in 0..total.div_ceil(piece_bytes).max(1) {
        let offset = index * piece_bytes;
        let mut data = vec![0; piece_bytes.min(total - offset) as usize];
        file.read_exact(&mut data).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => Failure::failed(format!("{name} became shorter while it was read")),
            _ => Failure::failed(format!("can't read {name} at byte {offset}: {error}")),
        })?;
        let key = PieceKey { file: name.to_owned(), offset, total }.to_string();
        sink(Item { position: index + 1, label: key.clone(), key, data: data.into() })?;
    }
    Ok(())
}
