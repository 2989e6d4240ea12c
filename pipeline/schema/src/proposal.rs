//! Proposes a declaration for sample records, by the policy *scan*.

use indexmap::IndexMap;

use crate::decimal::loses_digits;
use crate::shape::{FieldBudget, Kind, Shape};
use crate::{
    COLUMNS_MAX, Declaration, Decoder, Envelope, Field, Format, Scalar, Schema, Target, Type, check_name, json,
};

/// Programs print a double with up to 17 digits, of which the last may be noise.
const DOUBLE_CHARS_MAX: usize = 19;

/// The types of the fields of some rows.
#[derive(Default)]
pub struct Proposal {
    /// With the number of values of each [`Kind`].
    fields: IndexMap<String, (Shape, [u64; 5])>,
    budget: FieldBudget,
    has_texts: bool,
}

impl Proposal {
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
            match json::string(value).filter(|_| are_texts) {
                Some(text) => self.observe_text(&name, &text),
                None => self.observe_value(&name, value),
            }
        }
        Ok(())
    }

    /// Without the fields whose names a schema can't have.
    pub fn schema(&self) -> Schema {
        let mut schema = Schema::default();
        for (name, (shape, counts)) in &self.fields {
            let is_mixed = counts.iter().filter(|count| **count > 0).count() != 1;
            let data_type = match shape.column_type(*counts) {
                _ if self.has_texts && (is_mixed || shape.rounds_integers()) => Type::Scalar(Scalar::String),
                _ if is_mixed && counts[Kind::List as usize] + counts[Kind::Object as usize] > 0 => {
                    Type::Scalar(Scalar::Json)
                }
                found => found.map_or(Type::Scalar(Scalar::Json), |(data_type, _)| data_type),
            };
            if check_name(name).is_ok() && schema.position(name).is_none() {
                schema.fields.push(Field { name: name.clone(), data_type });
            }
        }
        schema
    }

    fn observe_text(&mut self, name: &str, text: &str) {
        self.has_texts = true;
        let plain = text.trim().to_ascii_lowercase();
        self.observe_value(
            name,
            &match plain.as_str() {
                "" => "null".into(),
                "true" | "false" => plain,
                _ if is_number(&plain) => plain,
                _ => serde_json::Value::from(text).to_string(),
            },
        );
    }

    fn observe_value(&mut self, name: &str, value: &str) {
        if self.fields.len() < COLUMNS_MAX || self.fields.contains_key(name) {
            let (shape, counts) = self.fields.entry(name.into()).or_default();
            if let Ok(Some::<Kind>(kind)) = shape.observe(value, &mut self.budget) {
                counts[kind as usize] += 1;
            }
        }
    }
}

/// Whether a bigint or a double holds all that the text says. `12e3` may be a part's number.
fn is_number(text: &str) -> bool {
    text.parse::<serde_json::Number>().is_ok_and(|number| {
        number.is_i64()
            || (text.contains('.') || text.contains("e-"))
                && (text.len() <= DOUBLE_CHARS_MAX || !loses_digits::<f64>(text))
    })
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
