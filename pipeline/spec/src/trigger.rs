//! The defaults and checks of a trigger.

use braid_stream::Level;
use braid_stream::limits::TIME_MS_MAX;

use crate::kind::{function_name, require, start, stream_name, unchanged, url, within};
use crate::pattern::Pattern;
use crate::{Handler, Spec, SpecError, Trigger, Uses, limits, secret};

impl Spec for Trigger {
    const KIND: &'static str = "trigger";

    fn complete(&mut self, now_ms: u64) -> Result<Uses, SpecError> {
        let batch_size = *self.batch_size.get_or_insert(limits::EVENT_RECORDS_DEFAULT);
        within("batch_size", batch_size, 1..=limits::EVENT_RECORDS_MAX)?;
        within("window_ms", self.window_ms, 0..=limits::WINDOW_MS_MAX)?;
        within("parallelism", *self.parallelism.get_or_insert(1), 1..=limits::PARALLELISM_MAX)?;
        within("retries", self.retries(), 0..=limits::RETRIES_MAX)?;
        within("max_age_ms", self.max_age_ms.unwrap_or(limits::AGE_MS_MAX), 1_000..=limits::AGE_MS_MAX)?;
        within("timeout_ms", *self.timeout_ms.get_or_insert(limits::TIMEOUT_MS_DEFAULT), 1..=limits::TIMEOUT_MS_MAX)?;
        within("filters", self.filters.len(), 0..=limits::FILTERS_MAX)?;
        for filter in &self.filters {
            Pattern::parse(filter)?;
        }
        let (function, targets, mut secrets) = match &self.handler {
            Some(Handler::Function(name)) => (Some(function_name(name)?), Vec::new(), Vec::new()),
            Some(Handler::Webhook(text)) => {
                (None, vec![url("webhook", text, &["https", "http"])?.into()], vec![secret::TOKEN])
            }
            None => return Err(SpecError::new("handler", "give a function or a webhook")),
        };
        if self.signed {
            require("signed", function.is_none(), "applies only to a webhook")?;
            secrets.push(secret::SIGNING_SECRET);
        }
        let source = stream_name("stream", &self.stream)?;
        require("dead_letter_stream", self.dead_letter_stream != self.stream, "must not be the source")?;
        let named = Some(&self.dead_letter_stream).filter(|name| !name.is_empty());
        let error_stream = named.map(|name| stream_name("dead_letter_stream", name)).transpose()?;
        within("replay_until_ms", self.replay_until_ms, 0..=TIME_MS_MAX)?;
        let start_ms = start(&mut self.start_ms, now_ms)?;
        Ok(Uses {
            source,
            owns_source: false,
            start_ms,
            error_stream,
            output_stream: None,
            replays: self.replay_until_ms > 0,
            function,
            targets,
            secrets,
        })
    }

    fn check_update(&self, old: &Trigger) -> Result<(), SpecError> {
        unchanged("stream", &self.stream, &old.stream)?;
        unchanged("start_ms", self.start_ms, old.start_ms)?;
        unchanged("deaggregate", self.deaggregate, old.deaggregate)?;
        unchanged("dead_letter_stream", &self.dead_letter_stream, &old.dead_letter_stream)
    }
}

impl Trigger {
    pub(crate) fn level(&self) -> Level {
        if self.signed {
            return Level::ALERTS;
        }
        if self.starts_at_timestamp { Level::SOURCES } else { Level::RESOURCES }
    }
}
