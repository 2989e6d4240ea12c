//! `--to`, and the flags of destinations that are servers.

use braid_pipeline::{Delivery, Destination, Files, Http, Iceberg, OpenSearch, Postgres, RemoteStream, Rotation};

use super::files::one_of;
use super::{OptionsError, refuse, set};
use crate::units::{parse_bytes, parse_ms, parse_tag};

const ROTATIONS: [(&str, Rotation); 5] = [
    ("none", Rotation::None),
    ("hour", Rotation::Hour),
    ("day", Rotation::Day),
    ("week", Rotation::Week),
    ("month", Rotation::Month),
];

#[derive(clap::Args)]
pub struct ServerFlags {
    /// Names this site in each record's header braid-origin [default: the delivery's uid]
    #[arg(long, value_name = "NAME", help_heading = "Another cluster")]
    origin: Option<String>,
    /// The most that each worker sends per second, before compression; 0 for no limit [default: 0]
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes, help_heading = "Another cluster")]
    bandwidth: Option<u64>,
    /// How long a replaced snapshot stays readable [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = parse_ms, help_heading = "Iceberg")]
    keep_snapshots: Option<u64>,
    /// A REST catalog, with --table NAMESPACE.TABLE [default: none; the metadata files say what is current]
    #[arg(long, value_name = "URL", help_heading = "Iceberg")]
    catalog: Option<String>,
    /// The catalog's warehouse
    #[arg(long, value_name = "NAME", help_heading = "Iceberg")]
    warehouse: Option<String>,
    /// Where the credentials of --oauth-file or --oauth-env get a token [default: the catalog's /v1/oauth/tokens]
    #[arg(long, value_name = "URL", help_heading = "Iceberg")]
    oauth_url: Option<String>,
    /// The scope of that token [default: catalog]
    #[arg(long, value_name = "SCOPE", help_heading = "Iceberg")]
    oauth_scope: Option<String>,
    /// The table
    #[arg(long, value_name = "NAME", help_heading = "PostgreSQL")]
    table: Option<String>,
    /// The table's schema [default: by the user's search path]
    #[arg(long, value_name = "NAME", help_heading = "PostgreSQL")]
    table_schema: Option<String>,
    /// Put each whole record into this column [default: each field into the column of its name]
    #[arg(long, value_name = "NAME", help_heading = "PostgreSQL")]
    column: Option<String>,
    /// How often to begin a new index [default: none]
    #[arg(long, value_parser = one_of(&ROTATIONS), help_heading = "OpenSearch")]
    rotation: Option<i32>,
    /// The user for basic authentication
    #[arg(long, value_name = "NAME", help_heading = "OpenSearch")]
    user: Option<String>,
    /// Compress requests
    #[arg(long, help_heading = "HTTP")]
    gzip: bool,
    /// Send this in X-Amz-Firehose-Common-Attributes; repeat it for several
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_tag, help_heading = "HTTP")]
    attribute: Vec<(String, String)>,
}

impl ServerFlags {
    pub fn apply(&self, spec: &mut Delivery) -> Result<(), OptionsError> {
        let mut table = &self.table;
        if let Some(iceberg) = iceberg(spec) {
            set(&mut iceberg.keep_snapshots_ms, &self.keep_snapshots);
            set(&mut iceberg.catalog, &self.catalog);
            set(&mut iceberg.warehouse, &self.warehouse);
            set(&mut iceberg.oauth_url, &self.oauth_url);
            set(&mut iceberg.oauth_scope, &self.oauth_scope);
            set(&mut iceberg.table, std::mem::replace(&mut table, &None));
        } else {
            let given = [
                ("keep-snapshots", self.keep_snapshots.is_some()),
                ("catalog", self.catalog.is_some()),
                ("warehouse", self.warehouse.is_some()),
                ("oauth-url", self.oauth_url.is_some()),
                ("oauth-scope", self.oauth_scope.is_some()),
            ];
            refuse(&given, "--format iceberg")?;
        }
        if let Some(postgres) = postgres(spec) {
            set(&mut postgres.table, &self.table);
            set(&mut postgres.schema, &self.table_schema);
            set(&mut postgres.column, &self.column);
        } else {
            let flags = [("table", table), ("table-schema", &self.table_schema), ("column", &self.column)];
            refuse(&flags.map(|(flag, value)| (flag, value.is_some())), "postgres:// destinations")?;
        }
        if let Some(search) = search(spec) {
            set(&mut search.rotation, &self.rotation);
            set(&mut search.user, &self.user);
        } else {
            refuse(&[("rotation", self.rotation.is_some()), ("user", self.user.is_some())], "OpenSearch destinations")?;
        }
        if let Some(remote) = remote_stream(spec) {
            set(&mut remote.origin, &self.origin);
            set(&mut remote.bytes_per_s, &self.bandwidth);
        } else {
            let given = [("origin", self.origin.is_some()), ("bandwidth", self.bandwidth.is_some())];
            refuse(&given, "braid+https:// destinations")?;
        }
        if let Some(http) = http(spec) {
            http.gzip |= self.gzip;
            http.attributes.extend(self.attribute.iter().cloned());
        } else {
            refuse(&[("gzip", self.gzip), ("attribute", !self.attribute.is_empty())], "HTTP destinations")?;
        }
        Ok(())
    }
}

pub fn apply_url(spec: &mut Delivery, url: &str) -> Result<(), OptionsError> {
    spec.set_url(url).map_err(|error| OptionsError::Invalid {
        message: format!("--to: {}", error.message),
        hint: (!url.contains("://")).then_some("For a directory here: --to \"file://$PWD/lake\""),
    })
}

pub fn files(spec: &mut Delivery) -> Option<&mut Files> {
    if let Some(Destination::Files(files)) = &mut spec.destination { Some(files) } else { None }
}

pub fn iceberg(spec: &mut Delivery) -> Option<&mut Iceberg> {
    files(spec)?.iceberg.as_deref_mut()
}

pub fn postgres(spec: &mut Delivery) -> Option<&mut Postgres> {
    if let Some(Destination::Postgres(postgres)) = &mut spec.destination { Some(postgres) } else { None }
}

pub fn search(spec: &mut Delivery) -> Option<&mut OpenSearch> {
    if let Some(Destination::OpenSearch(search)) = &mut spec.destination { Some(search) } else { None }
}

pub fn http(spec: &mut Delivery) -> Option<&mut Http> {
    if let Some(Destination::Http(http)) = &mut spec.destination { Some(http) } else { None }
}

/// The destination, the backup and the error files, each if it is in S3.
pub fn buckets(spec: &mut Delivery) -> [Option<&mut Files>; 3] {
    let destination = if let Some(Destination::Files(files)) = &mut spec.destination { Some(files) } else { None };
    let outputs = [destination, spec.backup.as_mut(), spec.error_files.as_mut()];
    outputs.map(|output| output.filter(|files| files.url.starts_with("s3://")))
}

pub fn remote_stream(spec: &mut Delivery) -> Option<&mut RemoteStream> {
    if let Some(Destination::RemoteStream(remote)) = &mut spec.destination { Some(remote) } else { None }
}
