//! An S3DestinationConfiguration: one bucket, with a prefix for records and one for failures.
//!
//! Firehose completes both prefixes by rules of its own. A spec has the results, to which nothing is appended.

use braid_pipeline::{Compression, Delivery, Files, Format};
use serde_json::{Value, json};

use super::annotations::{BACKUP, Scope};
use super::{Draft, describe_buffering, read_buffering, replace};
use crate::aws::deliveries::{ERROR_TYPE, HOUR, bucket_arn, read_bucket, split_location};
use crate::aws::wire::fault::Fault;
use crate::aws::wire::members::{Member, word};

pub const BUFFER_MIB_MAX: u64 = 128;

/// ZSTD is not Firehose's, but a delivery from the CLI may have it.
const COMPRESSIONS: &[(&str, Compression)] =
    &[("UNCOMPRESSED", Compression::None), ("GZIP", Compression::Gzip), ("ZSTD", Compression::Zstd)];

/// The members that decide where and how objects are written.
#[derive(Clone, Default)]
pub struct Bucket {
    url: String,
    prefix: String,
    error_prefix: String,
    pub compression: Compression,
}

impl Bucket {
    /// The configuration that stands for these outputs of a spec.
    pub fn from_spec(spec: &Delivery, scope: Scope, records: Option<&Files>, errors: Option<&Files>) -> Bucket {
        let compression = scope.text(spec, "CompressionFormat");
        let compression = COMPRESSIONS.iter().find(|(word, _)| *word == compression);
        let mut bucket = Bucket {
            url: scope.text(spec, "Url"),
            prefix: scope.text(spec, "Prefix"),
            error_prefix: scope.text(spec, "ErrorOutputPrefix"),
            compression: compression.map_or(Compression::None, |(_, compression)| *compression),
        };
        if let Some(files) = records.or(errors) {
            bucket.url = split_location(files).0;
            // Parquet compresses its pages, not the object.
            bucket.compression =
                if files.format() == Format::Parquet { Compression::None } else { files.compression() };
        }
        let prefix = |files| split_location(files).1;
        let changed = records.map(prefix).filter(|actual| *actual != bucket.full_prefix());
        replace(&mut bucket.prefix, changed);
        let changed = errors.map(prefix).filter(|actual| bucket.full_error_prefix().as_ref() != Ok(actual));
        replace(&mut bucket.error_prefix, changed);
        bucket
    }

    /// This configuration with a request's changes.
    pub fn merge(&self, spec: &mut Delivery, scope: Scope, config: &Member) -> Result<Bucket, Fault> {
        let (mut new, arn) = (self.clone(), scope.keep(spec, config, "BucketARN"));
        if arn.is_present() || self.url.is_empty() {
            new.url = read_bucket(&arn)?;
            scope.set(spec, "Url", &new.url.as_str().into());
        }
        replace(&mut new.prefix, scope.keep(spec, config, "Prefix").text(0..=1024)?);
        replace(&mut new.error_prefix, scope.keep(spec, config, "ErrorOutputPrefix").text(0..=1024)?);
        replace(&mut new.compression, scope.keep(spec, config, "CompressionFormat").choice(COMPRESSIONS)?);
        config.get("EncryptionConfiguration").get("NoEncryptionConfig").only("NoEncryption")?;
        Ok(new)
    }

    /// Applies what differs from `old` to an output of records.
    pub fn update_records(&self, old: &Bucket, files: &mut Files) {
        if files.url.is_empty() || self.compression != old.compression {
            files.compression = self.explicit_compression();
        }
        if files.url.is_empty() || self.url != old.url || self.prefix != old.prefix {
            (files.url, files.prefix) = (self.url.clone(), Some(self.full_prefix()));
        }
    }

