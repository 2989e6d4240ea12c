//! `braid cluster storage` and `braid cluster check-bucket`, and the flags that name an object store.

use std::path::PathBuf;

use braid_admin::json::StreamStorage;
use braid_admin::text::counted;
use braid_client::Client;
use braid_node::config::ObjectStoreConfig;
use clap::builder::BoolishValueParser;
use serde_json::{Value, json};

use crate::exit::Failure;
use crate::output::{Format, note, print_json, print_result, print_table, print_warning, table, waiting};
use crate::units::size::bytes_text;
use crate::units::time::age_text;

#[derive(clap::Args)]
pub struct ObjectStoreArgs {
    /// The object store for tiered storage: `file:///DIR` or `s3://BUCKET/PATH`
    #[arg(long, value_name = "URL")]
    object_store: Option<String>,
    /// Its S3 server
    #[arg(long, value_name = "URL", requires = "object_store")]
    object_store_endpoint: Option<String>,
    /// Its region [default: us-east-1]
    #[arg(long, value_name = "REGION", requires = "object_store")]
    object_store_region: Option<String>,
    /// A file with its access key, ID:SECRET
    #[arg(long, value_name = "FILE", requires = "object_store")]
    object_store_key_file: Option<PathBuf>,
    /// on: instead of a key, use the AWS_* variables, or the role of this pod, container or EC2 instance
    #[arg(long, value_name = "SWITCH", requires = "object_store", value_parser = BoolishValueParser::new())]
    #[arg(hide_possible_values = true)]
    object_store_ambient_credentials: Option<bool>,
    /// A PEM file with the CAs of its server, trusted beside the system's
    #[arg(long, value_name = "FILE", requires = "object_store")]
    object_store_ca_file: Option<PathBuf>,
    /// on: send requests to BUCKET.HOST instead of HOST/BUCKET
    #[arg(long, value_name = "SWITCH", requires = "object_store", value_parser = BoolishValueParser::new())]
    #[arg(hide_possible_values = true)]
    object_store_virtual_hosted: Option<bool>,
    /// on: send a SHA-256 checksum with each upload, as Object Lock requires
    #[arg(long, value_name = "SWITCH", requires = "object_store", value_parser = BoolishValueParser::new())]
    #[arg(hide_possible_values = true)]
    object_store_checksums: Option<bool>,
    /// The KMS key with which its server encrypts new objects
    #[arg(long, value_name = "KEY", requires = "object_store")]
    object_store_kms_key_id: Option<String>,
}

impl ObjectStoreArgs {
    pub fn config(&self) -> Result<Option<ObjectStoreConfig>, Failure> {
        let Some(url) = self.object_store.clone() else { return Ok(None) };
        let absolute = |file: &Option<PathBuf>| file.as_ref().map(std::path::absolute).transpose();
        let config = ObjectStoreConfig {
            url,
            endpoint: self.object_store_endpoint.clone(),
            region: self.object_store_region.clone(),
            key_file: absolute(&self.object_store_key_file)?,
            ambient_credentials: self.object_store_ambient_credentials.unwrap_or(false),
            ca_file: absolute(&self.object_store_ca_file)?,
            virtual_hosted: self.object_store_virtual_hosted.unwrap_or(false),
            checksums: self.object_store_checksums.unwrap_or(false),
            kms_key_id: self.object_store_kms_key_id.clone(),
        };
        config.check().map_err(Failure::usage)?;
        Ok(Some(config))
    }
}

pub async fn status(client: &Client, format: Format) -> Result<(), Failure> {
    let status = client.storage().await?;
    let nodes = status.node_errors.iter().map(|(node, error)| format!("node {node}: {error}"));
    let groups = status.group_errors.iter().map(|(group, error)| format!("Raft group {group}: {error}"));
    let silent = status.silent_groups.iter().map(|group| format!("Raft group {group} has no leader that responds"));
    let errors = Vec::from_iter(nodes.chain(groups).chain(silent));
    if format == Format::Json {
        let streams = Vec::from_iter(status.streams.iter().map(StreamStorage::from));
        return Ok(print_json(&json!({ "tiered": status.is_tiered, "streams": streams, "errors": errors }))?);
    }
    let mut rows = table(&["stream", "local", "tiered", "compressed", "objects", "upload lag"]);
    for stream in status.streams {
        let [local, tiered, stored] = [stream.local_bytes, stream.tiered_bytes, stream.stored_bytes].map(bytes_text);
        rows.add_row([stream.stream, local, tiered, stored, stream.objects.to_string(), age_text(stream.upload_lag)]);
    }
    print_table(&rows)?;
    if !status.is_tiered {
        note(format, "Tiered storage is off. It starts when all nodes share an object_store.");
    }
    errors.iter().for_each(|error| print_warning(error, format));
    Ok(())
}

pub async fn check_bucket(client: &Client, is_deep: bool, format: Format) -> Result<(), Failure> {
    let status = client.storage().await?;
    if let Some((node, error)) = status.node_errors.first_key_value() {
        return Err(Failure::failed(format!("node {node}: {error}")));
    }
    if !status.is_tiered {
        return Err(Failure::failed("tiered storage is off: there is no bucket to check"));
    }
    let check = waiting("reading the objects".to_owned(), braid_backup::check_bucket(client, is_deep)).await?;
    let (objects, bytes) = (counted(check.objects, "object"), bytes_text(check.bytes));
    let mut lines = vec![format!(
        "{objects} ({bytes}) with {}",
        if is_deep { "all checksums intact" } else { "an intact index; --deep reads all bytes" }
    )];
    lines.extend(check.orphans.iter().map(|key| format!("{key} belongs to no stream")));
    lines.extend(check.lost.iter().map(|lost| {
        format!(
            "stream {}: {}{}",
            lost.stream,
            lost.error,
            if lost.is_local { "; the nodes will upload its records again" } else { "" }
        )
    }));
    let lost = check.lost.iter().map(|lost| json!({ "stream": lost.stream.as_str(), "key": lost.key, "error": lost.error.to_string(), "local": lost.is_local }));
    let result = json!({ "objects": check.objects, "bytes": check.bytes, "lost": Value::from_iter(lost), "orphans": check.orphans });
    print_result(format, &lines.join("\n"), result)?;
    if check.lost.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!("the bucket has lost {}", counted(check.lost.len() as u64, "object")))
        .hint("See docs/operate/tiered-storage.md, \"A lost object\"."))
}
