//! Single calls over HTTPS: the Kinesis and DynamoDB APIs, signed with SigV4, and the readiness check.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Result;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_client::AccessKey;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio_rustls::rustls;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;

use super::{Batch, Cursor, Failure, Page, Seek, parse_sequence_number};
use crate::harness::history::Stored;

/// An AWS API, as SigV4 and the JSON protocol name it.
pub struct Service {
    name: &'static str,
    target: &'static str,
    content_type: &'static str,
}

const KINESIS: Service =
    Service { name: "kinesis", target: "Kinesis_20131202", content_type: "application/x-amz-json-1.1" };

pub const DYNAMODB: Service =
    Service { name: "dynamodb", target: "DynamoDB_20120810", content_type: "application/x-amz-json-1.0" };

/// A pool of connections to one node.
#[derive(Clone)]
pub struct Aws {
    http: reqwest::Client,
    address: SocketAddr,
    credential: Arc<AwsCredential>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Records<T> {
    records: Vec<T>,
    next_shard_iterator: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PutResult {
    sequence_number: Option<String>,
    error_code: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Record {
    sequence_number: String,
    approximate_arrival_timestamp: f64,
    data: String,
}

impl Aws {
    /// A client that trusts only the CA in the PEM text `ca`.
    pub fn new(address: SocketAddr, ca: &[u8], key: &AccessKey) -> Result<Aws> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(ca)?)?;
        #[expect(deprecated, reason = "ring has no post-quantum key exchange (docs/operate/security.md)")]
        let tls = rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let http = reqwest::Client::builder().tls_backend_preconfigured(tls).no_proxy().retry(reqwest::retry::never());
        let credential = AwsCredential { key_id: key.id().into(), secret_key: key.secret().into(), token: None };
        Ok(Aws { http: http.build()?, address, credential: Arc::new(credential) })
    }

    /// Calls an operation. A client error (4xx) is definite, a server error (5xx) is not.
    pub async fn call<T: DeserializeOwned>(&self, service: &Service, name: &str, body: Value) -> Result<T, Failure> {
        let (url, body) = (format!("https://{}/", self.address), bytes::Bytes::from(body.to_string()));
        let mut signed = http::Request::post(&url)
            .header("content-type", service.content_type)
            .header("x-amz-target", format!("{}.{name}", service.target))
            .body(body.clone().into())
            .expect("an address and two constant headers are valid");
        let authorizer = AwsAuthorizer::new(&self.credential, service.name, "us-east-1");
        authorizer.try_authorize(&mut signed, None).map_err(|error| Failure::definite(error.to_string()))?;
        let response = self.http.post(url).headers(signed.into_parts().0.headers).body(body).send().await?;
        let status = response.status();
        let body = response.bytes().await?;
        if status.is_success() {
            return serde_json::from_slice(&body).map_err(|_| Failure::indefinite("malformed response"));
        }
        let error: Value = serde_json::from_slice(&body).unwrap_or_default();
        let code = error["__type"].as_str().and_then(|name| name.rsplit('#').next()).unwrap_or(status.as_str());
        Err(Failure { code: code.into(), definite: status.is_client_error() })
    }

    /// Succeeds if a load balancer would send requests to the node.
    pub async fn ready(&self) -> Result<(), Failure> {
        let status = self.http.get(format!("https://{}/readyz", self.address)).send().await?.status();
        if status.is_success() { Ok(()) } else { Err(Failure::definite(status.as_str())) }
    }

    pub(super) async fn put_records(&self, batch: Batch) -> Result<Vec<Stored>, Failure> {
        let entry = |data| {
            let mut entry = json!({"PartitionKey": batch.first.key(), "Data": BASE64_STANDARD.encode(data)});
            if let Some(key) = batch.hash_key {
                entry["ExplicitHashKey"] = key.to_string().into();
            }
            entry
        };
        let records: Vec<Value> = batch.data().map(entry).collect();
        let request = json!({"StreamName": batch.stream.to_string(), "Records": records});
        let entries = self.call::<Records<PutResult>>(&KINESIS, "PutRecords", request).await?.records;
        let stored = |entry: &PutResult| match (&entry.sequence_number, entry.error_code.as_deref()) {
            (Some(number), _) => Ok(parse_sequence_number(number)?.into()),
            (None, Some("InternalFailure") | None) => Ok(Stored::Unknown),
            (None, Some(_)) => Ok(Stored::Refused),
        };
        let results = entries.iter().map(stored).collect::<Result<_, Failure>>()?;
        super::batch_result(batch, results, || entries[0].error_code.clone().unwrap_or_default())
    }

    pub(super) async fn shard_iterator(&self, cursor: &Cursor) -> Result<String, Failure> {
        let mut request = match cursor.seek {
            Seek::Oldest => json!({"ShardIteratorType": "TRIM_HORIZON"}),
            Seek::After(number) => {
                json!({"ShardIteratorType": "AFTER_SEQUENCE_NUMBER", "StartingSequenceNumber": number.to_string()})
            }
            Seek::Timestamp(ms) => json!({"ShardIteratorType": "AT_TIMESTAMP", "Timestamp": ms as f64 / 1e3}),
        };
        request["StreamName"] = cursor.shard.stream.to_string().into();
        request["ShardId"] = cursor.shard_name().into();
        let response: Value = self.call(&KINESIS, "GetShardIterator", request).await?;
        response["ShardIterator"].as_str().map(str::to_owned).ok_or_else(|| Failure::indefinite("malformed response"))
    }

    pub(super) async fn get_records(&self, iterator: String, limit: u32) -> Result<Page, Failure> {
        let request = json!({"ShardIterator": iterator, "Limit": limit});
        let response: Records<Record> = self.call(&KINESIS, "GetRecords", request).await?;
        let mut page = Page { next_iterator: response.next_shard_iterator, ..Page::default() };
        for record in response.records {
            let arrival_ms = (record.approximate_arrival_timestamp * 1e3).round() as u64;
            page.push(&record.sequence_number, arrival_ms, &BASE64_STANDARD.decode(record.data).unwrap_or_default())?;
        }
        Ok(page)
    }
}

impl From<reqwest::Error> for Failure {
    fn from(error: reqwest::Error) -> Failure {
        if error.is_connect() { Failure::definite("no connection") } else { Failure::indefinite("connection broken") }
    }
}
