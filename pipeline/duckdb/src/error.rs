//! Why DuckDB did not start or a script failed.

use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, io};

use bytesize::ByteSize;
use serde_json::{Value, from_str};

use crate::{Rewrite, VERSION};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("DuckDB is not installed: run `pipx install duckdb-cli=={VERSION}`, or set BRAID_DUCKDB to its path")]
    Missing,
    #[error(
        "cannot use {path:?} as DuckDB {VERSION}: {reason}; run `pipx install --force duckdb-cli=={VERSION}`, or set \
         BRAID_DUCKDB to its path"
    )]
    Unusable { path: PathBuf, reason: String },
    /// DuckDB refused a statement, or its data.
    #[error(transparent)]
    Sql(#[from] SqlError),
    #[error("the query exceeded its memory limit of {}", ByteSize(*.0))]
    Memory(u64),
    #[error("the query exceeded its time limit of {}", humantime::format_duration(*.0))]
    Time(Duration),
    #[error("the query's result is larger than {}", ByteSize(*.0))]
    Output(u64),
    #[error("DuckDB stopped: {0}")]
    Stopped(String),
    #[error("cannot run DuckDB: {0}")]
    Io(#[from] io::Error),
    /// The writer that was given to [`crate::Session::finish`] failed.
    #[error("cannot write the result: {0}")]
    Write(io::Error),
}

/// An error that DuckDB reported. The message may quote data, control characters included.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}{}", position.map(|position| format!(" ({position})")).unwrap_or_default())]
pub struct SqlError {
    /// DuckDB's class of the error, in lowercase: `parser`, `binder`, `conversion`, `permission`.
    pub kind: String,
    pub message: String,
    /// Set by [`SqlError::locate`].
    pub position: Option<Position>,
    pub(crate) offset_bytes: Option<usize>,
    pub(crate) length_bytes: Option<usize>,
}

/// A position in a query. Both count from 1, and the column counts characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub line: usize,
    pub column: usize,
}

impl Position {
    pub(crate) fn at(query: &str, offset: usize) -> Option<Position> {
        query.get(..offset).map(|before| Position {
            line: before.matches('\n').count() + 1,
            column: before.chars().rev().take_while(|character| *character != '\n').count() + 1,
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "line {}, column {}", self.line, self.column)
    }
}

impl SqlError {
    pub(crate) fn parser(message: impl Into<String>) -> SqlError {
        let kind = "parser".to_owned();
        SqlError { kind, message: message.into(), position: None, offset_bytes: None, length_bytes: None }
    }

    /// Reads an error of the shell (`exception_…`) or of `json_serialize_sql` (`error_…`).
    pub(crate) fn from_json(error: &Value) -> Option<SqlError> {
        let text =
            |field: &str| error[format!("exception_{field}")].as_str().or(error[format!("error_{field}")].as_str());
        Some(SqlError {
            kind: text("type")?.to_lowercase(),
            message: text("message")?.trim().to_owned(),
            position: None,
            offset_bytes: error["position"].as_str().and_then(|offset| offset.parse().ok()),
            length_bytes: error["location"]
                .as_str()
                .and_then(|span| from_str::<[usize; 2]>(span).ok())
                .map(|span| span[1]),
        })
    }

    /// Sets the position. `query` is the text that was given to [`crate::subquery`].
    #[must_use]
    pub fn locate(mut self, query: &str) -> SqlError {
        self.position = self.offset_bytes.and_then(|offset| Position::at(query, offset));
        self
    }

    /// Sets the position in the user's text, for an error in the edited one.
    #[must_use]
    pub fn locate_before(mut self, rewrite: &Rewrite) -> SqlError {
        self.position = self.offset_bytes.and_then(|offset| rewrite.position(offset));
        self
    }

    /// For an error about types, quotes the expression in place of the list of a function's overloads. Also locates it.
    #[must_use]
    pub fn summarize(mut self, query: &str) -> SqlError {
        if self.kind == "binder" && self.message.contains("explicit") && self.message.contains("cast") {
            let span = self.offset_bytes.zip(self.length_bytes);
            let expression = span.and_then(|(offset, length)| query.get(offset..)?.get(..length));
            let mut message = self.message.lines().next().unwrap_or_default().trim_end_matches('.').to_owned();
            if let Some(expression) = expression {
                message = format!("{expression:.100}: {message}");
            }
            if self.message.lines().next().is_some_and(|line| line.contains("VARCHAR")) {
                message += "; to read text as a number or a time, use TRY_CAST(column AS DOUBLE) or AS TIMESTAMPTZ";
            }
            self.message = message;
        }
        self.locate(query)
    }
}
