//! `errors`: prints the failures that no replay has sent yet.

use braid_admin::resources::failures::{self, Entry, sequence_number};
use braid_admin::text::counted;
use braid_client::ShardId;
use braid_pipeline::{Alert, Failure as FailedRecord, Query, Source, Spec};
use serde_json::json;

use super::Admin;
use crate::exit::Failure;
use crate::output::record::Shown;
use crate::output::terminal::escaped;
use crate::output::{Format, note, print_json, print_line};

/// JSON has the whole record.
const LINE_CHARS_MAX: usize = 300;

impl Admin {
    pub(super) async fn errors(&self, name: &str, limit: Option<u64>) -> Result<(), Failure> {
        let resource = self.fetch(name).await?;
        let print = |entry: Entry| match self.format {
            Format::Json => Ok(print_json(&json!(entry.record))?),
            Format::Table if self.kind == Source::KIND => {
                Ok(print_line(&escaped(&format!("{}: {}", entry.record.partition_key, entry.record.error_message)))?)
            }
            Format::Table => Ok(print_line(&text(&entry.record)?)?),
        };
        let summary = match failures::visit::<Failure>(&self.client, &resource, limit, print).await? {
            count if matches!(self.kind, Query::KIND | Alert::KIND | Source::KIND) => {
                format!("{} shown.", counted(count, "failure"))
            }
            0 => "No failures wait for a replay.".to_owned(),
            count => {
                let failures = counted(count, "failure");
                format!("{failures} shown. Fix the cause, then: braid {} replay {name}", self.kind)
            }
        };
        note(self.format, &summary);
        Ok(())
    }
}

/// The source record as `braid get` shows it, and the reason below.
fn text(record: &FailedRecord) -> Result<String, Failure> {
    let number = sequence_number(&record.sequence_number)?;
    let shown = Shown {
        shard: ShardId(number.shard_index),
        number,
        arrival_ms: record.arrival_timestamp,
        key: &record.partition_key,
        data: &record.data().unwrap_or_else(|| "<too large: only the source stream has it>".into()),
        headers: Vec::new(),
        producer_time_ms: None,
    };
    let mut line = shown.line(false);
    if let Some((end, _)) = line.char_indices().nth(LINE_CHARS_MAX) {
        line.replace_range(end.., "…");
    }
    let stream = record.details.get("stream").and_then(|stream| stream.as_str());
    let origin = stream.map(|stream| format!(" (in stream {})", escaped(stream))).unwrap_or_default();
    Ok(format!("{line}\n    {}: {}{origin}", escaped(&record.error_code), escaped(&record.error_message)))
}
