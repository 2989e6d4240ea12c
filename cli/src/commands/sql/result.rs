//! Where the result of `braid sql` goes, and in which format.

use std::fs::{self, File, Permissions};
use std::io::{self, BufRead, BufReader, BufWriter, IsTerminal, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use braid_sql::{FileFormat, Rows, Statement};
use serde_json::json;
use tempfile::NamedTempFile;

use crate::exit::Failure;
use crate::output::{self, Format, terminal};

/// A table is laid out in memory. The other formats have no limit.
const TABLE_ROWS_MAX: usize = 10_000;
const TABLE_BYTES_MAX: u64 = 64 << 20;
const RUNNING: &str = "running the query";

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum ResultFormat {
    Table,
    #[value(alias = "jsonl", alias = "ndjson")]
    Json,
    Csv,
    /// CSV in which text such as =1+1 is no formula
    Spreadsheet,
    Parquet,
}

pub enum Destination {
    Table,
    Stdout(FileFormat),
    /// The temporary file replaces the path when it is complete.
    File(FileFormat, NamedTempFile, PathBuf),
}

impl Destination {
    /// Refuses what can't work before any record is read.
    pub fn new(chosen: Option<ResultFormat>, out: Option<&Path>, output: Format) -> Result<Destination, Failure> {
        let by_extension = |path: &Path| clap::ValueEnum::from_str(path.extension()?.to_str()?, true).ok();
        let format = match chosen.or(out.and_then(by_extension)) {
            None if output == Format::Json && out.is_none() => Some(FileFormat::Json),
            None | Some(ResultFormat::Table) => None,
            Some(ResultFormat::Json) => Some(FileFormat::Json),
            Some(ResultFormat::Csv) => Some(FileFormat::Csv),
            Some(ResultFormat::Spreadsheet) => Some(FileFormat::Spreadsheet),
            Some(ResultFormat::Parquet) => Some(FileFormat::Parquet),
        };
        match (format, out) {
            (None, Some(_)) => {
                Err(Failure::usage("--out needs a name with .json, .csv or .parquet, or such a --format"))
            }
            (Some(format), Some(path)) => {
                let (file, path) = create_beside(path).map_err(|error| cannot_write(path, &error))?;
                Ok(Destination::File(format, file, path))
            }
            _ if output == Format::Json && format != Some(FileFormat::Json) => {
                Err(Failure::usage("--output json prints only JSON: leave it out, or add --out"))
            }
            (Some(FileFormat::Parquet), None) if io::stdout().is_terminal() => {
                Err(Failure::usage("Parquet is binary: add --out FILE, or redirect the output"))
            }
            (Some(format), None) => Ok(Destination::Stdout(format)),
            (None, None) => Ok(Destination::Table),
        }
    }

    pub async fn write(self, mut statement: Statement, output: Format) -> Result<(), Failure> {
        match self {
            Destination::Table => {
                let rows = output::waiting(RUNNING.to_owned(), statement.rows(TABLE_ROWS_MAX, TABLE_BYTES_MAX)).await?;
                Ok(blocking(move || print_table(&rows)).await?)
            }
            Destination::Stdout(format) => {
                let (result, _) = output::waiting(RUNNING.to_owned(), statement.export(format)).await?;
                Ok(blocking(move || copy(result, format, io::stdout().is_terminal(), io::stdout().lock())).await?)
            }
            Destination::File(format, mut file, path) => {
                let (result, rows) = output::waiting(RUNNING.to_owned(), statement.export(format)).await?;
                let target = path.clone();
                let saved = blocking(move || {
                    copy(result, format, false, &mut file)?;
                    file.as_file().sync_all()?;
                    Ok(file.persist(target)?)
                });
                saved.await.map_err(|error| cannot_write(&path, &error))?;
                let plural = if rows == 1 { "" } else { "s" };
                Ok(match output {
                    Format::Json => output::print_json(&json!({ "path": path.to_string_lossy(), "rows": rows })),
                    Format::Table => output::print_line(&format!("Wrote {rows} row{plural} to {}.", path.display())),
                }?)
            }
        }
    }
}

/// Returns a temporary file, and the path that it will replace. An existing file keeps its links and its mode.
fn create_beside(path: &Path) -> io::Result<(NamedTempFile, PathBuf)> {
    let (path, permissions) = match fs::metadata(path) {
        Ok(existing) if existing.is_file() => (fs::canonicalize(path)?, existing.permissions()),
        Ok(_) => return Err(io::Error::other("it is not a regular file")),
        Err(_) => (std::path::absolute(path)?, Permissions::from_mode(0o666)),
    };
    let directory = path.parent().unwrap_or(&path);
    Ok((tempfile::Builder::new().prefix(".braid-sql-").permissions(permissions).tempfile_in(directory)?, path))
}

fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!("can't write {}: {error}", path.display()))
}

/// A full pipe must not keep the command from seeing Ctrl-C.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

fn print_table(result: &Rows) -> io::Result<()> {
    let mut table = output::table(&[]);
    table.set_header(result.columns.iter().map(|column| terminal::escaped(&column.name)));
    for row in &result.rows {
        table.add_row(row.iter().map(|cell| terminal::escaped(cell.as_deref().unwrap_or("NULL"))));
    }
    output::print_aligned_table(&table, |index| result.columns[index].is_number)?;
    if result.has_more {
        output::print_stderr(&format!("These are the first {TABLE_ROWS_MAX} rows. --format csv or json prints all."));
    }
    Ok(())
}

fn copy(mut result: File, format: FileFormat, is_terminal: bool, mut sink: impl Write) -> io::Result<()> {
    if format != FileFormat::Json && !is_terminal {
        io::copy(&mut result, &mut sink)?;
        return sink.flush();
    }
    let mut sink = BufWriter::new(sink);
    for line in BufReader::new(result).lines() {
        let line = line?;
        let line = if format == FileFormat::Json { quote_non_finite(line) } else { terminal::lines(&line) };
        writeln!(sink, "{}", if is_terminal { terminal::json_text(&line) } else { line })?;
    }
    sink.flush()
}

/// DuckDB writes `NaN`, `Infinity` and `-Infinity` bare, which is not JSON. Makes them strings, as PostgreSQL does.
fn quote_non_finite(line: String) -> String {
    if !line.contains("NaN") && !line.contains("Infinity") {
        return line;
    }
    let (mut valid, mut rest, mut in_string) = (String::new(), line.as_str(), false);
    while let Some(first) = rest.chars().next() {
        let mut length = first.len_utf8();
        match ["NaN", "Infinity", "-Infinity"].into_iter().find(|word| !in_string && rest.starts_with(word)) {
            Some(word) => {
                valid.extend(["\"", word, "\""]);
                length = word.len();
            }
            None => {
                in_string ^= first == '"';
                // An escape is ASCII.
                length += usize::from(first == '\\');
                valid.push_str(&rest[..length]);
            }
        }
        rest = &rest[length..];
    }
    valid
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_finite_numbers_become_strings_and_strings_stay() {
        let line = r#"{"NaN":NaN,"é\" NaN\\":[-Infinity,-1,Infinity]}"#;
        assert_eq!(quote_non_finite(line.to_owned()), r#"{"NaN":"NaN","é\" NaN\\":["-Infinity",-1,"Infinity"]}"#);
    }
}
