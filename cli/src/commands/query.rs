//! `braid query`: creates and changes continuous queries. `braid_admin::options` turns its flags into a spec.

use std::path::PathBuf;

use braid_admin::drafts;
use braid_admin::options::{QueryOptions, Reset, WindowOptions};
use braid_client::Client;
use braid_pipeline::{Query, Spec, Window};

use super::get::Start;
use super::resource::edit::{self, Creation, Settings};
use super::resource::secrets::Source;
use super::resource::{self, Verb};
use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::terminal::escaped;
use crate::output::{Format, note};
use crate::units::time::Moment;

const WEEK_MS: u64 = 7 * 86_400_000;

/// Run SQL on a stream continuously, and write the results to another
#[derive(clap::Subcommand)]
pub enum Command {
    /// Create a query, and say whether a worker runs it
    ///
    /// The stream is a table, with its JSON fields as columns. With a window, the SQL runs once for each, and may
    /// use window_start and window_end. Without one, it may filter and project. Each row of the result becomes
    /// one JSON record, exactly once. `errors` shows the records that were late or unreadable (docs/use/queries.md).
    ///
    /// Examples:
    ///   braid query create hot --stream sensors --into alerts \
    ///     "SELECT * FROM sensors WHERE temp > 30"
    ///   braid query create per-minute --stream sensors --into averages \
    ///     --tumble 1m --time-field ts --late 10s \
    ///     "SELECT window_start, device, avg(temp) FROM sensors GROUP BY ALL"
    ///   braid query create jumps --stream sensors --into jumps --lookback 10m \
    ///     "FROM sensors QUALIFY
    ///        temp - lag(temp) OVER (PARTITION BY device ORDER BY _time) > 5"
    #[command(
        verbatim_doc_comment,
        override_usage = "braid query create [OPTIONS] --stream <S> --into <S> <NAME> [SQL]"
    )]
    Create {
        #[command(flatten)]
        creation: Creation,
        /// The stream for the results; it is created if it does not exist
        #[arg(long, value_name = "STREAM")]
        into: String,
        /// Begin here: trim-horizon (the oldest record), latest (now) or a time, such as 2026-01-31 or 2h
        #[arg(long, alias = "since", value_name = "POSITION", value_parser = Start::parse, default_value = "trim-horizon")]
        from: Start,
        /// Stop before the records that arrived at this time, such as now or 2026-02-01, and close the last windows
        #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
        until: Option<Moment>,
        /// Run once over the stored records, whose event times may come in any order; no record is late
        #[arg(long)]
        backfill: bool,
        #[command(flatten)]
        window: Box<WindowOptions>,
        #[command(flatten)]
        flags: Box<Flags>,
    },
    /// Change a query's SQL or the given settings; its open windows use them too
    ///
    /// Example:
    ///   braid query update per-minute --late 30s --schema 'temp double'
    #[command(verbatim_doc_comment)]
    Update(edit::Update<Flags>),
    #[command(flatten)]
    Shared(Verb),
}

#[derive(clap::Args)]
pub struct Flags {
    /// Read the SQL from this file
    #[arg(long, value_name = "FILE", conflicts_with = "sql")]
    file: Option<PathBuf>,
    #[command(flatten)]
    options: QueryOptions,
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    match command {
        Command::Create { creation, into, from, until, backfill, window, mut flags } => {
            flags.read_file()?;
            let spec = Query {
                stream: creation.stream.clone(),
                start_ms: edit::start_ms(from)?,
                end_ms: until.map(Moment::unix_ms),
                backfill,
                output_stream: into,
                window: window.window(flags.options.sql.as_deref().unwrap_or_default())?,
                ..Default::default()
            };
            edit::create(creation, spec, &*flags, endpoints, format).await
        }
        Command::Update(mut update) => {
            update.settings.read_file()?;
            edit::update(update, endpoints, format).await
        }
        Command::Shared(verb) => resource::run(Query::KIND, verb, endpoints, format).await,
    }
}

impl Flags {
    /// Only once: the file may be a pipe.
    fn read_file(&mut self) -> Result<(), Failure> {
        if let Some(file) = self.file.take() {
            let text = braid_env::text::read_blocking(&file);
            self.options.sql =
                Some(text.map_err(|error| Failure::usage(format!("--file {}: {error}", file.display())))?);
        }
        Ok(())
    }
}

impl Settings for Flags {
    type Spec = Query;

    const RESETS: &'static [(&'static str, Reset<Query>)] = QueryOptions::RESETS;
    const FLAGS: &'static [(&'static str, &'static str)] = QueryOptions::FLAGS;

    fn apply(&self, spec: &mut Query) -> Result<(), Failure> {
        Ok(self.options.apply(spec)?)
    }

    async fn resolve(&self, spec: &mut Query, client: &Client, is_new: bool) -> Result<(), Failure> {
        Ok(self.options.resolve(spec, client, is_new).await?)
    }

    fn secrets(&self) -> Vec<Source<'_>> {
        Vec::new()
    }

    async fn prepare(spec: &mut Query, client: &Client, format: Format) -> Result<(), Failure> {
        let outcome = drafts::try_query(client, spec, false).await?;
        let mut notes = drafts::create_output(client, spec, &outcome).await?;
        // A misspelled field is no error: it is null until a record has it.
        for (label, names) in [("The SQL reads", &outcome.fields), ("As timestamps (--schema)", &outcome.times)] {
            notes.extend((!names.is_empty()).then(|| format!("{label}: {}", names.join(", "))));
        }
        notes.extend(outcome.warnings.iter().map(|warning| format!("warning: {warning}")));
        if let Some(reason) = outcome.failures.first() {
            notes.push(format!("warning: a stored record of {} fails: {reason}", spec.stream));
        }
        if spec.window.as_ref().is_some_and(begins_on_thursdays) {
            notes.push("Windows of 7 days begin on Thursdays. Those of --tumble week begin on Mondays.".into());
        }
        notes.iter().for_each(|text| note(format, &escaped(text)));
        Ok(())
    }
}

/// Windows are aligned to 1970-01-01.
fn begins_on_thursdays(window: &Window) -> bool {
    window.calendar.is_empty() && !window.keeps_history() && window.hop_ms.unwrap_or(window.size_ms) == WEEK_MS
}
