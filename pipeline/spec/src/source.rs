//! The defaults and checks of a source, and what its workers tell others about it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::kind::{require, stream_name, unchanged, within};
use crate::postgres::{self, identifier};
use crate::{Column, Postgres, Source, SourceProgress, Spec, SpecError, Uses, limits, secret};

/// Displays as SQL spells it, with quotes only where they change the meaning.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TableName {
    pub schema: String,
    pub table: String,
}

/// A source's shared state, as JSON. The keys are [`TableName`]s.
pub type TableDefinitions = BTreeMap<String, TableDefinition>;

/// What a delivery needs in order to create a copy of a table.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct TableDefinition {
    pub columns: Vec<Column>,
    pub key: Vec<String>,
}

/// A position in PostgreSQL's write-ahead log. Displays as the server prints it.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Lsn(pub u64);

impl Spec for Source {
    const KIND: &'static str = "source";

    fn complete(&mut self, _now_ms: u64) -> Result<Uses, SpecError> {
        let (stream, url) = (stream_name("stream", &self.stream)?, postgres::url(&self.url)?);
        within("tables", self.tables.len(), 1..=limits::SOURCE_TABLES_MAX)?;
        let mut seen = BTreeSet::new();
        for table in &mut self.tables {
            *table = TableName::parse(table)?.to_string();
            require("tables", seen.insert(table.clone()), format!("{table} is named twice"))?;
        }
        identifier("publication", &self.publication)?;
        self.warn_wal_bytes.get_or_insert(limits::WARN_WAL_BYTES_DEFAULT);
        Ok(Uses {
            source: stream.clone(),
            owns_source: false,
            start_ms: 0,
            error_stream: None,
            output_stream: Some(stream),
            replays: false,
            function: None,
            targets: vec![url.into()],
            secrets: vec![secret::PASSWORD],
        })
    }

    fn check_update(&self, old: &Source) -> Result<(), SpecError> {
        unchanged("stream", &self.stream, &old.stream)?;
        unchanged("publication", &self.publication, &old.publication)?;
        require("drop_slot", self.drop_slot || !old.drop_slot, "can't be taken back")
    }
}

impl Source {
    /// The replication slot of the resource with this uid. Its own publication has the same name.
    pub fn slot_name(uid: &str) -> String {
        format!("braid_{uid}")
    }

    /// Whether it reads this table, as far as the URLs show.
    pub fn reads(&self, target: &Postgres) -> bool {
        let database = |text: &str| {
            let url = postgres::url(text).ok()?;
            Some((url.host_str()?.to_lowercase(), url.port().unwrap_or(5432), url.path().to_owned()))
        };
        let schema = if target.schema.is_empty() { "public" } else { &target.schema };
        let name = TableName { schema: schema.into(), table: target.table.clone() };
        database(&self.url) == database(&target.url) && self.tables.contains(&name.to_string())
    }

    /// Whether the slot holds more WAL than the spec's threshold, or than half of the server's limit.
    pub fn holds_much_wal(&self, progress: &SourceProgress) -> bool {
        progress.retained_wal_bytes > self.warn_wal_bytes().min(progress.safe_wal_bytes.unwrap_or(u64::MAX))
    }
}

impl SourceProgress {
    pub fn snapshots_left(&self) -> usize {
        self.tables.iter().filter(|table| table.needs_snapshot).count()
    }
}

impl FromStr for Lsn {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Lsn, ParseIntError> {
        let (high, low) = text.split_once('/').unwrap_or_default();
        Ok(Lsn(u64::from_str_radix(high, 16)? << 32 | u64::from_str_radix(low, 16)?))
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 as u32)
    }
}

impl TableName {
    /// As in SQL, a name without quotes is folded to lowercase. The default schema is `public`.
    pub fn parse(text: &str) -> Result<TableName, SpecError> {
        let (mut parts, mut is_quoted) = (vec![String::new()], false);
        let mut characters = text.trim().chars().peekable();
        while let Some(character) = characters.next() {
            let part = parts.last_mut().expect("never empty");
            match character {
                '"' if is_quoted && characters.next_if_eq(&'"').is_some() => part.push('"'),
                '"' => is_quoted = !is_quoted,
                '.' if !is_quoted => parts.push(String::new()),
                _ => part.push(if is_quoted { character } else { character.to_ascii_lowercase() }),
            }
        }
        let is_valid = !is_quoted && parts.len() <= 2 && !parts.contains(&String::new());
        require("tables", is_valid, format!("{text:.200?} is not TABLE or SCHEMA.TABLE"))?;
        parts.iter().try_for_each(|part| identifier("tables", part))?;
        let table = parts.pop().expect("never empty");
        Ok(TableName { schema: parts.pop().unwrap_or_else(|| "public".into()), table })
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let spell = |name: &str| {
            let is_plain = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
            if is_plain { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
        };
        write!(f, "{}.{}", spell(&self.schema), spell(&self.table))
    }
}
