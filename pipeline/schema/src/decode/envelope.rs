//! Unpacks gzip, and the records of a CloudWatch Logs subscription.
//!
//! Invariant: the parts of a record take a bounded multiple of its size.

use std::borrow::Cow;
use std::io::Read;

use flate2::read::MultiGzDecoder;
use serde::{Deserialize, Serialize};

const UNPACKED_BYTES_MAX: usize = 16 << 20;
/// Logs shrink to about a tenth. Readers size their batches by the packed bytes.
const RATIO_MAX: usize = 200;
/// CloudWatch's limit for the name of a log group or stream, which each event repeats.
const LOG_NAME_BYTES_MAX: usize = 512;

pub const LOG_COLUMNS: &str = "_log_group string, _log_stream string, _log_time timestamp, _log_id string";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LogBatch {
    message_type: String,
    log_group: String,
    log_stream: String,
    log_events: Vec<LogEvent>,
}

/// As a part, it is stored in error streams.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LogEvent {
    #[serde(default)]
    log_group: String,
    #[serde(default)]
    log_stream: String,
    id: String,
    timestamp: i64,
    pub message: String,
}

/// Other data stays as it is: producers often compress only large records.
pub fn gunzip(record: &[u8]) -> Result<Cow<'_, [u8]>, String> {
    if !record.starts_with(b"\x1f\x8b") {
        return Ok(record.into());
    }
    let (bytes_max, mut data) = (UNPACKED_BYTES_MAX.min(RATIO_MAX * record.len()), Vec::new());
    let read = MultiGzDecoder::new(record).take(bytes_max as u64 + 1).read_to_end(&mut data);
    if read.map_err(|error| format!("the record is not valid gzip: {error}"))? > bytes_max {
        return Err(format!(
            "the record unpacks to more than {} MiB or {RATIO_MAX} times its size",
            UNPACKED_BYTES_MAX >> 20
        ));
    }
    Ok(data.into())
}

pub fn text(data: &[u8]) -> Result<&str, String> {
    let text = str::from_utf8(data).map_err(|error| format!("the record is not UTF-8: {error}"))?;
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text))
}

/// None for the message with which CloudWatch probes a stream.
pub fn log_events(data: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let LogBatch { message_type, log_group, log_stream, log_events } = serde_json::from_slice(data)
        .map_err(|error| format!("the record is not from CloudWatch Logs: {:.100}", error.to_string()))?;
    if log_group.len().max(log_stream.len()) > LOG_NAME_BYTES_MAX {
        return Err(format!("the name of its log group or stream has more than {LOG_NAME_BYTES_MAX} bytes"));
    }
    let events = log_events.into_iter().filter(|_| message_type != "CONTROL_MESSAGE");
    let named = events.map(|event| LogEvent { log_group: log_group.clone(), log_stream: log_stream.clone(), ..event });
    Ok(named.map(|event| serde_json::to_vec(&event).expect("all keys are strings")).collect())
}

impl LogEvent {
    pub fn parse(part: &[u8]) -> Result<LogEvent, String> {
        serde_json::from_slice(part).map_err(|_| {
            gunzip(part).and_then(|data| log_events(&data)).err().unwrap_or_else(|| "the record is not unpacked".into())
        })
    }

    /// An object with the [`LOG_COLUMNS`].
    pub fn columns(&self) -> String {
        let time = jiff::Timestamp::from_millisecond(self.timestamp).ok().map(|time| time.to_string());
        serde_json::json!({ "_log_group": self.log_group, "_log_stream": self.log_stream, "_log_time": time, "_log_id": self.id }).to_string()
    }
}
