//! Translates between a channel's members and a delivery's spec, in pure functions.
//!
//! Members that the spec has no field for are kept in its annotations, under their own names.

use braid_pipeline::{Compression, Delivery, Destination, Files, Format, limits};

use super::tables;
use crate::aws::deliveries::{ERROR_TYPE, HOUR, bucket_arn, read_bucket, refuse_logging, split_location};
use crate::aws::names::Home;
use crate::aws::wire::fault::Fault;
use crate::aws::wire::members::{Member, word};
use crate::aws::wire::value::Structure;

const FRESHNESS_MS_DEFAULT: u64 = 300_000;
const TEMPLATE_DEFAULT: &str = "kinesis-channel/!{channel-name}/!{channel-id}/!{yyyy}/!{MM}/!{dd}/!{HH}/\
    !{channel-name}-!{channel-id}-!{yyyy}-!{MM}-!{dd}-!{HH}-!{mm}!{extension}";
const FORMATS: &[(&str, Format)] = &[("JSON", Format::Jsonl), ("STRING", Format::Lines), ("BYTE_ARRAY", Format::Raw)];
const COMPRESSIONS: &[(&str, Compression)] =
    &[("NONE", Compression::None), ("GZIP", Compression::Gzip), ("ZSTD", Compression::Zstd)];
/// The annotation for the dead-letter bucket's ExpectedBucketOwner.
const ERRORS_OWNER: &str = "DeadLetterBucketOwner";

/// The spec for CreateChannel.
pub fn create(request: &Member, home: &Home, id: &str) -> Result<Delivery, Fault> {
    let mut spec = Delivery { interval_ms: Some(FRESHNESS_MS_DEFAULT), ..Delivery::default() };
    spec.annotations.insert("ChannelId".into(), id.into());
    keep(&mut spec, request, "ServiceExecutionRoleARN")?;
    let name = request.get("ChannelName").required_text(1..=128)?;
    let source = request.get("StreamConfigurationList").required()?.list(1..=1)?.remove(0);
    let stream = home.arn(source.get("StreamARN").required_text(1..=2048)?)?;
    spec.stream = stream.name.to_string();

    let (is_table, records) = (request.get(tables::MEMBER).is_present(), source.get("RecordConfiguration"));
    let destination = request.get(destination_member(is_table)).required()?;
    request.get(destination_member(!is_table)).refuse("a channel has only one destination")?;
    let storage = destination.get("StorageConfiguration");
    let files = if is_table {
        tables::read(&mut spec, &destination, &records)?
    } else {
        read_storage(
            &mut spec,
            &storage,
            &records,
            [("channel-name", name), ("channel-id", id), ("stream-name", stream.local())],
        )?
    };

    let queue = destination.get("DeadLetterQueueS3Configuration");
    let bucket = if queue.is_present() { &queue } else { &storage };
    spec.annotations.insert(ERRORS_OWNER.into(), bucket.get("ExpectedBucketOwner").required_text(12..=12)?.into());
    let default = format!("kinesis-channel/errors/{name}/{id}/");
    let prefix = queue.get("ErrorOutputPrefix").text(1..=512)?.unwrap_or(&default);
    spec.error_files = Some(Files {
        url: read_bucket(&bucket.get("BucketARN"))?,
        prefix: Some(format!("{prefix}{ERROR_TYPE}/{HOUR}")),
        format: Format::Lines.into(),
        ..Files::default()
    });
    spec.destination = Some(Destination::Files(files));
    update(request, spec)
}

fn destination_member(is_table: bool) -> &'static str {
    if is_table { tables::MEMBER } else { "S3DestinationConfiguration" }
}

fn read_storage(
    spec: &mut Delivery,
    storage: &Member,
    records: &Member,
    names: [(&str, &str); 3],
) -> Result<Files, Fault> {
    let mut files = Files { url: read_bucket(&storage.get("BucketARN"))?, short_names: true, ..Files::default() };
    files.set_format(records.get("RecordFormatType").choice(FORMATS)?.unwrap_or_default());
    files.set_compression(storage.get("CompressionType").choice(COMPRESSIONS)?.unwrap_or_default());
    storage.get("StorageClass").only("STANDARD")?;
    keep(spec, storage, "ExpectedBucketOwner")?;
    keep(spec, storage, "OutputKeyTemplate")?;
    let template = spec.annotations.entry("OutputKeyTemplate".into()).or_insert_with(|| TEMPLATE_DEFAULT.into());
    apply_template(&mut files, template, names).map_err(|why| storage.get("OutputKeyTemplate").invalid(why))?;
    Ok(files)
}