    /// Applies what differs from `old` to the output of failures. A new one uses the server of `records`.
    pub fn update_errors(&self, old: &Bucket, errors: &mut Option<Files>, records: &Files) -> Result<(), Fault> {
        let is_moved = self.url != old.url || self.full_error_prefix() != old.full_error_prefix();
        if is_moved {
            let files = errors.get_or_insert_with(|| Files {
                endpoint: records.endpoint.clone(),
                region: records.region.clone(),
                time_zone: records.time_zone.clone(),
                format: Format::Lines.into(),
                compression: self.explicit_compression(),
                ..Files::default()
            });
            (files.url, files.prefix) = (self.url.clone(), Some(self.full_error_prefix().map_err(Fault::argument)?));
        }
        if let Some(files) = errors.as_mut().filter(|_| self.compression != old.compression) {
            files.compression = self.explicit_compression();
        }
        Ok(())
    }

    pub fn describe(&self, spec: &Delivery, scope: Scope) -> Value {
        json!({
            "BucketARN": bucket_arn(&self.url, &scope.text(spec, "BucketARN")),
            "Prefix": self.prefix,
            "ErrorOutputPrefix": self.error_prefix,
            "CompressionFormat": word(COMPRESSIONS, self.compression),
            "EncryptionConfiguration": {"NoEncryptionConfig": "NoEncryption"},
        })
    }

    /// No compression stays unset, so that a change to Parquet gets Parquet's default.
    pub fn explicit_compression(&self) -> Option<i32> {
        (self.compression != Compression::None).then(|| self.compression.into())
    }

    pub fn has_partition_keys(&self) -> bool {
        self.prefix.contains("!{partitionKeyFrom")
    }

    fn full_prefix(&self) -> String {
        let is_complete = self.prefix.contains("!{timestamp:") || self.has_partition_keys();
        format!("{}{}", self.prefix, if is_complete { "" } else { HOUR })
    }

    fn full_error_prefix(&self) -> Result<String, &'static str> {
        match self.error_prefix.as_str() {
            "" if self.prefix.contains("!{") => Err("ErrorOutputPrefix is required when Prefix contains expressions."),
            "" => Ok(format!("{}{ERROR_TYPE}/{HOUR}", self.prefix)),
            given if given.contains(ERROR_TYPE) => Ok(given.to_owned()),
            given if given.contains("!{") => {
                Err("ErrorOutputPrefix must contain !{firehose:error-output-type} when it contains expressions.")
            }
            given => Ok(format!("{given}{ERROR_TYPE}/{HOUR}")),
        }
    }
}

/// Which bucket gets a destination's failures.
#[derive(Clone, Copy, PartialEq)]
pub enum Failures {
    InDestination,
    InBackup,
}

impl Draft {
    /// Applies a destination's second bucket. `copies`: whether it gets all source records, if the request says so.
    pub(super) fn apply_backup(
        &mut self,
        config: &Member,
        copies: Option<bool>,
        failures: Failures,
    ) -> Result<(), Fault> {
        let spec = &mut self.spec;
        let (old, copies) = (backup(spec, failures), copies.unwrap_or(spec.backup.is_some()));
        let mut files = spec.backup.take().unwrap_or_else(|| Files { format: Format::Raw.into(), ..Files::default() });
        if !copies && !config.is_present() {
            return Ok(());
        }
        let new = old.merge(spec, BACKUP, config)?;
        BACKUP.keep_role_and_logging(spec, config)?;
        // Only hints, also in Firehose: these objects are written together with the destination's batch.
        read_buffering(&BACKUP.keep(spec, config, "BufferingHints"), BUFFER_MIB_MAX)?;
        new.update_records(&old, &mut files);
        if failures == Failures::InBackup {
            new.update_errors(&old, &mut spec.error_files, &files)?;
        }
        spec.backup = copies.then_some(files);
        Ok(())
    }
}

pub fn describe_backup(spec: &Delivery, failures: Failures) -> Option<Value> {
    let bucket = Some(backup(spec, failures)).filter(|bucket| !bucket.url.is_empty())?;
    let mut description = bucket.describe(spec, BACKUP);
    BACKUP.describe_role_and_logging(spec, &mut description);
    description["BufferingHints"] = BACKUP.get_or(spec, "BufferingHints", describe_buffering(spec));
    Some(description)
}

fn backup(spec: &Delivery, failures: Failures) -> Bucket {
    let errors = spec.error_files.as_ref().filter(|_| failures == Failures::InBackup);
    Bucket::from_spec(spec, BACKUP, spec.backup.as_ref(), errors)
}
