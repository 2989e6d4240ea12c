//! The options that create or change a continuous query.

use braid_client::Client;
use braid_duckdb::Analytics;
use braid_pipeline::{Query, Session, Window, harm, limits};

use super::{OptionsError, Reset, clear, set};
use crate::drafts;
use crate::schemas::Version;
use crate::units::parse_ms;

const WINDOW_FLAGS: &str = "--tumble, --window, --lookback or --session";

#[derive(clap::Args)]
pub struct NewQueryOptions {
    #[command(flatten)]
    pub window: WindowOptions,
    #[command(flatten)]
    pub query: QueryOptions,
}

#[derive(clap::Args)]
pub struct WindowOptions {
    /// Tumbling windows: each begins where the last one ends. A duration, or week (from Monday) or month
    #[arg(long, value_name = "DURATION", value_parser = Tumble::parse, group = "size")]
    tumble: Option<Tumble>,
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
pub struct QueryOptions {
    /// One SELECT, in DuckDB's dialect
    pub sql: Option<String>,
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

#[derive(Copy, Clone)]
enum Tumble {
    Ms(u64),
    Calendar(&'static str),
}

impl Tumble {
    /// `1w` is a duration of seven days. No duration is a month, so `1month` means the calendar's.
    fn parse(text: &str) -> Result<Tumble, String> {
        match text.replace(' ', "").to_lowercase().as_str() {
            "week" => Ok(Tumble::Calendar(Window::WEEK)),
            "month" | "1month" => Ok(Tumble::Calendar(Window::MONTH)),
            _ => parse_ms(text)
                .map(Tumble::Ms)
                .map_err(|reason| format!("{reason}; for the calendar, write week or month")),
        }
    }
}

impl WindowOptions {
    /// Without a flag for its size, the window is the one that SQL of Kinesis Analytics asks for.
    pub fn window(self, sql: &str) -> Result<Option<Window>, OptionsError> {
        let WindowOptions { tumble, window, hop, lookback, session, session_key, session_max, time_zone, time_field } =
            self;
        if session.is_none() && (session_key.is_some() || session_max.is_some()) {
            return Err(OptionsError::invalid("--session-key and --session-max apply only with --session"));
        }
        if session_max.is_some() && session_max < session {
            return Err(OptionsError::invalid("--session-max must be at least --session"));
        }
        let default_max =
            |gap_ms: u64| gap_ms.saturating_mul(4).clamp(limits::SESSION_MS_DEFAULT, limits::QUERY_WINDOW_MS_MAX);
        let analytics = Analytics::new(sql, time_field.as_deref().unwrap_or_default())
            .map_err(|error| OptionsError::invalid(Analytics::advice(sql).unwrap_or(error.to_string())))?;
        let (tumble, calendar) = match tumble {
            // The spec's default is the size of its calendar's unit.
            Some(Tumble::Calendar(unit)) => (Some(0), unit),
            Some(Tumble::Ms(size_ms)) => (Some(size_ms), ""),
            None => (None, ""),
        };
        let size_ms = tumble.or(window).or(session_max).or(session.map(default_max)).or(analytics.step_ms);
        let lookback = if size_ms.is_none() { lookback.or(analytics.lookback_ms) } else { lookback };
        if lookback.or(size_ms).is_none() && (time_field.is_some() || time_zone.is_some()) {
            return Err(OptionsError::invalid(format!("--time-field and --time-zone apply only with {WINDOW_FLAGS}")));
        }
        Ok(lookback.or(size_ms).map(|size_ms| Window {
            size_ms,
            hop_ms: hop,
            calendar: calendar.into(),
            time_field: time_field.unwrap_or_default(),
            time_zone: time_zone.unwrap_or_default(),
            lookback: lookback.is_some(),
            session: session.map(|gap_ms| Session { gap_ms, key_field: session_key.unwrap_or_default() }),
            ..Default::default()
        }))
    }
}

impl QueryOptions {
    /// The values of `--unset`.
    pub const RESETS: &'static [(&'static str, Reset<Query>)] = &[
        ("late", |spec| spec.window.as_mut().is_some_and(|window| clear(&mut window.late_ms))),
        ("idle", |spec| spec.window.as_mut().is_some_and(|window| window.idle_ms.take().is_some())),
        ("schema", |spec| clear(&mut spec.schema)),
        ("join-schema", |spec| spec.joined.as_mut().is_some_and(|joined| clear(&mut joined.schema))),
        ("key", |spec| clear(&mut spec.key_column)),
    ];

    /// The fields of the spec whose flags have other names.
    pub const FLAGS: &'static [(&'static str, &'static str)] = &[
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

    /// Changes only what was given.
    pub fn apply(&self, spec: &mut Query) -> Result<(), OptionsError> {
        let old = spec.clone();
        set(&mut spec.sql, &self.sql);
        // Nodes of 0.2.0 don't check this, and a preview asks no node.
        if !old.sql.is_empty()
            && let Some(harm) = harm::of_query_update(&old, spec)
        {
            return Err(OptionsError::invalid(harm.to_string()));
        }
        if spec.sql.trim().is_empty() {
            return Err(OptionsError::invalid("the SQL is missing: give it as the last argument, or with --file"));
        }
        set(&mut spec.schema, &self.schema);
        set(&mut spec.key_column, &self.key);
        match &mut spec.window {
            _ if spec.backfill && self.late.or(self.idle).is_some() => {
                return Err(OptionsError::invalid(
                    "--late and --idle don't apply to --backfill, which waits for all records",
                ));
            }
            Some(window) if window.time_field.is_empty() && self.idle.is_some() => {
                return Err(OptionsError::invalid("--idle applies only with --time-field"));
            }
            Some(window) => {
                set(&mut window.late_ms, &self.late);
                set(&mut window.idle_ms, &self.idle);
            }
            None if self.late.or(self.idle).is_some() => {
                return Err(OptionsError::invalid(format!("--late and --idle apply only with {WINDOW_FLAGS}")));
            }
            None => {}
        }
        Ok(())
    }

    /// Adds what the spec takes from the cluster.
    pub async fn resolve(&self, spec: &mut Query, client: &Client, is_new: bool) -> Result<(), OptionsError> {
        if let Some(schema) = &self.join_schema {
            spec.joined.get_or_insert_default().schema.clone_from(schema);
        }
        if let Some(field) = &self.join_time_field {
            spec.joined.get_or_insert_default().time_field.clone_from(field);
        }
        Ok(drafts::resolve_query(client, spec, self.schema_version, is_new).await?)
    }
}
