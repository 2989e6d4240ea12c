//! Turns the input of `braid put` into records.
//!
//! ```text
//!  file or stdin ─▶ UTF-8 (`braid_env::text`) ─▶ `lines`, `json` or `csv` ─▶ partition key (`keys`) ─▶ Item
//! ```
//! Invariants: memory is bounded by the largest possible record, whatever the input; the same bytes give the same records,
//! however they arrive; nothing is read after an error.

mod chunks;
mod csv;
mod headers;
mod json;
mod keys;
mod lines;
#[cfg(test)]
mod tests;
mod typing;

use std::fmt::Display;
use std::io::{self, BufRead, Cursor, Read};

use braid_env::text::{self, Encoding};
use braid_schema::Schema;
use braid_stream::limits::RECORD_BYTES_CEILING;
use bytes::Bytes;
use tokio::sync::mpsc;

use crate::exit::{Exit, Failure};
use crate::units::size::bytes_text;
pub use chunks::chunks;
pub use csv::parse_delimiter;
pub use headers::HeaderCheck;
pub use keys::Keys;
pub use typing::{Notation, Typing};

/// Records read ahead, before the producer takes them.
const READ_AHEAD: usize = 64;

/// Nothing is read ahead of a larger record.
const READ_AHEAD_RECORD_BYTES: usize = 256 << 10;

/// How much leading white space is searched for the start of a JSON array.
const PEEK_BYTES_MAX: usize = 4 << 10;

/// How to read text.
#[derive(clap::Args, Clone, Default)]
#[group(id = "text", conflicts_with_all = ["data", "chunk_bytes"])]
pub struct TextOptions {
    /// What a record is [default: lines; with --key-field, json if the input starts with a bracket]
    #[arg(long, value_enum, ignore_case = true)]
    format: Option<TextFormat>,

    /// Keep every byte: split at line feeds only, and keep blank lines, carriage returns and byte order marks
    #[arg(long, conflicts_with_all = ["format", "encoding", "delimiter"])]
    raw: bool,

    /// Convert from this encoding, such as windows-1252 or utf-16le [default: UTF-8, or what a byte order mark says]
    #[arg(long, value_name = "NAME", value_parser = parse_encoding)]
    encoding: Option<&'static Encoding>,

    /// With --format csv: the character between fields, or tab [default: the comma, semicolon, tab or | in the header]
    #[arg(long, value_name = "CHARACTER", value_parser = csv::parse_delimiter)]
    delimiter: Option<u8>,

    /// With --format csv: skip N lines above the header
    #[arg(long, value_name = "N")]
    skip_lines: Option<u64>,

    /// With --format csv: the types of some columns, such as 'wind double'; the others stay text
    #[arg(long, value_parser = Schema::parse)]
    schema: Option<Schema>,

    /// With --schema: a text that stands for null in these columns, such as NA; repeat it for several
    #[arg(long = "null", value_name = "TEXT", requires = "schema", allow_hyphen_values = true)]
    nulls: Vec<String>,

    /// The file is still being written: leave a last line without a line feed for the next run
    #[arg(long, conflicts_with = "format")]
    growing: bool,

    /// The caller flattens these options itself, because clap empties a group that has another inside.
    #[arg(skip)]
    notation: Notation,
}

#[derive(Copy, Clone, PartialEq, Eq, clap::ValueEnum)]
enum TextFormat {
    /// Each line that is not blank
    #[value(alias = "ndjson", alias = "jsonl")]
    Lines,
    /// Each element of an array, or each value of a sequence
    Json,
    /// Each row, as a JSON object with the header's names
    #[value(alias = "tsv")]
    Csv,
}

/// A record that the producer does not have yet.
pub struct Item {
    /// The number of its line, row, element or chunk, from 1.
    pub position: u64,
    /// For messages: `line 17`.
    pub label: String,
    pub key: String,
    pub data: Bytes,
}

/// What a reader has found, besides the records.
#[derive(Default, Debug)]
pub struct Summary {
    /// About what it left out.
    pub notes: Vec<String>,
    /// Of CSV with a header.
    pub delimiter: Option<u8>,
}

/// A record without its key.
struct Row {
    position: u64,
    /// The line on which it starts.
    line: u64,
    data: Vec<u8>,
}

type Text<'a> = Box<dyn BufRead + 'a>;

/// Takes a reader's output. An error stops the reader.
pub type Sink<'a, T> = &'a mut dyn FnMut(T) -> Result<(), Failure>;

/// Runs a reader on its own thread, because reading blocks. Its error, if any, is the last item.
pub fn spawn(
    reader: impl FnOnce(Sink<'_, Item>) -> Result<(), Failure> + Send + 'static,
) -> mpsc::Receiver<Result<Item, Failure>> {
    let (sender, items) = mpsc::channel(READ_AHEAD);
    let runtime = tokio::runtime::Handle::current();
    std::thread::spawn(move || {
        let mut send = |item: Item| {
            let is_large = item.data.len() > READ_AHEAD_RECORD_BYTES;
            sender.blocking_send(Ok(item)).map_err(|_| Failure::failed("the command has ended"))?;
            if is_large {
                drop(runtime.block_on(sender.reserve_many(READ_AHEAD)));
            }
            Ok(())
        };
        // A panic must not look like the end of the input.
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| reader(&mut send)));
        if let Err(failure) = result.unwrap_or_else(|_| Err(Failure::failed("reading the input failed"))) {
            let _ = sender.blocking_send(Err(failure));
        }
    });
    items
}

