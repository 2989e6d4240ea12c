//! Text as people save it: UTF-8 or UTF-16, with or without a byte order mark, with LF, CRLF or CR line endings.
//!
//! Every file that a person may edit is read here. Invariants: memory is bounded, and no character is replaced or guessed: text
//! that can't be decoded is an error that names the cause.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

pub use encoding_rs::Encoding;
use encoding_rs::{Decoder, DecoderResult, UTF_8};

use crate::disk;

/// The largest file that is read whole. A bundle of all public CAs has 0.25 MiB, and 10,000 credentials with policies fit too.
pub const FILE_BYTES_MAX: u64 = 16 << 20;

/// The byte order mark in UTF-8.
pub const BOM: &[u8] = "\u{feff}".as_bytes();

/// How other kinds of files start.
const SIGNATURES: &[(&[u8], &str)] = &[
    (b"\xff\xfe\0\0", "UTF-32 text"),
    (b"\0\0\xfe\xff", "UTF-32 text"),
    (b"\x1f\x8b\x08", "compressed with gzip"),
    (b"PK\x03\x04", "a ZIP archive or a spreadsheet workbook"),
];
const SIGNATURE_BYTES: u64 = 4;

const BUFFER_BYTES: usize = 64 << 10;

/// Reads a text file of up to [`FILE_BYTES_MAX`], and [normalizes](normalize) it.
pub async fn read(path: impl AsRef<Path>) -> io::Result<String> {
    into_string(read_bytes(path).await?)
}

/// As [`read`], for ASCII formats such as PEM, whose comments may be in any encoding.
pub async fn read_bytes(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    normalize(&disk::read_prefix(path, FILE_BYTES_MAX + 1).await?)
}

/// As [`read`], for tools that never run in the simulator.
pub fn read_blocking(path: impl AsRef<Path>) -> io::Result<String> {
    read_from(File::open(path)?)
}

/// The same for an open file, such as standard input.
pub fn read_from(input: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    input.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    into_string(normalize(&bytes)?)
}

/// Converts UTF-16 to UTF-8 and all line endings to LF. Removes a byte order mark at the start of any line, where concatenated
/// files have them.
pub fn normalize(bytes: &[u8]) -> io::Result<Vec<u8>> {
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(invalid(format!("it is larger than the limit of {} MiB", FILE_BYTES_MAX >> 20)));
    }
    let mut decoded = Vec::new();
    decode(bytes, None)?.read_to_end(&mut decoded)?;
    let mut previous = 0;
    decoded.retain(|&byte| [std::mem::replace(&mut previous, byte), byte] != *b"\r\n");
    let mut text = Vec::with_capacity(decoded.len());
    for line in decoded.split(|byte| matches!(byte, b'\n' | b'\r')) {
        text.extend_from_slice(line.strip_prefix(BOM).unwrap_or(line));
        text.push(b'\n');
    }
    text.pop();
    Ok(text)
}

/// Decodes a stream to UTF-8 without a byte order mark. Line endings stay. With neither a byte order mark for UTF-16 nor an
/// `encoding`, the bytes pass unchecked. Blocks until the first line or four bytes have arrived.
pub fn decode<'a>(
    mut input: impl BufRead + 'a,
    encoding: Option<&'static Encoding>,
) -> io::Result<Box<dyn BufRead + 'a>> {
    let mut head = Vec::new();
    input.by_ref().take(SIGNATURE_BYTES).read_until(b'\n', &mut head)?;
    if let Some((_, kind)) = SIGNATURES.iter().find(|(signature, _)| head.starts_with(signature)) {
        return Err(invalid(format!("it is {kind}, not UTF-8 or UTF-16 text")));
    }
    let encoding = match (Encoding::for_bom(&head), encoding) {
        (Some((found, _)), Some(given)) if found != given => {
            return Err(invalid(format!("its byte order mark says {}, not {}", found.name(), given.name())));
        }
        (Some((found, length)), given) => {
            head.drain(..length);
            if found == UTF_8 { given } else { Some(found) }
        }
        (None, None)
            if matches!(head[..], [1..=127, 0, 1..=127, 0] | [0, 1..=127, 0, 1..=127] | [1..=127, 0, b'\n']) =>
        {
            return Err(invalid("it looks like UTF-16 without a byte order mark".into()));
        }
        (None, given) => given,
    };
    let input = Cursor::new(head).chain(input);
    let Some(encoding) = encoding else { return Ok(Box::new(input)) };
    let transcoder = Transcoder { input, decoder: encoding.new_decoder_without_bom_handling(), state: State::Open };
    Ok(Box::new(BufReader::with_capacity(BUFFER_BYTES, transcoder)))
}

