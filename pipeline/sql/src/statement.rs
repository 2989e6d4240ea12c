//! A query's life: [`Statement::prepare`], [`Statement::load`], then [`Statement::rows`] or [`Statement::export`].

use std::fs::File;
use std::num::NonZero;
use std::path::Path;
use std::sync::Arc;

use braid_duckdb::{Access, Limits, Program, Session, create_view, identifier, literal, subquery};
use braid_stream::StreamName;
use serde_json::Value;

use crate::projection::Projection;
use crate::scan::{Cursor, Progress, Scan, Source};
use crate::table::{Report, Table};
use crate::{Column, Error, Rows, pitfalls, relation, rows};

/// Each stream costs calls to all of its shards.
const STREAMS_MAX: usize = 16;
/// DuckDB's guide asks for 125 MB for each thread.
const THREAD_MEMORY_BYTES: u64 = 128 << 20;
/// A spreadsheet runs a cell that starts with one of these. The console's download escapes the same.
const FORMULA_STARTS: [char; 6] = ['=', '+', '-', '@', '\t', '\r'];

/// A parsed query with its DuckDB process. Dropping it ends the process and removes its files.
pub struct Statement {
    session: Session,
    text: String,
    tree: Value,
    streams: Vec<String>,
    projection: Arc<Projection>,
    tables: Vec<Table>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileFormat {
    /// One object per line. DuckDB writes `NaN` and `Infinity` bare.
    Json,
    Csv,
    /// CSV with a byte order mark, in which no text is a formula.
    Spreadsheet,
    Parquet,
}

/// As many threads as there are cores, if the memory suffices.
pub fn threads_for(memory_bytes: u64) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    usize::try_from(memory_bytes / THREAD_MEMORY_BYTES).unwrap_or(cores).clamp(1, cores)
}

impl Statement {
    /// Starts DuckDB and checks the query's syntax.
    pub async fn prepare(text: &str, limits: Limits, access: Access) -> Result<Statement, Error> {
        let mut session = start(limits, access).await?;
        let query = session.parse(text).await?;
        let from = &query.tree["from_table"];
        if from["type"] == "SHOW_REF" && from["query"].is_null() {
            return Err(Error::Query("SHOW lists no streams: use `braid stream list`, and DESCRIBE STREAM".to_owned()));
        }
        let is_file = |name: &str| access == Access::User && name.contains('.') && Path::new(name).is_file();
        let streams: Vec<String> =
            query.tables.into_iter().filter(|name| StreamName::parse(name).is_ok() && !is_file(name)).collect();
        check_streams(&streams)?;
        let projection = Arc::new(Projection::new(&query.tree, &streams));
        Ok(Statement { session, text: query.text, tree: query.tree, streams, projection, tables: Vec::new() })
    }

    /// The streams that [`Statement::load`] reads. With none, the query needs no cluster.
    pub fn streams(&self) -> &[String] {
        &self.streams
    }

    /// Reads the streams, and makes each a table.
    pub async fn load(&mut self, source: &Source, progress: &Arc<Progress>) -> Result<Vec<Report>, Error> {
        let (mut scans, mut reports) = (Vec::new(), Vec::new());
        for name in &self.streams {
            match relation::shards(&source.client, name).await? {
                Some(shards) => scans.push(
                    Scan::plan(source, name, shards, &Cursor::default(), self.projection.clone(), progress.clone())
                        .await?,
                ),
                None => drop(relation::load_reference(&mut self.session, &source.client, name, 0).await?),
            }
        }
        for (number, scan) in scans.into_iter().map(Arc::new).enumerate() {
            let mut table = scan.clone().run(&self.session.directory().join(format!("stream-{number}"))).await?;
            let mut report = table.report();
            report.warnings.extend(pitfalls::warnings(&self.tree, &self.projection, &table));
            reports.push(report);
            if table.contents.records == 0 {
                table.contents.merge(scan.sample().await?)?;
            }
            self.session.run(&create_view(&table.stream, &table.select(&self.projection, &table.files))).await?;
            self.tables.push(table);
        }
        Ok(reports)
    }

    /// Runs the query for at most `rows_max` rows. Fails if they take more than `bytes_max` as JSON.
    pub async fn rows(&mut self, rows_max: usize, bytes_max: u64) -> Result<Rows, Error> {
        self.session.limit_output(bytes_max);
        rows::select(&mut self.session, &self.text, rows_max, false).await.map_err(|error| self.explain(error))
    }

    /// The rows that a line chart of the whole result needs. `None` unless it has an axis and numbers.
    pub async fn points(&mut self) -> Result<Option<Rows>, Error> {
        let rows = rows::select(&mut self.session, &self.text, 0, true).await.map_err(|error| self.explain(error))?;
        Ok(rows.whole.is_some().then_some(rows))
    }

    /// Runs the query to its end. Returns the result as a temporary file, and its number of rows.
    pub async fn export(mut self, format: FileFormat) -> Result<(File, u64), Error> {
        let path = self.session.directory().join("result");
        let target = literal(&path.to_string_lossy());
        let table = subquery(&self.text);
        let (query, options) = match format {
            FileFormat::Json => (table, "FORMAT json".to_owned()),
            FileFormat::Csv => (table, "FORMAT csv, HEADER".to_owned()),
            FileFormat::Spreadsheet => {
                let columns = self.describe().await?;
                (escape_formulas(&columns, &table), spreadsheet_options(&columns))
            }
            FileFormat::Parquet => (refuse_rounding(&self.describe().await?, table), "FORMAT parquet".to_owned()),
        };
        let output = self.run(&format!("COPY (FROM {query}) TO ({target}) ({options}, RETURN_FILES)")).await?;
        let rows = serde_json::from_slice::<Value>(&output).ok().and_then(|row| row["Count"].as_u64());
        let rows = rows.ok_or_else(|| braid_duckdb::Error::Stopped("it did not count the rows".to_owned()))?;
        Ok((File::open(path)?, rows))
    }

