//! The options that say how a table writes its numbers and times, and the typed rows of `put --schema`.
//!
//! Invariant: a value with two likely meanings is an error that names the option which settles it.

use braid_schema::json::{members, string};
use braid_schema::{Ambiguities, DecimalMark, Declaration, Decoder, Doubt, Misfit, Row, Scalar, Schema, Target, Type};
use serde_json::json;

use crate::units::tag::parse_tag;

const MARK_HINT: &str = "--decimal-comma reads 1.200,5, and --decimal-point reads 1,200.5.";
const EPOCH_HINT: &str = "Give --time-format COLUMN=epoch-s, or a pattern such as COLUMN=%Y%m%d%H.";
const NULL_HINT: &str = "--null names a text that stands for no value.";

/// How numbers and times are written.
#[derive(clap::Args, Clone, Default, PartialEq, Eq)]
pub struct Notation {
    /// The zone of timestamps without an offset [default: UTC]
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,

    /// A typed column's epoch-s, epoch-ms, epoch-us, epoch-ns, or strptime pattern; repeat it for several
    #[arg(long, value_name = "COLUMN=FORMAT", value_parser = parse_tag)]
    time_format: Vec<(String, String)>,

    /// Numbers in CSV are written as 1.234,5
    #[arg(long, conflicts_with = "decimal_point")]
    decimal_comma: bool,

    /// Numbers in CSV are written as 1,234.5
    #[arg(long)]
    decimal_point: bool,
}

/// Converts the rows of one table to its columns' types.
pub struct Typing {
    decoder: Decoder,
    nulls: Vec<String>,
    decimal_mark: Option<DecimalMark>,
    ambiguities: Ambiguities,
}

/// Why a row has no typed form.
pub struct Refusal {
    pub reason: String,
    pub hint: String,
}

impl Notation {
    pub fn decimal_mark(&self) -> Option<DecimalMark> {
        if self.decimal_comma { Some(DecimalMark::Comma) } else { self.decimal_point.then_some(DecimalMark::Point) }
    }
}

impl Typing {
    /// `delimiter` is that of a CSV file. Fails for a notation that does not suit the schema.
    pub fn new(
        schema: &Schema,
        nulls: &[String],
        notation: &Notation,
        delimiter: Option<u8>,
    ) -> Result<Typing, String> {
        let declaration = Declaration {
            columns: schema.to_string(),
            nulls: nulls.to_vec(),
            time_zone: notation.time_zone.clone(),
            time_formats: notation.time_format.iter().cloned().collect(),
            ..Declaration::default()
        };
        let decoder = Decoder::new(&declaration, Target::Json)?;
        let decimal_mark = notation.decimal_mark();
        let delimiter = if decimal_mark.is_some() { None } else { delimiter.map(char::from) };
        let ambiguities = Ambiguities::new(&declaration, delimiter)?;
        Ok(Typing { decoder, nulls: declaration.nulls, decimal_mark, ambiguities })
    }

    /// Types a row of a file that is read once, so only the rows up to this one can settle an ambiguity.
    pub fn next_csv_row(&mut self, object: &str) -> Result<String, Refusal> {
        self.ambiguities.observe(object);
        match self.ambiguity() {
            Some((_, refusal)) => Err(refusal),
            None => self.whole(self.decoder.row_of_texts(&self.normalized(object)?)),
        }
    }

    /// Types all rows of a table. A refusal comes with its row's index.
    pub fn table(&mut self, objects: &[String]) -> Result<Vec<String>, (usize, Refusal)> {
        for object in objects {
            self.ambiguities.observe(object);
        }
        if let Some(found) = self.ambiguity() {
            return Err(found);
        }
        let typed = |object: &str| {
            let row = self.decoder.row(self.normalized(object)?.as_bytes());
            self.whole(row.map(Option::unwrap_or_default))
        };
        objects.iter().enumerate().map(|(index, object)| typed(object).map_err(|refusal| (index, refusal))).collect()
    }

    fn ambiguity(&self) -> Option<(usize, Refusal)> {
        let found = self.ambiguities.unresolved().next()?;
        let hint = match found.doubt {
            Doubt::Point => MARK_HINT.to_owned(),
            Doubt::Epoch => EPOCH_HINT.to_owned(),
        };
        Some((found.row as usize - 1, Refusal { reason: found.to_string(), hint }))
    }

    /// Rewrites the texts in columns of numbers as the decoder reads them.
    fn normalized(&self, object: &str) -> Result<String, Refusal> {
        let Some(mark) = self.decimal_mark else { return Ok(object.into()) };
        let mut rewritten = Vec::new();
        for (name, value) in members(object).map_err(Refusal::malformed)? {
            let value = match string(value) {
                Some(text) if self.holds_numbers(&name) && !self.nulls.iter().any(|null| *null == text) => {
                    let misfit = || Misfit { column: name.to_string(), reason: misplaced_separator(value, mark) };
                    json!(mark.normalize(&text).ok_or_else(|| self.refusal(&misfit()))?).to_string()
                }
                _ => value.to_owned(),
            };
            rewritten.push(format!("{}:{value}", json!(name)));
        }
        Ok(format!("{{{}}}", rewritten.join(",")))
    }

    fn whole(&self, row: Result<Row, String>) -> Result<String, Refusal> {
        let row = row.map_err(Refusal::malformed)?;
        match row.misfits.first() {
            Some(misfit) => Err(self.refusal(misfit)),
            None => Ok(row.json),
        }
    }

    fn refusal(&self, misfit: &Misfit) -> Refusal {
        let advice = match self.scalar(&misfit.column) {
            Some(Scalar::Timestamp | Scalar::Date) => "--time-format COLUMN=%d/%m/%Y reads 31/01/2026. ".to_owned(),
            Some(scalar) if scalar.is_number() => format!("{MARK_HINT} "),
            _ => String::new(),
        };
        Refusal { reason: misfit.to_string(), hint: advice + NULL_HINT }
    }

    fn holds_numbers(&self, column: &str) -> bool {
        self.scalar(column).is_some_and(Scalar::is_number)
    }

    fn scalar(&self, column: &str) -> Option<Scalar> {
        let schema = self.decoder.schema();
        match schema.fields[schema.position(column)?].data_type {
            Type::Scalar(scalar) => Some(scalar),
            _ => None,
        }
    }
}

impl Refusal {
    fn malformed(reason: String) -> Refusal {
        Refusal { reason, hint: "Each row must be a JSON object.".into() }
    }
}

fn misplaced_separator(value: &str, mark: DecimalMark) -> String {
    let name = match mark {
        DecimalMark::Point => "point",
        DecimalMark::Comma => "comma",
    };
    format!("{value:.40} is no number with a decimal {name}")
}
