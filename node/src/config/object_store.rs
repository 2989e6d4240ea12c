//! The settings that say where the object store is.

use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

/// The setting `object_store`, and those whose names begin with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectStoreConfig {
    /// `file:///DIR` or `s3://BUCKET/PATH`.
    pub url: String,
    pub endpoint: Option<String>,
    pub region: Option<String>,
    pub key_file: Option<PathBuf>,
}

impl ObjectStoreConfig {
    /// `None` unless the URL is a directory's.
    pub fn directory(&self) -> Option<PathBuf> {
        let path = self.url.strip_prefix("file://").filter(|path| path.starts_with('/'))?;
        Some(percent_decode_str(path).decode_utf8().ok()?.as_ref().into())
    }

    /// The error says why the settings don't fit together.
    pub fn check(&self) -> Result<(), &'static str> {
        match (self.directory(), &self.endpoint, &self.region, &self.key_file) {
            (Some(_), None, None, None) => Ok(()),
            (Some(_), ..) => Err("an endpoint, a region and a key file apply only to s3://BUCKET/PATH"),
            _ if !self.url.starts_with("s3://") => {
                Err("the object store must be file:///DIR, with an absolute path, or s3://BUCKET/PATH")
            }
            (None, Some(_), _, Some(_)) => Ok(()),
            _ => Err("an s3:// URL needs the object store's endpoint and key file"),
        }
    }
}

impl super::NodeConfig {
    /// `None`: records stay on the local disks.
    pub fn object_store_config(&self) -> Option<ObjectStoreConfig> {
        Some(ObjectStoreConfig {
            url: self.object_store.clone()?,
            endpoint: self.object_store_endpoint.clone(),
            region: self.object_store_region.clone(),
            key_file: self.object_store_key_file.clone(),
        })
    }
}
