//! An entry of `dataProcessingOptions`, and the log formats that `LOGTOJSON` knows.

use std::collections::BTreeSet;

use regex::Regex;
use serde_json::{Map, Value};

use super::object::Object;
use super::origin::{self, Scope};
use super::syntax::Syntax;
use crate::convert::{Columns, Fields, Metadata, Step};
use crate::csv_layout::HeaderOptions;

#[derive(Copy, Clone)]
struct LogFormat {
    pattern: &'static [&'static str],
    /// The Kinesis Agent's names.
    fields: &'static [&'static str],
    dash_is_null: bool,
}

const QUOTED: &str = r#" "((?:[^"\\]|\\.)*)""#;
const ACCESS: &str = r"(\S+) (\S+) (\S+) \[([^\]]+)\]";
const STATUS: &str = r" (\d+|-) (\d+|-)";
const MORE: &str = r"(?:\s.*)?";
const SYSLOG: &str = r" (?:<\d+.\d+> )?(\S+) ([^\s\[:]+)(?:\[(\d+)\])?: ?(.*)";
const SYSLOG_FIELDS: &[&str] = &["timestamp", "hostname", "program", "processid", "message"];

const LOG_FORMATS: &[(&str, LogFormat)] = &[
    (
        "COMMONAPACHELOG",
        LogFormat {
            pattern: &[ACCESS, QUOTED, STATUS, MORE],
            fields: &["host", "ident", "authuser", "datetime", "request", "response", "bytes"],
            dash_is_null: true,
        },
    ),
    (
        "COMBINEDAPACHELOG",
        LogFormat {
            pattern: &[ACCESS, QUOTED, STATUS, QUOTED, QUOTED, MORE],
            fields: &["host", "ident", "authuser", "datetime", "request", "response", "bytes", "referer", "agent"],
            dash_is_null: true,
        },
    ),
    (
        "APACHEERRORLOG",
        LogFormat {
            pattern: &[
                r"\[([^\]]+)\] \[(?:(\w+)?:)?(\w+)\] (?:\[pid (\d+)(?::tid (\d+))?\] )?(?:\[client (\S+)\] )?(.*)",
            ],
            fields: &["timestamp", "module", "severity", "processid", "threadid", "client", "message"],
            dash_is_null: true,
        },
    ),
    (
        "SYSLOG",
        LogFormat {
            pattern: &[r"([A-Z][a-z]+ +\d\d? +\d\d?:\d\d:\d\d(?:[.,]\d+)?)", SYSLOG],
            fields: SYSLOG_FIELDS,
            dash_is_null: false,
        },
    ),
    (
        "RFC3339SYSLOG",
        LogFormat {
            pattern: &[r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|[-+]\d\d:?\d\d))", SYSLOG],
            fields: SYSLOG_FIELDS,
            dash_is_null: false,
        },
    ),
];

type Read = fn(&mut Object, &Syntax, Scope) -> Option<Step>;

pub fn read(option: &mut Object, syntax: &Syntax, scope: Scope) -> Option<Step> {
    let readers: [(&str, Read); 4] =
        [("SINGLELINE", single_line), ("CSVTOJSON", csv), ("LOGTOJSON", log), ("ADDMETADATA", metadata)];
    option.require("optionName");
    option.choice("jsonFormat", &[("COMPACT", ())]);
    option.choice("optionName", &readers)?(option, syntax, scope)
}

fn single_line(option: &mut Object, _: &Syntax, _: Scope) -> Option<Step> {
    let (mut trims, mut separator) = (true, "");
    for word in option.texts("parseOptions").unwrap_or_default() {
        match word.as_str() {
            "NO_TRIM" => trims = false,
            "ESCAPE_NEW_LINE" => separator = r"\\n",
            _ => option.refuse("parseOptions", format_args!("{word:?} is not one of NO_TRIM, ESCAPE_NEW_LINE")),
        }
    }
    Some(Step::SingleLine { trims, separator })
}

