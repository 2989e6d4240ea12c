//! Runs a query's SQL on one table after the other, in a sandboxed DuckDB process.
//!
//! Invariant: the same table gives the same rows in the same order. DuckDB has one thread, `statement` refuses functions
//! that are not deterministic, and a window's rows are sorted unless the SQL orders them.

use std::io::{self, Read};
use std::ops::Range;

use braid_duckdb::{Access, Error, Limits, Program, Session, create_view, identifier, literal, subquery};
use braid_pipeline::schema::Schema;
use braid_pipeline::{Query, Spec};
use braid_stream::limits::MIB;
use serde::Deserialize;

use super::columns::{Columns, WINDOW_COLUMNS};
use super::statement::{self, Functions, Reads};
use super::windows::Table;
use crate::config::QueryLimits;
use crate::stall::Stall;

/// DuckDB's default for the length of a line of JSON.
const LINE_BYTES_MIN: usize = 16 * MIB as usize;

pub struct Engine {
    session: Session,
    spec: Query,
    table_name: String,
    reads: Reads,
    sorts: bool,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug, Deserialize)]
pub struct ResultRow {
    /// A JSON object.
    pub row: String,
    pub key: Option<String>,
}

/// `braid-worker check-query`: checks the spec on standard input, and prints the fields that its SQL reads.
#[tokio::main(flavor = "current_thread")]
pub async fn check() -> Result<(), Stall> {
    let mut spec = Vec::new();
    io::stdin().read_to_end(&mut spec).map_err(|error| Stall::caused_by("can't read the spec", &error))?;
    let engine = Engine::start(&Query::from_bytes(&spec)?, &QueryLimits::default()).await?;
    let fields = engine.columns(Schema::default())?.definitions().into_iter().map(|(name, _)| name);
    println!("{}", Vec::from_iter(fields.chain(engine.reads.all.then(|| "*".to_owned()))).join(", "));
    Ok(())
}

impl Engine {
    /// Fails if DuckDB is missing, or refuses the SQL for a table without rows.
    pub async fn start(spec: &Query, limits: &QueryLimits) -> Result<Engine, Stall> {
        let failed = |error: Error| Stall(error.to_string());
        let program = tokio::task::spawn_blocking(Program::find).await.expect("no panic").map_err(failed)?;
        let limits =
            Limits { memory_bytes: limits.sql_bytes, spill_bytes: Some(0), time: Some(limits.sql_timeout), threads: 1 };
        let mut session = Session::start(&program, limits, Access::Sandbox).await.map_err(failed)?;
        let query = session.parse(&spec.sql).await.map_err(failed)?;
        let functions: Functions =
            serde_json::from_slice(&session.run(statement::LIST_FUNCTIONS).await.map_err(failed)?)
                .map_err(|error| Stall::caused_by("DuckDB's list of functions", &error))?;
        let has_windows = spec.window.is_some();
        let table_name = statement::check(&spec.sql, &query, &functions, &spec.stream, has_windows).map_err(Stall)?;
        let mut modifiers = query.tree["modifiers"].as_array().into_iter().flatten();
        let sorts = has_windows && !modifiers.any(|modifier| modifier["type"] == "ORDER_MODIFIER");
        let mut engine = Engine { session, spec: spec.clone(), table_name, reads: Reads::new(&query.tree), sorts };
        engine.bind().await?;
        Ok(engine)
    }

    pub fn columns(&self, inferred: Schema) -> Result<Columns, Stall> {
        Ok(Columns::new(self.reads.clone(), self.spec.window.is_some(), self.spec.given_schema()?, inferred))
    }

    /// After an error, the engine is closed.
    pub async fn evaluate(&mut self, columns: &Columns, table: &Table) -> Result<Vec<ResultRow>, Stall> {
        let key = match self.spec.key_column.as_str() {
            "" => "NULL".to_owned(),
            name => format!("braid_result.{}::VARCHAR", identifier(name)),
        };
        let select = format!("SELECT to_json(braid_result)::VARCHAR AS row, {key} AS key FROM");
        let script =
            self.script(columns, table, &format!("{select} {} braid_result", subquery(&self.spec.sql))).await?;
        let output = self.session.run(&script).await.map_err(|error| self.explain(error, table))?;
        let rows = serde_json::Deserializer::from_slice(&output).into_iter().collect::<Result<Vec<ResultRow>, _>>();
        let mut rows = rows.map_err(|error| Stall::caused_by("DuckDB's output", &error))?;
        rows.iter_mut().for_each(|result| replace_non_finite(&mut result.row));
        if self.sorts {
            rows.sort_unstable();
        }
        Ok(rows)
    }

