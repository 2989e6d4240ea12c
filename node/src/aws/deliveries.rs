//! What Firehose's delivery streams and Kinesis' channels share: both are resources whose spec is a `Delivery`.

use braid_pipeline::{Delivery, Files, Format, Iceberg, Spec};
use braid_stream::catalog::Resource;

use super::Shared;
use super::sigv4::Caller;
use super::wire::fault::{Fault, FaultKind};
use super::wire::members::Member;
use crate::call::{Call, Error};
use crate::service::{Intent, ResourceView, StreamFrom};

/// Expressions of prefixes.
pub const HOUR: &str = "!{timestamp:yyyy/MM/dd/HH}/";
pub const ERROR_TYPE: &str = "!{firehose:error-output-type}";

/// How many resources a listing reads at once.
const PAGE: usize = 100;

pub fn spec(resource: &Resource) -> Result<Delivery, Fault> {
    Delivery::from_bytes(&resource.definition.spec)
        .map_err(|error| Fault::new(FaultKind::InternalFailure, error.to_string()))
}

/// Why records are not being delivered; `None` if they are.
pub fn waiting_reason(view: &ResourceView) -> Option<String> {
    if view.resource.paused {
        return Some("The delivery is paused.".into());
    }
    let reported = view.denied.as_ref().or(view.workers.iter().find_map(|worker| worker.waiting.as_ref()));
    let idle = || view.workers.is_empty().then(|| "No worker runs the delivery yet. Is `braid worker` running?".into());
    reported.map(|why| format!("The delivery waits: {why}")).or_else(idle)
}

/// `s3://BUCKET/`, from a BucketARN.
pub fn read_bucket(arn: &Member) -> Result<String, Fault> {
    let is_name = |name: &str| {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        name.len() <= 255 && name.starts_with(char::is_alphanumeric) && name.bytes().all(allowed)
    };
    match arn.required_text(1..=2048)?.split(':').collect::<Vec<_>>()[..] {
        ["arn", _, "s3", "", "", name] if is_name(name) => Ok(format!("s3://{name}/")),
        _ => Err(arn.malformed("must have the form arn:aws:s3:::BUCKET")),
    }
}

/// The inverse of [`read_bucket`], in the partition of the ARN `like`. A directory has no ARN, and keeps its URL.
pub fn bucket_arn(url: &str, like: &str) -> String {
    let partition = like.split(':').nth(1).unwrap_or("aws");
    let arn = |bucket: &str| format!("arn:{partition}:s3:::{}", bucket.trim_end_matches('/'));
    url.strip_prefix("s3://").map_or_else(|| url.to_owned(), arn)
}

/// The URL of the bucket or directory, and the whole prefix within it.
pub fn split_location(files: &Files) -> (String, String) {
    let url = format!("{}/", files.url.trim_end_matches('/'));
    match url.strip_prefix("s3://").and_then(|rest| rest.split_once('/')) {
        Some((bucket, path)) => {
            let path = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
            (format!("s3://{bucket}/"), format!("{path}{}", files.prefix()))
        }
        None => (url, files.prefix().to_owned()),
    }
}

/// The Iceberg table at `WAREHOUSE/NAMESPACE/TABLE`.
pub fn iceberg_table(warehouse: &str, names: [Member; 2]) -> Result<Files, Fault> {
    let mut url = warehouse.trim_end_matches('/').to_owned();
    for member in names {
        let name = member.required_text(1..=255)?;
        if name.starts_with('.') || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._".contains(&byte)) {
            return Err(member.malformed("must consist of [a-zA-Z0-9._], and not begin with a dot"));
        }
        url.extend(["/", name]);
    }
    Ok(Files { url, format: Format::Parquet.into(), iceberg: Some(Iceberg::default().into()), ..Files::default() })
}

/// The inverse of [`iceberg_table`]: warehouse, namespace and table.
pub fn split_table(files: &Files) -> [&str; 3] {
    let (rest, table) = files.url.trim_end_matches('/').rsplit_once('/').unwrap_or_default();
    let (warehouse, namespace) = rest.rsplit_once('/').unwrap_or_default();
    [warehouse, namespace, table]
}

/// Refuses logging to CloudWatch, and says where a `kind` of resource reports its errors.
pub fn refuse_logging(enabled: &Member, kind: &str) -> Result<(), Fault> {
    if enabled.flag()? != Some(true) {
        return Ok(());
    }
    enabled.refuse(&format!(
        "there is no CloudWatch. Set it to false; `braid {kind} describe NAME` and `braid {kind} errors NAME` show the errors"
    ))
}

/// The resources of one kind in a caller's account and region.
pub struct Listing<'a> {
    api: &'a Shared,
    kind: &'static str,
    namespace: String,
}

impl<'a> Listing<'a> {
    pub(super) fn new(api: &'a Shared, caller: &Caller, kind: &'static str) -> Listing<'a> {
        Listing { api, kind, namespace: api.home.namespace(&caller.account, &caller.region).unwrap_or_default() }
    }

    pub fn intent(self) -> Intent {
        Intent::ListResources { kind: self.kind.into(), namespace: Some(self.namespace) }
    }

    /// The first `limit` resources after a name that pass `filter`, and whether there are more.
    pub async fn page(
        self,
        call: &Call,
        after: &str,
        limit: usize,
        filter: impl Fn(&ResourceView) -> bool,
    ) -> Result<(Vec<ResourceView>, bool), Error> {
        let (mut found, mut next) = (Vec::new(), Some(StreamFrom::After(after.to_owned())));
        while let Some(from) = next.filter(|_| found.len() <= limit) {
            let page =
                self.api.service.resources.list_resources(call, self.kind, Some(&self.namespace), from, PAGE).await?;
            found.extend(page.resources.into_iter().filter(&filter));
            next = page.next.map(StreamFrom::Token);
        }
        let has_more = found.len() > limit;
        found.truncate(limit);
        Ok((found, has_more))
    }
}
