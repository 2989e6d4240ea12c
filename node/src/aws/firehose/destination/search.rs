//! The destinations Amazonopensearchservice and Elasticsearch, which have the same members.

use braid_pipeline::{Delivery, OpenSearch, Rotation, limits};
use serde_json::{Value, json};

use super::annotations::DESTINATION;
use super::bucket::{Failures, describe_backup};
use super::{Draft, describe_retry, processors, read_retry_ms, replace};
use crate::aws::wire::fault::Fault;
use crate::aws::wire::members::{Member, word};

pub const ROTATION_DEFAULT: Rotation = Rotation::Day;

const BUFFER_MIB_MAX: u64 = 100;
const BACKUP_MODES: &[(&str, bool)] = &[("FailedDocumentsOnly", false), ("AllDocuments", true)];
const ROTATIONS: &[(&str, Rotation)] = &[
    ("NoRotation", Rotation::None),
    ("OneHour", Rotation::Hour),
    ("OneDay", Rotation::Day),
    ("OneWeek", Rotation::Week),
    ("OneMonth", Rotation::Month),
];
/// Without ids of its own, a worker could not deliver exactly once.
const ID_FORMAT: &str = "FIREHOSE_DEFAULT";

impl Draft {
    pub(super) fn apply_search(&mut self, config: &Member, mut search: OpenSearch) -> Result<OpenSearch, Fault> {
        config.get("DomainARN").refuse("give the domain's URL as ClusterEndpoint")?;
        replace(&mut search.url, self.required_if_new(config.get("ClusterEndpoint"))?.text(1..=512)?);
        replace(&mut search.index, self.required_if_new(config.get("IndexName"))?.text(1..=limits::INDEX_CHARS_MAX)?);
        replace(&mut search.rotation, config.get("IndexRotationPeriod").choice(ROTATIONS)?);
        config.get("TypeName").only("")?;
        DESTINATION.keep(&mut self.spec, config, "DocumentIdOptions").get("DefaultDocumentIdFormat").only(ID_FORMAT)?;
        self.apply_buffering(config, BUFFER_MIB_MAX)?;
        replace(&mut self.spec.retry_ms, read_retry_ms(config)?);
        processors::apply_without_newline(&mut self.spec, config)?;
        let copies = config.get("S3BackupMode").choice(BACKUP_MODES)?;
        self.apply_backup(&self.section(config, "S3"), copies, Failures::InBackup)?;
        Ok(search)
    }
}

pub fn describe(spec: &Delivery, search: &OpenSearch) -> Value {
    json!({
        "ClusterEndpoint": search.url,
        "IndexName": search.index,
        "IndexRotationPeriod": word(ROTATIONS, search.rotation()),
        // Only if it was given: Terraform has no default for it, and would plan to remove it for ever.
        "DocumentIdOptions": DESTINATION.get(spec, "DocumentIdOptions"),
        "RetryOptions": describe_retry(spec),
        "ProcessingConfiguration": processors::describe(spec),
        "S3BackupMode": word(BACKUP_MODES, spec.backup.is_some()),
        "S3DestinationDescription": describe_backup(spec, Failures::InBackup),
    })
}