/// Applies the members that UpdateChannel can change.
pub fn update(request: &Member, mut spec: Delivery) -> Result<Delivery, Fault> {
    let freshness = request.get(destination_member(spec.iceberg().is_some())).get("DataFreshnessInSeconds");
    let seconds = freshness.integer(0..=limits::INTERVAL_MS_MAX / 1000)?;
    spec.interval_ms = seconds.map(|seconds| seconds * 1000).or(spec.interval_ms);
    let logs = request.get("LoggingConfiguration").get("CloudWatchLogs");
    refuse_logging(&logs.get("Enabled"), super::KIND)?;
    keep(&mut spec, &logs, "LogGroupName")?;
    keep(&mut spec, &logs, "LogStreamName")?;
    Ok(spec)
}

pub(super) fn keep(spec: &mut Delivery, parent: &Member, name: &str) -> Result<(), Fault> {
    spec.annotations.extend(parent.get(name).text(1..=1024)?.map(|text| (name.to_owned(), text.to_owned())));
    Ok(())
}

/// Turns a key template into a prefix and an extension. A worker puts a unique suffix between them.
fn apply_template(files: &mut Files, template: &str, names: [(&str, &str); 3]) -> Result<(), String> {
    let (mut prefix, mut extension, mut rest) = (String::new(), "", template);
    while let Some((literal, tail)) = rest.split_once("!{") {
        let (variable, tail) = tail.split_once('}').ok_or("has a !{ without its }")?;
        prefix += literal;
        rest = tail;
        match (variable, names.iter().find(|(name, _)| *name == variable)) {
            (_, Some((_, value))) => prefix += value,
            ("yyyy" | "yy" | "MM" | "dd" | "HH" | "mm", _) => prefix += &format!("!{{timestamp:{variable}}}"),
            _ if variable.starts_with("extension") && !rest.is_empty() => {
                return Err("must end with its extension".into());
            }
            ("extension", _) => {
                extension = word(&[(".gz", Compression::Gzip), (".zst", Compression::Zstd)], files.compression())
                    .unwrap_or_default();
            }
            _ => {
                let unknown = || format!("has the unknown variable !{{{variable}}}");
                extension = variable.strip_prefix("extension:").ok_or_else(unknown)?;
            }
        }
    }
    prefix += rest;
    if !prefix.is_empty() && !prefix.ends_with('/') {
        prefix.push('-');
    }
    (files.prefix, files.extension) = (Some(prefix), Some(extension.to_owned()));
    Ok(())
}

/// Adds a spec's members to a ChannelDescription. `stream` identifies its source, and `arn` is the channel's.
pub fn describe(description: Structure, stream: Structure, spec: &Delivery, arn: &str) -> Structure {
    let kept = |name: &str| spec.annotations.get(name).map(String::as_str);
    let bucket = |files: &Files, owner: &str| {
        let arn = bucket_arn(&split_location(files).0, arn);
        Structure::new().with("BucketARN", arn).with_some("ExpectedBucketOwner", kept(owner))
    };
    let files = match &spec.destination {
        Some(Destination::Files(files)) if files.iceberg.is_none() => Some(files),
        _ => None,
    };
    let storage = files.map(|files| {
        bucket(files, "ExpectedBucketOwner")
            .with_some("OutputKeyTemplate", kept("OutputKeyTemplate"))
            .with("StorageClass", "STANDARD")
            .with_some("CompressionType", word(COMPRESSIONS, files.compression()))
    });
    let queue = spec.error_files.as_ref().map(|files| {
        bucket(files, ERRORS_OWNER).with_some("ErrorOutputPrefix", split_location(files).1.split(ERROR_TYPE).next())
    });
    let destination = Structure::new()
        .with("DataFreshnessInSeconds", spec.interval_ms().div_ceil(1000) as i64)
        .with_some("DeadLetterQueueS3Configuration", queue)
        .with_some("StorageConfiguration", storage)
        .with_some(tables::LIST, tables::describe(spec));
    let format = files.map_or(Some("JSON"), |files| word(FORMATS, files.format()));
    let records =
        Structure::new().with_some("RecordFormatType", format).with_some("GSRSchemaARN", kept("GSRSchemaARN"));
    let logs = Structure::new()
        .with("Enabled", false)
        .with_some("LogGroupName", kept("LogGroupName"))
        .with_some("LogStreamName", kept("LogStreamName"));
    description
        .with_some("ServiceExecutionRoleARN", kept("ServiceExecutionRoleARN"))
        .with("StreamConfigurationList", vec![stream.with("RecordConfiguration", records)])
        .with(destination_member(spec.iceberg().is_some()), destination)
        .with("LoggingConfiguration", Structure::new().with("CloudWatchLogs", logs))
}