    /// Checks names and types without running the SQL.
    async fn bind(&mut self) -> Result<(), Stall> {
        let table = Table { window_ms: self.spec.window.as_ref().map(|_| 0..0), lines: Vec::new() };
        let describe = format!("SELECT column_name FROM (DESCRIBE FROM {})", subquery(&self.spec.sql));
        let script = self.script(&self.columns(Schema::default())?, &table, &describe).await?;
        let described = self.session.rows(&script).await.map_err(|error| match error {
            Error::Sql(error) if error.message.contains("\"NULL\"") => {
                Stall(format!("{}; the type of a field is not known yet: give it with --schema", self.summary(error)))
            }
            Error::Sql(error) => Stall(self.summary(error)),
            error => Stall(error.to_string()),
        })?;
        let (names, key) =
            (Vec::from_iter(described.iter().filter_map(|row| row["column_name"].as_str())), &self.spec.key_column);
        if key.is_empty() || names.iter().any(|name| name.eq_ignore_ascii_case(key)) {
            return Ok(());
        }
        Err(Stall(format!("the result has no column {key:?} for --key; it has {}", names.join(", "))))
    }

    /// Writes the table to a file, and returns a script in which `select` sees it under the stream's name.
    async fn script(&self, columns: &Columns, table: &Table, select: &str) -> Result<String, Stall> {
        let path = self.session.directory().join("rows.json");
        let mut text = table.lines.join("\n");
        text.push('\n');
        tokio::fs::write(&path, text)
            .await
            .map_err(|error| Stall::caused_by(format!("can't write {path:?}"), &error))?;

        let mut definitions = columns.definitions();
        if definitions.is_empty() {
            definitions.push(("_empty".to_owned(), "BOOLEAN".to_owned())); // a table needs a column
        }
        let types = definitions.iter().map(|(name, sql_type)| format!("{}: {}", literal(name), literal(sql_type)));
        let bounds =
            table.window_ms.iter().flat_map(|Range { start, end }| WINDOW_COLUMNS.into_iter().zip([start, end]));
        let bounds = bounds.filter(|(name, _)| columns.has(name));
        let bounds: String = bounds.map(|(name, ms)| format!(", make_timestamptz({}) AS {name}", ms * 1_000)).collect();
        let line_bytes = table.lines.iter().map(|line| line.len() + 1).fold(LINE_BYTES_MIN, usize::max);
        let rows = format!(
            "SELECT *{bounds} FROM read_ndjson({}, columns = {{{}}}, records = true, hive_partitioning = false, \
             maximum_object_size = {line_bytes})",
            literal(&path.to_string_lossy()),
            Vec::from_iter(types).join(", "),
        );
        Ok(format!("{};\nFROM {}", create_view(&self.table_name, &rows), subquery(select)))
    }

    fn explain(&self, error: Error, table: &Table) -> Stall {
        let start = table.window_ms.as_ref().and_then(|window| jiff::Timestamp::from_millisecond(window.start).ok());
        let input = start.map_or_else(|| "a batch".to_owned(), |start| format!("the window from {start}"));
        let reason = match error {
            Error::Sql(error) if error.kind == "binder" => self.summary(error),
            // The message may quote a record, and a report is visible to those who may not read the stream.
            Error::Sql(error) => {
                let position = error.clone().locate(&self.spec.sql).position.map(|position| format!(" at {position}"));
                format!("{} error{}; TRY(…) turns one into NULL", error.kind, position.unwrap_or_default())
            }
            Error::Memory(_) => format!("{error}, which is queries.sql_bytes in the worker's configuration"),
            Error::Time(_) => format!("{error}, which is queries.sql_timeout in the worker's configuration"),
            error => error.to_string(),
        };
        Stall(format!("the SQL fails on {input}: {reason}"))
    }

    /// One line with the position, without the list of a function's overloads.
    fn summary(&self, error: braid_duckdb::SqlError) -> String {
        let mut error = error.locate(&self.spec.sql);
        error.message = Vec::from_iter(error.message.lines().filter(|line| !line.starts_with('\t'))).join(" ");
        error.to_string()
    }
}

/// JSON has no `NaN` and no `Infinity`, which DuckDB writes bare. They become null, as in JavaScript.
fn replace_non_finite(json: &mut String) {
    if !json.contains("NaN") && !json.contains("Infinity") {
        return;
    }
    let (mut replaced, mut rest, mut in_string) = (String::new(), json.as_str(), false);
    while let Some(character) = rest.chars().next() {
        let word = ["NaN", "Infinity", "-Infinity"].into_iter().find(|word| !in_string && rest.starts_with(word));
        // An escape takes an ASCII character along.
        let length = word.map_or(character.len_utf8() + usize::from(character == '\\'), str::len);
        replaced.push_str(if word.is_some() { "null" } else { &rest[..length] });
        in_string ^= character == '"';
        rest = &rest[length..];
    }
    *json = replaced;
}
