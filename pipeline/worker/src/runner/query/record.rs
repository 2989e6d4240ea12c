//! A source record as a query sees it: its JSON, its event time, and why it may be refused.

use braid_client::{Metadata, Record, SequenceNumber};
use braid_duckdb::non_finite_to_null;
use braid_env::time::unix_ms;
use braid_pipeline::{Failure, QueryShard, metadata};
use braid_schema::time::instant;
use bytes::Bytes;
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use serde_json::{Map, Value};

pub const LATE: &str = "Late";
pub const NO_DATA: &str = "NoData";
pub const MISFIT: &str = "TypeMismatch";

pub const HEADERS: &str = "_headers";
/// As a column and as a time field.
pub const PRODUCER_TIME: &str = "_producer_time";

pub type Object = Map<String, Value>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Input {
    pub number: SequenceNumber,
    /// Its index in an aggregate.
    pub sub_sequence: u32,
    pub arrival_ms: u64,
    pub key: String,
    pub data: Bytes,
    pub metadata: Metadata,
    /// The number of records right before it whose loss is accepted.
    pub lost_before: u64,
}

/// Why a record goes to the error stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    pub code: &'static str,
    pub message: String,
}

impl From<Record> for Input {
    fn from(record: Record) -> Input {
        Input {
            number: record.sequence_number,
            sub_sequence: record.place.unwrap_or(0),
            arrival_ms: unix_ms(record.arrival),
            key: record.partition_key,
            data: record.data,
            metadata: record.metadata,
            lost_before: 0,
        }
    }
}

impl Input {
    /// The record that this one, of the error stream, reports. The refusal says that its data was too large to be there.
    pub fn failed_record(&self) -> Option<(Input, Option<Refusal>)> {
        let failure: Failure = serde_json::from_slice(&self.data).ok()?;
        let (number, data) = (SequenceNumber::parse(&failure.sequence_number).ok()?, failure.data());
        let refusal = data
            .is_none()
            .then(|| Refusal { code: NO_DATA, message: "the record is too large for a replay: put it again".into() });
        let metadata = metadata::from_json(&failure.details).unwrap_or_default();
        let Failure { sub_sequence_number: sub_sequence, arrival_timestamp: arrival_ms, partition_key: key, .. } =
            failure;
        let data = data.unwrap_or_default().into();
        Some((Input { number, sub_sequence, arrival_ms, key, data, metadata, lost_before: 0 }, refusal))
    }

    pub fn producer_time_ms(&self) -> Option<i64> {
        self.metadata.producer_time_ms().map(|time_ms| i64::try_from(time_ms).unwrap_or(i64::MAX))
    }
}

/// Whether the shard is one of the joined stream, or of the error stream.
pub fn is_second(shard: u32) -> bool {
    shard >= QueryShard::SECOND_STREAM
}

/// The number as the record's stream knows it.
pub fn in_stream(number: SequenceNumber) -> SequenceNumber {
    SequenceNumber { shard_index: number.shard_index % QueryShard::SECOND_STREAM, ..number }
}

impl Refusal {
    pub fn late(time_ms: i64, watermark_ms: i64, missed: i64, windows: i64) -> Refusal {
        let which = if missed == windows { String::new() } else { format!(" for {missed} of its {windows} windows") };
        let (time, watermark) = (text(time_ms), text(watermark_ms));
        Refusal {
            code: LATE,
            message: format!("it is late{which}: its time is {time}, and the watermark was {watermark}"),
        }
    }

    pub fn early(time_ms: i64, arrival_ms: i64) -> Refusal {
        let (time, arrival) = (text(time_ms), text(arrival_ms));
        Refusal {
            code: "Early",
            message: format!("its time is {time}, but it arrived at {arrival}: check the sender's clock"),
        }
    }
}

/// Python's bare `NaN` and `Infinity` are null.
pub fn parse(data: &[u8]) -> Result<Object, Refusal> {
    parse_strictly(data).or_else(|refusal| match str::from_utf8(data).ok().and_then(non_finite_to_null) {
        Some((text, _)) => parse_strictly(text.as_bytes()),
        None => Err(refusal),
    })
}

pub fn parse_strictly(data: &[u8]) -> Result<Object, Refusal> {
    let message = match serde_json::from_slice(data.strip_prefix(braid_env::text::BOM).unwrap_or(data)) {
        Ok(Value::Object(object)) => return Ok(object),
        Ok(_) => "the record is not a JSON object".to_owned(),
        Err(error) => format!("the record is not valid JSON: {error}"),
    };
    Err(Refusal { code: "NotJson", message })
}

/// `field` is a name or a path with dots. `code` is for a record that lacks it.
fn find<'a>(object: &'a Object, field: &str, code: &'static str) -> Result<&'a Value, Refusal> {
    let nested = || {
        let mut names = field.split('.');
        let first = object.get(names.next()?)?;
        names.try_fold(first, |value, name| value.get(name))
    };
    let lacking = || {
        let detail = match field.split('.').next() {
            Some(PRODUCER_TIME) if code == "NoTime" => ", and the query sees no producer's time for it",
            Some(PRODUCER_TIME | HEADERS) => ", and its metadata can't serve as this field",
            _ => "",
        };
        Refusal { code, message: format!("the record has no field {field:?}{detail}") }
    };
    object.get(field).or_else(nested).ok_or_else(lacking)
}

