//! The destination HttpEndpoint.

use braid_pipeline::{Delivery, Http, limits, secret};
use serde_json::{Value, json};

use super::annotations::DESTINATION;
use super::bucket::{Failures, describe_backup};
use super::{Draft, describe_retry, processors, read_retry_ms, replace};
use crate::aws::wire::fault::Fault;
use crate::aws::wire::members::{Member, word};

const BUFFER_MIB_MAX: u64 = 64;
const BACKUP_MODES: &[(&str, bool)] = &[("FailedDataOnly", false), ("AllData", true)];
const ENCODINGS: &[(&str, bool)] = &[("NONE", false), ("GZIP", true)];

impl Draft {
    pub(super) fn apply_http(&mut self, config: &Member, mut http: Http) -> Result<Http, Fault> {
        let endpoint = config.get("EndpointConfiguration");
        replace(&mut http.url, self.required_if_new(endpoint.get("Url"))?.text(1..=limits::URL_BYTES_MAX)?);
        DESTINATION.keep(&mut self.spec, &endpoint, "Name").text(1..=256)?;
        if let Some(key) = endpoint.get("AccessKey").text(0..=4096)?.filter(|key| !(self.is_new && key.is_empty())) {
            self.secrets.insert(secret::TOKEN.into(), key.into());
        }
        let request = config.get("RequestConfiguration");
        replace(&mut http.gzip, request.get("ContentEncoding").choice(ENCODINGS)?);
        let attributes = DESTINATION.keep(&mut self.spec, &request, "CommonAttributes");
        if attributes.is_present() {
            http.attributes.clear();
        }
        for attribute in attributes.list(0..=limits::ATTRIBUTES_MAX)? {
            let name = attribute.get("AttributeName").required_text(1..=256)?;
            let value = attribute.get("AttributeValue").required_text(0..=1024)?;
            if http.attributes.insert(name.into(), value.into()).is_some() {
                return Err(attribute.invalid("repeats an AttributeName"));
            }
        }
        config.get("SecretsManagerConfiguration").get("Enabled").only(false)?;
        self.apply_buffering(config, BUFFER_MIB_MAX)?;
        replace(&mut self.spec.retry_ms, read_retry_ms(config)?);
        processors::apply_without_newline(&mut self.spec, config)?;
        let copies = config.get("S3BackupMode").choice(BACKUP_MODES)?;
        self.apply_backup(&self.section(config, "S3"), copies, Failures::InBackup)?;
        Ok(http)
    }
}

pub fn describe(spec: &Delivery, http: &Http) -> Value {
    let pairs = http.attributes.iter().map(|(name, value)| json!({"AttributeName": name, "AttributeValue": value}));
    let (mut attributes, given) = (pairs.collect::<Vec<_>>(), DESTINATION.get(spec, "CommonAttributes"));
    attributes.sort_by_cached_key(|attribute| given.as_array()?.iter().position(|other| other == attribute));
    json!({
        "EndpointConfiguration": {"Url": http.url, "Name": DESTINATION.get(spec, "Name")},
        "RequestConfiguration": {"ContentEncoding": word(ENCODINGS, http.gzip), "CommonAttributes": attributes},
        "RetryOptions": describe_retry(spec),
        "ProcessingConfiguration": processors::describe(spec),
        "SecretsManagerConfiguration": {"Enabled": false},
        "S3BackupMode": word(BACKUP_MODES, spec.backup.is_some()),
        "S3DestinationDescription": describe_backup(spec, Failures::InBackup),
    })
}
