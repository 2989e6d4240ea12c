//! The table of resource kinds: all that a node or the CLI must know about a spec that it holds as bytes.

use std::fmt::Display;
use std::ops::RangeInclusive;

use braid_schema::Schema;
use braid_stream::limits::TIME_MS_MAX;
use braid_stream::{Level, StreamName};
use prost::Message;
use serde::{Serialize, Serializer};
use url::{Position, Url};

use crate::iam::{self, IamNames};
use crate::limits::{FUNCTION_NAME_CHARS_MAX, URL_BYTES_MAX};
use crate::{Alert, Delivery, Mirror, Query, Reset, Source, Trigger};

/// To add a kind, implement [`Spec`] and list it here. Its actions need rows in the node's table of operations.
pub const KINDS: &[Kind] = &[
    Kind::new::<Delivery>(iam::DELIVERY),
    Kind::new::<Trigger>(iam::TRIGGER),
    Kind::new::<Query>(iam::QUERY),
    // Kinesis' channels are deliveries with names and actions of their own.
    Kind { name: "channel", ..Kind::new::<Delivery>(iam::CHANNEL) },
    Kind::new::<Source>(iam::SOURCE),
    Kind::new::<Alert>(iam::ALERT),
    Kind::new::<Mirror>(iam::MIRROR),
];

/// Why a spec is refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{field}: {message}")]
pub struct SpecError {
    pub field: &'static str,
    pub message: String,
}

/// What a resource touches. Its owner needs the rights to all of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Uses {
    pub source: StreamName,
    /// The cluster creates and deletes the source together with the resource.
    pub owns_source: bool,
    /// Where its consumer group starts, in ms since the epoch. 0: with the oldest record.
    pub start_ms: u64,
    /// `None`: the cluster creates and deletes one together with the resource.
    pub error_stream: Option<StreamName>,
    /// An existing stream that it appends results to.
    pub output_stream: Option<StreamName>,
    /// Whether it reads the error stream, too.
    pub replays: bool,
    pub function: Option<String>,
    /// The URLs that it writes to.
    pub targets: Vec<String>,
    /// The names of the secrets that it can apply. Others are refused.
    pub secrets: Vec<&'static str>,
}

impl Uses {
    /// The scheme, host and port of each target.
    pub fn origins(&self) -> Vec<String> {
        let urls = self.targets.iter().filter_map(|target| Url::parse(target).ok());
        urls.map(|url| format!("{}://{}", url.scheme(), &url[Position::BeforeHost..Position::AfterPort])).collect()
    }

    /// Whether each secret still goes to the server that it went to. The order counts: two outputs must not swap servers.
    pub fn keeps_servers_of(&self, old: &Uses) -> bool {
        let servers = |uses: &Uses| {
            let mut origins = uses.origins();
            origins.retain(|origin| !origin.starts_with("s3:") && !origin.starts_with("file:"));
            origins
        };
        servers(old).starts_with(&servers(self))
    }
}

/// The definition of one kind of resource.
pub trait Spec: Message + Default + Serialize {
    const KIND: &'static str;

    /// Fills in the defaults, and checks every field.
    fn complete(&mut self, now_ms: u64) -> Result<Uses, SpecError>;

    /// Checks that this complete spec may replace `old`. It must refuse a change of the streams in [`Uses`].
    fn check_update(&self, old: &Self) -> Result<(), SpecError>;

    /// Decodes a spec. Refuses unknown fields, so that an older program never ignores an option.
    fn from_bytes(bytes: &[u8]) -> Result<Self, SpecError> {
        let spec = Self::decode(bytes).map_err(|error| SpecError::new("spec", error))?;
        require("spec", spec.encoded_len() == bytes.len(), "it has fields that this version of Braid does not know")?;
        Ok(spec)
    }
}

/// A complete spec, as it is stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checked {
    pub spec: Vec<u8>,
    pub uses: Uses,
}

type Check = fn(spec: &[u8], old: Option<&[u8]>, now_ms: u64) -> Result<Checked, SpecError>;

/// A [`Spec`] without its type.
#[derive(Debug)]
pub struct Kind {
    pub name: &'static str,
    pub iam: IamNames,
    /// Completes and checks a new spec, or one that replaces `old`. A stored spec comes back unchanged.
    pub check: Check,
    pub to_json: fn(spec: &[u8]) -> Result<serde_json::Value, SpecError>,
}

impl Kind {
    const fn new<S: Spec>(iam: IamNames) -> Kind {
        Kind {
            name: S::KIND,
            iam,
            check: |spec, old, now_ms| {
                let mut spec = S::from_bytes(spec)?;
                let uses = spec.complete(now_ms)?;
                if let Some(old) = old {
                    spec.check_update(&S::from_bytes(old)?)?;
                }
                Ok(Checked { spec: spec.encode_to_vec(), uses })
            },
            to_json: |spec| serde_json::to_value(S::from_bytes(spec)?).map_err(|error| SpecError::new("spec", error)),
        }
    }

