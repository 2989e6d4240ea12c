//! The defaults and checks of a continuous query, except for what its SQL means: that takes DuckDB.

use braid_stream::limits::{HOUR_MS, TIME_MS_MAX};
use braid_stream::{Level, StreamName};
use jiff::tz::TimeZone;
use prost::Message;

use crate::document::{declaration, keeps_framing};
use crate::kind::{columns, require, sized, start, stream_name, unchanged, within};
use crate::prefix::zone;
use crate::schema::{NAME_BYTES_MAX, Schema};
use crate::{JoinedStream, Query, QueryShard, Spec, SpecError, Uses, Window, limits};

const DAY_MS: u64 = 24 * HOUR_MS;

impl Spec for Query {
    const KIND: &'static str = "query";

    fn complete(&mut self, now_ms: u64) -> Result<Uses, SpecError> {
        require("sql", !self.sql.trim().is_empty(), "is empty")?;
        sized("sql", &self.sql, limits::SQL_BYTES_MAX)?;
        sized("key_column", &self.key_column, NAME_BYTES_MAX)?;
        self.window.as_mut().map(Window::complete).transpose()?;
        let (source, output) =
            (stream_name("stream", &self.stream)?, stream_name("output_stream", &self.output_stream)?);
        require("output_stream", output != source, "must not be the source")?;
        self.check_inputs(&source)?;
        let start_ms = start(&mut self.start_ms, now_ms)?;
        self.end_ms = self.end_ms.or(self.backfill.then_some(now_ms + 1));
        if let Some(end_ms) = self.end_ms {
            // A backfill from now would end a millisecond later.
            require("end_ms", start_ms + 1 < end_ms, "must be after the start")?;
            within("end_ms", end_ms, 0..=TIME_MS_MAX)?;
        }
        Ok(Uses {
            source,
            owns_source: false,
            start_ms,
            error_stream: None,
            output_stream: Some(output),
            replays: false,
            function: None,
            targets: Vec::new(),
            secrets: Vec::new(),
        })
    }

    fn check_update(&self, old: &Query) -> Result<(), SpecError> {
        unchanged("stream", &self.stream, &old.stream)?;
        unchanged("start_ms", self.start_ms, old.start_ms)?;
        unchanged("output_stream", &self.output_stream, &old.output_stream)?;
        unchanged("end_ms", (self.end_ms, self.backfill), (old.end_ms, old.backfill))?;
        let identity = |query: &Query| query.joined.clone().map(|joined| (joined.stream, joined.time_field));
        unchanged("joined", identity(self), identity(old))?;
        self.inputs()
            .iter()
            .zip(old.inputs())
            .try_for_each(|(new, old)| keeps_framing(&new.declared, &old.declared))?;
        require("replay_until_ms", self.replay_until_ms >= old.replay_until_ms, "can't go back")?;
        let shape =
            |query: &Query| query.window.clone().map(|window| Window { late_ms: None, idle_ms: None, ..window });
        unchanged("window", shape(self), shape(old))
    }
}

impl Query {
    /// The source, and then the joined stream, each with its time field.
    pub fn inputs(&self) -> Vec<JoinedStream> {
        let (Query { stream, declared, schema, joined, window, .. }, mut inputs) = (self.clone(), Vec::new());
        let time_field = window.unwrap_or_default().time_field;
        for mut input in
            [JoinedStream { stream, declared, schema, time_field: String::new() }].into_iter().chain(joined)
        {
            if input.time_field.is_empty() {
                input.time_field.clone_from(&time_field);
            }
            inputs.push(input);
        }
        inputs
    }

    pub(crate) fn level(&self) -> Level {
        let has_types = self.declared.is_some() || columns(&self.schema).is_ok_and(|given| given.has_decimal_or_map());
        let is_new = |window: &Window| window.keeps_history() || !window.time_zone.is_empty();
        if self.sees_metadata {
            Level::MIRRORS
        } else if self.window.as_ref().is_some_and(|window| !window.calendar.is_empty()) {
            Level::ALERTS
        } else if has_types || self.joined.is_some() || !self.references.is_empty() || self.replay_until_ms > 0 {
            Level::DOCUMENTS
        } else if self.end_ms.is_some() || self.window.as_ref().is_some_and(is_new) {
            Level::TIERS
        } else {
            Level::RESOURCES
        }
    }

    fn check_inputs(&self, source: &StreamName) -> Result<(), SpecError> {
        for input in self.inputs() {
            let given = columns(&input.schema)?;
            let overlaid = declaration(&input.declared)?.map(|declared| declared.overlaid(&given));
            overlaid.transpose().map_err(|reason| SpecError::new("schema", reason))?;
        }
        within("replay_until_ms", self.replay_until_ms, 0..=TIME_MS_MAX)?;
        require(
            "replay_until_ms",
            self.replay_until_ms == 0 || self.window.is_none(),
            "applies only without a window",
        )?;
        within("references", self.references.len(), 0..=limits::REFERENCES_MAX)?;
        let mut tables = vec![source.local().to_ascii_lowercase()];
        let joined = self.joined.iter().map(|joined| ("joined", &joined.stream));
        for (field, name) in joined.chain(self.references.iter().map(|name| ("references", name))) {
            let name = stream_name(field, name)?;
            require(field, name.namespace() == source.namespace(), "must be in the source's namespace")?;
            require(
                field,
                !tables.contains(&name.local().to_ascii_lowercase()),
                format!("the query has two tables named {name}"),
            )?;
            tables.push(name.local().to_ascii_lowercase());
        }
        let Some(joined) = &self.joined else { return Ok(()) };
        let window = self.window.as_ref().filter(|window| window.session.is_none());
        let window =
            window.ok_or_else(|| SpecError::new("joined", "needs a lookback, or tumbling or hopping windows"))?;
        require("output_stream", joined.stream != self.output_stream, "must not be the joined stream")?;
        sized("join_time_field", &joined.time_field, NAME_BYTES_MAX)?;
        require(
            "join_time_field",
            joined.time_field.is_empty() || !window.time_field.is_empty(),
            "applies only with a time field",
        )
    }

