//! Converts the errors of `service/` to Firehose's faults.
//!
//! Invariant: a request that may have been carried out is never reported as refused.

use super::FirehoseCall;
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::call::{Certainty, Error, Reason};

/// The fields of a spec that have another name in Firehose.
const MEMBERS: &[(&str, &str)] = &[
    ("backup", "The backup's S3 configuration"),
    ("error_files", "ErrorOutputPrefix"),
    ("extension", "FileExtension"),
    ("function", "LambdaArn"),
    ("index", "IndexName"),
    ("key_renaming.mappings", "ColumnToJsonKeyMappings"),
    ("partition_query", "MetadataExtractionQuery"),
    ("prefix", "Prefix"),
    ("split", "RecordDeAggregation"),
    ("stream", "KinesisStreamARN"),
    ("time_zone", "CustomTimeZone"),
];

impl FirehoseCall<'_> {
    pub(super) fn fault(&self, error: Error) -> Fault {
        let (name, account) = (self.name(), &self.caller.account);
        let kind = match error.reason {
            _ if error.certainty == Certainty::Unknown => FaultKind::InternalFailure,
            Reason::ResourceNotFound => {
                let text = format!("Firehose {name} under account {account} not found.");
                return Fault::new(FaultKind::ResourceNotFound, text);
            }
            Reason::Invalid => {
                let member = MEMBERS.iter().find(|(field, _)| *field == error.field);
                let renamed = member.map(|(_, member)| format!("{member}: {}", error.without_field()));
                return Fault::argument(renamed.unwrap_or(error.message));
            }
            Reason::Records(_) | Reason::NotPossible | Reason::StreamNotFound | Reason::Unsupported => {
                FaultKind::InvalidArgument
            }
            Reason::ResourceExists
            | Reason::StreamExists
            | Reason::StreamInUse
            | Reason::DeletionProtected
            | Reason::StreamNotActive(_) => FaultKind::ResourceInUse,
            Reason::VersionConflict => FaultKind::ConcurrentModification,
            Reason::LimitExceeded => FaultKind::LimitExceeded,
            Reason::NoStreamKey => FaultKind::InvalidKmsResource,
            Reason::Denied | Reason::Unauthenticated | Reason::NotTheProducer => FaultKind::AccessDenied,
            Reason::Internal => FaultKind::InternalFailure,
            // Nothing was done, and SDKs retry. Firehose also reports throttling in this way.
            _ => FaultKind::ServiceUnavailable,
        };
        Fault::new(kind, error.message)
    }
}