/// Fails at malformed input, where the readers of `encoding_rs_io` would substitute U+FFFD.
struct Transcoder<R> {
    input: R,
    decoder: Decoder,
    state: State,
}

enum State {
    Open,
    Ended,
    Malformed,
}

impl<R: BufRead> Read for Transcoder<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            let bytes = match self.state {
                State::Open => self.input.fill_buf()?,
                State::Ended => return Ok(0),
                State::Malformed => return Err(invalid(format!("it is not valid {}", self.decoder.encoding().name()))),
            };
            let is_last = bytes.is_empty();
            let (result, read, written) = self.decoder.decode_to_utf8_without_replacement(bytes, out, is_last);
            self.input.consume(read);
            match result {
                DecoderResult::Malformed(..) => self.state = State::Malformed,
                DecoderResult::InputEmpty if is_last => self.state = State::Ended,
                DecoderResult::InputEmpty => {}
                DecoderResult::OutputFull => assert!(written > 0, "the buffer has room for a character"),
            }
            if written > 0 {
                return Ok(written);
            }
        }
    }

    /// `BufReader` passes this call on, and the default would offer buffers too small for a character.
    fn read_to_end(&mut self, out: &mut Vec<u8>) -> io::Result<usize> {
        let (start, mut buffer) = (out.len(), vec![0; BUFFER_BYTES]);
        while let written @ 1.. = self.read(&mut buffer)? {
            out.extend_from_slice(&buffer[..written]);
        }
        Ok(out.len() - start)
    }
}

fn into_string(text: Vec<u8>) -> io::Result<String> {
    String::from_utf8(text).map_err(|error| {
        let line = error.as_bytes()[..error.utf8_error().valid_up_to()].split(|&byte| byte == b'\n').count();
        invalid(format!("it is not utf-8 in line {line}: save it as UTF-8"))
    })
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(order).collect()
    }

    #[test]
    fn every_way_to_save_a_text_reads_the_same() {
        let text = "grüße 🦀\n\nlast\n".repeat(5_000);
        for ending in ["\n", "\r\n", "\r"] {
            let plain = text.replace('\n', ending);
            let marked = format!("\u{feff}{plain}");
            for saved in
                [utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes), marked.into(), plain.into()]
            {
                assert!(normalize(&saved).unwrap() == text.as_bytes(), "{:?}", &saved[..20]);
            }
        }
        assert_eq!(normalize("\u{feff}a\r\n\u{feff}b".as_bytes()).unwrap(), b"a\nb");
    }

    #[test]
    fn a_character_may_arrive_in_parts() {
        let (saved, mut text) = (utf16("\u{feff}a🦀ü", u16::to_le_bytes), String::new());
        decode(BufReader::with_capacity(1, &saved[..]), None).unwrap().read_to_string(&mut text).unwrap();
        assert_eq!(text, "a🦀ü");
    }

    #[test]
    fn undecodable_text_is_refused_with_its_cause() {
        for (bytes, cause) in [
            (&b"a\ncaf\xe9"[..], "line 2"),
            (b"a\0b\0", "UTF-16 without"),
            (b"\xff\xfea\0b", "not valid UTF-16LE"),
            (b"\xff\xfe\0\xd8a\0", "not valid UTF-16LE"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
            (b"PK\x03\x04", "workbook"),
        ] {
            let error = normalize(bytes).and_then(into_string).unwrap_err().to_string();
            assert!(error.contains(cause), "{bytes:?}: {error}");
        }
    }

    #[tokio::test]
    async fn an_endless_file_is_refused_at_the_limit() {
        for result in [read("/dev/zero").await, read_blocking("/dev/zero")] {
            assert_eq!(result.unwrap_err().to_string(), "it is larger than the limit of 16 MiB");
        }
    }
}