impl TextOptions {
    /// The options for a table in JSON or CSV, and its text in UTF-8.
    pub fn for_table<'a>(
        input: impl BufRead + 'a,
        encoding: Option<&'static Encoding>,
        delimiter: Option<u8>,
        skip_lines: Option<u64>,
    ) -> io::Result<(TextOptions, impl BufRead + 'a)> {
        let mut text = text::decode(input, encoding)?;
        let head = peek(&mut text)?;
        let is_json = matches!(head.last(), Some(b'[' | b'{')) && delimiter.is_none() && skip_lines.is_none();
        let format = Some(if is_json { TextFormat::Json } else { TextFormat::Csv });
        Ok((TextOptions { format, delimiter, skip_lines, ..TextOptions::default() }, Cursor::new(head).chain(text)))
    }

    pub fn with_notation(self, notation: Notation) -> TextOptions {
        TextOptions { notation, ..self }
    }

    pub fn is_csv(&self) -> bool {
        self.format == Some(TextFormat::Csv)
    }

    /// For `--schema`, whose columns must be among the header's `names`.
    fn typing(&self, names: &[&str], delimiter: u8) -> Result<Option<Typing>, String> {
        let Some(schema) = &self.schema else { return Ok(None) };
        if let Some(field) =
            schema.fields.iter().find(|field| !names.iter().any(|name| name.eq_ignore_ascii_case(&field.name)))
        {
            return Err(format!("the header has no column {:?}, which --schema names", field.name));
        }
        Typing::new(schema, &self.nulls, &self.notation, Some(delimiter)).map(Some)
    }

    /// Refuses options that the format would ignore.
    pub fn check(&self) -> Result<(), Failure> {
        if self.schema.is_some() && !self.is_csv() {
            return Err(Failure::usage("--schema needs --format csv"));
        }
        if (self.delimiter.is_some() || self.skip_lines.is_some()) && self.format != Some(TextFormat::Csv) {
            return Err(Failure::usage("--delimiter and --skip-lines need --format csv"));
        }
        match &self.schema {
            Some(schema) => Typing::new(schema, &self.nulls, &self.notation, None).map(drop).map_err(Failure::usage),
            None if self.notation == Notation::default() => Ok(()),
            None => {
                Err(Failure::usage("--time-zone, --time-format, --decimal-comma and --decimal-point need --schema"))
            }
        }
    }

    /// A note if a file with this extension is about to be read as lines, perhaps by mistake.
    pub fn advice(&self, extension: &str, keys: &Keys) -> Option<&'static str> {
        match extension.to_ascii_lowercase().as_str() {
            _ if self.format.is_some() || self.raw || matches!(keys, Keys::Field(_)) => None,
            "csv" | "tsv" => Some("Each line is a record, the header too. For a JSON record per row: --format csv"),
            "json" => Some("Each line is a record. For a record per element of an array: --format json"),
            _ => None,
        }
    }

    /// Reads all records.
    pub fn read(&self, input: impl BufRead, keys: &Keys, sink: Sink<'_, Item>) -> Result<Summary, Failure> {
        let mut text: Text<'_> = if self.raw {
            Box::new(input)
        } else {
            text::decode(input, self.encoding).map_err(|e| unreadable(1, &e))?
        };
        let mut format = self.format.unwrap_or(TextFormat::Lines);
        // A line that starts with a bracket has no field, so this changes the meaning of no valid input.
        if self.format.is_none() && !self.raw && !self.growing && matches!(keys, Keys::Field(_)) {
            let head = peek(&mut text).map_err(|e| unreadable(1, &e))?;
            if head.ends_with(b"[") {
                format = TextFormat::Json;
            }
            text = Box::new(Cursor::new(head).chain(text));
        }
        let mut emit = |Row { position, line, data }| {
            let label = match format {
                TextFormat::Json => format!("element {position} in line {line}"),
                TextFormat::Lines | TextFormat::Csv => format!("line {line}"),
            };
            let key = keys.key(position, &data).map_err(|why| malformed(&label, why))?;
            sink(Item { position, label, key, data: data.into() })
        };
        let mut summary = Summary::default();
        match format {
            TextFormat::Lines => summary.notes = lines::read(text, self, &mut emit)?,
            TextFormat::Json => json::read(text, &mut emit)?,
            TextFormat::Csv => summary.delimiter = csv::read(text, self, &mut emit)?,
        }
        Ok(summary)
    }
}

/// Reads up to and including the first byte that is not white space.
fn peek(text: &mut Text<'_>) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    for byte in text.bytes().take(PEEK_BYTES_MAX) {
        head.push(byte?);
        if !head.last().is_some_and(u8::is_ascii_whitespace) {
            break;
        }
    }
    Ok(head)
}

pub fn parse_encoding(name: &str) -> Result<&'static Encoding, String> {
    Encoding::for_label_no_replacement(name.as_bytes())
        .ok_or_else(|| format!("{name:?} is not an encoding such as utf-8, utf-16le, windows-1252 or shift_jis"))
}

const NOT_UTF_8: &str = "not UTF-8: name the encoding, for example --encoding windows-1252";

fn malformed(place: impl Display, why: impl Display) -> Failure {
    Failure::usage(format!("{place}: {why}\nNothing from there on was put."))
}

fn too_long(what: impl Display) -> Failure {
    let limit = bytes_text(RECORD_BYTES_CEILING);
    let message = format!("{what} is longer than a record may be ({limit} at most)\nNothing from there on was put.");
    Failure::new(Exit::Refused, message)
}

fn unreadable(line: u64, error: &io::Error) -> Failure {
    let message = format!("can't read the input at line {line}: {error}");
    match error.kind() {
        io::ErrorKind::InvalidData => Failure::usage(message)
            .hint("--encoding NAME converts text, --raw keeps the bytes of lines, and --chunk-bytes stores any file."),
        _ => Failure::failed(message),
    }
}
