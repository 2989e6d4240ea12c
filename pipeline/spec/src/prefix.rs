//! The prefix of object keys, with Firehose's `!{namespace:value}` expressions.
//!
//! A value from a record is escaped, so it never leads out of the directory that the text before it names.

use std::fmt::Write;

use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, Zoned};
use percent_encoding::percent_encode_byte;

use crate::SpecError;
use crate::kind::{require, sized};

/// Firehose's limit.
pub const PREFIX_BYTES_MAX: usize = 1_024;
/// The limit of file systems, and of the S3 servers that are built on them.
pub const SEGMENT_BYTES_MAX: usize = 255;
/// Holds the files that are not published yet. Hive, Spark and Trino skip names that begin with an underscore.
pub const STAGING_DIRECTORY: &str = "_braid";

const ERROR_TYPE: &str = "firehose:error-output-type";
const PARTITION_KEY: &str = "partitionKeyFrom";

#[derive(Clone, Debug)]
pub struct Prefix {
    parts: Vec<Part>,
    time_zone: TimeZone,
    keeps_slashes: bool,
}

#[derive(Clone, Debug)]
enum Part {
    Text(String),
    /// A format for `strftime`.
    Time(String),
    Random,
    /// The whole expression, such as `field:a.b`.
    Variable(String),
}

impl Prefix {
    /// `time_zone` is an IANA name, or empty for UTC.
    pub fn parse(text: &str, time_zone: &str) -> Result<Prefix, SpecError> {
        sized("prefix", text, PREFIX_BYTES_MAX)?;
        require("prefix", !text.contains(is_unprintable), "has a control character")?;
        let parts = parts(text).map_err(|message| SpecError::new("prefix", message))?;
        let prefix = Prefix { parts, time_zone: zone(time_zone)?, keeps_slashes: false };
        let sample = prefix.sample();
        let plain = sample.rsplit('/').skip(1).all(|directory| !matches!(directory, "" | "." | ".."));
        require("prefix", plain, "must not begin with /, or have //, ./ or ../")?;
        let short = sample.split('/').all(|segment| segment.len() <= SEGMENT_BYTES_MAX);
        require("prefix", short, format!("has more than {SEGMENT_BYTES_MAX} bytes between two slashes"))?;
        let free = sample.split_once('/').is_none_or(|(first, _)| first != STAGING_DIRECTORY);
        require("prefix", free, format!("{STAGING_DIRECTORY}/ is reserved for unfinished files"))?;
        Ok(prefix)
    }

    /// Whether the value of a `!{partitionKeyFrom…}` may be a path. By default, every value stays inside one segment.
    pub fn keep_slashes(self, keeps_slashes: bool) -> Prefix {
        Prefix { keeps_slashes, ..self }
    }

    /// The expressions whose values come with a record, in order and without braces, such as `field:a.b`.
    pub fn variables(&self) -> impl Iterator<Item = &str> {
        self.parts.iter().filter_map(|part| match part {
            Part::Variable(expression) => Some(expression.as_str()),
            _ => None,
        })
    }

    /// The top-level fields that have a directory `NAME=!{field:NAME}/`, from which readers of Hive's layout make a column.
    pub fn partition_columns(&self) -> impl Iterator<Item = &str> {
        self.parts.windows(3).enumerate().filter_map(|(index, window)| {
            let [Part::Text(before), Part::Variable(expression), Part::Text(after)] = window else { return None };
            let name = expression.strip_prefix("field:").filter(|name| !name.contains(['.', '/', '=', '%']))?;
            let start = before.strip_suffix('=')?.strip_suffix(name)?;
            let begins_segment = start.ends_with('/') || (start.is_empty() && index == 0);
            (begins_segment && after.starts_with('/')).then_some(name)
        })
    }

