//! Runs a query's SQL on one table after the other, in a sandboxed DuckDB process.
//!
//! Invariant: the same table gives the same rows in the same order. DuckDB has one thread, `statement` refuses functions
//! that are not deterministic, and a window's rows are sorted unless the SQL orders them.

use braid_client::SequenceNumber;
use braid_duckdb::{
    Access, Analytics, Error, Limits, Program, Session, create_reference, create_view, literal, non_finite_to_null,
    subquery,
};
use braid_pipeline::{JoinedStream, Query};
use braid_schema::{Decoder, Field, Schema, Target, Type};
use braid_stream::limits::MIB;
use serde::Deserialize;

use super::columns::Columns;
use super::history::SESSION_COLUMN;
use super::lookback::EMIT_COLUMN;
use super::plan::{Plan, ROW_COLUMN, Scope};
use super::record::{in_stream, is_second};
use super::references::Reference;
use super::statement::Reads;
use super::windows::Table;
use crate::config::QueryLimits;
use crate::stall::Stall;

/// DuckDB's default for the length of a line of JSON.
const LINE_BYTES_MIN: usize = 16 * MIB as usize;
/// DuckDB's errors for a `*` or a `COLUMNS` that stands for no column.
const EMPTY_STAR: [&str; 3] = ["SELECT list is empty", "No matching columns found", "an empty set of columns"];

