//! The defaults and checks of a continuous query, except for what its SQL means: that takes DuckDB.

use crate::kind::{require, sized, start, stream_name, unchanged, within};
use crate::schema::{NAME_BYTES_MAX, Schema};
use crate::{Query, Spec, SpecError, Uses, Window, limits};

impl Spec for Query {
    const KIND: &'static str = "query";

    fn complete(&mut self, now_ms: u64) -> Result<Uses, SpecError> {
        require("sql", !self.sql.trim().is_empty(), "is empty")?;
        sized("sql", &self.sql, limits::SQL_BYTES_MAX)?;
        sized("key_column", &self.key_column, NAME_BYTES_MAX)?;
        self.given_schema()?;
        self.window.as_mut().map(Window::complete).transpose()?;
        let (source, output) =
            (stream_name("stream", &self.stream)?, stream_name("output_stream", &self.output_stream)?);
        require("output_stream", output != source, "must not be the source")?;
        Ok(Uses {
            source,
            owns_source: false,
            start_ms: start(&mut self.start_ms, now_ms)?,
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
        let shape =
            |query: &Query| query.window.clone().map(|window| (window.size_ms, window.hop_ms, window.time_field));
        unchanged("window", shape(self), shape(old))
    }
}

impl Query {
    /// Without fields if none was given.
    pub fn given_schema(&self) -> Result<Schema, SpecError> {
        if self.schema.is_empty() { Ok(Schema::default()) } else { Schema::parse(&self.schema) }
    }
}

impl Window {
    fn complete(&mut self) -> Result<(), SpecError> {
        let size_ms = self.size_ms;
        within("size_ms", size_ms, limits::QUERY_WINDOW_MS_MIN..=limits::QUERY_WINDOW_MS_MAX)?;
        let hop_ms = *self.hop_ms.get_or_insert(size_ms);
        within("hop_ms", hop_ms, limits::QUERY_WINDOW_MS_MIN.max(size_ms.div_ceil(limits::HOPS_MAX))..=size_ms)?;
        require("hop_ms", size_ms.is_multiple_of(hop_ms), format!("must divide the window's size, {size_ms}"))?;
        within("late_ms", *self.late_ms.get_or_insert(limits::LATE_MS_DEFAULT), 0..=limits::QUERY_WINDOW_MS_MAX)?;
        if self.time_field.is_empty() {
            return require("idle_ms", self.idle_ms.is_none(), "applies only with a time field");
        }
        sized("time_field", &self.time_field, NAME_BYTES_MAX)?;
        let idle_ms = *self.idle_ms.get_or_insert(limits::IDLE_MS_DEFAULT);
        within("idle_ms", idle_ms, limits::QUERY_WINDOW_MS_MIN..=limits::QUERY_WINDOW_MS_MAX)
    }
}
