//! The formats that write one record after another: raw, lines and JSON Lines.

use std::io::{self, BufWriter, Write};

use braid_pipeline::{Compression, Format};
use braid_schema::json;
use flate2::write::GzEncoder;
use serde_json::value::RawValue;

use super::{Encoded, Reasons, Record};
use crate::stall::Stall;

pub fn encode(records: &[Record], format: Format, compression: Compression) -> Result<Encoded, Stall> {
    let mut rejected = Reasons::new();
    let bytes = records.iter().map(|(_, data)| data.len() + 1).sum();
    let file = compress(compression, bytes, |file| {
        let mut file = BufWriter::new(file);
        for (index, data) in records {
            if format == Format::Jsonl {
                match validate(data) {
                    Ok(value) => write_line(value, &mut file)?,
                    Err(reason) => rejected.push((*index, reason)),
                }
            } else {
                file.write_all(data)?;
                if format == Format::Lines && !data.ends_with(b"\n") {
                    file.write_all(b"\n")?;
                }
            }
        }
        file.flush()
    });
    let file = file.map_err(|error| Stall::caused_by("can't compress a file", &error))?;
    Ok(Encoded { file: (rejected.len() < records.len()).then(|| file.into()), rejected })
}

fn compress(
    compression: Compression,
    bytes: usize,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<Vec<u8>> {
    match compression {
        Compression::None => {
            let mut file = Vec::with_capacity(bytes);
            write(&mut file).map(|()| file)
        }
        Compression::Gzip => {
            let mut file = GzEncoder::new(Vec::new(), flate2::Compression::default());
            write(&mut file).and_then(|()| file.finish())
        }
        Compression::Zstd => {
            let mut file = zstd::Encoder::new(Vec::new(), zstd::DEFAULT_COMPRESSION_LEVEL)?;
            file.include_checksum(true)?;
            write(&mut file).and_then(|()| file.finish())
        }
        Compression::Snappy => Err(io::Error::other("Snappy applies only to Parquet")),
    }
}

fn validate(data: &[u8]) -> Result<&str, String> {
    let value = serde_json::from_str::<&RawValue>(json::utf8(data)?).map_err(json::malformed)?.get();
    if json::has_lone_surrogate(value) { Err(json::malformed("it has half of a surrogate pair")) } else { Ok(value) }
}

/// A JSON string can't hold a line break, so every break lies between tokens and can go, with the space around it.
fn write_line(value: &str, file: &mut impl Write) -> io::Result<()> {
    for piece in value.split('\n').flat_map(|line| line.split('\r')) {
        file.write_all(piece.trim_ascii().as_bytes())?;
    }
    file.write_all(b"\n")
}