    /// A time in the prefix's time zone.
    pub fn time(&self, epoch_ms: u64) -> Zoned {
        let time = i64::try_from(epoch_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
        time.unwrap_or(Timestamp::MAX).to_zoned(self.time_zone.clone())
    }

    /// A record's prefix. Arrivals within one second give the same result.
    ///
    /// # Panics
    /// Unless `values` has a non-empty value for each of [`Prefix::variables`].
    pub fn expand(&self, arrival_ms: u64, random: &str, values: &[impl AsRef<str>]) -> String {
        let mut values = values.iter().map(AsRef::as_ref).filter(|value| !value.is_empty());
        let time = self.time(arrival_ms);
        let mut key = String::new();
        for part in &self.parts {
            match part {
                Part::Text(text) => key.push_str(text),
                Part::Time(format) => write!(key, "{}", time.strftime(format)).expect("the format is ours"),
                Part::Random => key.push_str(random),
                Part::Variable(expression) => {
                    let value = values.next().expect("a value for each variable");
                    if self.keeps_slashes && expression.starts_with(PARTITION_KEY) {
                        escape_path(value, &mut key);
                    } else {
                        escape(value, "", &mut key);
                    }
                }
            }
        }
        key
    }

    /// An expansion with the shortest values from a record, and the longest of everything else.
    pub fn sample(&self) -> String {
        /// Wednesday, 2026-09-23T22:44:44Z.
        const LONGEST_DATE_MS: u64 = 1_790_203_484_000;
        let value = |variable| if variable == ERROR_TYPE { "AmazonOpenSearchService-failed" } else { "x" };
        self.expand(LONGEST_DATE_MS, "00000000-00", &self.variables().map(value).collect::<Vec<_>>())
    }

    pub fn uses_fields(&self) -> bool {
        self.uses("field:")
    }

    pub fn uses_query(&self) -> bool {
        self.uses("partitionKeyFromQuery:")
    }

    pub fn uses_function(&self) -> bool {
        self.uses("partitionKeyFromLambda:")
    }

    pub fn uses_partition_keys(&self) -> bool {
        self.uses(PARTITION_KEY)
    }

    pub fn uses_error_type(&self) -> bool {
        self.uses(ERROR_TYPE)
    }

    fn uses(&self, start: &str) -> bool {
        self.variables().any(|variable| variable.starts_with(start))
    }
}

/// From the bundled database, so that nodes and workers agree whatever their machines have installed.
pub(crate) fn zone(name: &str) -> Result<TimeZone, SpecError> {
    if name.is_empty() {
        return Ok(TimeZone::UTC);
    }
    sized("time_zone", name, 64)?;
    let unknown = |_| SpecError::new("time_zone", format!("{name:?} is not an IANA time zone, such as Europe/Berlin"));
    TimeZoneDatabase::bundled().get(name).map_err(unknown)
}

fn parts(mut text: &str) -> Result<Vec<Part>, String> {
    let mut parts = Vec::new();
    while let Some((before, rest)) = text.split_once("!{") {
        let closed = rest.split_once('}').filter(|(inside, _)| !inside.contains("!{"));
        let (inside, after) = closed.ok_or("an expression has no closing }")?;
        parts.extend([Part::Text(before.to_owned()), expression(inside)?]);
        text = after;
    }
    parts.push(Part::Text(text.to_owned()));
    Ok(parts)
}

fn expression(text: &str) -> Result<Part, String> {
    match text.split_once(':').filter(|(_, value)| !value.is_empty()) {
        Some(("timestamp", pattern)) => strftime_format(pattern).map(Part::Time),
        Some(("firehose", "random-string")) => Ok(Part::Random),
        Some(("field", path)) if path.split('.').any(str::is_empty) => {
            Err(format!("!{{{text}}} has an empty name: write it as in !{{field:user.country}}"))
        }
        Some(("field" | "partitionKeyFromQuery" | "partitionKeyFromLambda", _) | ("firehose", "error-output-type")) => {
            Ok(Part::Variable(text.to_owned()))
        }
        _ => Err(format!(
            "!{{{text}}} is unknown: use timestamp:PATTERN, field:NAME, partitionKeyFromQuery:NAME, \
             partitionKeyFromLambda:NAME, firehose:random-string or {ERROR_TYPE}"
        )),
    }
}

/// Translates a pattern of Java's `DateTimeFormatter`.
fn strftime_format(mut pattern: &str) -> Result<String, String> {
    let (mut format, mut quoted) = (String::new(), false);
    while let Some(first) = pattern.chars().next() {
        let mut bytes = first.len_utf8();
        match first {
            '\'' if pattern.starts_with("''") => {
                format.push('\'');
                bytes = 2;
            }
            '\'' => quoted = !quoted,
            '%' => format.push_str("%%"),
            'a'..='z' | 'A'..='Z' | '[' | ']' | '{' | '#' if !quoted => {
                bytes = pattern.len() - pattern.trim_start_matches(first).len();
                format.push_str(directive(&pattern[..bytes])?);
            }
            _ => format.push(first),
        }
        pattern = &pattern[bytes..];
    }
    if quoted { Err("a timestamp pattern has no closing '".into()) } else { Ok(format) }
}

fn directive(letters: &str) -> Result<&'static str, String> {
    Ok(match letters {
        "y" | "yyy" | "yyyy" | "u" | "uuu" | "uuuu" => "%Y",
        "yy" | "uu" => "%y",
        "Q" => "%q",
        "M" => "%-m",
        "MM" => "%m",
        "MMM" => "%b",
        "MMMM" => "%B",
        "d" => "%-d",
        "dd" => "%d",
        "D" => "%-j",
        "DDD" => "%j",
        "E" | "EE" | "EEE" => "%a",
        "EEEE" => "%A",
        "a" => "%p",
        "H" => "%-H",
        "HH" => "%H",
        "h" => "%-I",
        "hh" => "%I",
        "m" => "%-M",
        "mm" => "%M",
        "s" => "%-S",
        "ss" => "%S",
        "Z" | "ZZ" | "ZZZ" => "%z",
        _ => {
            let advice = "write it as in yyyy-MM-dd'T'HH-mm-ss, with other text in single quotes";
            return Err(format!("{letters} is not supported in a timestamp pattern: {advice}"));
        }
    })
}

/// Keeps each slash that lies between two names. Any other would make an empty name, which a file system can't have.
fn escape_path(mut value: &str, key: &mut String) {
    loop {
        let first = value.chars().next().map_or(0, char::len_utf8);
        let Some(end) = value[first..].find('/').map(|end| first + end).filter(|end| end + 1 < value.len()) else {
            return escape(value, "=", key);
        };
        escape(&value[..end], "=", key);
        key.push('/');
        value = &value[end + 1..];
    }
}

/// Percent-encodes as Hive does. Text beyond ASCII stays, because Hive and Spark decode each byte as one character.
fn escape(value: &str, kept: &str, key: &mut String) {
    // Readers would take these for a parent directory, a hidden file or a missing value.
    let special = value.starts_with(['.', '_']) || value.eq_ignore_ascii_case("null");
    for (index, character) in value.char_indices() {
        let plain = matches!(character, 'a'..='z' | 'A'..='Z' | '0'..='9' | '-' | '_' | '.' | '\u{80}'..);
        if !(plain || kept.contains(character)) || is_unprintable(character) || (special && index == 0) {
            key.extend(character.encode_utf8(&mut [0; 4]).bytes().map(percent_encode_byte));
        } else {
            key.push(character);
        }
    }
}

/// Includes the characters that XML, and thus an S3 listing, can't hold.
fn is_unprintable(character: char) -> bool {
    character.is_control() || matches!(character, '\u{fffe}' | '\u{ffff}')
}
