//! Chooses the types of a reference table's columns.
//!
//! A column keeps the type that it had, so that queries keep working. The exception is a column of numbers that gets a
//! code such as `02134`: it becomes text.

use std::collections::BTreeMap;

use braid_schema::json::{members, string};
use braid_schema::text::TextTally;
use braid_schema::{Proposal, ReferenceTable, Scalar, Schema, Type, quote};

pub struct Columns {
    pub schema: Schema,
    /// The columns that held numbers, and now hold text.
    pub retyped: Vec<Retyped>,
    pub warnings: Vec<String>,
}

pub struct Retyped {
    pub name: String,
    before: Scalar,
    code: String,
}

impl Columns {
    /// `given` overrides `before`, which overrides what the values of `proposal` suggest.
    pub fn new(proposal: &Proposal, given: &Schema, before: &Schema) -> Result<Columns, String> {
        let mut schema = proposal.schema();
        if let Some(field) = given.fields.iter().find(|field| schema.position(&field.name).is_none()) {
            return Err(format!("it has no column {:?}", field.name));
        }
        let mut retyped = Vec::new();
        let mut warnings = Vec::new();
        for field in &mut schema.fields {
            let name = &field.name;
            if let Some(index) = given.position(name) {
                field.data_type = given.fields[index].data_type.clone();
                continue;
            }
            match (before.position(name).map(|index| &before.fields[index].data_type), proposal.code(name)) {
                (Some(Type::Scalar(old)), Some(code)) if old.is_number() => {
                    retyped.push(Retyped { name: name.clone(), before: *old, code: code.into() });
                }
                (Some(old), _) => field.data_type = old.clone(),
                (None, _) => {}
            }
            if let (Type::Scalar(scalar), Some(padded)) = (&field.data_type, proposal.padded(name))
                && scalar.is_number()
                && !matches!(scalar, Scalar::Decimal { .. })
            {
                let keeping = format!("--schema '{} string'", quote(name));
                warnings.push(format!("{name:?} is a {scalar}, so {padded} loses its last zero: {keeping} keeps it"));
            }
        }
        Ok(Columns { schema, retyped, warnings })
    }
}

impl Retyped {
    pub fn change(&self) -> String {
        let Retyped { name, before, code } = self;
        format!("{name:?} changes from {before} to string, which keeps {code:.40} as it is written")
    }

    /// The option that keeps the column's type.
    pub fn converting_option(&self) -> String {
        format!("--schema '{} {}'", quote(&self.name), self.before)
    }
}

/// The columns of text, other than the given ones, that seem to hold numbers or times. Also finds numbers with units and
/// separators, as spreadsheets save them.
pub fn numbers_as_text(table: &ReferenceTable, given: &Schema) -> Vec<String> {
    let texts = table.schema.fields.iter().filter(|field| field.data_type == Type::Scalar(Scalar::String));
    let inferred = texts.filter(|field| given.position(&field.name).is_none());
    let mut tallies = BTreeMap::from_iter(inferred.map(|field| (field.name.clone(), TextTally::default())));
    for (name, value) in table.lines.lines().flat_map(|line| members(line).unwrap_or_default()) {
        if let Some((tally, text)) = tallies.get_mut(&*name).zip(string(value)) {
            if is_local_date(&text) {
                tally.add_number();
            } else {
                tally.add_text(&without_marks(&text));
            }
        }
    }
    tallies.retain(|_, tally| tally.warning(&[]).is_some());
    tallies.into_keys().collect()
}

/// Whether it starts with a date that ends with its year, such as `01/02/2026` or `1 Feb 2026`. As text, those sort wrongly.
fn is_local_date(text: &str) -> bool {
    let parts = Vec::from_iter(text.split(['/', '.', '-', ' ', ',']).filter(|part| !part.is_empty()).take(3));
    let [first, second, year] = parts[..] else { return false };
    let has_two_digits = |part: &str| part.len() <= 2 && part.parse::<u8>().is_ok();
    let is_day_or_month = |part: &str| has_two_digits(part) || part.parse::<chrono::Month>().is_ok();
    // `1.2.26` may be a version.
    let is_short_year = has_two_digits(year) && text.contains('/');
    let is_year = is_short_year || year.parse().is_ok_and(|year: u16| (1900..2100).contains(&year));
    is_year && is_day_or_month(first) && is_day_or_month(second)
}

/// `0,5` must not become the code `05`.
fn without_marks(text: &str) -> String {
    let bare = text.replace(|mark| "'$€£%()−\u{a0}\u{202f}".contains(mark), "");
    if bare.trim_start_matches('-').starts_with("0,") { bare.replace(',', ".") } else { bare.replace(',', "") }
}