pub struct Engine {
    session: Session,
    spec: Query,
    reads: Reads,
    joined_reads: Option<Reads>,
    pub references: Vec<Reference>,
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
        Engine::with_references(spec, limits, Vec::new()).await
    }

    /// The same with the spec's reference tables, in its order.
    pub async fn with_references(
        spec: &Query,
        limits: &QueryLimits,
        references: Vec<Reference>,
    ) -> Result<Engine, Stall> {
        let mut session = launch(spec, limits).await?;
        let advised = |stall| Analytics::advice(&spec.sql).map_or(stall, Stall);
        let mut known =
            spec.inputs().iter().map(|input| Ok(given_types(input)?.0)).collect::<Result<Vec<_>, Stall>>()?;
        known.extend(references.iter().map(|reference| reference.table.schema.clone()));
        let (plan, mut reads) = Plan::new(spec, &known, &mut session).await.map_err(advised)?;
        let (reads, joined_reads) = (reads.remove(0), reads.pop());
        let mut engine = Engine { session, spec: spec.clone(), reads, joined_reads, references, plan };
        engine.load_references().await?;
        engine.check_key().await.map_err(advised)?;
        Ok(engine)
    }

    pub fn columns(&self, inferred: Schema) -> Result<Columns, Stall> {
        self.all_columns(&[inferred])
    }

    /// With what was inferred for the source, and for the joined stream.
    pub fn all_columns(&self, inferred: &[Schema]) -> Result<Columns, Stall> {
        let (has_windows, inputs) = (matches!(self.plan.scope, Scope::Window | Scope::Sessions), self.spec.inputs());
        let table = |reads: &Reads, index: usize| {
            let (given, decoder) = given_types(&inputs[index])?;
            let mut columns =
                Columns::new(reads.clone(), has_windows, given, inferred.get(index).cloned().unwrap_or_default());
            columns.decoder = decoder;
            if self.spec.sees_metadata {
                columns.add_metadata(&inputs[index].time_field);
            }
            Ok::<_, Stall>(columns.reserve(self.plan.hidden_column()))
        };
        let mut columns = table(&self.reads, 0)?;
        columns.warnings.add(self.plan.warnings.iter().cloned());
        columns.joined = self.joined_reads.as_ref().map(|reads| table(reads, 1).map(Box::new)).transpose()?;
        Ok(columns)
    }

    /// Makes [`Engine::references`] the session's tables.
    pub async fn load_references(&mut self) -> Result<(), Stall> {
        for (reference, name) in self.references.iter().rev().zip(self.plan.tables.iter().rev()) {
            let script = create_reference(name, &reference.table, self.session.directory());
            self.session.run(&script.map_err(|error| failed(error.into()))?).await.map_err(failed)?;
        }
        Ok(())
    }

    /// The result's columns for these types.
    pub async fn describe(&mut self, columns: &Columns) -> Result<Schema, Stall> {
        match self.try_describe(columns).await? {
            Ok(rows) => self.written_columns(&rows),
            Err(Error::Sql(error)) => self.restart().await.and(Err(Stall(self.summary(error)))),
            Err(error) => Err(failed(error)),
        }
    }

    async fn try_describe(&mut self, columns: &Columns) -> Result<Result<Vec<serde_json::Value>, Error>, Stall> {
        let describe = format!("SELECT column_name, column_type FROM (DESCRIBE FROM {})", self.plan.result());
        let script = self.script(columns, &Table::default(), &describe).await?;
        Ok(self.session.rows(&script).await)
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
        } else if self.plan.keeps_order {
            rows.sort_by_key(|result| result.rank);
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
        self.session.restart().await.map_err(failed)?;
        self.load_references().await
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
        let (mut errors, is_doubtful) = (Vec::new(), !self.reads.doubtful.is_empty());
        for guess in self.reads.guesses() {
            if !errors.is_empty() {
                self.restart().await?;
            }
            self.reads = guess;
            match self.try_describe(&self.columns(Schema::default())?).await? {
                Ok(rows) => {
                    return Ok(Some(self.written_columns(&rows)?.fields.into_iter().map(|field| field.name).collect()));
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

    fn written_columns(&self, described: &[serde_json::Value]) -> Result<Schema, Stall> {
        let columns = described.iter().filter_map(|row| row["column_name"].as_str().zip(row["column_type"].as_str()));
        let is_hidden = |name: &str| {
            self.plan
                .hidden_column()
                .is_some_and(|hidden| hidden.eq_ignore_ascii_case(name) || name.starts_with(ROW_COLUMN))
        };
        let (hidden, written): (Vec<_>, Vec<_>) = columns.partition(|(name, _)| is_hidden(name));
        if self.plan.scope == Scope::Lookback && !hidden.iter().any(|(_, sql_type)| sql_type.starts_with("TIMESTAMP")) {
            return Err(Stall(format!(
                "the outermost SELECT needs a timestamp AS {EMIT_COLUMN}; give a field that type with --schema"
            )));
        }
        Ok(Schema {
            fields: written
                .into_iter()
                .map(|(name, sql_type)| Field { name: name.into(), data_type: Type::from_sql(sql_type) })
                .collect(),
        })
    }

    /// Returns a script in which `select` sees the table's rows under their streams' names.
    async fn script(&self, columns: &Columns, table: &Table, select: &str) -> Result<String, Stall> {
        let window_ms = table.window_ms.clone().unwrap_or_default();
        let mut script = self.plan.macros(columns, &window_ms);
        // Only the source has the window's columns, so that their names are not ambiguous.
        script += &self
            .view(columns, columns.joined.as_deref(), table, false, &self.plan.bounds(columns, &window_ms))
            .await?;
        if let Some(joined) = &columns.joined {
            script += &self.view(joined, Some(columns), table, true, "").await?;
        }
        Ok(format!("{script}FROM {}", subquery(select)))
    }

    /// Writes one stream's rows to a file, and returns the statement that makes it a view. `other` is the other stream's.
    async fn view(
        &self,
        columns: &Columns,
        other: Option<&Columns>,
        table: &Table,
        is_joined: bool,
        bounds: &str,
    ) -> Result<String, Stall> {
        let path = self.session.directory().join(if is_joined { "joined.json" } else { "rows.json" });
        let own =
            table.lines.iter().zip(&table.numbers).filter(|(_, number)| is_second(number.shard_index) == is_joined);
        let mut text = Vec::from_iter(own.map(|(line, _)| &**line)).join("\n");
        text.push('\n');
        tokio::fs::write(&path, text)
            .await
            .map_err(|error| Stall::caused_by(format!("can't write {path:?}"), &error))?;

        let mut definitions = columns.definitions();
        if let Some(other) = other {
            definitions.retain(|(name, _)| !columns.leaves_to(other, name, is_joined));
        }
        if definitions.is_empty() {
            definitions.push(("_empty".to_owned(), "BOOLEAN".to_owned())); // a table needs a column
        }
        if self.plan.scope == Scope::Sessions {
            definitions.push((SESSION_COLUMN.to_owned(), "BIGINT[]".to_owned()));
        }
        let types = definitions.iter().map(|(name, sql_type)| format!("{}: {}", literal(name), literal(sql_type)));
        let line_bytes = table.lines.iter().map(|line| line.len() + 1).fold(LINE_BYTES_MIN, usize::max);
        let rows = format!(
            "SELECT *{bounds} FROM read_ndjson({}, columns = {{{}}}, records = true, hive_partitioning = false, \
             maximum_object_size = {line_bytes})",
            literal(&path.to_string_lossy()),
            Vec::from_iter(types).join(", "),
        );
        Ok(create_view(columns.table(), &rows) + ";\n")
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
                let command = record.map(|number| {
                    let stream = self.spec.inputs().swap_remove(is_second(number.shard_index).into()).stream;
                    format!("; to see the record: braid get {stream} -n 1 --from {}", in_stream(number))
                });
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

/// The types that the spec gives a stream's fields, and the decoder if they need one.
pub fn given_types(input: &JoinedStream) -> Result<(Schema, Option<Decoder>), Stall> {
    let given = Schema::parse_optional(&input.schema).map_err(Stall)?;
    if input.declared.is_none() && !given.has_decimal_or_map() {
        return Ok((given, None));
    }
    let declared = input.declared.as_ref().map(|declared| declared.parse()).transpose()?.unwrap_or_default();
    let decoder =
        declared.overlaid(&given).and_then(|declared| Decoder::new(&declared, Target::Duckdb)).map_err(Stall)?;
    Ok((decoder.schema().clone(), Some(decoder)))
}

pub async fn launch(spec: &Query, limits: &QueryLimits) -> Result<Session, Stall> {
    let program = tokio::task::spawn_blocking(Program::find).await.expect("no panic").map_err(failed)?;
    let limits =
        Limits { memory_bytes: limits.sql_bytes, spill_bytes: Some(0), time: Some(limits.sql_timeout), threads: 1 };
    let zone = spec.window.as_ref().map(|window| window.time_zone.as_str()).filter(|zone| !zone.is_empty());
    Session::start_in_zone(&program, limits, Access::Sandbox, zone.unwrap_or("UTC")).await.map_err(failed)
}

fn failed(error: Error) -> Stall {
    Stall(error.to_string())
}
