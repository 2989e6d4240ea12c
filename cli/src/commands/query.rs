//! `braid query`: the flags that make a continuous query's spec.

use std::path::PathBuf;

use braid_admin::drafts;
use braid_admin::schemas::Version;
use braid_client::Client;
use braid_pipeline::{Query, Session, Spec, Window, limits};
use braid_sql::{Analytics, check_emit_times};

use super::get::Start;
use super::resource::edit::{self, Creation, Reset, Settings, clear, parse_ms, set};
use super::resource::secrets::Source;
use super::resource::{self, Verb};
use crate::connect::Endpoints;
use crate::exit::Failure;
use crate::output::terminal::escaped;
use crate::output::{Format, note};
use crate::units::time::Moment;

const WINDOW_FLAGS: &str = "--tumble, --window, --lookback or --session";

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
        window: Box<WindowFlags>,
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
pub struct WindowFlags {
    /// Tumbling windows of this size: each begins where the last one ends
    #[arg(long, value_name = "DURATION", value_parser = parse_ms, group = "size")]
    tumble: Option<u64>,
    /// Hopping windows of this size, which overlap
    #[arg(long, value_name = "DURATION", value_parser = parse_ms, group = "size", requires = "hop")]
    window: Option<u64>,
    /// The time between the starts of two hopping windows
    #[arg(long, value_name = "DURATION", value_parser = parse_ms, requires = "window", conflicts_with_all = ["tumble", "lookback", "session"])]
    hop: Option<u64>,
    /// Instead of windows: each record sees those of this long before it, for OVER, lag and joins
    #[arg(long, value_name = "DURATION", value_parser = parse_ms, group = "size")]
    lookback: Option<u64>,
    /// Session windows: each ends after this long without a record of its key
    #[arg(long, value_name = "DURATION", value_parser = parse_ms, group = "size")]
    session: Option<u64>,
    /// The field with a session's key; dots select nested fields [default: use the partition key]
    #[arg(long, value_name = "FIELD", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    session_key: Option<String>,
    /// A longer session is cut before it is twice this long [default: 1h, or four times --session]
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    session_max: Option<u64>,
    /// The time zone of the windows and the SQL, such as America/New_York [default: UTC]
    #[arg(long, value_name = "ZONE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    time_zone: Option<String>,
    /// The field with a record's event time; dots select nested fields [default: use the arrival time]
    #[arg(long, value_name = "FIELD", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    time_field: Option<String>,
}

#[derive(clap::Args)]
pub struct Flags {
    /// One SELECT, in DuckDB's dialect
    sql: Option<String>,
    /// Read the SQL from this file
    #[arg(long, value_name = "FILE", conflicts_with = "sql")]
    file: Option<PathBuf>,
    /// How long a window waits for records that are out of order [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    late: Option<u64>,
    /// With --time-field: how long windows wait for a shard without records [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    idle: Option<u64>,
    /// The types of fields, such as 'device string, temp double' [default: as declared, or those of their first values]
    #[arg(long)]
    schema: Option<String>,
    /// The version of the stream's schema: a number, latest or none [default at creation: latest]
    #[arg(long, value_name = "VERSION")]
    schema_version: Option<Version>,
    /// The same as --schema, for a second stream that the SQL joins
    #[arg(long, value_name = "SCHEMA")]
    join_schema: Option<String>,
    /// That stream's field with the event time; it can't be changed [default: --time-field]
    #[arg(long, value_name = "FIELD")]
    join_time_field: Option<String>,
    /// The result's column that gives the partition key [default: the query's name is the key]
    #[arg(long, value_name = "COLUMN")]
    key: Option<String>,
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
                window: window.window(flags.sql.as_deref().unwrap_or_default())?,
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

impl WindowFlags {
    /// Without a flag for its size, the window is the one that SQL of Kinesis Analytics asks for.
    fn window(self, sql: &str) -> Result<Option<Window>, Failure> {
        let WindowFlags { tumble, window, hop, lookback, session, session_key, session_max, time_zone, time_field } =
            self;
        if session.is_none() && (session_key.is_some() || session_max.is_some()) {
            return Err(Failure::usage("--session-key and --session-max apply only with --session"));
        }
        if session_max.is_some() && session_max < session {
            return Err(Failure::usage("--session-max must be at least --session"));
        }
        let default_max =
            |gap_ms: u64| gap_ms.saturating_mul(4).clamp(limits::SESSION_MS_DEFAULT, limits::QUERY_WINDOW_MS_MAX);
        let analytics = Analytics::new(sql, time_field.as_deref().unwrap_or_default())
            .map_err(|error| Failure::usage(Analytics::advice(sql).unwrap_or(error.to_string())))?;
        let size_ms = tumble.or(window).or(session_max).or(session.map(default_max)).or(analytics.step_ms);
        let lookback = lookback.or(analytics.lookback_ms.filter(|_| size_ms.is_none()));
        if lookback.or(size_ms).is_none() && (time_field.is_some() || time_zone.is_some()) {
            return Err(Failure::usage(format!("--time-field and --time-zone apply only with {WINDOW_FLAGS}")));
        }
        Ok(lookback.or(size_ms).map(|size_ms| Window {
            size_ms,
            hop_ms: hop,
            time_field: time_field.unwrap_or_default(),
            time_zone: time_zone.unwrap_or_default(),
            lookback: lookback.is_some(),
            session: session.map(|gap_ms| Session { gap_ms, key_field: session_key.unwrap_or_default() }),
            ..Default::default()
        }))
    }
}

impl Flags {
    /// Only once: the file may be a pipe.
    fn read_file(&mut self) -> Result<(), Failure> {
        if let Some(file) = self.file.take() {
            let text = braid_env::text::read_blocking(&file);
            self.sql = Some(text.map_err(|error| Failure::usage(format!("--file {}: {error}", file.display())))?);
        }
        Ok(())
    }
}

impl Settings for Flags {
    type Spec = Query;

