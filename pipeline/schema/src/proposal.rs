//! Proposes a declaration for sample records, by the policy *scan*.
//!
//! Invariant: the proposed type keeps a code such as `02134`, or `2.10` among versions, as it is written.

use std::collections::BTreeMap;

use indexmap::IndexMap;

use crate::notation::{self, DecimalMark};
use crate::shape::{FieldBudget, Kind, Shape};
use crate::{
    COLUMNS_MAX, Declaration, Decoder, Envelope, Field, Format, Scalar, Schema, Target, Type, check_name, json,
};

/// For amounts of money. DuckDB computes with decimals of up to 18 digits in 64 bits.
const CENTS: Scalar = Scalar::Decimal { precision: 18, scale: 2 };

/// The types of the fields of some rows.
#[derive(Default)]
pub struct Proposal {
    fields: IndexMap<String, Column>,
    budget: FieldBudget,
    has_texts: bool,
    decimal_mark: Option<DecimalMark>,
}

/// What a field's values have shown.
#[derive(Default)]
struct Column {
    shape: Shape,
    /// The number of values of each [`Kind`].
    counts: [u64; 5],
    /// The first text that a column of numbers would alter, or take for another one.
    code: Option<String>,
    /// The first number whose last zero a double would drop.
    padded: Option<String>,
    /// For the bits of each number with a fraction, the number of digits after its point.
    scales: BTreeMap<u64, usize>,
    /// Some number is neither like a version nor like an amount: it has no point, or many digits.
    has_other_numbers: bool,
}

impl Proposal {
    /// For texts whose numbers have this mark, and perhaps separators of thousands.
    pub fn with_decimal_mark(decimal_mark: Option<DecimalMark>) -> Proposal {
        Proposal { decimal_mark, ..Proposal::default() }
    }

    /// Finds the envelope, the format and the columns.
    pub fn for_records(records: &[&[u8]]) -> Result<Declaration, String> {
        let envelope = records.iter().any(|record| record.starts_with(b"\x1f\x8b")).then_some(Envelope::Gzip);
        for envelope in [Some(Envelope::CloudwatchLogs), envelope] {
            let delimited = [',', '\t', ';', '|'].map(|delimiter| (Format::Csv, Some(delimiter)));
            for (format, delimiter) in [(Format::Json, None)].into_iter().chain(delimited).chain([(Format::Text, None)])
            {
                let columns = if format == Format::Json { "`braid:none` json" } else { "message string" }.into();
                let guess = Declaration { format, envelope, delimiter, columns, ..Declaration::default() };
                if let Some(schema) = try_format(&Decoder::new(&guess, Target::Json)?, format, records) {
                    return Ok(Declaration {
                        columns: schema.to_string(),
                        delimiter: delimiter.filter(|found| *found != ','),
                        ..guess
                    });
                }
            }
        }
        Err("the records are neither JSON objects nor text; Protobuf needs its descriptor".into())
    }

    /// With `are_texts`, a string that spells a number or a boolean is one. `007` spells none.
    pub fn observe(&mut self, object: &str, are_texts: bool) -> Result<(), String> {
        for (name, value) in json::members(object)? {
            match json::string(value) {
                Some(text) if are_texts => self.observe_text(&name, &text),
                Some(text) => {
                    self.observe_value(&name, value);
                    self.observe_spelling(&name, &text, &text);
                }
                None => self.observe_value(&name, value),
            }
        }
        Ok(())
    }

    /// Without the fields whose names a schema can't have.
    pub fn schema(&self) -> Schema {
        let mut schema = Schema::default();
        for (name, column) in &self.fields {
            if check_name(name).is_ok() && schema.position(name).is_none() {
                schema.fields.push(Field { name: name.clone(), data_type: column.data_type(self.has_texts) });
            }
        }
        schema
    }

    /// The field's first text that a column of numbers would take but alter: `02134`, or `2.10` beside `2.1`.
    pub fn code(&self, name: &str) -> Option<&str> {
        self.fields.get(name)?.code.as_deref()
    }

    /// The field's first number whose last zero a double would drop, such as `12.50`.
    pub fn padded(&self, name: &str) -> Option<&str> {
        self.fields.get(name)?.padded.as_deref()
    }

    fn observe_text(&mut self, name: &str, text: &str) {
        self.has_texts = true;
        let plain = text.trim().to_ascii_lowercase();
        let plain = match self.decimal_mark {
            Some(mark) => mark.normalize(&plain),
            None => Some(plain),
        };
        match plain.as_deref() {
            Some("") => self.observe_value(name, "null"),
            Some(word @ ("true" | "false")) => self.observe_value(name, word),
            Some(number) if notation::is_number(number) => self.observe_value(name, number),
            _ => self.observe_value(name, &serde_json::Value::from(text).to_string()),
        }
        self.observe_spelling(name, text, plain.as_deref().unwrap_or_default());
    }