fn csv(option: &mut Object, _: &Syntax, scope: Scope) -> Option<Step> {
    let uses_header = option.flag("useHeader").unwrap_or(false);
    match (uses_header, option.has("customFieldNames")) {
        (false, false) => {
            option.refuse("customFieldNames", "is missing: name the columns, or set \"useHeader\" to true")
        }
        (true, true) => option.refuse("useHeader", "can't be combined with customFieldNames"),
        _ => {}
    }
    if scope.has_entries && (uses_header || option.has("checkHeader")) {
        option.refuse(if uses_header { "useHeader" } else { "checkHeader" }, "can't be combined with containerLogs");
    }
    // The Kinesis Agent takes a regular expression, so its users escape `|` and write `\t`.
    let delimiter = option.parsed("delimiter", |text| match text.chars().collect::<Vec<_>>()[..] {
        ['\\', 't'] => Ok('\t'),
        ['\\', escaped] if !escaped.is_alphanumeric() && escaped != '"' => Ok(escaped),
        [single] if single != '"' => Ok(single),
        _ => Err(format!("{text:?} is not one character: for a regular expression, use LOGTOJSON's matchPattern")),
    });
    let checks_header = option.flag("checkHeader").unwrap_or(true);
    match field_names(option) {
        Some(names) => Some(Step::Csv { columns: Columns::new(names, delimiter.unwrap_or(',')), checks_header }),
        None => uses_header.then_some(Step::CsvWithHeader(HeaderOptions { delimiter, checks: checks_header })),
    }
}

fn log(option: &mut Object, syntax: &Syntax, _: Scope) -> Option<Step> {
    let format = option.choice("logFormat", LOG_FORMATS);
    let custom = option.parsed("matchPattern", |text| syntax.match_pattern(text));
    let names = field_names(option);
    let (pattern, names) = match (custom, format) {
        (Some(pattern), _) => (pattern, names.unwrap_or_default()),
        (None, Some(format)) => (
            Regex::new(&format!("(?s)^{}$", format.pattern.concat())).expect("a valid pattern"),
            names.unwrap_or_else(|| format.fields.iter().map(|name| name.to_string()).collect()),
        ),
        (None, None) => {
            option.refuse("logFormat", "LOGTOJSON needs a valid logFormat or matchPattern");
            return None;
        }
    };
    let groups = pattern.captures_len() - 1;
    if groups != names.len() {
        option.refuse("customFieldNames", format_args!("has {} names for the pattern's {groups} groups", names.len()));
    }
    Some(Step::Log {
        pattern,
        fields: Fields::new(&names),
        dash_is_null: format.is_some_and(|format| format.dash_is_null),
    })
}

fn metadata(option: &mut Object, _: &Syntax, scope: Scope) -> Option<Step> {
    let (mut constant, origin_fields) = (option.value("metadata"), origin::fields(option, scope));
    if !origin_fields.is_empty() {
        match constant.get_or_insert_with(|| Map::new().into()) {
            Value::Object(map) => {
                for field in origin_fields.iter().filter(|field| map.contains_key(**field)) {
                    option.refuse("originFields", format_args!("{field:?} is also in metadata"));
                }
            }
            _ => option.refuse("metadata", "must be an object, to which originFields are added"),
        }
    }
    Some(Step::Metadata(Metadata {
        constant: constant.unwrap_or_default().to_string(),
        origin_fields,
        has_timestamp: option.flag("timestamp").unwrap_or(false),
        embeds_json: option.flag("embedJson").unwrap_or(false),
    }))
}

fn field_names(option: &mut Object) -> Option<Vec<String>> {
    let names = option.texts("customFieldNames")?;
    if names.is_empty() || names.iter().collect::<BTreeSet<_>>().len() < names.len() {
        option.refuse("customFieldNames", "must have at least one name, and none twice");
    }
    Some(names)
}
