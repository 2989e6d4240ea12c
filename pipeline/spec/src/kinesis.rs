//! The address and the checks of a source that reads Kinesis.

use braid_stream::StreamName;
use url::{Position, Url};

use crate::kind::{require, stream_name, unchanged, url};
use crate::{Source, SpecError, Uses, secret};

/// How a worker's report begins if the source waits until an operator accepts a loss.
pub const KINESIS_GAP: &str = "gap:";

const SCHEME_PREFIX: &str = "kinesis+";

/// What servers expect that have no regions.
const REGION_DEFAULT: &str = "us-east-1";

/// A stream at any endpoint with Kinesis' API: `kinesis+https://HOST/STREAM`, with `?region=REGION` unless AWS's host names it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KinesisStream {
    /// Such as `https://kinesis.eu-west-1.amazonaws.com`.
    pub endpoint: String,
    pub region: String,
    pub name: String,
}

impl KinesisStream {
    pub fn parse(text: &str) -> Result<KinesisStream, SpecError> {
        let plain = text.strip_prefix(SCHEME_PREFIX).filter(|rest| rest.starts_with("http"));
        let plain = plain.ok_or_else(|| SpecError::new("url", "must be kinesis+https://HOST/STREAM"))?;
        let url = url("url", plain, &["https", "http"])?;
        let name = url.path().trim_start_matches('/');
        require("url", !name.is_empty(), "names no stream: kinesis+https://HOST/STREAM")?;
        StreamName::within(None, name).map_err(|error| SpecError::new("url", error))?;
        let endpoint = url[..Position::BeforePath].to_owned();
        Ok(KinesisStream { endpoint, region: region(&url)?, name: name.to_owned() })
    }
}

fn region(url: &Url) -> Result<String, SpecError> {
    let mut region = None;
    for (key, value) in url.query_pairs() {
        require("url", key == "region" && region.is_none(), "its only parameter is region")?;
        region = Some(value.into_owned());
    }
    let in_host = || {
        let (before, _) = url.host_str()?.split_once(".amazonaws.com")?;
        before.split('.').skip_while(|label| !label.ends_with("kinesis") && *label != "kinesis-fips").nth(1)
    };
    let region = region.unwrap_or_else(|| in_host().unwrap_or(REGION_DEFAULT).to_owned());
    let is_word = (1..=32).contains(&region.len()) && region.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    require("url", is_word, "the region must be 1 to 32 of [a-z0-9-]").map(|()| region)
}

impl Source {
    /// Whether it reads Kinesis, and not PostgreSQL.
    pub fn reads_kinesis(&self) -> bool {
        self.url.starts_with("kinesis")
    }

    pub(crate) fn complete_kinesis(&self) -> Result<Uses, SpecError> {
        let stream = stream_name("stream", &self.stream)?;
        let kinesis = KinesisStream::parse(&self.url)?;
        let given = [
            ("tables", !self.tables.is_empty()),
            ("publication", !self.publication.is_empty()),
            ("no_snapshot", self.no_snapshot),
            ("warn_wal_bytes", self.warn_wal_bytes.is_some()),
            ("drop_slot", self.drop_slot),
            ("tracking", self.tracking.is_some()),
            ("excluded_tables", !self.excluded_tables.is_empty()),
            ("excluded_columns", !self.excluded_columns.is_empty()),
            ("reload", self.resolutions.unwrap_or_default().reload_version > 0 || !self.reloaded_tables.is_empty()),
            ("verify", self.verify.is_some()),
        ];
        for (field, is_given) in given {
            require(field, !is_given, "applies only to a source that reads PostgreSQL")?;
        }
        Ok(Uses {
            source: stream.clone(),
            owns_source: false,
            start_ms: 0,
            error_stream: None,
            output_stream: Some(stream),
            replays: false,
            function: None,
            targets: vec![format!("{}/{}", kinesis.endpoint, kinesis.name)],
            secrets: vec![secret::REMOTE_ACCESS_KEY_ID, secret::REMOTE_SECRET_ACCESS_KEY],
        })
    }

    /// The endpoint may change, but the positions belong to one stream.
    pub(crate) fn keeps_kinesis_stream(&self, old: &Source) -> Result<(), SpecError> {
        let stream = |spec: &Source| KinesisStream::parse(&spec.url).ok().map(|stream| (stream.region, stream.name));
        unchanged("url", stream(self), stream(old))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_region_comes_from_the_parameter_or_from_awss_host() {
        for (text, region) in [
            ("kinesis+https://kinesis.eu-west-1.amazonaws.com/orders", "eu-west-1"),
            ("kinesis+https://vpce-1.kinesis.cn-north-1.vpce.amazonaws.com.cn/orders", "cn-north-1"),
            ("kinesis+http://127.0.0.1:4567/orders", "us-east-1"),
            ("kinesis+http://127.0.0.1:4567/orders?region=eu-north-1", "eu-north-1"),
        ] {
            let stream = KinesisStream::parse(text).unwrap();
            assert_eq!((&*stream.region, &*stream.name), (region, "orders"));
        }
    }

    #[test]
    fn an_address_without_one_stream_is_refused() {
        for text in ["kinesis://orders", "kinesis+https://h", "kinesis+https://h/a/b", "kinesis+https://h/a?zone=1"] {
            assert_eq!(KinesisStream::parse(text).unwrap_err().field, "url", "{text}");
        }
    }
}
