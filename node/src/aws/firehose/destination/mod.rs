//! Translates between Firehose's destinations and a delivery's spec, in pure functions.
//!
//! Invariant: a request changes only what its members stand for, so an update keeps what was set with the CLI. To create
//! is to update Firehose's defaults. A description is derived from the spec.

pub mod annotations;
mod bucket;
mod conversion;
mod http;
mod iceberg;
mod processors;
mod s3;
mod search;

use std::collections::BTreeMap;

use braid_pipeline::{Delivery, Destination, Files, Format, Http, OpenSearch, limits};
use braid_stream::limits::MIB;
use serde_json::{Value, json};

use self::annotations::DESTINATION;
use crate::aws::wire::fault::Fault;
use crate::aws::wire::members::Member;

/// A delivery stream has one destination.
pub const ID: &str = "destinationId-000000000001";

/// Firehose's defaults.
const BUFFER_MIB: u64 = 5;
const BUFFER_S: u64 = 300;

/// How the members of the supported destinations begin.
const TYPES: [&str; 6] = ["S3", "ExtendedS3", "Iceberg", "Amazonopensearchservice", "Elasticsearch", "HttpEndpoint"];

/// A spec that a request is changing.
pub struct Draft {
    pub spec: Delivery,
    /// Those that the request sets. An empty one is removed.
    pub secrets: BTreeMap<String, String>,
    is_new: bool,
    has_destination: bool,
}

impl Draft {
    pub fn create() -> Draft {
        let (batch_bytes, interval_ms) = (Some(BUFFER_MIB * MIB), Some(BUFFER_S * 1000));
        Draft { is_new: true, ..Draft::update(Delivery { batch_bytes, interval_ms, ..Delivery::default() }) }
    }

    pub fn update(spec: Delivery) -> Draft {
        Draft { spec, secrets: BTreeMap::new(), is_new: false, has_destination: false }
    }

    /// Applies the destination of CreateDeliveryStream or UpdateDestination.
    pub fn apply(&mut self, request: &Member) -> Result<(), Fault> {
        for name in TYPES {
            let config = self.section(request, &format!("{name}Destination"));
            if !config.is_present() {
                continue;
            }
            if std::mem::replace(&mut self.has_destination, true) {
                return Err(config.invalid("is a second destination: give exactly one"));
            }
            let destination = match (name, self.spec.destination.clone().unwrap_or_else(|| blank(name))) {
                ("S3" | "ExtendedS3", Destination::Files(files)) if files.iceberg.is_none() => {
                    Destination::Files(self.apply_s3(&config, files)?)
                }
                ("Iceberg", Destination::Files(files)) if self.is_new || files.iceberg.is_some() => {
                    Destination::Files(self.apply_iceberg(&config, files)?)
                }
                ("HttpEndpoint", Destination::Http(http)) => Destination::Http(self.apply_http(&config, http)?),
                ("Amazonopensearchservice" | "Elasticsearch", Destination::OpenSearch(search)) => {
                    DESTINATION.set(&mut self.spec, "Type", &name.into());
                    Destination::OpenSearch(self.apply_search(&config, search)?)
                }
                _ => return Err(config.invalid("can't change the destination's type: create another delivery stream")),
            };
            self.spec.destination = Some(destination);
            DESTINATION.keep_role_and_logging(&mut self.spec, &config)?;
        }
        Ok(())
    }

    /// Comes after the check for unread members, which names an unsupported destination.
    pub fn check_destination(&self) -> Result<(), Fault> {
        self.has_destination.then_some(()).ok_or_else(|| Fault::argument("Exactly one destination is required."))
    }

    /// A member whose name ends with `Configuration` in one operation, and with `Update` in the other.
    fn section<'a>(&self, parent: &Member<'a>, stem: &str) -> Member<'a> {
        parent.get(&format!("{stem}{}", if self.is_new { "Configuration" } else { "Update" }))
    }

    fn required_if_new<'a>(&self, member: Member<'a>) -> Result<Member<'a>, Fault> {
        if self.is_new { member.required() } else { Ok(member) }
    }

    fn apply_buffering(&mut self, config: &Member, mib_max: u64) -> Result<(), Fault> {
        let (bytes, ms) = read_buffering(&config.get("BufferingHints"), mib_max)?;
        self.spec.batch_bytes = bytes.or(self.spec.batch_bytes);
        self.spec.interval_ms = ms.or(self.spec.interval_ms);
        Ok(())
    }
}

/// A DestinationDescription. Firehose has no form for PostgreSQL.
pub fn describe(spec: &Delivery) -> Value {
    let complete = |mut description: Value| {
        DESTINATION.describe_role_and_logging(spec, &mut description);
        description["BufferingHints"] = describe_buffering(spec);
        description
    };
    let mut all = json!({"DestinationId": ID});
    match &spec.destination {
        Some(Destination::Files(files)) if files.iceberg.is_some() => {
            all["IcebergDestinationDescription"] = complete(iceberg::describe(spec, files));
        }
        Some(Destination::Files(files)) => {
            all["S3DestinationDescription"] = complete(s3::describe(spec, files));
            all["ExtendedS3DestinationDescription"] = complete(s3::describe_extended(spec, files));
        }
        Some(Destination::OpenSearch(search)) if DESTINATION.get(spec, "Type") == "Elasticsearch" => {
            all["ElasticsearchDestinationDescription"] = complete(search::describe(spec, search));
        }
        Some(Destination::OpenSearch(search)) => {
            all["AmazonopensearchserviceDestinationDescription"] = complete(search::describe(spec, search));
        }
        Some(Destination::Http(http)) => {
            all["HttpEndpointDestinationDescription"] = complete(http::describe(spec, http))
        }
        Some(Destination::Postgres(_) | Destination::RemoteStream(_)) | None => {}
    }
    all
}

fn blank(name: &str) -> Destination {
    match name {
        "S3" | "ExtendedS3" | "Iceberg" => Destination::Files(Files { format: Format::Raw.into(), ..Files::default() }),
        "HttpEndpoint" => Destination::Http(Http::default()),
        _ => Destination::OpenSearch(OpenSearch { rotation: search::ROTATION_DEFAULT.into(), ..OpenSearch::default() }),
    }
}

/// In bytes and milliseconds.
fn read_buffering(hints: &Member, mib_max: u64) -> Result<(Option<u64>, Option<u64>), Fault> {
    let mib = hints.get("SizeInMBs").integer(1..=mib_max)?;
    let seconds = hints.get("IntervalInSeconds").integer(0..=limits::INTERVAL_MS_MAX / 1000)?;
    Ok((mib.map(|mib| mib * MIB), seconds.map(|seconds| seconds * 1000)))
}

fn describe_buffering(spec: &Delivery) -> Value {
    json!({"SizeInMBs": spec.batch_bytes().div_ceil(MIB), "IntervalInSeconds": spec.interval_ms().div_ceil(1000)})
}

fn read_retry_ms(config: &Member) -> Result<Option<u64>, Fault> {
    let seconds = config.get("RetryOptions").get("DurationInSeconds").integer(0..=limits::RETRY_MS_MAX / 1000)?;
    Ok(seconds.map(|seconds| seconds * 1000))
}

fn describe_retry(spec: &Delivery) -> Option<Value> {
    spec.retry_ms.map(|ms| json!({"DurationInSeconds": ms.div_ceil(1000)}))
}

/// Replaces a field if the request has a value for it.
fn replace<T>(field: &mut T, value: Option<impl Into<T>>) {
    if let Some(value) = value {
        *field = value.into();
    }
}
