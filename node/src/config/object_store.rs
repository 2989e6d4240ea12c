//! The settings that say where the object store is, and how to use it.

use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use serde::{Deserialize, Serialize};

/// The setting `object_store`, and those whose names begin with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectStoreConfig {
    /// `file:///DIR` or `s3://BUCKET/PATH`. All other fields apply only to S3.
    pub url: String,
    pub endpoint: Option<String>,
    pub region: Option<String>,
    pub key_file: Option<PathBuf>,
    pub ambient_credentials: bool,
    pub ca_file: Option<PathBuf>,
    pub virtual_hosted: bool,
    pub checksums: bool,
    pub kms_key_id: Option<String>,
}

impl ObjectStoreConfig {
    /// `None` unless the URL is a directory's.
    pub fn directory(&self) -> Option<PathBuf> {
        let path = self.url.strip_prefix("file://").filter(|path| path.starts_with('/'))?;
        Some(percent_decode_str(path).decode_utf8().ok()?.as_ref().into())
    }

    /// Returns the name and the value of each setting for S3 that differs from its default.
    pub fn s3_settings(&self) -> Vec<(&'static str, String)> {
        let path = |file: &Option<PathBuf>| file.as_ref().map(|file| file.display().to_string());
        let switch = |is_on: bool| is_on.then(|| "on".to_owned());
        let settings = [
            ("object_store_endpoint", self.endpoint.clone()),
            ("object_store_region", self.region.clone()),
            ("object_store_key_file", path(&self.key_file)),
            ("object_store_ambient_credentials", switch(self.ambient_credentials)),
            ("object_store_ca_file", path(&self.ca_file)),
            ("object_store_virtual_hosted", switch(self.virtual_hosted)),
            ("object_store_checksums", switch(self.checksums)),
            ("object_store_kms_key_id", self.kms_key_id.clone()),
        ];
        settings.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    /// The error says why the settings don't fit together.
    pub fn check(&self) -> Result<(), String> {
        if self.directory().is_some() {
            return match self.s3_settings().first() {
                Some((name, _)) => Err(format!("{name} applies only to s3://BUCKET/PATH")),
                None => Ok(()),
            };
        }
        if !self.url.starts_with("s3://") {
            return Err("the object store must be file:///DIR, with an absolute path, or s3://BUCKET/PATH".into());
        }
        if self.endpoint.is_none() {
            return Err("an s3:// URL needs object_store_endpoint".into());
        }
        if self.key_file.is_some() == self.ambient_credentials {
            return Err("an s3:// URL needs either object_store_key_file or object_store_ambient_credentials".into());
        }
        Ok(())
    }
}

impl super::NodeConfig {
    /// `None`: records stay on the local disks.
    pub fn object_store_config(&self) -> Option<ObjectStoreConfig> {
        self.object_store.is_some().then(|| self.object_store_settings())
    }

    /// The error says why the settings don't fit together.
    pub(super) fn check_object_store(&self) -> Result<(), String> {
        let settings = self.object_store_settings();
        if self.object_store.is_some() {
            return settings.check();
        }
        settings.s3_settings().first().map_or(Ok(()), |(name, _)| Err(format!("{name} is set")))
    }

    fn object_store_settings(&self) -> ObjectStoreConfig {
        ObjectStoreConfig {
            url: self.object_store.clone().unwrap_or_default(),
            endpoint: self.object_store_endpoint.clone(),
            region: self.object_store_region.clone(),
            key_file: self.object_store_key_file.clone(),
            ambient_credentials: self.object_store_ambient_credentials,
            ca_file: self.object_store_ca_file.clone(),
            virtual_hosted: self.object_store_virtual_hosted,
            checksums: self.object_store_checksums,
            kms_key_id: self.object_store_kms_key_id.clone(),
        }
    }
}