    fn observe_value(&mut self, name: &str, value: &str) {
        if self.fields.len() < COLUMNS_MAX || self.fields.contains_key(name) {
            let column = self.fields.entry(name.into()).or_default();
            if let Ok(Some::<Kind>(kind)) = column.shape.observe(value, &mut self.budget) {
                column.counts[kind as usize] += 1;
            }
        }
    }

    fn observe_spelling(&mut self, name: &str, text: &str, plain: &str) {
        if let Some(column) = self.fields.get_mut(name) {
            column.observe_spelling(text, plain);
        }
    }
}

impl Column {
    fn data_type(&self, has_texts: bool) -> Type {
        let count = |kind: Kind| self.counts[kind as usize];
        let is_mixed = self.counts.iter().filter(|count| **count > 0).count() != 1;
        if has_texts && (is_mixed || self.shape.rounds_integers()) {
            return Type::Scalar(Scalar::String);
        }
        if is_mixed && count(Kind::List) + count(Kind::Object) > 0 {
            return Type::Scalar(Scalar::Json);
        }
        if self.code.is_some() {
            return Type::Scalar(Scalar::String);
        }
        if self.padded.is_some() && !self.has_other_numbers && count(Kind::Text) == 0 {
            // 12.50 beside 9.99 is an amount, and 2.10 beside 2.9 is a version.
            let are_amounts = self.scales.values().all(|scale| *scale == 2);
            return Type::Scalar(if are_amounts { CENTS } else { Scalar::String });
        }
        self.shape.column_type(self.counts).map_or(Type::Scalar(Scalar::Json), |(found, _)| found)
    }

    /// `plain` is the text with a decimal point.
    fn observe_spelling(&mut self, text: &str, plain: &str) {
        let mut is_code = notation::is_code(plain);
        if let Ok(number) = plain.parse::<f64>() {
            let scale = notation::scale(plain).unwrap_or(0);
            self.has_other_numbers |= !(1..=2).contains(&scale) || number.abs() >= 1e15;
            is_code |= scale > 0 && *self.scales.entry(number.to_bits()).or_insert(scale) != scale;
            if notation::is_padded(plain) {
                self.padded.get_or_insert_with(|| text.trim().into());
            }
        }
        if is_code {
            self.code.get_or_insert_with(|| text.trim().into());
        }
    }
}

/// `None` unless most parts have this format.
fn try_format(decoder: &Decoder, format: Format, records: &[&[u8]]) -> Option<Schema> {
    let (parts, mut proposal) =
        (Vec::from_iter(records.iter().flat_map(|record| decoder.parts(record))), Proposal::default());
    let fitting = if format == Format::Csv {
        let mut lines = Vec::from_iter(parts.iter().filter_map(|part| decoder.values(part).ok()));
        let width = lines.get(lines.len() / 2).map(Vec::len).filter(|width| *width > 1)?;
        lines.retain(|line| line.len() == width);
        let header = find_header(&lines);
        for (index, text) in lines.iter().filter(|line| Some(*line) != header).flat_map(|line| line.iter().enumerate())
        {
            proposal.observe_text(
                &header.map_or_else(|| format!("column{}", index + 1), |names| names[index].trim().into()),
                text,
            );
        }
        lines.len()
    } else {
        parts.iter().filter_map(|part| proposal.observe(&decoder.row(part).ok()??.json, false).ok()).count()
    };
    let mut schema = proposal.schema();
    schema.fields.retain(|field| decoder.schema().position(&field.name).is_none_or(|index| index == 0));
    (2 * fitting > parts.len() && !schema.fields.is_empty()).then_some(schema)
}

/// The only kind of line that has nothing but distinct names. Shards don't keep it first.
fn find_header(lines: &[Vec<String>]) -> Option<&Vec<String>> {
    let has_names = |line: &&Vec<String>| {
        let fields = line.iter().map(|name| Field { name: name.trim().into(), data_type: Type::Scalar(Scalar::Json) });
        line.iter().all(|name| name.trim().starts_with(char::is_alphabetic))
            && Schema { fields: fields.collect() }.check().is_ok()
    };
    let mut candidates = lines.iter().filter(has_names);
    let first = candidates.next()?;
    (candidates.all(|other| other == first) && lines.iter().any(|line| line != first)).then_some(first)
}
