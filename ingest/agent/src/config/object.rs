//! Reads the options of a JSON object by name, and refuses those that nobody has read.
//!
//! Mistakes are collected, so that one run names them all. As in the Kinesis Agent, comments are allowed, and numbers and booleans
//! may be quoted.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::ops::RangeInclusive;
use std::time::Duration;

use regex::{Captures, Regex};
use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

pub type Mistakes = RefCell<Vec<String>>;

/// Options of the Kinesis Agent that have no meaning here: prefixes of their names, and why.
const REFUSED: &[(&[&str], &str)] = &[
    (&["cloudwatch.", "log."], "the agent has only Prometheus metrics: see metrics.listen"),
    (&["assumeRole", "sts.", "userDefinedCredentialsProvider"], "use an access key of the cluster"),
    (&["kinesis.region", "firehose.region"], "the access key decides the region"),
    (&["checkpoints."], "the checkpoint is not a database"),
    (&["maxTimeBetweenFileTracker"], "each poll looks for new files"),
    (
        &["maxSendingThreads", "sendingThreads", "publishQueue", "waitOn", "retryInitialBackoff", "retryMaxBackoff"],
        "the agent paces itself",
    ),
    (
        &["maxConnections", "connectionT", "socketTimeout", "useTcpKeepAlive", "useHttpGzip", "userAgent"],
        "it configures the AWS SDK, which the agent doesn't use",
    ),
];

pub fn parse(text: &str) -> Result<Value, serde_json::Error> {
    let string_or_comment = Regex::new(r#"(?s)("(?:[^"\\]|\\.)*")|//[^\n]*|/\*.*?\*/"#).expect("a valid pattern");
    // Blanks keep the lines and columns in error messages right.
    let text = string_or_comment.replace_all(text, |found: &Captures| match found.get(1) {
        Some(string) => string.as_str().to_owned(),
        None => found[0].replace(|character| character != '\n', " "),
    });
    serde_json::from_str::<UniqueKeys>(&text)?;
    serde_json::from_str(&text)
}

pub struct Object<'a> {
    /// Such as `flows[0].`
    prefix: String,
    unread: Map<String, Value>,
    known: Vec<&'static str>,
    mistakes: &'a Mistakes,
}

impl<'a> Object<'a> {
    pub fn new(prefix: String, unread: Map<String, Value>, mistakes: &'a Mistakes) -> Object<'a> {
        Object { prefix, unread, known: Vec::new(), mistakes }
    }

    pub fn refuse(&self, name: &str, why: impl Display) {
        self.mistakes.borrow_mut().push(format!("{}{name}: {why}", self.prefix));
    }

    /// Whether the option is given, and not read yet.
    pub fn has(&self, name: &str) -> bool {
        self.unread.get(name).is_some_and(|value| !value.is_null())
    }

    pub fn require(&self, name: &str) {
        if !self.has(name) {
            self.refuse(name, "is missing");
        }
    }

    pub fn value(&mut self, name: &'static str) -> Option<Value> {
        self.known.push(name);
        self.unread.remove(name).filter(|value| !value.is_null())
    }

    fn read<T>(&mut self, name: &'static str, expected: &str, read: impl FnOnce(Value) -> Option<T>) -> Option<T> {
        let result = read(self.value(name)?);
        if result.is_none() {
            self.refuse(name, format_args!("must be {expected}"));
        }
        result
    }

    pub fn text(&mut self, name: &'static str) -> Option<String> {
        self.read(name, "a string", |value| serde_json::from_value(value).ok())
    }

    pub fn parsed<T, E: Display>(&mut self, name: &'static str, parse: impl FnOnce(&str) -> Result<T, E>) -> Option<T> {
        parse(&self.text(name)?).map_err(|why| self.refuse(name, why)).ok()
    }

    pub fn texts(&mut self, name: &'static str) -> Option<Vec<String>> {
        self.read(name, "a list of strings", |value| serde_json::from_value(value).ok())
    }

    pub fn flag(&mut self, name: &'static str) -> Option<bool> {
        self.read(name, "true or false", |value| value.as_bool().or_else(|| value.as_str()?.parse().ok()))
    }

    pub fn number(&mut self, name: &'static str, range: RangeInclusive<u64>) -> Option<u64> {
        self.read(name, &format!("a whole number from {} to {}", range.start(), range.end()), |value| {
            value.as_u64().or_else(|| value.as_str()?.parse().ok()).filter(|number| range.contains(number))
        })
    }

    pub fn millis(&mut self, name: &'static str, range: RangeInclusive<u64>) -> Option<Duration> {
        self.number(name, range).map(Duration::from_millis)
    }

    pub fn choice<T: Copy>(&mut self, name: &'static str, choices: &[(&str, T)]) -> Option<T> {
        self.parsed(name, |text| {
            let found = choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(text));
            let words: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
            found.map(|(_, choice)| *choice).ok_or_else(|| format!("{text:?} is not one of {}", words.join(", ")))
        })
    }

    /// Reads each object of a list with `read`.
    pub fn objects<T>(&mut self, name: &'static str, mut read: impl FnMut(&mut Object) -> Option<T>) -> Vec<T> {
        let list: Option<Vec<Map<_, _>>> =
            self.read(name, "a list of objects", |list| serde_json::from_value(list).ok());
        let items = list.into_iter().flatten().enumerate().filter_map(|(index, map)| {
            let mut object = Object::new(format!("{}{name}[{index}].", self.prefix), map, self.mistakes);
            let item = read(&mut object);
            object.finish();
            item
        });
        items.collect()
    }

    /// Refuses the options that were not read.
    pub fn finish(self) {
        for name in self.unread.keys() {
            let refused = REFUSED.iter().find(|(prefixes, _)| prefixes.iter().any(|prefix| name.starts_with(prefix)));
            let similar = self.known.iter().find(|known| strsim::levenshtein(known, name) <= 2);
            match (similar, refused) {
                (Some(known), _) => self.refuse(name, format_args!("unknown option; did you mean {known}?")),
                (None, Some((_, why))) => self.refuse(name, format_args!("not supported, so remove it ({why})")),
                (None, None) => self.refuse(name, "unknown option"),
            }
        }
    }
}

/// Any JSON value in which no object repeats a key. serde_json would keep the last one.
struct UniqueKeys;

impl<'de> Deserialize<'de> for UniqueKeys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<UniqueKeys, D::Error> {
        deserializer.deserialize_any(UniqueKeys)
    }
}

macro_rules! accept {
    ($($method:ident($($value:ty)?)),*) => {
        $(fn $method<E>(self $(, _: $value)?) -> Result<UniqueKeys, E> { Ok(self) })*
    };
}

impl<'de> Visitor<'de> for UniqueKeys {
    type Value = UniqueKeys;

    fn expecting(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str("JSON")
    }

    accept!(visit_unit(), visit_bool(bool), visit_u64(u64), visit_i64(i64), visit_f64(f64), visit_str(&str));

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<UniqueKeys, A::Error> {
        while items.next_element::<UniqueKeys>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<UniqueKeys, A::Error> {
        let mut keys = BTreeSet::new();
        while let Some((key, UniqueKeys)) = entries.next_entry::<String, _>()? {
            if let Some(key) = keys.replace(key) {
                return Err(de::Error::custom(format_args!("{key:?} is given twice")));
            }
        }
        Ok(self)
    }
}
