//! The ARNs of streams and tables: the names under which policies and the AWS APIs know them.
//!
//! Invariant: an ARN and the cluster's name for a stream determine each other.

use braid_pipeline::Location;
use braid_stream::name::StreamName;

use crate::config::{NodeConfig, is_account, is_region};

/// The account and region whose streams have plain names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Home {
    /// Twelve digits.
    pub account: String,
    /// Such as `us-east-1`.
    pub region: String,
}

impl Home {
    /// The account and region that a node's settings name.
    pub fn of(config: &NodeConfig) -> Home {
        Home { account: config.kinesis_account.clone(), region: config.kinesis_region.clone() }
    }

    /// The account and region of a stream; `None` if its namespace is not that of an account.
    pub fn owner<'a>(&'a self, stream: &'a StreamName) -> Option<(&'a str, &'a str)> {
        self.namespace_owner(stream.namespace().unwrap_or_default())
    }

    /// The account and region of a namespace; the default one is empty.
    pub fn namespace_owner<'a>(&'a self, namespace: &'a str) -> Option<(&'a str, &'a str)> {
        if namespace.is_empty() {
            return Some((&self.account, &self.region));
        }
        namespace.split_once('.').filter(|(account, region)| is_account(account) && is_region(region))
    }

    /// The account whose quota and shares a namespace uses. A namespace that is no account's counts as its own.
    pub fn account_of<'a>(&'a self, namespace: Option<&'a str>) -> &'a str {
        let namespace = namespace.unwrap_or_default();
        self.namespace_owner(namespace).map_or(namespace, |(account, _)| account)
    }

    /// The namespace of an account in a region; `None` for the default namespace.
    pub fn namespace(&self, account: &str, region: &str) -> Option<String> {
        let at_home = account == self.account && region == self.region;
        (!at_home).then(|| format!("{account}.{region}"))
    }

    /// The stream's ARN; `None` if its namespace is not that of an account.
    pub fn arn_of(&self, stream: &StreamName) -> Option<String> {
        let (account, region) = self.owner(stream)?;
        Some(stream_arn(account, region, stream.local()))
    }

    /// `arn:aws:s3:::BUCKET/START*` or `arn:aws:file:::/START*`. The partition is the cluster's: a caller who could choose it,
    /// by a region, could evade a Deny.
    pub fn destination_arn(&self, Location { bucket, start }: &Location) -> String {
        let (service, root) = bucket.as_deref().map_or(("file", ""), |bucket| ("s3", bucket));
        format!("arn:{}:{service}:::{root}/{start}*", partition(&self.region))
    }
}

/// `arn:aws:kinesis:REGION:ACCOUNT:stream/NAME`
pub fn stream_arn(account: &str, region: &str, name: &str) -> String {
    format!("arn:{}:kinesis:{region}:{account}:stream/{name}", partition(region))
}

/// `arn:aws:dynamodb:REGION:ACCOUNT:table/NAME`
pub fn table_arn(account: &str, region: &str, name: &str) -> String {
    format!("arn:{}:dynamodb:{region}:{account}:table/{name}", partition(region))
}

/// `arn:aws:SERVICE:REGION:ACCOUNT:PATH`
pub fn arn(service: &str, account: &str, region: &str, path: &str) -> String {
    format!("arn:{}:{service}:{region}:{account}:{path}", partition(region))
}

/// `arn:aws:iam::ACCOUNT:user/NAME`
pub fn user_arn(account: &str, name: &str) -> String {
    iam_arn(account, &format!("user/{name}"))
}

/// `arn:aws:iam::ACCOUNT:PATH`
pub fn iam_arn(account: &str, path: &str) -> String {
    format!("arn:aws:iam::{account}:{path}")
}

/// The partition in an ARN, by the region's prefix; `aws` for any other region. As in botocore's `endpoints.json` and
/// `partitions.json`.
const PARTITIONS: &[(&str, &str)] = &[
    ("cn-", "aws-cn"),
    ("us-gov-", "aws-us-gov"),
    ("us-iso-", "aws-iso"),
    ("us-isob-", "aws-iso-b"),
    ("eu-isoe-", "aws-iso-e"),
    ("us-isof-", "aws-iso-f"),
    ("eusc-", "aws-eusc"),
];

fn partition(region: &str) -> &'static str {
    PARTITIONS.iter().find(|(prefix, _)| region.starts_with(prefix)).map_or("aws", |(_, partition)| partition)
}