    /// The feature level from which all nodes can read this spec.
    pub fn level(&self, spec: &[u8]) -> Level {
        match self.name {
            Query::KIND => Query::decode(spec).unwrap_or_default().level(),
            Alert::KIND if Alert::decode(spec).is_ok_and(|alert| alert.sees_metadata) => Level::MIRRORS,
            Alert::KIND => Level::ALERTS,
            Mirror::KIND => Level::MIRRORS,
            Source::KIND => Source::decode(spec).unwrap_or_default().level(),
            Trigger::KIND => Trigger::decode(spec).unwrap_or_default().level(),
            _ => Delivery::decode(spec).unwrap_or_default().level(),
        }
    }

    /// Whether it has a consumer group on its stream. A source only writes there, and a mirror reads another cluster.
    pub fn reads_stream(&self) -> bool {
        ![Source::KIND, Mirror::KIND].contains(&self.name)
    }

    /// The last reset of a complete spec.
    pub fn reset(&self, spec: &[u8]) -> Option<Reset> {
        self.writes_files().then(|| Delivery::decode(spec).ok()?.reset).flatten()
    }

    pub fn named(name: &str) -> Option<&'static Kind> {
        KINDS.iter().find(|kind| kind.name == name)
    }
}

impl SpecError {
    pub fn new(field: &'static str, message: impl Display) -> SpecError {
        SpecError { field, message: message.to_string() }
    }
}

pub(crate) fn require(field: &'static str, holds: bool, message: impl Display) -> Result<(), SpecError> {
    if holds { Ok(()) } else { Err(SpecError::new(field, message)) }
}

pub(crate) fn within<T>(field: &'static str, value: T, range: RangeInclusive<T>) -> Result<(), SpecError>
where
    T: PartialOrd + Display,
{
    require(field, range.contains(&value), format!("must be {} to {}, not {value}", range.start(), range.end()))
}

pub(crate) fn sized(field: &'static str, text: impl AsRef<[u8]>, most: usize) -> Result<(), SpecError> {
    let bytes = text.as_ref().len();
    require(field, bytes <= most, format!("has {bytes} bytes; the limit is {most}"))
}

pub(crate) fn unchanged<T: PartialEq>(field: &'static str, new: T, old: T) -> Result<(), SpecError> {
    require(field, new == old, "can't be changed after creation")
}

pub(crate) fn stream_name(field: &'static str, name: &str) -> Result<StreamName, SpecError> {
    StreamName::parse(name).map_err(|error| SpecError::new(field, error))
}

pub(crate) fn columns(text: &str) -> Result<Schema, SpecError> {
    Schema::parse_optional(text).map_err(|reason| SpecError::new("schema", reason))
}

pub(crate) fn start(start_ms: &mut Option<u64>, now_ms: u64) -> Result<u64, SpecError> {
    let start_ms = *start_ms.get_or_insert(now_ms);
    within("start_ms", start_ms, 0..=TIME_MS_MAX).map(|()| start_ms)
}

pub(crate) fn function_name(name: &str) -> Result<String, SpecError> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    let valid = (1..=FUNCTION_NAME_CHARS_MAX).contains(&name.len()) && name.bytes().all(allowed);
    let rule =
        format!("must be a name from the workers' configuration: 1 to {FUNCTION_NAME_CHARS_MAX} of [a-zA-Z0-9_-]");
    require("function", valid, rule).map(|()| name.to_owned())
}

/// The errors don't repeat the URL, which may hold a password.
pub(crate) fn url(field: &'static str, text: &str, schemes: &[&str]) -> Result<Url, SpecError> {
    sized(field, text, URL_BYTES_MAX)?;
    require(field, !text.contains(char::is_control), "has a control character")?;
    let known = text.split_once("://").is_some_and(|(scheme, _)| schemes.contains(&scheme));
    require(field, known, format!("must begin with {}://", schemes.join(":// or ")))?;
    let url = Url::parse(text).map_err(|error| SpecError::new(field, error))?;
    require(field, url.password().is_none(), "must not hold a password: give it as a secret")?;
    require(field, url.username().is_empty() || url.scheme().starts_with("postgres"), "must not name a user")?;
    require(field, url.fragment().is_none(), "must not have a fragment: write # as %23")?;
    if url.scheme() == "file" {
        require(field, !url.has_host(), "needs an absolute path, as in file:///data/lake")?;
    } else {
        require(field, url.has_host(), "names no host or bucket")?;
    }
    Ok(url)
}

/// Prints the number of an enum's variant as its name.
pub(crate) fn by_name<E, N, S>(number: &N, serializer: S) -> Result<S::Ok, S::Error>
where
    E: TryFrom<i32> + Serialize,
    N: Copy + Into<Option<i32>>,
    S: Serializer,
{
    (*number).into().and_then(|number| E::try_from(number).ok()).serialize(serializer)
}
