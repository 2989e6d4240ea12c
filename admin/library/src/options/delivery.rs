//! The options that create or change a delivery.

use braid_client::Client;
use braid_pipeline::{Delivery, Files, Format};

use super::destination::{ServerFlags, apply_url, buckets, files, http, iceberg, postgres, remote_stream, search};
use super::files::{FileFlags, apply_copy, omit_partition_columns};
use super::tables::TableFlags;
use super::{OptionsError, Reset, clear, refuse, set};
use crate::drafts;
use crate::schemas::Version;
use crate::units::{parse_bytes, parse_ms};

const COPY_INTERVAL_MS: u64 = 1_000;
/// Each table of a batch costs a statement.
const COPY_BATCH_BYTES: u64 = 16 << 20;

#[derive(clap::Args)]
pub struct DeliveryOptions {
    #[arg(
        long,
        value_name = "URL",
        help = "The destination: file:///DIR, s3://BUCKET/PATH, postgres://USER@HOST/DATABASE, \
                braid+https://HOST:PORT/STREAM, opensearch+https://HOST/INDEX or https://HOST/PATH"
    )]
    pub to: Option<String>,
    /// Write a shard's batch when its first record has waited this long [default: 1s for a database copy in PostgreSQL, 250ms to another cluster, otherwise 10s]
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    every: Option<u64>,
    /// Write it earlier at this size [default: 64MiB for files, 16MiB for a database copy in PostgreSQL, otherwise 5MiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    batch_bytes: Option<u64>,
    /// Move records to the error stream once the destination has been unavailable this long [default: wait]
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    retry_for: Option<u64>,

    #[command(flatten)]
    files: FileFlags,
    /// A jq program that returns the values for !{partitionKeyFromQuery:NAME} in the prefix
    #[arg(long, value_name = "PROGRAM")]
    partition_query: Option<String>,
    /// The server of all the delivery's buckets [default: from the workers' configuration]
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
    /// Their region [default: from the workers' configuration]
    #[arg(long, value_name = "REGION")]
    s3_region: Option<String>,

    #[command(flatten)]
    servers: ServerFlags,
    #[command(flatten)]
    tables: TableFlags,
    #[command(flatten)]
    steps: StepFlags,
}

#[derive(clap::Args)]
#[command(next_help_heading = "On the way")]
struct StepFlags {
    /// The version of the stream's schema: a number, latest or none [default at creation: latest; none for raw and lines]
    #[arg(long, value_name = "VERSION")]
    schema_version: Option<Version>,
    /// Filter or transform with jq: each output is delivered
    #[arg(long, value_name = "PROGRAM")]
    jq: Option<String>,
    /// Transform with this function of the workers' configuration, by Firehose's contract
    #[arg(long, value_name = "NAME")]
    function: Option<String>,
    /// After N retries of an invocation, its records fail [default: 3]
    #[arg(long, value_name = "N")]
    function_retries: Option<u32>,
    /// The size of one invocation's records [default: 1MiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    function_batch_bytes: Option<u64>,
    /// The time limit of one invocation [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = parse_ms)]
    function_timeout: Option<u64>,
    /// Also write the unchanged source records to this directory or bucket, one a line
    #[arg(long, value_name = "URL")]
    backup_to: Option<String>,
    /// A setting of the backup: format, compression, prefix, time-zone, extension or short-names
    #[arg(long, value_name = "FLAG=VALUE")]
    backup_option: Vec<String>,
    /// Also write failures to this directory or bucket; the error stream always gets them
    #[arg(long, value_name = "URL")]
    errors_to: Option<String>,
    /// A setting of those files, as for --backup-option
    #[arg(long, value_name = "FLAG=VALUE")]
    errors_option: Vec<String>,
}

