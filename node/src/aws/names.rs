//! Maps accounts, regions and ARNs to the cluster's stream names, and back.
//!
//! Each account in a region is a namespace. The cluster's own account and region (from its settings) are the default
//! namespace, whose streams have plain names in the gRPC API. Other streams are called `ACCOUNT.REGION/NAME` there.
//!
//! Invariant: two callers reach the same stream only if account, region and name are equal.

use braid_stream::catalog::{self, Attributes};
use braid_stream::name::{ConsumerName, StreamName};

pub use crate::access::Home;
use crate::access::stream_arn;
pub use crate::aws::sigv4::Caller;
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::config::{is_account, is_region};

/// A stream with its owner, as the Kinesis API and as the cluster name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Named {
    /// The account that owns it.
    pub account: String,
    /// Its region.
    pub region: String,
    /// Its name in the cluster.
    pub name: StreamName,
}

impl Named {
    /// Its name within its account and region.
    pub fn local(&self) -> &str {
        self.name.local()
    }

    /// `arn:aws:kinesis:REGION:ACCOUNT:stream/NAME`
    pub fn arn(&self) -> String {
        stream_arn(&self.account, &self.region, self.local())
    }

    /// The index of the shard that a request names. Kinesis reads the number after the first hyphen, or the whole text
    /// if that is a number: `shardId-000000000001`, `shard-1` and `1` are the same shard, as kinesalite's tests
    /// recorded.
    pub fn shard(&self, text: &str) -> Result<u32, Fault> {
        let digits = text.split('-').nth(1).filter(|it| !it.is_empty()).unwrap_or(text);
        let number = Some(digits).filter(|it| it.bytes().all(|byte| byte.is_ascii_digit()));
        let index = number.and_then(|it| it.parse().ok()).filter(|index| *index <= i32::MAX as u32);
        index.ok_or_else(|| self.no_shard(text))
    }

    /// The fault for a change of a shard that does not exist.
    pub fn no_shard(&self, shard: &str) -> Fault {
        let text = format!("Could not find shard {shard} in stream {} under account {}.", self.local(), self.account);
        Fault::new(FaultKind::ResourceNotFound, text)
    }

    /// `…/consumer/NAME:CREATION_SECONDS`
    pub fn consumer_arn(&self, consumer: &str, created_s: u64) -> String {
        format!("{}/consumer/{consumer}:{created_s}", self.arn())
    }
}

/// A consumer of a stream, as a request names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumer {
    /// Its name.
    pub name: String,
    /// When it was registered, if an ARN says so. This tells it apart from an earlier consumer with the same name.
    pub created_s: Option<u64>,
}

/// What a ResourceARN names: a stream, or one of its consumers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resource {
    pub stream: Named,
    pub consumer: Option<Consumer>,
}

/// A registered consumer and its name.
pub type Found<'a> = (&'a ConsumerName, &'a catalog::Consumer);

impl Consumer {
    /// Finds this consumer among the stream's consumers.
    pub fn find<'a>(&self, attributes: &'a Attributes, stream: &Named) -> Result<Found<'a>, Fault> {
        let is_it = |(name, it): &Found| {
            name.as_str() == self.name && self.created_s.is_none_or(|created_s| created_s == it.created_ms / 1000)
        };
        attributes.consumers.iter().find(is_it).ok_or_else(|| {
            let text = format!("Consumer {}, account {} not found.", self.name, stream.account);
            Fault::new(FaultKind::ResourceNotFound, text)
        })
    }
}

/// The parts of a stream's ARN. `rest` is what follows the stream's name, such as `/consumer/…`.
#[derive(Debug, PartialEq, Eq)]
pub struct Arn<'a> {
    pub region: &'a str,
    pub account: &'a str,
    pub stream: &'a str,
    pub rest: &'a str,
}

