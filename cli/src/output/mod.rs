//! Prints results to stdout: tables for people, JSON for programs.
//!
//! Invariant: with `-o json`, stdout holds JSON documents, one per line, and nothing else. All other
//! messages go to stderr. Control characters are escaped in both.

pub mod confirm;
pub mod record;
pub mod terminal;
pub mod watch;

use std::io::{self, IsTerminal, Write};
use std::pin::pin;
use std::time::Duration;

use clap::ValueEnum;
use comfy_table::{CellAlignment, ContentArrangement, Row, Table, presets};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::{Value, json};

#[derive(Copy, Clone, PartialEq, Eq, Debug, ValueEnum)]
pub enum Format {
    Table,
    Json,
}

/// A table without borders, so that its lines can be copied and pasted.
pub fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header.iter().map(|name| name.to_uppercase()));
    table
}

pub fn print_table(unescaped: &Table) -> io::Result<()> {
    print_aligned_table(unescaped, |_| false)
}

/// `is_right_aligned` gets each column's index.
pub fn print_aligned_table(unescaped: &Table, is_right_aligned: impl Fn(usize) -> bool) -> io::Result<()> {
    // Escape before the layout, so that the columns stay aligned.
    let cells = |row: &Row| row.cell_iter().map(|cell| terminal::lines(&cell.content())).collect::<Vec<_>>();
    let mut table = table(&[]);
    table.set_header(unescaped.header().map(cells).unwrap_or_default()).add_rows(unescaped.row_iter().map(cells));
    for column in table.column_iter_mut().filter(|column| is_right_aligned(column.index)) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    let mut out = io::stdout().lock();
    for line in table.lines() {
        writeln!(out, "{}", line.strip_prefix(' ').unwrap_or(&line).trim_end())?; // cells are padded with spaces
    }
    out.flush()
}

pub fn print_json(value: &Value) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{}", terminal::json(value))?;
    out.flush()
}

pub fn print_line(line: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{}", terminal::lines(line))?;
    out.flush()
}

/// Prints a command's result, which is one line for people.
pub fn print_result(format: Format, line: &str, value: Value) -> io::Result<()> {
    match format {
        Format::Json => print_json(&value),
        Format::Table => print_line(line),
    }
}

/// Prints stored bytes and a line feed. They are exact unless stdout is a terminal.
pub fn print_data(data: &[u8]) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(&terminal::data(data))?;
    writeln!(out)
}

/// Tells people something that is neither a result nor an error. With JSON, stderr only has errors.
pub fn note(format: Format, text: &str) {
    if format == Format::Table {
        print_stderr(text);
    }
}

pub fn print_warning(message: &str, format: Format) {
    match format {
        Format::Json => eprintln!("{}", terminal::json(&json!({ "warning": { "message": message } }))),
        Format::Table => print_stderr(&format!("warning: {message}")),
    }
}

/// Prints a message in either format.
pub fn print_stderr(text: &str) {
    eprintln!("{}", terminal::lines(text));
}

/// Shows what a command waits for, if stderr is a terminal and `work` takes longer than a second.
pub async fn waiting<T>(what: String, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    if !io::stderr().is_terminal() {
        return work.await;
    }
    tokio::select! {
        done = &mut work => return done,
        () = tokio::time::sleep(SHOWN_AFTER) => {}
    }
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
    bar.set_style(ProgressStyle::with_template("{spinner} {msg}, {elapsed}").expect("a constant template"));
    bar.set_message(terminal::escaped(&what));
    bar.enable_steady_tick(TICK);
    let done = work.await;
    bar.finish_and_clear();
    done
}

/// What takes less time needs no sign of life.
const SHOWN_AFTER: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(200);

/// A bar on stderr for `steps` steps, if that is a terminal.
pub fn steps(steps: u64) -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::with_draw_target(Some(steps), ProgressDrawTarget::stderr());
    let style = ProgressStyle::with_template("{bar:30} {pos} of {len} {msg}  {eta} left").expect("a constant template");
    bar.set_style(style.progress_chars("=> "));
    bar
}

/// A progress bar on stderr, if that is a terminal and the input is large enough.
/// `total_bytes` is `None` if the size is unknown.
pub fn progress(total_bytes: Option<u64>) -> ProgressBar {
    let worth_it = total_bytes.is_none_or(|bytes| bytes >= PROGRESS_BYTES_MIN);
    if !worth_it || !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let (bar, template) = match total_bytes {
        Some(total) => (
            ProgressBar::new(total),
            "{bar:30} {binary_bytes}/{binary_total_bytes}  {binary_bytes_per_sec}  {eta} left  {prefix}{msg}",
        ),
        None => {
            (ProgressBar::no_length(), "{spinner} {binary_bytes}  {binary_bytes_per_sec}  {elapsed}  {prefix}{msg}")
        }
    };
    bar.set_draw_target(ProgressDrawTarget::stderr());
    bar.set_style(ProgressStyle::with_template(template).expect("a constant template").progress_chars("=> "));
    bar
}

/// A put of fewer bytes takes about a second, and a bar would only flicker.
const PROGRESS_BYTES_MIN: u64 = 1 << 20;