impl DeliveryOptions {
    /// The values of `--unset`.
    pub const RESETS: &'static [(&'static str, Reset<Delivery>)] = &[
        ("every", |spec| clear(&mut spec.interval_ms)),
        ("batch-bytes", |spec| clear(&mut spec.batch_bytes)),
        ("retry-for", |spec| clear(&mut spec.retry_ms)),
        ("format", |spec| files(spec).is_some_and(|files| clear(&mut files.format))),
        ("compression", |spec| files(spec).is_some_and(|files| clear(&mut files.compression))),
        ("prefix", |spec| files(spec).is_some_and(|files| clear(&mut files.prefix))),
        ("partition-by", |spec| iceberg(spec).is_none() && files(spec).is_some_and(|files| clear(&mut files.prefix))),
        ("keep-snapshots", |spec| iceberg(spec).is_some_and(|table| clear(&mut table.keep_snapshots_ms))),
        ("warehouse", |spec| iceberg(spec).is_some_and(|table| clear(&mut table.warehouse))),
        ("oauth", |spec| iceberg(spec).is_some()),
        ("oauth-url", |spec| iceberg(spec).is_some_and(|table| clear(&mut table.oauth_url))),
        ("oauth-scope", |spec| iceberg(spec).is_some_and(|table| clear(&mut table.oauth_scope))),
        ("source-table", |spec| match &mut spec.upsert {
            Some(upsert) => clear(&mut upsert.source_table),
            None => iceberg(spec).is_some() && clear(&mut spec.source_table),
        }),
        ("drops", |spec| spec.copy.as_mut().is_some_and(|copy| clear(&mut copy.drops))),
        ("create-table", |spec| postgres(spec).is_some_and(|postgres| clear(&mut postgres.create_table))),
        ("keep-partition-columns", |spec| files(spec).is_some_and(omit_partition_columns)),
        ("keep-slashes", |spec| files(spec).is_some_and(|files| clear(&mut files.keep_slashes))),
        ("time-zone", |spec| files(spec).is_some_and(|files| clear(&mut files.time_zone))),
        ("extension", |spec| files(spec).is_some_and(|files| clear(&mut files.extension))),
        ("schema", |spec| files(spec).is_some_and(|files| clear(&mut files.schema))),
        ("short-names", |spec| files(spec).is_some_and(|files| clear(&mut files.short_names))),
        ("partition-query", |spec| clear(&mut spec.partition_query)),
        ("s3-endpoint", |spec| for_buckets(spec, |files| files.endpoint.clear())),
        ("s3-region", |spec| for_buckets(spec, |files| files.region.clear())),
        ("s3-key", |spec| buckets(spec).iter().any(Option::is_some)),
        ("password", |spec| postgres(spec).is_some() || search(spec).is_some()),
        ("remote-key", |spec| spec.remote_stream().is_some()),
        ("remote-ca", |spec| {
            let cluster = remote_stream(spec).and_then(|remote| remote.cluster.as_mut());
            cluster.is_some_and(|cluster| clear(&mut cluster.ca))
        }),
        ("origin", |spec| remote_stream(spec).is_some_and(|remote| clear(&mut remote.origin))),
        ("bandwidth", |spec| remote_stream(spec).is_some_and(|remote| clear(&mut remote.bytes_per_s))),
        ("token", |spec| http(spec).is_some() || iceberg(spec).is_some()),
        ("signing-secret", |spec| http(spec).is_some_and(|http| std::mem::take(&mut http.signed))),
        ("table-schema", |spec| postgres(spec).is_some_and(|postgres| clear(&mut postgres.schema))),
        ("column", |spec| postgres(spec).is_some_and(|postgres| clear(&mut postgres.column))),
        ("rotation", |spec| search(spec).is_some_and(|search| clear(&mut search.rotation))),
        ("user", |spec| search(spec).is_some_and(|search| clear(&mut search.user))),
        ("gzip", |spec| http(spec).is_some_and(|http| clear(&mut http.gzip))),
        ("attribute", |spec| http(spec).is_some_and(|http| clear(&mut http.attributes))),
        ("jq", |spec| clear(&mut spec.jq)),
        ("function-retries", |spec| spec.transform.as_mut().is_some_and(|step| clear(&mut step.retries))),
        ("function-batch-bytes", |spec| spec.transform.as_mut().is_some_and(|step| clear(&mut step.batch_bytes))),
        ("function-timeout", |spec| spec.transform.as_mut().is_some_and(|step| clear(&mut step.timeout_ms))),
        ("function", |spec| clear(&mut spec.transform)),
        ("backup-to", |spec| clear(&mut spec.backup)),
        ("errors-to", |spec| clear(&mut spec.error_files)),
    ];

    /// The fields of the spec whose flags have other names.
    pub const FLAGS: &'static [(&'static str, &'static str)] = &[
        ("url", "to"),
        ("index", "to (the index)"),
        ("endpoints", "to"),
        ("ca", "remote-ca"),
        ("bytes_per_s", "bandwidth"),
        ("interval_ms", "every"),
        ("retry_ms", "retry-for"),
        ("keep_snapshots_ms", "keep-snapshots"),
        ("endpoint", "s3-endpoint"),
        ("region", "s3-region"),
        ("attributes", "attribute"),
        ("transform.retries", "function-retries"),
        ("transform.batch_bytes", "function-batch-bytes"),
        ("transform.timeout_ms", "function-timeout"),
        ("backup", "backup-to"),
        ("error_files", "errors-to"),
        ("copy", "copy-of"),
        ("transform", "function"),
        ("declared", "schema-version"),
    ];

    /// Changes only what was given.
    pub fn apply(&self, spec: &mut Delivery) -> Result<(), OptionsError> {
        let old_buckets = buckets(spec).map(|files| files.cloned());
        if let Some(url) = &self.to {
            let is_new = spec.destination.is_none();
            apply_url(spec, url)?;
            if is_new && spec.copy.is_some() {
                apply_copy_defaults(spec);
            }
        }
        set(&mut spec.interval_ms, &self.every);
        set(&mut spec.batch_bytes, &self.batch_bytes);
        set(&mut spec.retry_ms, &self.retry_for);
        set(&mut spec.partition_query, &self.partition_query);
        self.files.apply(files(spec))?;
        self.servers.apply(spec)?;
        self.tables.apply(spec)?;
        self.steps.apply(spec)?;
        self.apply_s3(spec, &old_buckets)
    }

    /// Adds what the spec takes from the cluster.
    pub async fn resolve(&self, spec: &mut Delivery, client: &Client, is_new: bool) -> Result<(), OptionsError> {
        if spec.copy.is_some() {
            refuse(
                &[("schema-version", self.steps.schema_version.is_some())],
                "other deliveries than a database copy",
            )?;
        } else {
            drafts::type_delivery(client, spec, self.steps.schema_version, is_new).await?;
        }
        self.tables.resolve(spec, client).await
    }

    /// The jq programs that were given, each with the name of its flag.
    pub fn jq_programs(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let flags = [("jq", &self.steps.jq), ("partition-query", &self.partition_query)];
        flags.into_iter().filter_map(|(flag, program)| Some((flag, program.as_ref()?)))
    }

    fn apply_s3(&self, spec: &mut Delivery, old_buckets: &[Option<Files>; 3]) -> Result<(), OptionsError> {
        // The buckets share one key, so a bucket that is added later is on the server of the others.
        for (new, old) in buckets(spec).into_iter().zip(old_buckets) {
            if let (Some(added), None, Some(other)) = (new, old, old_buckets.iter().flatten().next()) {
                added.endpoint.clone_from(&other.endpoint);
                added.region.clone_from(&other.region);
            }
        }
        let applied = for_buckets(spec, |files| {
            set(&mut files.endpoint, &self.s3_endpoint);
            set(&mut files.region, &self.s3_region);
        });
        let given = [("s3-endpoint", self.s3_endpoint.is_some()), ("s3-region", self.s3_region.is_some())];
        if applied { Ok(()) } else { refuse(&given, "s3:// URLs") }
    }
}

