//! The flags that name an object store.

use std::path::PathBuf;

use braid_node::config::ObjectStoreConfig;
use braid_node::tier::ObjectStore;
use clap::builder::BoolishValueParser;

use crate::commands::node::Settings;
use crate::exit::Failure;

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

// For commands that write to the object store themselves. A doc comment would replace their help.
#[derive(clap::Args)]
#[command(next_help_heading = "The object store")]
pub struct BucketArgs {
    /// Take it from this node's configuration file
    #[arg(long, value_name = "PATH", conflicts_with = "object_store")]
    config: Option<PathBuf>,
    #[command(flatten)]
    flags: ObjectStoreArgs,
}

impl BucketArgs {
    /// Sends no request yet.
    pub async fn open(&self) -> Result<ObjectStore, Failure> {
        let config = match &self.config {
            Some(file) => {
                let unset = || Failure::usage(format!("{} sets no object_store", file.display()));
                Settings::default().load(Some(file)).await?.object_store_config().ok_or_else(unset)?
            }
            None => self.flags.config()?.ok_or_else(|| {
                Failure::usage(
                    "name the object store with --object-store, or give a node's configuration with --config",
                )
            })?,
        };
        ObjectStore::open(&config).await.map_err(Failure::usage)
    }
}
