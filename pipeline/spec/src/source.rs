//! The defaults and checks of a source, and which tables it reads.

use std::collections::BTreeSet;
use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use braid_stream::Level;

use crate::kind::{require, stream_name, unchanged, within};
use crate::postgres::{self, identifier};
use crate::{
    ColumnName, Postgres, Source, SourceProgress, Spec, SpecError, TableName, TablePattern, Uses, limits, secret,
};

/// A position in PostgreSQL's write-ahead log. Displays as the server prints it.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct Lsn(pub u64);

/// The tables and columns that a source's spec asks for.
#[derive(Clone, Debug)]
pub struct Selection {
    patterns: Vec<TablePattern>,
    excluded_tables: Vec<TablePattern>,
    excluded_columns: Vec<ColumnName>,
}

impl Spec for Source {
    const KIND: &'static str = "source";

    fn complete(&mut self, _now_ms: u64) -> Result<Uses, SpecError> {
        if self.reads_kinesis() {
            return self.complete_kinesis();
        }
        let (stream, url) = (stream_name("stream", &self.stream)?, postgres::url(&self.url)?);
        self.complete_tables()?;
        identifier("publication", &self.publication)?;
        self.warn_wal_bytes.get_or_insert(limits::WARN_WAL_BYTES_DEFAULT);
        if let Some(request) = &self.verify {
            require("verify", self.tracking.is_some(), "needs a source that tracks its tables")?;
            stream_name("verify", &request.delivery)?;
        }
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
        self.keeps_kinesis_stream(old)?;
        unchanged("publication", &self.publication, &old.publication)?;
        require("tracking", self.tracking.is_some() || old.tracking.is_none(), "can't be turned off")?;
        require("drop_slot", self.drop_slot || !old.drop_slot, "can't be taken back")
    }
}

impl Source {
    /// The replication slot of the resource with this uid. Its own publication has the same name.
    pub fn slot_name(uid: &str) -> String {
        format!("braid_{uid}")
    }

    /// Leaves out the entries that [`Spec::complete`] refuses.
    pub fn selection(&self) -> Selection {
        let parse = |texts: &[String]| texts.iter().flat_map(|text| TablePattern::parse(text)).collect();
        Selection {
            patterns: parse(&self.tables),
            excluded_tables: parse(&self.excluded_tables),
            excluded_columns: self.excluded_columns.iter().flat_map(|text| ColumnName::parse(text)).collect(),
        }
    }

    /// Whether it reads this table, as far as the URLs show. A database copy names no table, and writes all.
    pub fn reads(&self, target: &Postgres) -> bool {
        let database = |text: &str| {
            let url = postgres::url(text).ok()?;
            Some((url.host_str()?.to_lowercase(), url.port().unwrap_or(5432), url.path().to_owned()))
        };
        let schema = if target.schema.is_empty() { "public" } else { &target.schema };
        let name = TableName { schema: schema.into(), table: target.table.clone() };
        database(&self.url) == database(&target.url) && (target.table.is_empty() || self.selection().has(&name))
    }

    /// Whether the slot holds more WAL than the spec's threshold, or than half of the server's limit.
    pub fn holds_much_wal(&self, progress: &SourceProgress) -> bool {
        progress.retained_wal_bytes > self.warn_wal_bytes().min(progress.safe_wal_bytes.unwrap_or(u64::MAX))
    }

    /// The version of the resource that has last asked for a reload of this table, alone or with all others. 0 if none has.
    pub fn reload_version(&self, table: &str) -> u64 {
        let alone = self.reloaded_tables.get(table).copied().unwrap_or(0);
        alone.max(self.resolutions.unwrap_or_default().reload_version)
    }

    pub(crate) fn level(&self) -> Level {
        if self.reads_kinesis() {
            return Level::MIRRORS;
        }
        if self.tracking.is_some() || !self.reloaded_tables.is_empty() { Level::COPIES } else { Level::SOURCES }
    }

    fn complete_tables(&mut self) -> Result<(), SpecError> {
        within("tables", self.tables.len(), 1..=limits::TRACKED_TABLES_MAX)?;
        within("excluded_tables", self.excluded_tables.len(), 0..=limits::EXCLUSIONS_MAX)?;
        within("excluded_columns", self.excluded_columns.len(), 0..=limits::EXCLUSIONS_MAX)?;
        within("reloaded_tables", self.reloaded_tables.len(), 0..=limits::TRACKED_TABLES_MAX)?;
        normalize("tables", &mut self.tables, TablePattern::parse)?;
        normalize("excluded_tables", &mut self.excluded_tables, TablePattern::parse)?;
        normalize("excluded_columns", &mut self.excluded_columns, ColumnName::parse)?;
        let selection = self.selection();
        for column in &selection.excluded_columns {
            let is_read = selection.patterns.iter().any(|pattern| pattern.matches(&column.table));
            require("excluded_columns", is_read, format!("the source does not read {}", column.table))?;
        }
        for table in self.reloaded_tables.keys() {
            let is_normal = TableName::parse(table).is_ok_and(|name| name.to_string() == *table);
            require("reloaded_tables", is_normal, format!("{table:.200?} is not SCHEMA.TABLE as SQL spells it"))?;
        }
        let has_exclusions = !self.excluded_tables.is_empty() || !self.excluded_columns.is_empty();
        if selection.has_wildcard() || has_exclusions || self.tables.len() > limits::SOURCE_TABLES_MAX {
            self.tracking.get_or_insert_default();
        }
        Ok(())
    }
}

impl Selection {
    /// Whether the source reads a table of this name.
    pub fn has(&self, name: &TableName) -> bool {
        let matches = |pattern: &TablePattern| pattern.matches(name);
        self.patterns.iter().any(matches) && !self.excluded_tables.iter().any(matches)
    }

    /// The entries of the spec's `tables`.
    pub fn patterns(&self) -> &[TablePattern] {
        &self.patterns
    }

    /// The tables that are named one by one.
    pub fn names(&self) -> impl Iterator<Item = TableName> {
        self.patterns.iter().filter_map(TablePattern::name).filter(|name| self.has(name))
    }

    /// Whether an entry can match several tables.
    pub fn has_wildcard(&self) -> bool {
        self.patterns.iter().any(|pattern| pattern.name().is_none())
    }

    /// The names of a table's excluded columns.
    pub fn excluded_columns(&self, table: &TableName) -> BTreeSet<&str> {
        let own = self.excluded_columns.iter().filter(|excluded| excluded.table == *table);
        own.map(|excluded| excluded.column.as_str()).collect()
    }

    /// A table or pattern that both sources read. Two different patterns count as disjoint.
    pub fn overlap(&self, other: &Selection) -> Option<String> {
        let name = self.names().chain(other.names()).find(|name| self.has(name) && other.has(name));
        let pattern = self.patterns.iter().find(|pattern| pattern.name().is_none() && other.patterns.contains(pattern));
        name.map(|name| name.to_string()).or(pattern.map(ToString::to_string))
    }
}

/// Gives each entry its one spelling.
fn normalize<T: fmt::Display>(
    field: &'static str,
    entries: &mut [String],
    parse: fn(&str) -> Result<T, SpecError>,
) -> Result<(), SpecError> {
    let mut seen = BTreeSet::new();
    for entry in entries {
        *entry = parse(entry).map_err(|error| SpecError::new(field, error.message))?.to_string();
        require(field, seen.insert(entry.clone()), format!("{entry} is named twice"))?;
    }
    Ok(())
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