/// The JSON in `field`, or without one the partition key.
pub fn session_key(input: &Input, object: &Object, field: &str) -> Result<String, Refusal> {
    if field.is_empty() {
        return Ok(input.key.clone());
    }
    match find(object, field, "NoKey")? {
        Value::Null => Err(Refusal { code: "NoKey", message: format!("the field {field:?} is null") }),
        // As in SQL, 2.0 is 2.
        value => {
            Ok(value.as_f64().filter(|_| value.is_f64()).map_or_else(|| value.to_string(), |number| number.to_string()))
        }
    }
}

/// The event time in `field`.
pub fn time_ms(object: &Object, field: &str) -> Result<i64, Refusal> {
    let (value, refusal) = (find(object, field, "NoTime")?, |message| Refusal { code: "NoTime", message });
    if value.is_null() {
        return Err(refusal(format!("the field {field:?} is null, or does not fit its declared type")));
    }
    let expected = "a time such as 2026-02-25T13:20:00Z, nor a number of seconds or milliseconds since 1970";
    let time = instant(value).ok_or_else(|| refusal(format!("the field {field:?} is neither {expected}")))?;
    Ok(time.as_microsecond().div_euclid(1_000))
}

/// The same, but a date without a time of day begins in `zone`, so that it is in the window of its own day.
pub fn local_time_ms(object: &Object, field: &str, zone: &TimeZone) -> Result<i64, Refusal> {
    let utc_ms = time_ms(object, field)?;
    let date = date(find(object, field, "NoTime")?);
    let start_ms = |zone: &TimeZone| Some(date?.to_zoned(zone.clone()).ok()?.timestamp().as_millisecond());
    // Eight digits may also count seconds.
    Ok(if start_ms(&TimeZone::UTC) == Some(utc_ms) { start_ms(zone).unwrap_or(utc_ms) } else { utc_ms })
}

/// Turns a number or a boolean at `path` into its text. Fails if parsing may have rounded it.
pub fn spell_identifier(object: &mut Object, path: &[String]) -> Result<(), String> {
    const EXACT_MAX: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;
    let Some((name, rest)) = path.split_first() else { return Ok(()) };
    let Some((_, value)) = object.iter_mut().find(|(key, _)| key.eq_ignore_ascii_case(name)) else { return Ok(()) };
    match (&mut *value, rest) {
        (Value::Object(members), _) => return spell_identifier(members, rest),
        (Value::Number(number), []) if number.is_f64() => {
            let Some(number) = number.as_f64().filter(|number| number.abs() < EXACT_MAX) else {
                return Err(format!("field {name:?} has too many digits for a key: send it as a string"));
            };
            *value = number.to_string().into();
        }
        (Value::Number(_) | Value::Bool(_), []) => *value = value.to_string().into(),
        _ => {}
    }
    Ok(())
}

/// The event time by rules 0 and 1: digits count from 1970, even if they look like a date.
pub fn older_time_ms(object: &Object, field: &str) -> Result<i64, Refusal> {
    let value = find(object, field, "NoTime")?;
    match value.as_i64().or_else(|| value.as_str()?.parse().ok()) {
        Some(seconds @ 0..100_000_000_000) => Ok(seconds * 1_000),
        Some(ms @ 0..100_000_000_000_000) => Ok(ms),
        _ => time_ms(object, field),
    }
}

/// `2026-02-25`, `20260225`, or `20260225.0` as data frames write it.
fn date(value: &Value) -> Option<Date> {
    let text = value.as_str().map_or_else(|| value.to_string(), |text| text.trim().to_owned());
    if text.len() > "2026-02-25".len() {
        return None;
    }
    text.trim_end_matches(".0").parse().ok()
}

fn text(time_ms: i64) -> String {
    Timestamp::from_millisecond(time_ms).map_or_else(|_| time_ms.to_string(), |time| time.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_text_or_a_number_in_any_usual_unit() {
        let time = |value: &str| time_ms(&parse(format!(r#"{{"at":{{"t":{value}}}}}"#).as_bytes())?, "at.t");
        for value in [
            r#""2026-02-25T13:20:00.999Z""#,
            r#""2026-02-25T14:20:00.9999+01:00""#,
            r#""2026-02-25 13:20:00.999""#,
            r#""2026-02-25 13:20:00.999+00""#,
            r#""1772025600999""#,
            "1772025600.999",
            "1772025600999",
            "1772025600999999",
            "1772025600999999999",
        ] {
            assert_eq!(time(value), Ok(1_772_025_600_999), "{value}");
        }
        assert_eq!((time("0"), time("-1.5")), (Ok(0), Ok(-1_500)));
        for value in ["null", "true", "[]", "1e300", r#""""#, r#""noon""#, r#""2026-02-30T00:00:00Z""#] {
            assert_eq!(time(value).unwrap_err().code, "NoTime", "{value}");
        }
    }

    #[test]
    fn only_a_json_object_is_a_row() {
        assert!(parse(b"\xef\xbb\xbf{\"a\":1}\r\n").is_ok());
        for data in [&b""[..], b"7", b"[{}]", b"{}{}", b"{\"a\":-NaN}", b"{\"a\":\"\\ud800\"}", b"{\"a\":\"\xff\"}"] {
            assert_eq!(parse(data).unwrap_err().code, "NotJson", "{data:?}");
        }
    }
}
