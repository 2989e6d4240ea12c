//! The buffer of one column.

use std::iter::repeat_n;

use braid_schema::Scalar;
use braid_schema::decimal::Decimal;
use braid_schema::freeze::EXACT_INTEGERS;
use braid_schema::json;
use bytes::Bytes;
use parquet::column::writer::{ColumnWriter, ColumnWriterImpl};
use parquet::data_type::{ByteArray, DataType};
use parquet::errors::Result as ParquetResult;

use super::dialect::Dialect;

/// How many entries are unpacked for the library at a time.
const CHUNK_ENTRIES: usize = 1_024;

pub struct Column {
    pub path: String,
    scalar: Scalar,
    dialect: Dialect,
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
    pub fn new(path: String, scalar: Scalar, dialect: Dialect, may_round: bool, defined: u8) -> Column {
        Column {
            path,
            scalar,
            dialect,
            may_round,
            defined,
            rows: 0,
            levels: Vec::new(),
            values: Vec::new(),
            text: Vec::new(),
        }
    }

    /// Leaves the column empty.
    pub fn take(&mut self) -> Column {
        std::mem::replace(self, Column::new(self.path.clone(), self.scalar, self.dialect, self.may_round, self.defined))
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
        self.push_bytes(text.as_bytes(), repetition);
    }

    #[inline]
    fn push_bytes(&mut self, bytes: &[u8], repetition: u8) {
        self.text.extend_from_slice(bytes);
        self.values.push(self.text.len() as i64);
        self.push_levels(self.defined, repetition);
    }

    /// Adds a value from its JSON text. The error describes a value that does not fit.
    pub fn push_json(&mut self, value: &str, repetition: u8) -> Result<(), &'static str> {
        if value == "null" {
            self.push_levels(self.defined - 1, repetition);
        } else if let Scalar::Decimal { precision, scale } = self.scalar {
            let unscaled = Decimal::parse(value.trim_matches('"')).and_then(|number| number.unscaled(precision, scale));
            let bytes = unscaled.ok_or("no number of that precision and scale")?.to_be_bytes();
            self.push_bytes(&bytes[bytes.len() - decimal_bytes(precision)..], repetition);
        } else if self.scalar != Scalar::Json {
            self.values.push(self.dialect.convert(self.scalar, value, self.may_round)?);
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
        let (text, mut start) = (Bytes::from(std::mem::take(&mut self.text)), 0);
        let mut until = |end| ByteArray::from(text.slice(std::mem::replace(&mut start, end as usize)..end as usize));
        match writer {
            ColumnWriter::BoolColumnWriter(writer) => self.write_as(writer, |value| value != 0),
            ColumnWriter::Int32ColumnWriter(writer) => self.write_as(writer, |value| value as i32),
            ColumnWriter::Int64ColumnWriter(writer) => self.write_as(writer, |value| value),
            ColumnWriter::DoubleColumnWriter(writer) => self.write_as(writer, |bits| f64::from_bits(bits as u64)),
            ColumnWriter::ByteArrayColumnWriter(writer) => self.write_as(writer, until),
            ColumnWriter::FixedLenByteArrayColumnWriter(writer) => self.write_as(writer, |end| until(end).into()),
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

/// The fewest bytes for a decimal of this precision, with its sign.
pub fn decimal_bytes(precision: u8) -> usize {
    (10_u128.pow(precision.into()).ilog2() + 2).div_ceil(8) as usize
}
