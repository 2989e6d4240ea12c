//! The conditions of a policy's statements: operators, keys and values, as in IAM.
//!
//! Invariant: an unknown operator or key is refused, and the error lists the known ones.

use std::cmp::Ordering::{self, Equal, Greater, Less};
use std::collections::BTreeMap;
use std::net::IpAddr;

use braid_stream::Level;
use chrono::{DateTime, NaiveDate, NaiveTime};
use ipnet::IpNet;
use serde_json::Value;

use super::patterns::matches;
use super::{Asking, variables};

/// One of the values must match; or, if `none`, none of them may.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    none: bool,
    if_exists: bool,
    test: Test,
    level: Level,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Test {
    Text {
        key: Key,
        wild: bool,
        values: Vec<String>,
    },
    /// The call comes from one of these networks.
    Source(Vec<IpNet>),
    /// Whether the call came over TLS is one of these.
    Tls(Vec<bool>),
    /// The time of the call has one of the `orders` to one of these times, in seconds since 1970.
    Time {
        orders: &'static [Ordering],
        times: Vec<i64>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Key {
    PrincipalArn,
    PrincipalAccount,
    Username,
    Subject,
    Partition,
    /// The tag of this name. Case does not matter.
    ResourceTag(String),
}

/// How an operator compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Compares {
    Text,
    /// With the wildcards `*` and `?`. ARN operators always allow them.
    Patterns,
    Networks,
    Flags,
    /// The time of the call may be any of these.
    Times(&'static [Ordering]),
}

/// Name; whether none of the values may match.
const OPERATORS: &[(&str, bool, Compares)] = &[
    ("StringEquals", false, Compares::Text),
    ("StringNotEquals", true, Compares::Text),
    ("StringLike", false, Compares::Patterns),
    ("StringNotLike", true, Compares::Patterns),
    ("ArnEquals", false, Compares::Patterns),
    ("ArnNotEquals", true, Compares::Patterns),
    ("ArnLike", false, Compares::Patterns),
    ("ArnNotLike", true, Compares::Patterns),
    ("Bool", false, Compares::Flags),
    ("IpAddress", false, Compares::Networks),
    ("NotIpAddress", true, Compares::Networks),
    ("DateEquals", false, Compares::Times(&[Equal])),
    ("DateNotEquals", true, Compares::Times(&[Equal])),
    ("DateLessThan", false, Compares::Times(&[Less])),
    ("DateLessThanEquals", false, Compares::Times(&[Less, Equal])),
    ("DateGreaterThan", false, Compares::Times(&[Greater])),
    ("DateGreaterThanEquals", false, Compares::Times(&[Greater, Equal])),
];

/// Names are not case-sensitive.
const KEYS: &[(&str, Key)] = &[
    ("aws:PrincipalArn", Key::PrincipalArn),
    ("aws:PrincipalAccount", Key::PrincipalAccount),
    ("aws:username", Key::Username),
    ("braid:Subject", Key::Subject),
    ("braid:PartitionKey", Key::Partition),
];

/// Before the name of a tag of the resource.
const TAG: &str = "aws:ResourceTag/";
/// The key that operators on networks have.
const SOURCE: &str = "aws:SourceIp";
/// The key that operators on times have.
const TIME: &str = "aws:CurrentTime";
/// The key that `Bool` has.
const TLS: &str = "aws:SecureTransport";
/// The suffix of an operator that also holds for a call without the key.
const IF_EXISTS: &str = "IfExists";

impl Condition {
    /// Parses one operator's block: a condition for each key.
    pub fn parse(operator: &str, keys: BTreeMap<String, Value>) -> Result<Vec<Condition>, String> {
        let plain = operator.strip_suffix(IF_EXISTS);
        let found = OPERATORS.iter().find(|(name, ..)| *name == plain.unwrap_or(operator));
        let &(_, none, compares) = found.ok_or_else(|| {
            let known: Vec<&str> = OPERATORS.iter().map(|(name, ..)| *name).collect();
            format!("Condition {operator:?} is not known: {} are, also with {IF_EXISTS}", known.join(", "))
        })?;
        let if_exists = plain.is_some();
        let condition = |(name, values): (String, Value)| {
            let values = if let Value::Array(all) = values { all } else { vec![values] };
            let is_basic = !if_exists && compares != Compares::Flags && values.iter().all(Value::is_string);
            let level = if is_basic { Level::FIRST } else { Level::FENCING };
            let texts = values.into_iter().map(|value| match value {
                Value::String(text) => Ok(text),
                Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
                _ => Err(format!("the values of {name:?} must be strings, numbers or booleans")),
            });
            let unknown = |known: &str| format!("{operator}'s key {name:?} is not known: {known}");
            let test = test(compares, &name, texts.collect::<Result<_, _>>()?, unknown)?;
            Ok(Condition { none, if_exists, test, level })
        };
        keys.into_iter().map(condition).collect()
    }

    /// The call comes from one of these networks.
    pub fn called_from(networks: &[String]) -> Result<Condition, String> {
        Ok(Condition { none: false, if_exists: false, test: source(networks)?, level: Level::FIRST })
    }

    /// Whether it holds for a call.
    pub fn holds(&self, asking: &Asking) -> bool {
        self.any_matches(asking).map_or(self.if_exists || self.none, |any| any != self.none)
    }

    /// The lowest feature level whose nodes can parse it.
    pub fn level(&self) -> Level {
        match self.test {
            Test::Text { key: Key::Subject | Key::Partition, .. } => Level::TENANTS,
            _ => self.level,
        }
    }

    /// Whether it is about the partition keys of a put.
    pub fn tests_partition_keys(&self) -> bool {
        matches!(self.test, Test::Text { key: Key::Partition, .. })
    }

    /// Whether it is about the resource's tags.
    pub fn tests_tags(&self) -> bool {
        matches!(self.test, Test::Text { key: Key::ResourceTag(_), .. })
    }

    /// Its values that may have variables.
    pub fn texts(&self) -> &[String] {
        if let Test::Text { values, .. } = &self.test { values } else { &[] }
    }

    /// Its values that are networks.
    pub fn networks(&self) -> &[IpNet] {
        if let Test::Source(networks) = &self.test { networks } else { &[] }
    }

    /// `None`: the call does not have the key.
    fn any_matches(&self, asking: &Asking) -> Option<bool> {
        match &self.test {
            Test::Source(networks) => asking.from.map(|from| networks.iter().any(|network| network.contains(&from))),
            Test::Tls(values) => Some(values.contains(&asking.context.is_tls)),
            Test::Time { orders, times } => {
                let now_s = (asking.context.now_ms / 1_000).cast_signed();
                Some(times.iter().any(|time| orders.contains(&now_s.cmp(time))))
            }
            Test::Text { key, wild, values } => {
                let fits = |found: &str| {
                    let mut values = values.iter().map(|value| variables::substitute(value, asking));
                    values.any(|value| if *wild { matches(&value, found) } else { value == found })
                };
                match key {
                    Key::PrincipalArn => Some(asking.identities().any(|arn| fits(&arn))),
                    Key::PrincipalAccount => Some(fits(asking.account)),
                    Key::Username => Some(fits(asking.user)),
                    Key::Subject => Some(fits(asking.subject())),
                    Key::Partition => asking.context.partition_key.map(fits),
                    Key::ResourceTag(name) => {
                        let named = asking.tags.iter().filter(|(key, _)| key.eq_ignore_ascii_case(name));
                        named.map(|(_, value)| fits(value)).max()
                    }
                }
            }
        }
    }
}

/// `unknown` words the error for an unknown key `name`.
fn test(compares: Compares, name: &str, values: Vec<String>, unknown: impl Fn(&str) -> String) -> Result<Test, String> {
    let only = |key: &str| if name.eq_ignore_ascii_case(key) { Ok(()) } else { Err(unknown(&format!("{key} is"))) };
    let wild = match compares {
        Compares::Networks => return only(SOURCE).and_then(|()| source(&values)),
        Compares::Times(orders) => {
            only(TIME)?;
            let times = values.iter().map(|it| time(it)).collect::<Result<_, _>>()?;
            return Ok(Test::Time { orders, times });
        }
        Compares::Flags => {
            only(TLS)?;
            let flag =
                |text: &String| text.to_lowercase().parse().map_err(|_| format!("{text:?} is not true or false"));
            return values.iter().map(flag).collect::<Result<_, _>>().map(Test::Tls);
        }
        Compares::Text => false,
        Compares::Patterns => true,
    };
    let tag =
        name.split_at_checked(TAG.len()).filter(|(prefix, tag)| prefix.eq_ignore_ascii_case(TAG) && !tag.is_empty());
    let key = match (tag, KEYS.iter().find(|it| it.0.eq_ignore_ascii_case(name))) {
        (Some((_, tag)), _) => Key::ResourceTag(tag.to_string()),
        (None, Some((_, key))) => key.clone(),
        (None, None) => {
            let known: Vec<&str> = KEYS.iter().map(|it| it.0).collect();
            return Err(unknown(&format!("{} and {TAG}NAME are", known.join(", "))));
        }
    };
    Ok(Test::Text { key, wild, values })
}

/// A time or a day in UTC, in seconds since 1970.
fn time(text: &str) -> Result<i64, String> {
    let day = || Some(text.parse::<NaiveDate>().ok()?.and_time(NaiveTime::MIN).and_utc().timestamp());
    let time = DateTime::parse_from_rfc3339(text).ok().map(|it| it.timestamp());
    time.or_else(day).ok_or_else(|| format!("{text:?} is no time: allowed are 2026-01-31T08:30:00Z and 2026-01-31"))
}

fn source(networks: &[String]) -> Result<Test, String> {
    let network = |text: &String| {
        let alone = || text.parse::<IpAddr>().map(IpNet::from);
        let wrong = |_| format!("{text:?} is no network: allowed are addresses and networks such as 10.1.0.0/16");
        text.parse().or_else(|_| alone()).map_err(wrong)
    };
    networks.iter().map(network).collect::<Result<_, _>>().map(Test::Source)
}
