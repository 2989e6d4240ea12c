//! The names of PostgreSQL's tables and columns as SQL spells them, and patterns of tables' names.

use std::fmt;

use crate::SpecError;
use crate::kind::require;
use crate::postgres::identifier;

const DEFAULT_SCHEMA: &str = "public";

/// Displays as SQL spells it, with quotes only where they change the meaning.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TableName {
    pub schema: String,
    pub table: String,
}

/// Displays as SQL spells it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ColumnName {
    pub table: TableName,
    pub column: String,
}

/// A table's name in which a `*` outside of quotes matches any characters. Without one, it displays as a [`TableName`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TablePattern {
    schema: Glob,
    table: Glob,
}

/// The texts before, between and after the wildcards. Never empty.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Glob(Vec<String>);

impl TableName {
    /// As in SQL, a name without quotes is folded to lowercase. The default schema is `public`.
    pub fn parse(text: &str) -> Result<TableName, SpecError> {
        let TablePattern { schema, table } = TablePattern::parse(text)?;
        Ok(TableName { schema: schema.literal(), table: table.literal() })
    }
}

impl ColumnName {
    /// Reads `TABLE.COLUMN` or `SCHEMA.TABLE.COLUMN`.
    pub fn parse(text: &str) -> Result<ColumnName, SpecError> {
        const FIELD: &str = "excluded_columns";
        let mut parts = split(FIELD, text, 2..=3, "TABLE.COLUMN or SCHEMA.TABLE.COLUMN")?;
        require(FIELD, parts.iter().all(|part| !part.has_wildcard()), format!("{text:.200?} must not have a *"))?;
        let column = parts.pop().expect("there are two").literal();
        let table = parts.pop().expect("there are two").literal();
        let schema = parts.pop().map_or_else(|| DEFAULT_SCHEMA.into(), |schema| schema.literal());
        Ok(ColumnName { table: TableName { schema, table }, column })
    }
}

impl TablePattern {
    /// Reads it as [`TableName::parse`] does.
    pub fn parse(text: &str) -> Result<TablePattern, SpecError> {
        let mut parts = split("tables", text, 1..=2, "TABLE or SCHEMA.TABLE")?;
        let table = parts.pop().expect("there is one");
        Ok(TablePattern { schema: parts.pop().unwrap_or_else(|| Glob(vec![DEFAULT_SCHEMA.into()])), table })
    }

    /// The one name that it matches. `None` if it has a wildcard.
    pub fn name(&self) -> Option<TableName> {
        let is_literal = !self.schema.has_wildcard() && !self.table.has_wildcard();
        is_literal.then(|| TableName { schema: self.schema.literal(), table: self.table.literal() })
    }

    /// Whether it matches this name.
    pub fn matches(&self, name: &TableName) -> bool {
        self.schema.matches(&name.schema) && self.table.matches(&name.table)
    }

    /// The name that it matches for a table called `table`. `None` if there is none, or one in each of several schemas.
    pub fn qualify(&self, table: &str) -> Option<TableName> {
        let is_unique = !self.schema.has_wildcard() && self.table.matches(table);
        is_unique.then(|| TableName { schema: self.schema.literal(), table: table.into() })
    }

    /// The operands of SQL's `LIKE`, for the schema and for the table.
    pub fn to_like(&self) -> [String; 2] {
        let escape = |text: &String| text.replace('\\', r"\\").replace('%', r"\%").replace('_', r"\_");
        [&self.schema, &self.table].map(|Glob(texts)| Vec::from_iter(texts.iter().map(escape)).join("%"))
    }
}

impl Glob {
    fn has_wildcard(&self) -> bool {
        self.0.len() > 1
    }

    /// Takes each `*` as a character.
    fn literal(&self) -> String {
        self.0.join("*")
    }

    fn matches(&self, name: &str) -> bool {
        let [first, between @ .., last] = &self.0[..] else { return self.0[0] == name };
        let Some(middle) = name.strip_prefix(first).and_then(|rest| rest.strip_suffix(last)) else { return false };
        between.iter().try_fold(middle, |rest, text| Some(rest.split_once(text)?.1)).is_some()
    }
}

/// Splits at the dots outside of quotes. `form` describes a text with the allowed `count` of parts.
fn split(
    field: &'static str,
    text: &str,
    count: std::ops::RangeInclusive<usize>,
    form: &str,
) -> Result<Vec<Glob>, SpecError> {
    let mut parts = vec![Glob(vec![String::new()])];
    let mut is_quoted = false;
    let mut characters = text.trim().chars().peekable();
    while let Some(character) = characters.next() {
        let Glob(texts) = parts.last_mut().expect("never empty");
        let last = texts.last_mut().expect("never empty");
        match character {
            '"' if is_quoted && characters.next_if_eq(&'"').is_some() => last.push('"'),
            '"' => is_quoted = !is_quoted,
            _ if is_quoted => last.push(character),
            '.' => parts.push(Glob(vec![String::new()])),
            '*' => texts.push(String::new()),
            _ => last.push(character.to_ascii_lowercase()),
        }
    }
    let has_empty_part = parts.iter().any(|part| part.literal().is_empty());
    let is_valid = !is_quoted && count.contains(&parts.len()) && !has_empty_part;
    require(field, is_valid, format!("{text:.200?} is not {form}"))?;
    parts.iter().try_for_each(|part| identifier(field, &part.literal()))?;
    Ok(parts)
}

fn spell(name: &str) -> String {
    let is_plain = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
    if is_plain { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", spell(&self.schema), spell(&self.table))
    }
}

impl fmt::Display for ColumnName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.table, spell(&self.column))
    }
}

impl fmt::Display for TablePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let spell_glob = |Glob(texts): &Glob| Vec::from_iter(texts.iter().map(|text| spell(text))).join("*");
        write!(f, "{}.{}", spell_glob(&self.schema), spell_glob(&self.table))
    }
}
