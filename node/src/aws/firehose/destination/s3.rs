//! The destinations S3 and ExtendedS3. The first has a subset of the second's members.

use braid_pipeline::{Compression, Delivery, Files, Format, limits};
use serde_json::{Value, json};

use super::annotations::DESTINATION;
use super::bucket::{BUFFER_MIB_MAX, Bucket, Failures, describe_backup};
use super::{Draft, conversion, describe_retry, processors, read_retry_ms};
use crate::aws::wire::fault::Fault;
use crate::aws::wire::members::{Member, word};

const BACKUP_MODES: &[(&str, bool)] = &[("Disabled", false), ("Enabled", true)];
const PARTITIONING: &str = "DynamicPartitioningConfiguration";

impl Draft {
    pub(super) fn apply_s3(&mut self, config: &Member, mut files: Files) -> Result<Files, Fault> {
        let old = if self.is_new { Bucket::default() } else { bucket(&self.spec, &files) };
        let new = old.merge(&mut self.spec, DESTINATION, config)?;
        let parquet = conversion::merge(&mut self.spec, config, &mut files)?;
        new.update_records(&old, &mut files);
        new.update_errors(&old, &mut self.spec.error_files, &files)?;
        let newline = processors::apply(&mut self.spec, config)?;
        if parquet.is_some() && new.compression != Compression::None {
            return Err(config.get("CompressionFormat").invalid("must be UNCOMPRESSED with data format conversion"));
        }
        set_format(&mut files, &new, parquet, newline);
        if self.is_new && (parquet.is_some() || new.has_partition_keys()) {
            self.spec.batch_bytes = Some(limits::BATCH_BYTES_MAX);
        }
        self.apply_buffering(config, BUFFER_MIB_MAX)?;
        self.apply_partitioning(config, &old, &new)?;
        // A delivery that partitions already keeps the names of its directories.
        files.keep_slashes = new.has_partition_keys() && (files.keep_slashes || !old.has_partition_keys());
        let copies = config.get("S3BackupMode").choice(BACKUP_MODES)?;
        self.apply_backup(&self.section(config, "S3Backup"), copies, Failures::InDestination)?;
        if let Some(extension) = config.get("FileExtension").text(0..=limits::EXTENSION_CHARS_MAX)? {
            files.extension = (!extension.is_empty()).then(|| extension.to_owned());
        }
        if let Some(zone) = config.get("CustomTimeZone").text(0..=50)? {
            for files in self.spec.error_files.iter_mut().chain([&mut files]) {
                files.time_zone = zone.to_owned();
            }
        }
        Ok(files)
    }

    /// A spec has no switch for this: it partitions if its prefix has keys. So the two must agree.
    fn apply_partitioning(&mut self, config: &Member, old: &Bucket, new: &Bucket) -> Result<(), Fault> {
        let partitioning = DESTINATION.keep(&mut self.spec, config, PARTITIONING);
        let (enabled, retry_ms) = (partitioning.get("Enabled"), read_retry_ms(&partitioning)?);
        if enabled.flag()?.unwrap_or(old.has_partition_keys()) != new.has_partition_keys() {
            let keys = "!{partitionKeyFromQuery:KEY} or !{partitionKeyFromLambda:KEY}";
            return Err(enabled.invalid(format!("must be true if and only if Prefix contains {keys}")));
        }
        if new.has_partition_keys() {
            self.spec.retry_ms = retry_ms.or(self.spec.retry_ms);
        } else if old.has_partition_keys() {
            self.spec.retry_ms = None;
        }
        Ok(())
    }
}

fn set_format(files: &mut Files, bucket: &Bucket, parquet: Option<Compression>, newline: bool) {
    if let Some(compression) = parquet {
        files.set_format(Format::Parquet);
        files.compression = (compression != Compression::Snappy).then(|| compression.into());
        return;
    }
    if files.format() == Format::Parquet {
        (files.schema, files.compression) = (String::new(), bucket.explicit_compression());
        (files.omit_partition_columns, files.key_renaming) = (false, None);
    }
    if !newline {
        files.set_format(Format::Raw);
    } else if files.format() != Format::Jsonl {
        files.set_format(Format::Lines);
    }
}

pub fn describe(spec: &Delivery, files: &Files) -> Value {
    bucket(spec, files).describe(spec, DESTINATION)
}

pub fn describe_extended(spec: &Delivery, files: &Files) -> Value {
    let mut description = describe(spec, files);
    description[processors::MEMBER] = processors::describe(spec);
    description[conversion::MEMBER] = conversion::describe(spec, files);
    description[PARTITIONING] = if bucket(spec, files).has_partition_keys() {
        json!({"Enabled": true, "RetryOptions": describe_retry(spec)})
    } else {
        Some(DESTINATION.get(spec, PARTITIONING)).filter(|given| given["Enabled"] != true).into()
    };
    description["S3BackupMode"] = word(BACKUP_MODES, spec.backup.is_some()).into();
    description["S3BackupDescription"] = describe_backup(spec, Failures::InDestination).into();
    description["FileExtension"] = files.extension.as_deref().into();
    description["CustomTimeZone"] = Some(files.time_zone.as_str()).filter(|zone| !zone.is_empty()).into();
    description
}

fn bucket(spec: &Delivery, files: &Files) -> Bucket {
    Bucket::from_spec(spec, DESTINATION, Some(files), spec.error_files.as_ref())
}
