//! The buffer of one column, and the rules for the JSON values that each type takes.

use std::iter::repeat_n;

use braid_pipeline::schema::Scalar;
use bytes::Bytes;
use jiff::Timestamp;
use jiff::civil::Date;
use parquet::column::writer::{ColumnWriter, ColumnWriterImpl};
use parquet::data_type::DataType;
use parquet::errors::Result as ParquetResult;

use crate::sinks::decimal::loses_digits;
use crate::sinks::files::json::{self, Kind};

/// A double holds every integer below this.
const EXACT_INTEGERS: u64 = 1 << f64::MANTISSA_DIGITS;
/// How many entries are unpacked for the library at a time.
const CHUNK_ENTRIES: usize = 1_024;

pub struct Column {
    pub path: String,
    scalar: Scalar,
    /// Whether a fraction may lose digits.
    may_round: bool,
    /// The definition level of an entry that has a value.
    defined: u8,
    rows: usize,
    /// Run-length encoded, so that a column which most rows lack needs almost no memory.
    levels: Vec<Run>,
    /// For each value: the integer, the bits of the double, or where it ends in `text`.
    values: Vec<i64>,
    text: Vec<u8>,
}

struct Run {
    definition: u8,
    repetition: u8,
    count: u16,
}

impl Column {
    pub fn new(path: String, scalar: Scalar, may_round: bool, defined: u8) -> Column {
        Column { path, scalar, may_round, defined, rows: 0, levels: Vec::new(), values: Vec::new(), text: Vec::new() }
    }

    /// Leaves the column empty.
    pub fn take(&mut self) -> Column {
        std::mem::replace(self, Column::new(self.path.clone(), self.scalar, self.may_round, self.defined))
    }

    pub fn bytes(&self) -> usize {
        size_of_val(&*self.levels) + size_of_val(&*self.values) + self.text.len()
    }

    pub fn has_large_integer(&self) -> bool {
        self.scalar == Scalar::Bigint && self.values.iter().any(|value| value.unsigned_abs() > EXACT_INTEGERS)
    }

    #[inline]
    pub fn push_levels(&mut self, definition: u8, repetition: u8) {
        self.rows += usize::from(repetition == 0);
        match self.levels.last_mut() {
            Some(run) if (run.definition, run.repetition) == (definition, repetition) && run.count < u16::MAX => {
                run.count += 1;
            }
            _ => self.levels.push(Run { definition, repetition, count: 1 }),
        }
    }

    #[inline]
    pub fn push_text(&mut self, text: &str, repetition: u8) {
        self.text.extend_from_slice(text.as_bytes());
        self.values.push(self.text.len() as i64);
        self.push_levels(self.defined, repetition);
    }

    /// Adds a value from its JSON text. The error describes a value that does not fit.
    pub fn push_json(&mut self, value: &str, repetition: u8) -> Result<(), &'static str> {
        if value == "null" {
            self.push_levels(self.defined - 1, repetition);
        } else if self.scalar != Scalar::Json {
            self.values.push(convert(self.scalar, value, self.may_round)?);
            self.push_levels(self.defined, repetition);
        } else if json::has_lone_surrogate(value) {
            return Err("text with half of a surrogate pair");
        } else {
            self.push_text(value, repetition);
        }
        Ok(())
    }

    /// Keeps the first `rows` rows. A row begins with its only entry of repetition level 0.
    pub fn truncate(&mut self, rows: usize) {
        while self.rows > rows {
            let run = self.levels.last_mut().expect("a row has an entry");
            self.rows -= usize::from(run.repetition == 0);
            if run.definition == self.defined {
                self.values.pop();
            }
            run.count -= 1;
            if run.count == 0 {
                self.levels.pop();
            }
        }
        if !self.text.is_empty() {
            self.text.truncate(self.values.last().map_or(0, |end| *end as usize));
        }
    }

    pub fn write(mut self, writer: &mut ColumnWriter<'_>) -> ParquetResult<()> {
        match writer {
            ColumnWriter::BoolColumnWriter(writer) => self.write_as(writer, |value| value != 0),
            ColumnWriter::Int32ColumnWriter(writer) => self.write_as(writer, |value| value as i32),
            ColumnWriter::Int64ColumnWriter(writer) => self.write_as(writer, |value| value),
            ColumnWriter::DoubleColumnWriter(writer) => self.write_as(writer, |bits| f64::from_bits(bits as u64)),
            ColumnWriter::ByteArrayColumnWriter(writer) => {
                let (text, mut start) = (Bytes::from(std::mem::take(&mut self.text)), 0);
                self.write_as(writer, |end| {
                    text.slice(std::mem::replace(&mut start, end as usize)..end as usize).into()
                })
            }
            _ => unreachable!("no scalar has another physical type"),
        }
    }

    fn write_as<T: DataType>(
        &self,
        writer: &mut ColumnWriterImpl<'_, T>,
        decode: impl FnMut(i64) -> T::T,
    ) -> ParquetResult<()> {
        let mut decoded = self.values.iter().copied().map(decode);
        let (mut values, mut definitions, mut repetitions) = (Vec::new(), Vec::new(), Vec::new());
        for run in &self.levels {
            // The library takes only whole rows.
            if run.repetition == 0 && definitions.len() >= CHUNK_ENTRIES {
                writer.write_batch(&values, Some(&definitions), Some(&repetitions))?;
                values.clear();
                definitions.clear();
                repetitions.clear();
            }
            definitions.extend(repeat_n(i16::from(run.definition), run.count.into()));
            repetitions.extend(repeat_n(i16::from(run.repetition), run.count.into()));
            if run.definition == self.defined {
                values.extend(decoded.by_ref().take(run.count.into()));
            }
        }
        writer.write_batch(&values, Some(&definitions), Some(&repetitions)).map(drop)
    }
}