    /// Without fields if none was given.
    pub fn given_schema(&self) -> Result<Schema, SpecError> {
        if self.schema.is_empty() { Ok(Schema::default()) } else { Schema::parse(&self.schema) }
    }
}

/// What a resource reads beside its source.
#[derive(Default, Debug)]
#[non_exhaustive]
pub struct Joins {
    pub stream: Option<StreamName>,
    pub references: Vec<StreamName>,
}

impl Joins {
    /// Of a complete spec.
    pub fn new(kind: &str, spec: &[u8]) -> Joins {
        let query = (kind == Query::KIND).then(|| Query::decode(spec).ok()).flatten().unwrap_or_default();
        Joins {
            stream: query.joined.and_then(|joined| StreamName::parse(&joined.stream).ok()),
            references: query.references.iter().filter_map(|name| StreamName::parse(name).ok()).collect(),
        }
    }
}

impl QueryShard {
    /// Added to the index of a shard that is not the source's.
    pub const SECOND_STREAM: u32 = 1 << 30;
}

impl Window {
    /// The values of [`Window::calendar`].
    pub const WEEK: &'static str = "week";
    pub const MONTH: &'static str = "month";

    /// Whether records are still needed after the watermark has passed them.
    pub fn keeps_history(&self) -> bool {
        self.lookback || self.session.is_some()
    }

    /// `None` if none was given.
    pub fn zone(&self) -> Result<Option<TimeZone>, SpecError> {
        (!self.time_zone.is_empty()).then(|| zone(&self.time_zone)).transpose()
    }

    /// For how long after its time a record may have to be read again.
    pub fn reach_ms(&self) -> u64 {
        let gap_ms = self.session.as_ref().map_or(0, |session| session.gap_ms);
        let clock_change_ms = if self.time_zone.is_empty() || self.size_ms <= HOUR_MS { 0 } else { HOUR_MS };
        let blocks = if self.keeps_history() { 2 } else { 1 };
        blocks * (self.size_ms + gap_ms + clock_change_ms) + self.late_ms() + self.idle_ms()
    }

    fn complete_hop(&mut self) -> Result<(), SpecError> {
        if self.keeps_history() {
            return require("hop_ms", self.hop_ms.is_none(), "does not apply to a lookback or to sessions");
        }
        let (size_ms, hop_ms) = (self.size_ms, *self.hop_ms.get_or_insert(self.size_ms));
        within("hop_ms", hop_ms, limits::QUERY_WINDOW_MS_MIN.max(size_ms.div_ceil(limits::HOPS_MAX))..=size_ms)?;
        require("hop_ms", size_ms.is_multiple_of(hop_ms), format!("must divide the window's size, {size_ms}"))?;
        let fits_clock = self.time_zone.is_empty() || HOUR_MS.is_multiple_of(hop_ms) || hop_ms.is_multiple_of(HOUR_MS);
        require("time_zone", fits_clock, "needs windows that begin whole hours apart, or that divide an hour")
    }

    /// The size of a calendar window is that of the longest, so that it bounds how long a record is needed.
    fn complete_size(&mut self) -> Result<(), SpecError> {
        let longest_ms = match self.calendar.as_str() {
            "" => return within("size_ms", self.size_ms, limits::QUERY_WINDOW_MS_MIN..=limits::QUERY_WINDOW_MS_MAX),
            Window::WEEK => 7 * DAY_MS,
            Window::MONTH => 31 * DAY_MS,
            _ => return Err(SpecError::new("calendar", "must be week or month")),
        };
        if self.size_ms == 0 {
            self.size_ms = longest_ms;
        }
        require("size_ms", self.size_ms == longest_ms, format!("must be {longest_ms} for a {}", self.calendar))?;
        let tumbles = !self.keeps_history() && self.hop_ms.is_none_or(|hop_ms| hop_ms == longest_ms);
        require("calendar", tumbles, "applies only to tumbling windows")
    }

    fn complete(&mut self) -> Result<(), SpecError> {
        self.complete_size()?;
        let size_ms = self.size_ms;
        self.zone()?;
        self.complete_hop()?;
        if let Some(session) = &self.session {
            require("lookback", !self.lookback, "does not apply to sessions")?;
            within("gap_ms", session.gap_ms, limits::QUERY_WINDOW_MS_MIN..=size_ms)?;
            sized("key_field", &session.key_field, NAME_BYTES_MAX)?;
        }
        within("late_ms", *self.late_ms.get_or_insert(limits::LATE_MS_DEFAULT), 0..=limits::QUERY_WINDOW_MS_MAX)?;
        if self.time_field.is_empty() {
            return require("idle_ms", self.idle_ms.is_none(), "applies only with a time field");
        }
        sized("time_field", &self.time_field, NAME_BYTES_MAX)?;
        let idle_ms = *self.idle_ms.get_or_insert(limits::IDLE_MS_DEFAULT);
        within("idle_ms", idle_ms, limits::QUERY_WINDOW_MS_MIN..=limits::QUERY_WINDOW_MS_MAX)
    }
}
