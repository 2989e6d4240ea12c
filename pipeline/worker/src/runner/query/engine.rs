//! Runs a query's SQL on one table after the other, in a sandboxed DuckDB process.
//!
//! Invariant: the same table gives the same rows in the same order. DuckDB has one thread, `statement` refuses functions
//! that are not deterministic, and a window's rows are sorted unless the SQL orders them.

use std::ops::Range;

use braid_client::SequenceNumber;
use braid_duckdb::{
    Access, Error, Limits, Program, Session, create_view, identifier, literal, non_finite_to_null, subquery,
};
use braid_pipeline::Query;
use braid_pipeline::schema::Schema;
use braid_stream::limits::MIB;
use serde::Deserialize;

use super::columns::{Columns, WINDOW_COLUMNS};
use super::statement::{self, Functions, Reads};
use super::windows::Table;
use crate::config::QueryLimits;
use crate::stall::Stall;

/// DuckDB's default for the length of a line of JSON.
const LINE_BYTES_MIN: usize = 16 * MIB as usize;
/// DuckDB's errors for a `*` or a `COLUMNS` that stands for no column.
const EMPTY_STAR: [&str; 3] = ["SELECT list is empty", "No matching columns found", "an empty set of columns"];

pub struct Engine {
    program: Program,
    limits: Limits,
    session: Session,
    spec: Query,
    reads: Reads,
    sorts: bool,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug, Deserialize)]
pub struct ResultRow {
    /// A JSON object.
    pub row: String,
    pub key: Option<String>,
}

impl Engine {
    /// Fails if DuckDB is missing, or refuses the SQL for a table without rows.
    pub async fn start(spec: &Query, limits: &QueryLimits) -> Result<Engine, Stall> {
        let program = tokio::task::spawn_blocking(Program::find).await.expect("no panic").map_err(failed)?;
        let limits =
            Limits { memory_bytes: limits.sql_bytes, spill_bytes: Some(0), time: Some(limits.sql_timeout), threads: 1 };
        let mut session = Session::start(&program, limits, Access::Sandbox).await.map_err(failed)?;
        let query = session.parse(&spec.sql).await.map_err(failed)?;
        let functions: Functions =
            serde_json::from_slice(&session.run(statement::LIST_FUNCTIONS).await.map_err(failed)?)
                .map_err(|error| Stall::caused_by("DuckDB's list of functions", &error))?;
        let has_windows = spec.window.is_some();
        let table_name = statement::check(&query, &functions, &spec.stream, has_windows).map_err(Stall)?;
        let mut modifiers = query.tree["modifiers"].as_array().into_iter().flatten();
        let sorts = has_windows && !modifiers.any(|modifier| modifier["type"] == "ORDER_MODIFIER");
        let (spec, reads) = (Query { sql: query.text, ..spec.clone() }, Reads::new(query.tree, table_name));
        let mut engine = Engine { program, limits, session, spec, reads, sorts };
        engine.check_key().await?;
        Ok(engine)
    }

    pub fn columns(&self, inferred: Schema) -> Result<Columns, Stall> {
        Ok(Columns::new(self.reads.clone(), self.spec.window.is_some(), self.spec.given_schema()?, inferred))
    }

    /// After an error, the engine is closed.
    pub async fn evaluate(&mut self, columns: &Columns, table: &Table) -> Result<Vec<ResultRow>, Stall> {
        let output = match self.run(columns, table).await? {
            Ok(output) => output,
            Err(error) => return Err(self.explain(error, columns, table).await),
        };
        let rows = serde_json::Deserializer::from_slice(&output).into_iter().collect::<Result<Vec<ResultRow>, _>>();
        let mut rows = rows.map_err(|error| Stall::caused_by("DuckDB's output", &error))?;
        for result in &mut rows {
            if let Some((row, _)) = non_finite_to_null(&result.row) {
                result.row = row;
            }
        }
        if self.sorts {
            rows.sort_unstable();
        }
        Ok(rows)
    }

    async fn run(&mut self, columns: &Columns, table: &Table) -> Result<Result<Vec<u8>, Error>, Stall> {
        let key = match self.spec.key_column.as_str() {
            "" => "NULL".to_owned(),
            name => format!("braid_result.{}::VARCHAR", identifier(name)),
        };
        let select = format!("SELECT to_json(braid_result)::VARCHAR AS row, {key} AS key FROM");
        let script =
            self.script(columns, table, &format!("{select} {} braid_result", subquery(&self.spec.sql))).await?;
        Ok(self.session.run(&script).await)
    }

    /// An error ends DuckDB's process.
    async fn restart(&mut self) -> Result<(), Stall> {
        self.session = Session::start(&self.program, self.limits, Access::Sandbox).await.map_err(failed)?;
        Ok(())
    }