    const RESETS: &'static [(&'static str, Reset<Query>)] = &[
        ("late", |spec| spec.window.as_mut().is_some_and(|window| clear(&mut window.late_ms))),
        ("idle", |spec| spec.window.as_mut().is_some_and(|window| window.idle_ms.take().is_some())),
        ("schema", |spec| clear(&mut spec.schema)),
        ("join-schema", |spec| spec.joined.as_mut().is_some_and(|joined| clear(&mut joined.schema))),
        ("key", |spec| clear(&mut spec.key_column)),
    ];

    const FLAGS: &'static [(&'static str, &'static str)] = &[
        ("sql", "file or the SQL"),
        ("output_stream", "into"),
        ("key_column", "key"),
        ("size_ms", "tumble, --window, --lookback or --session-max"),
        ("gap_ms", "session"),
        ("key_field", "session-key"),
        ("end_ms", "until"),
        ("hop_ms", "hop"),
        ("late_ms", "late"),
        ("idle_ms", "idle"),
    ];

    fn apply(&self, spec: &mut Query) -> Result<(), Failure> {
        let looks_back = spec.window.as_ref().is_some_and(|window| window.lookback);
        if let Some(sql) = self.sql.as_ref().filter(|_| looks_back && !spec.sql.is_empty()) {
            check_emit_times(&spec.sql, sql).map_err(Failure::usage)?;
        }
        set(&mut spec.sql, &self.sql);
        if spec.sql.trim().is_empty() {
            return Err(Failure::usage("the SQL is missing: give it as the last argument, or with --file"));
        }
        set(&mut spec.schema, &self.schema);
        set(&mut spec.key_column, &self.key);
        match &mut spec.window {
            _ if spec.backfill && self.late.or(self.idle).is_some() => {
                return Err(Failure::usage("--late and --idle don't apply to --backfill, which waits for all records"));
            }
            Some(window) if window.time_field.is_empty() && self.idle.is_some() => {
                return Err(Failure::usage("--idle applies only with --time-field"));
            }
            Some(window) => {
                set(&mut window.late_ms, &self.late);
                set(&mut window.idle_ms, &self.idle);
            }
            None if self.late.or(self.idle).is_some() => {
                return Err(Failure::usage(format!("--late and --idle apply only with {WINDOW_FLAGS}")));
            }
            None => {}
        }
        Ok(())
    }

    fn secrets(&self) -> Vec<Source<'_>> {
        Vec::new()
    }

    async fn resolve(&self, spec: &mut Query, client: &Client, is_new: bool) -> Result<(), Failure> {
        if let Some(schema) = &self.join_schema {
            spec.joined.get_or_insert_default().schema.clone_from(schema);
        }
        if let Some(field) = &self.join_time_field {
            spec.joined.get_or_insert_default().time_field.clone_from(field);
        }
        Ok(drafts::resolve_query(client, spec, self.schema_version, is_new).await?)
    }

    async fn prepare(spec: &mut Query, client: &Client, format: Format) -> Result<(), Failure> {
        let outcome = drafts::try_query(client, spec, false).await?;
        let mut notes = drafts::create_output(client, spec, &outcome).await?;
        // A misspelled field is no error: it is null until a record has it.
        for (label, names) in [("The SQL reads", &outcome.fields), ("As timestamps (--schema)", &outcome.times)] {
            notes.extend((!names.is_empty()).then(|| format!("{label}: {}", names.join(", "))));
        }
        let failure = outcome.failures.first().map(|reason| format!("one fails: {reason}"));
        let warnings = outcome.warnings.iter().chain(&failure);
        notes.extend(warnings.map(|warning| format!("warning: in the stored records of {}, {warning}", spec.stream)));
        notes.iter().for_each(|text| note(format, &escaped(text)));
        Ok(())
    }
}