impl<'a> Arn<'a> {
    /// `None`: the text is not the ARN of a stream or of anything within one.
    pub fn parse(text: &'a str) -> Option<Arn<'a>> {
        let mut parts = text.splitn(6, ':');
        let (arn, partition, service) = (parts.next()?, parts.next()?, parts.next()?);
        let (region, account, resource) = (parts.next()?, parts.next()?, parts.next()?);
        let path = resource.strip_prefix("stream/")?;
        let (stream, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
        let sound = arn == "arn" && partition.starts_with("aws") && service == "kinesis";
        (sound && is_region(region) && is_account(account)).then_some(Arn { region, account, stream, rest })
    }
}

impl Home {
    /// The cluster's name for a stream; `account` and `region` must be valid.
    pub fn name(&self, account: &str, region: &str, local: &str) -> Result<Named, Fault> {
        let name = StreamName::within(self.namespace(account, region).as_deref(), local)
            .map_err(|_| Fault::argument(format!("Stream name {local} is not allowed.")))?;
        Ok(Named { account: account.to_string(), region: region.to_string(), name })
    }

    /// The account and region of a stream, from the cluster's name for it; `None` if this API did not create its
    /// namespace.
    pub fn of_name(&self, name: &str) -> Option<Named> {
        let name = StreamName::parse(name).ok()?;
        let (account, region) = self.owner(&name)?;
        Some(Named { account: account.to_string(), region: region.to_string(), name: name.clone() })
    }

    /// The stream that a request names: by a name in the caller's account, by ARN, or by both if they agree.
    pub fn stream(&self, caller: &Caller, name: Option<&str>, arn: Option<&str>) -> Result<Named, Fault> {
        match (name, arn) {
            (None, None) => Err(Fault::argument("Either StreamName or StreamARN must be provided.")),
            (Some(name), None) => self.name(&caller.account, &caller.region, name),
            (name, Some(arn)) => {
                let named = self.arn(arn)?;
                match name {
                    Some(name) if name != named.local() => Err(Fault::argument(format!(
                        "StreamARN {arn} and StreamName {name} do not refer to the same stream."
                    ))),
                    _ => Ok(named),
                }
            }
        }
    }

    /// The consumer that an ARN names, with its stream.
    pub fn consumer(&self, text: &str) -> Result<(Named, Consumer), Fault> {
        match self.resource(text)? {
            Resource { stream, consumer: Some(consumer) } => Ok((stream, consumer)),
            Resource { consumer: None, .. } => {
                Err(Fault::argument(format!("ConsumerARN {text} is not the ARN of a consumer.")))
            }
        }
    }

    /// The stream or consumer that an ARN names.
    pub fn resource(&self, text: &str) -> Result<Resource, Fault> {
        let invalid = || Fault::argument(format!("{text} is not the ARN of a stream or of a consumer."));
        let Arn { region, account, stream, rest } = Arn::parse(text).ok_or_else(invalid)?;
        let consumer = match rest {
            "" => None,
            rest => {
                let (name, second) =
                    rest.strip_prefix("/consumer/").and_then(|it| it.split_once(':')).ok_or_else(invalid)?;
                Some(Consumer { name: name.to_string(), created_s: Some(second.parse().map_err(|_| invalid())?) })
            }
        };
        Ok(Resource { stream: self.name(account, region, stream)?, consumer })
    }

    /// The stream that an ARN names.
    pub fn arn(&self, text: &str) -> Result<Named, Fault> {
        match Arn::parse(text) {
            Some(Arn { region, account, stream, rest: "" }) => self.name(account, region, stream),
            _ => Err(Fault::argument(format!("StreamARN {text} is not the ARN of a stream."))),
        }
    }
}

/// Whether a tag's key or value has only allowed characters. Spaces are allowed, tabs and line feeds are not.
pub fn is_tag_text(text: &str) -> bool {
    text.chars().all(|c| c.is_alphanumeric() || (c.is_whitespace() && !c.is_control()) || "_.:/=+-%@".contains(c))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use braid_stream::catalog::ConsumerStatus;

    use super::*;

    fn home() -> Home {
        Home { account: "000000000000".into(), region: "us-east-1".into() }
    }

    fn caller(account: &str, region: &str) -> Caller {
        Caller { account: account.into(), region: region.into() }
    }

    #[test]
    fn the_same_name_elsewhere_is_another_stream() {
        let at_home = home().stream(&caller("000000000000", "us-east-1"), Some("a"), None).unwrap();
        assert_eq!(
            (at_home.name.as_str(), at_home.arn().as_str()),
            ("a", "arn:aws:kinesis:us-east-1:000000000000:stream/a")
        );
        let abroad = home().stream(&caller("123456789012", "cn-north-1"), Some("a"), None).unwrap();
        assert_eq!(abroad.name.as_str(), "123456789012.cn-north-1/a");
        assert_eq!(abroad.arn(), "arn:aws-cn:kinesis:cn-north-1:123456789012:stream/a");
        for named in [at_home, abroad] {
            assert_eq!(home().of_name(named.name.as_str()), Some(named.clone()));
            assert_eq!(home().arn(&named.arn()), Ok(named));
        }
    }

    #[test]
    fn an_arn_is_in_its_regions_partition() {
        for (region, partition) in [
            ("eu-central-1", "aws"),
            ("us-east-1", "aws"),
            ("cn-northwest-1", "aws-cn"),
            ("us-gov-west-1", "aws-us-gov"),
            ("us-iso-east-1", "aws-iso"),
            ("us-isob-east-1", "aws-iso-b"),
            ("eu-isoe-west-1", "aws-iso-e"),
            ("us-isof-south-1", "aws-iso-f"),
            ("eusc-de-east-1", "aws-eusc"),
        ] {
            let stream = home().name("123456789012", region, "a").unwrap();
            assert_eq!(stream.arn(), format!("arn:{partition}:kinesis:{region}:123456789012:stream/a"));
            assert_eq!(home().arn(&stream.arn()), Ok(stream));
        }
    }

    #[test]
    fn a_shard_is_its_number() {
        let stream = home().name("000000000000", "us-east-1", "a").unwrap();
        for (text, index) in [
            ("shardId-000000000001", 1),
            ("shard-1", 1),
            ("1", 1),
            ("-00002147483647", 2_147_483_647),
            ("any.thing-7-8", 7),
        ] {
            assert_eq!(stream.shard(text), Ok(index), "{text}");
        }
        for bad in
            ["2147483648", "shardId-002147483648", "ABKLFD8", "2.14E4", "shardId-", "a-+1", "a-99999999999999999999"]
        {
            assert_eq!(stream.shard(bad), Err(stream.no_shard(bad)), "{bad}");
        }
    }

    #[test]
    fn a_consumers_arn_says_which_of_its_name() {
        let stream = home().name("000000000000", "us-east-1", "a").unwrap();
        let arn = stream.consumer_arn("c", 7);
        assert_eq!(arn, "arn:aws:kinesis:us-east-1:000000000000:stream/a/consumer/c:7");
        let consumer = Consumer { name: "c".into(), created_s: Some(7) };
        assert_eq!(home().consumer(&arn), Ok((stream.clone(), consumer.clone())));
        let known = |created_ms| {
            let (status, tags) = (ConsumerStatus::Active, BTreeMap::new());
            let registered = catalog::Consumer { created_ms, status, tags, policy: None };
            let consumers = BTreeMap::from([(ConsumerName::parse("c").unwrap(), registered)]);
            Attributes { consumers, ..Attributes::default() }
        };
        assert!(consumer.find(&known(7_999), &stream).is_ok());
        assert!(consumer.find(&known(8_000), &stream).is_err());
        for bad in ["/consumer/c", "/consumer/c:x", "/other/c:7", "/"] {
            assert!(home().resource(&format!("{}{bad}", stream.arn())).is_err(), "{bad}");
        }
        assert!(home().consumer(&stream.arn()).is_err());
    }

    #[test]
    fn a_name_and_an_arn_must_agree() {
        let (me, arn) = (caller("000000000000", "us-east-1"), "arn:aws:kinesis:us-east-1:000000000000:stream/a");
        assert!(home().stream(&me, Some("a"), Some(arn)).is_ok());
        for (name, arn) in [
            (None, None),
            (Some("b"), Some(arn)),
            (None, Some("arn:aws:kinesis:us-east-1:000000000000:stream/a/consumer/c:1")),
            (None, Some("arn:aws:kinesis:us-east-1:1:stream/a")),
            (None, Some("arn:aws:kinesis:US:000000000000:stream/a")),
            (None, Some("arn:aws:s3:us-east-1:000000000000:stream/a")),
            (None, Some("arn:aws:kinesis:us-east-1:000000000000:stream/")),
            (Some("a/b"), None),
        ] {
            assert!(home().stream(&me, name, arn).is_err(), "{name:?} {arn:?}");
        }
    }
}
