//! Makes a record's headers of a message's MQTT 5 properties.
//!
//! Invariant: headers never keep a message from being stored. The gateway leaves out those that don't fit, and counts them.
//! The one exception is a limit that was lowered after the producer was opened: a node then refuses the whole record.

use std::sync::{Mutex, Once};
use std::time::Duration;

use braid_client::{Error, Metadata, Permit, Producer, PutRecord};
use tokio::time::Instant;
use tracing::warn;

use crate::message::Message;

const CONTENT_TYPE: &str = "content-type";
/// The time between two checks of a stream's limit, and the longest that one may delay its message.
pub const LIMIT_CHECK_PERIOD: Duration = Duration::from_secs(1);

/// Paces the checks whether a stream has room for headers by now. A device may exceed the limit with every message.
#[derive(Default)]
pub struct LimitChecks {
    last: Mutex<Option<Instant>>,
}

impl LimitChecks {
    /// Returns true at most once in each period.
    pub fn take_turn(&self) -> bool {
        let mut last = self.last.lock().unwrap();
        let is_due = last.is_none_or(|at| at.elapsed() >= LIMIT_CHECK_PERIOD);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}

/// The headers of the record that a rule makes of `message`. The content type describes only an unchanged payload.
pub fn from_message(message: &Message, data: &[u8]) -> Metadata {
    let properties = &message.properties;
    let mut headers = Vec::from_iter(properties.user.iter().map(|(name, value)| (name.as_str(), value)));
    if let Some(content_type) = &properties.content_type
        && message.payload == data
        && headers.iter().all(|(name, _)| *name != CONTENT_TYPE)
    {
        headers.push((CONTENT_TYPE, content_type));
    }
    // The limit on a message's properties keeps its headers within their size.
    let fitting = headers.iter().filter(|(name, _)| name.len() <= Metadata::NAME_BYTES_MAX).take(Metadata::HEADERS_MAX);
    let builder = fitting.fold(Metadata::builder(), |builder, (name, value)| builder.header(name, value));
    let metadata = builder.build().unwrap_or_default();
    count_left_out("limit", headers.len() - metadata.headers().count());
    metadata
}

/// Waits for room for the record. Returns it without its headers if the stream takes it only so.
pub async fn reserve(producer: &Producer, record: PutRecord) -> Result<(Permit<'_>, PutRecord), Error> {
    match producer.reserve(&record).await {
        Ok(permit) => return Ok((permit, record)),
        Err(error) if record.metadata().is_empty() => return Err(error),
        Err(_) => {}
    }
    let headers = record.metadata().headers().count();
    let record = record.with_metadata(Metadata::default());
    let permit = producer.reserve(&record).await?;
    if producer.takes_metadata() {
        count_left_out("record_size", headers);
    } else {
        static WARNED: Once = Once::new();
        WARNED.call_once(|| {
            warn!("MQTT properties become headers only at feature level 21: finalize the upgrade, then restart the gateway");
        });
        count_left_out("feature_level", headers);
    }
    Ok((permit, record))
}

fn count_left_out(reason: &'static str, headers: usize) {
    if headers > 0 {
        metrics::counter!("braid_gateway_headers_left_out_total", "reason" => reason).increment(headers as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(names: impl IntoIterator<Item = String>) -> Message {
        let mut message = Message::new("a".into(), "payload");
        message.properties.content_type = Some("text/plain".into());
        message.properties.user = names.into_iter().map(|name| (name, "v".into())).collect();
        message
    }

    fn names(message: &Message, data: &str) -> Vec<String> {
        from_message(message, data.as_bytes()).headers().map(|(name, _)| name.to_owned()).collect()
    }

    #[test]
    fn the_content_type_describes_only_an_unchanged_payload() {
        let repeated = message(["b", "a", "b"].map(String::from));
        assert_eq!(names(&repeated, "payload"), ["b", "a", "b", CONTENT_TYPE]);
        assert_eq!(names(&repeated, "changed"), ["b", "a", "b"]);
        assert_eq!(names(&message([CONTENT_TYPE.into()]), "payload"), [CONTENT_TYPE]);
    }

    #[test]
    fn the_first_properties_that_fit_are_kept() {
        let fitting = Vec::from_iter(
            (1..Metadata::HEADERS_MAX).map(|n| n.to_string()).chain(["n".repeat(Metadata::NAME_BYTES_MAX)]),
        );
        let all = [vec!["n".repeat(Metadata::NAME_BYTES_MAX + 1)], fitting.clone(), vec!["last".into()]].concat();
        assert_eq!(names(&message(all), "payload"), fitting);
    }
}