    async fn describe(&mut self) -> Result<Vec<Column>, Error> {
        rows::describe(&mut self.session, &self.text).await.map_err(|error| self.explain(error))
    }

    async fn run(&mut self, script: &str) -> Result<Vec<u8>, Error> {
        self.session.run(script).await.map_err(|error| self.explain(error))
    }

    fn explain(&self, error: braid_duckdb::Error) -> Error {
        explain(error, &self.text, &Vec::from_iter(&self.tables))
    }
}

pub async fn start(limits: Limits, access: Access) -> Result<Session, Error> {
    let program = tokio::task::spawn_blocking(Program::find).await.expect("finding does not panic")?;
    Ok(Session::start(&program, limits, access).await?)
}

/// Adds the position in the query, and the fields that an unknown column could have meant.
pub fn explain(error: braid_duckdb::Error, query: &str, tables: &[&Table]) -> Error {
    let braid_duckdb::Error::Sql(error) = error else { return error.into() };
    if matches!(error.kind.as_str(), "io" | "internal" | "fatal") {
        return Error::Duckdb(error.into());
    }
    let mut error = error.summarize(query);
    let is_unknown_column = ["not found in FROM clause", "does not have a column named"];
    if tables.is_empty() || !is_unknown_column.iter().any(|words| error.message.contains(words)) {
        return Error::Query(error.to_string());
    }
    error.message = error.message.lines().next().unwrap_or_default().trim_end_matches('!').to_owned();
    let lines = std::iter::once(error.to_string()).chain(tables.iter().copied().map(Table::describe_fields));
    Error::Query(lines.collect::<Vec<_>>().join("\n"))
}

/// Returns a table expression with an apostrophe before each text that a spreadsheet would run.
fn escape_formulas(columns: &[Column], table: &str) -> String {
    let names = Vec::from_iter((0..columns.len()).map(|index| format!("c{index}")));
    let starts = FORMULA_STARTS.map(|start| literal(&start.to_string())).join(", ");
    let cells = columns.iter().zip(&names).map(|(column, name)| {
        if column.is_number {
            name.clone()
        } else {
            format!("CASE WHEN left({name}::VARCHAR, 1) IN ({starts}) THEN '''' ELSE '' END || {name}::VARCHAR")
        }
    });
    format!("(SELECT {} FROM {table} braid_result({}))", Vec::from_iter(cells).join(", "), names.join(", "))
}

/// Quotes every value and name: where the separator is a semicolon, a spreadsheet would find a formula in a bare `a;=1`.
fn spreadsheet_options(columns: &[Column]) -> String {
    let names = columns.iter().map(|Column { name, .. }| {
        let apostrophe = if name.starts_with(FORMULA_STARTS) { "'" } else { "" };
        format!("\"{apostrophe}{}\"", name.replace('"', "\"\""))
    });
    // Without the byte order mark, Excel does not read UTF-8.
    let header = literal(&format!("\u{feff}{}\n", Vec::from_iter(names).join(",")));
    format!("FORMAT csv, HEADER false, FORCE_QUOTE *, PREFIX ({header}), SUFFIX ({})", literal("\n"))
}

/// DuckDB writes a `HUGEINT` to Parquet as a double. The returned table expression fails at a value that this would round.
fn refuse_rounding(columns: &[Column], table: String) -> String {
    let checks = columns.iter().filter_map(|Column { name, sql_type, .. }| {
        let written = Some(with_doubles(sql_type)).filter(|written| written != sql_type)?;
        let (column, error) = (identifier(name), format!("Parquet would round {name:?}: cast it to DECIMAL(38, 0)"));
        let is_rounded = format!("TRY_CAST({column}::{written} AS {sql_type}) IS DISTINCT FROM {column}");
        Some(format!("CASE WHEN {is_rounded} THEN error({}) ELSE {column} END AS {column}", literal(&error)))
    });
    let checks = Vec::from_iter(checks).join(", ");
    if checks.is_empty() { table } else { subquery(&format!("SELECT * REPLACE ({checks}) FROM {table}")) }
}

/// The type with `DOUBLE` for each `HUGEINT` in it. A field's name is quoted, or has a space after it.
fn with_doubles(sql_type: &str) -> String {
    let mut is_quoted = false;
    let words = sql_type.split_inclusive([' ', '(', ')', '[', ',', '"']).map(|word| {
        let bare = word.trim_end_matches([')', '[', ',']);
        let is_huge = !is_quoted && matches!(bare, "HUGEINT" | "UHUGEINT");
        is_quoted ^= word.ends_with('"');
        if is_huge { word.replace(bare, "DOUBLE") } else { word.to_owned() }
    });
    words.collect()
}

fn check_streams(streams: &[String]) -> Result<(), Error> {
    if streams.len() > STREAMS_MAX {
        return Err(Error::Query(format!("the query reads {} streams; the limit is {STREAMS_MAX}", streams.len())));
    }
    for (index, name) in streams.iter().enumerate() {
        if let Some(other) = streams[..index].iter().find(|other| other.eq_ignore_ascii_case(name)) {
            return Err(Error::Query(format!("{other} and {name} are different streams, but the same name in SQL")));
        }
    }
    Ok(())
}