    /// Binds the SQL, and checks that its result has the key's column. That may be a field for which only `*` stands.
    async fn check_key(&mut self) -> Result<(), Stall> {
        let key = self.spec.key_column.clone();
        let lacks_key =
            |names: &Vec<String>| !key.is_empty() && !names.iter().any(|name| name.eq_ignore_ascii_case(&key));
        let mut names = self.bind().await?;
        if self.reads.all && names.as_ref().map_or(!key.is_empty() && !self.reads.names(&key), lacks_key) {
            self.reads.require(vec![key.clone()]);
            names = self.bind().await?;
        }
        match names.filter(lacks_key) {
            Some(names) => {
                Err(Stall(format!("the result has no column {key:?} for --key; it has {}", names.join(", "))))
            }
            None => Ok(()),
        }
    }

    /// Checks names and types without running the SQL, and so finds the names that are both an alias and a field.
    /// Returns the result's columns, or `None` if a `*` needs fields that only the records can bring.
    async fn bind(&mut self) -> Result<Option<Vec<String>>, Stall> {
        let table = Table { window_ms: self.spec.window.as_ref().map(|_| 0..0), ..Table::default() };
        let describe = format!("SELECT column_name FROM (DESCRIBE FROM {})", subquery(&self.spec.sql));
        let (mut errors, is_doubtful) = (Vec::new(), !self.reads.doubtful.is_empty());
        for guess in self.reads.guesses() {
            if !errors.is_empty() {
                self.restart().await?;
            }
            self.reads = guess;
            let script = self.script(&self.columns(Schema::default())?, &table, &describe).await?;
            match self.session.rows(&script).await {
                Ok(rows) => {
                    return Ok(Some(
                        rows.iter().filter_map(|row| row["column_name"].as_str()).map(String::from).collect(),
                    ));
                }
                Err(Error::Sql(error)) if EMPTY_STAR.iter().any(|words| error.message.contains(words)) => {
                    return self.restart().await.map(|()| None);
                }
                Err(Error::Sql(error)) if error.kind == "binder" => errors.push(error),
                Err(Error::Sql(error)) => return Err(Stall(self.summary(error))),
                Err(error) => return Err(failed(error)),
            }
        }
        let error = errors.swap_remove(0);
        let advice = if error.message.contains("\"NULL\"") {
            "; the type of a field is not known yet: give it with --schema"
        } else if is_doubtful {
            "; if a field has the name of an alias, give it with --schema"
        } else {
            ""
        };
        Err(Stall(self.summary(error) + advice))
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
        Ok(format!("{};\nFROM {}", create_view(&self.reads.table, &rows), subquery(select)))
    }

    async fn explain(&mut self, error: Error, columns: &Columns, table: &Table) -> Stall {
        let start = table.window_ms.as_ref().and_then(|window| jiff::Timestamp::from_millisecond(window.start).ok());
        let input = start.map_or_else(|| "a batch".to_owned(), |start| format!("the window from {start}"));
        let reason = match error {
            Error::Sql(error) if error.kind == "binder" => self.summary(error),
            // The message may quote a record, and a report is visible to those who may not read the stream.
            Error::Sql(error) => {
                let position = error.clone().locate(&self.spec.sql).position.map(|position| format!(" at {position}"));
                let record = self.find_failing_record(columns, table.clone()).await;
                let command = record
                    .map(|number| format!("; to see the record: braid get {} -n 1 --from {number}", self.spec.stream));
                let (position, command) = (position.unwrap_or_default(), command.unwrap_or_default());
                format!("{} error{position}; TRY(…) turns one into NULL{command}", error.kind)
            }
            Error::Memory(_) => format!("{error}, which is queries.sql_bytes in the worker's configuration"),
            Error::Time(_) => format!("{error}, which is queries.sql_timeout in the worker's configuration"),
            error => error.to_string(),
        };
        Stall(format!("the SQL fails on {input}: {reason}"))
    }

    /// Bisects a table on which the SQL has failed. `None` unless it also fails on one record alone.
    async fn find_failing_record(&mut self, columns: &Columns, mut table: Table) -> Option<SequenceNumber> {
        let mut has_failed = true;
        while table.lines.len() > 1 || !has_failed {
            if has_failed {
                self.restart().await.ok()?;
            }
            let half = table.lines.len().div_ceil(2);
            let (lines, numbers) = (table.lines.split_off(half), table.numbers.split_off(half));
            has_failed = match self.run(columns, &table).await.ok()? {
                Err(Error::Sql(_)) => true,
                Ok(_) if !lines.is_empty() => {
                    (table.lines, table.numbers) = (lines, numbers);
                    false
                }
                _ => return None,
            };
        }
        table.numbers.pop()
    }

    /// One line with the position.
    fn summary(&self, error: braid_duckdb::SqlError) -> String {
        let mut error = error.summarize(&self.spec.sql);
        error.message = Vec::from_iter(error.message.lines().filter(|line| !line.starts_with('\t'))).join(" ");
        error.to_string()
    }
}

fn failed(error: Error) -> Stall {
    Stall(error.to_string())
}
