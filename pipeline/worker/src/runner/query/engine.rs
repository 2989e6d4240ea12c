//! Runs a query's SQL on one table after the other, in a sandboxed DuckDB process.
//!
//! Invariant: the same table gives the same rows in the same order. DuckDB has one thread, `statement` refuses functions
//! that are not deterministic, and a window's rows are sorted unless the SQL orders them.

use braid_client::SequenceNumber;
use braid_duckdb::{
    Access, Analytics, Error, Limits, Program, STEP_MACRO, Session, create_view, literal, non_finite_to_null, subquery,
};
use braid_pipeline::Query;
use braid_pipeline::schema::Schema;
use braid_stream::limits::MIB;
use serde::Deserialize;

use super::columns::Columns;
use super::history::SESSION_COLUMN;
use super::lookback::EMIT_COLUMN;
use super::plan::{Plan, Scope};
use super::statement::Reads;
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
    plan: Plan,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug, Deserialize)]
pub struct ResultRow {
    /// Orders the rows of a lookback or of several sessions.
    #[serde(default)]
    rank: i64,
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
        let mut session = start_session(&program, limits, spec).await?;
        let advised = |stall| Analytics::advice(&spec.sql).map_or(stall, Stall);
        let (plan, reads) = Plan::new(spec, &mut session).await.map_err(advised)?;
        let mut engine = Engine { program, limits, session, spec: spec.clone(), reads, plan };
        engine.check_key().await.map_err(advised)?;
        Ok(engine)
    }

    pub fn columns(&self, inferred: Schema) -> Result<Columns, Stall> {
        let has_windows = matches!(self.plan.scope, Scope::Window | Scope::Sessions);
        Ok(Columns::new(self.reads.clone(), has_windows, self.spec.given_schema()?, inferred)
            .reserve(self.plan.hidden_column()))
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
        if self.plan.needs_sort {
            rows.sort_unstable();
        }
        Ok(rows)
    }

    async fn run(&mut self, columns: &Columns, table: &Table) -> Result<Result<Vec<u8>, Error>, Stall> {
        let select = self.plan.select(&table.window_ms.clone().unwrap_or_default());
        let script = self.script(columns, table, &select).await?;
        Ok(self.session.run(&script).await)
    }

    /// An error ends DuckDB's process.
    async fn restart(&mut self) -> Result<(), Stall> {
        self.session = start_session(&self.program, self.limits, &self.spec).await?;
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
        let table = Table::default();
        let describe = format!("SELECT column_name, column_type FROM (DESCRIBE FROM {})", self.plan.result());
        let (mut errors, is_doubtful) = (Vec::new(), !self.reads.doubtful.is_empty());
        for guess in self.reads.guesses() {
            if !errors.is_empty() {
                self.restart().await?;
            }
            self.reads = guess;
            let script = self.script(&self.columns(Schema::default())?, &table, &describe).await?;
            match self.session.rows(&script).await {
                Ok(rows) => return self.written_columns(&rows).map(Some),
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
        } else if self.plan.scope == Scope::Lookback && error.message.contains("\"_time\"") {
            "; with --lookback, a subquery must pass on _time"
        } else if self.plan.has_step && error.message.contains("ROWTIME") {
            "; for the time of a window's row, select window_end and group by it"
        } else if is_doubtful {
            "; if a field has the name of an alias, give it with --schema"
        } else {
            ""
        };
        Err(Stall(self.summary(error) + advice))
    }

    fn written_columns(&self, described: &[serde_json::Value]) -> Result<Vec<String>, Stall> {
        let columns = described.iter().filter_map(|row| row["column_name"].as_str().zip(row["column_type"].as_str()));
        let is_hidden = |name: &str| self.plan.hidden_column().is_some_and(|hidden| hidden.eq_ignore_ascii_case(name));
        let (hidden, written): (Vec<_>, Vec<_>) = columns.partition(|(name, _)| is_hidden(name));
        if self.plan.scope == Scope::Lookback && !hidden.iter().any(|(_, sql_type)| sql_type.starts_with("TIMESTAMP")) {
            return Err(Stall(format!(
                "the outermost SELECT needs a timestamp AS {EMIT_COLUMN}; give a field that type with --schema"
            )));
        }
        Ok(written.into_iter().map(|(name, _)| name.to_owned()).collect())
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
        if self.plan.scope == Scope::Sessions {
            definitions.push((SESSION_COLUMN.to_owned(), "BIGINT[]".to_owned()));
        }
        let types = definitions.iter().map(|(name, sql_type)| format!("{}: {}", literal(name), literal(sql_type)));
        let window_ms = table.window_ms.clone().unwrap_or_default();
        let bounds = self.plan.bounds(columns, &window_ms);
        let line_bytes = table.lines.iter().map(|line| line.len() + 1).fold(LINE_BYTES_MIN, usize::max);
        let rows = format!(
            "SELECT *{bounds} FROM read_ndjson({}, columns = {{{}}}, records = true, hive_partitioning = false, \
             maximum_object_size = {line_bytes})",
            literal(&path.to_string_lossy()),
            Vec::from_iter(types).join(", "),
        );
        let step = format!("CREATE OR REPLACE MACRO {STEP_MACRO} AS make_timestamptz({});\n", window_ms.start * 1_000);
        let step = if self.plan.has_step { &step } else { "" };
        Ok(format!("{step}{};\nFROM {}", create_view(&self.reads.table, &rows), subquery(select)))
    }

    async fn explain(&mut self, error: Error, columns: &Columns, table: &Table) -> Stall {
        let start = table.window_ms.as_ref().and_then(|window| jiff::Timestamp::from_millisecond(window.start).ok());
        let input = start.map_or_else(|| "a batch".to_owned(), |start| format!("the window from {start}"));
        let reason = match error {
            Error::Sql(error) if error.kind == "binder" => self.summary(error),
            // The message may quote a record, and a report is visible to those who may not read the stream.
            Error::Sql(error) => {
                let position =
                    error.clone().locate_before(&self.plan.rewrite).position.map(|position| format!(" at {position}"));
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
        let mut error = error.summarize(&self.plan.sql).locate_before(&self.plan.rewrite);
        error.message = Vec::from_iter(error.message.lines().filter(|line| !line.starts_with('\t'))).join(" ");
        error.to_string()
    }
}

async fn start_session(program: &Program, limits: Limits, spec: &Query) -> Result<Session, Stall> {
    let zone = spec.window.as_ref().map(|window| window.time_zone.as_str()).filter(|zone| !zone.is_empty());
    Session::start_in_zone(program, limits, Access::Sandbox, zone.unwrap_or("UTC")).await.map_err(failed)
}

fn failed(error: Error) -> Stall {
    Stall(error.to_string())
}