/// Works on the text, because a JSON parser turns an integer beyond 64 bits into a double without saying so.
fn convert(scalar: Scalar, value: &str, may_round: bool) -> Result<i64, &'static str> {
    match (scalar, json::kind(value)) {
        (Scalar::Boolean, Kind::Boolean) => Ok((value == "true").into()),
        (Scalar::Int, Kind::Integer) => value.parse::<i32>().map(i64::from).or(Err("an integer beyond 32 bits")),
        (Scalar::Bigint, Kind::Integer) => value.parse().or(Err("an integer beyond 64 bits")),
        (Scalar::Double, kind @ (Kind::Integer | Kind::Float)) => {
            double(value, kind, may_round).map(|number| number.to_bits() as i64)
        }
        (Scalar::Timestamp, Kind::String) => timestamp(value),
        (Scalar::Date, Kind::String) => date(value).ok_or("not a date like 2026-02-25"),
        (_, Kind::Null) => Err("null"),
        (_, Kind::Boolean) => Err("a boolean"),
        (_, Kind::Integer) => Err("an integer"),
        (_, Kind::Float) => Err("a double"),
        (_, Kind::String) => Err("a string"),
        (_, Kind::Array) => Err("an array"),
        (_, Kind::Object) => Err("an object"),
    }
}

fn double(value: &str, kind: Kind, may_round: bool) -> Result<f64, &'static str> {
    let number: f64 = value.parse().expect("Rust reads every JSON number");
    let nonzero = || value.trim_start_matches(['-', '0', '.']).starts_with(|digit: char| digit.is_ascii_digit());
    if number.is_infinite() || (number == 0.0 && nonzero()) {
        return Err("a number beyond the range of a double");
    }
    if kind == Kind::Integer && number.abs() >= EXACT_INTEGERS as f64 && format!("{number:.0}") != value {
        return Err("an integer that a double would round");
    }
    let is_short = value.len() <= f64::DIGITS as usize && !number.is_subnormal();
    if kind == Kind::Float && !may_round && !is_short && loses_digits::<f64>(value) {
        return Err("a number that a double would round, which only a declared double may do");
    }
    Ok(number)
}

fn timestamp(value: &str) -> Result<i64, &'static str> {
    let time = json::string(value).and_then(|text| text.parse::<Timestamp>().ok());
    let time = time.ok_or("not a time with an offset, like 2026-02-25T13:20:00Z")?;
    if time.subsec_nanosecond() % 1_000 == 0 { Ok(time.as_microsecond()) } else { Err("finer than a microsecond") }
}

fn date(value: &str) -> Option<i64> {
    // The parser would also take a time of day, and drop it.
    let date: Date = json::string(value).filter(|text| text.len() == "yyyy-MM-dd".len())?.parse().ok()?;
    Some(date.duration_since(Date::constant(1970, 1, 1)).as_hours() / 24)
}