impl StepFlags {
    fn apply(&self, spec: &mut Delivery) -> Result<(), OptionsError> {
        set(&mut spec.jq, &self.jq);
        if let Some(function) = &self.function {
            spec.transform.get_or_insert_default().function = function.clone();
        }
        if let Some(transform) = &mut spec.transform {
            set(&mut transform.retries, &self.function_retries);
            set(&mut transform.batch_bytes, &self.function_batch_bytes);
            set(&mut transform.timeout_ms, &self.function_timeout);
        } else {
            let given = [
                ("function-retries", self.function_retries.is_some()),
                ("function-batch-bytes", self.function_batch_bytes.is_some()),
                ("function-timeout", self.function_timeout.is_some()),
            ];
            refuse(&given, "a delivery with --function")?;
        }
        apply_copy("backup", &mut spec.backup, &self.backup_to, &self.backup_option)?;
        apply_copy("errors", &mut spec.error_files, &self.errors_to, &self.errors_option)
    }
}

/// A copy in PostgreSQL should be current. One in files is an Iceberg table.
fn apply_copy_defaults(spec: &mut Delivery) {
    if postgres(spec).is_some() {
        spec.interval_ms = Some(COPY_INTERVAL_MS);
        spec.batch_bytes = Some(COPY_BATCH_BYTES);
    } else if let Some(files) = files(spec) {
        files.format = Format::Parquet.into();
        files.iceberg.get_or_insert_default();
    }
}

/// Returns whether the delivery has a bucket.
fn for_buckets(spec: &mut Delivery, change: impl FnMut(&mut Files)) -> bool {
    buckets(spec).into_iter().flatten().for_each(change);
    buckets(spec).iter().any(Option::is_some)
}
