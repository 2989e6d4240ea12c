//! Chooses a bucket's endpoint and credentials. The operator's credentials go only to the operator's endpoint.

use braid_pipeline::secret::{S3_ACCESS_KEY_ID, S3_SECRET_ACCESS_KEY};
use braid_runner::context::Secrets;
use braid_s3::{Credentials, Options};
use url::Url;

use super::Location;
use crate::config::DEFAULT_REGION;
use crate::context::Worker;
use crate::stall::Stall;

pub struct Access {
    /// Without a final slash.
    pub endpoint: String,
    pub region: String,
    pub options: Options,
}

impl Access {
    pub fn choose(worker: &Worker, secrets: &Secrets, bucket: &str, location: &Location) -> Result<Access, Stall> {
        let buckets = &worker.config.buckets;
        let mut entry = buckets.get(bucket).or_else(|| buckets.get("*"));
        let given = Some(location.region.as_str()).filter(|region| !region.is_empty());
        let region = given.or_else(|| entry?.region.as_deref()).unwrap_or(DEFAULT_REGION).to_owned();
        let configured = entry.map(|entry| normalize(&entry.endpoint_in(&region)));
        let section = format!("[buckets.{bucket:?}] in the worker's configuration");
        let endpoint = if location.endpoint.is_empty() {
            let advice = format!("give the delivery one, or add {section}");
            configured.ok_or_else(|| Stall(format!("the bucket {bucket} has no endpoint: {advice}")))??
        } else {
            let endpoint = normalize(worker.egress.allow(&location.endpoint)?.as_str())?;
            entry = entry.filter(|_| configured == Some(Ok(endpoint.clone())));
            endpoint
        };

        let entry = entry.cloned().unwrap_or_default();
        let secret = |name| secrets.get(name).cloned();
        let credentials = match (secret(S3_ACCESS_KEY_ID), secret(S3_SECRET_ACCESS_KEY), entry.credentials()) {
            (Some(id), Some(secret), _) => Credentials::Key { id, secret },
            (None, None, Some(operators)) => operators,
            (None, None, None) => {
                return Err(Stall(format!(
                    "there are no credentials for {endpoint}: give the delivery an S3 key, \
                     or set this endpoint and key_file or ambient_credentials under {section}"
                )));
            }
            _ => {
                return Err(Stall(format!(
                    "the secrets {S3_ACCESS_KEY_ID} and {S3_SECRET_ACCESS_KEY} need each other"
                )));
            }
        };
        Ok(Access { endpoint, region, options: entry.options(credentials) })
    }
}

/// The error does not repeat the endpoint, which may hold a password.
fn normalize(endpoint: &str) -> Result<String, Stall> {
    let plain = |url: &Url| {
        let text = url.as_str();
        matches!(url.scheme(), "http" | "https") && !text.contains(['@', '?', '#']) && text.parse::<http::Uri>().is_ok()
    };
    let endpoint = Url::parse(endpoint).ok().filter(plain).map(|url| url.as_str().trim_end_matches('/').to_owned());
    endpoint.ok_or_else(|| Stall("the bucket's endpoint must look like https://HOST:PORT".into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Bucket, Config};
    use crate::context::Context;
    use crate::testing;

    const OPERATORS: &str = "http://127.0.0.1:1";

    fn context(name: &str, bucket: Bucket) -> Context {
        let bucket = Bucket { endpoint: Some(OPERATORS.into()), ..bucket };
        testing::context(Config { buckets: [(name.into(), bucket)].into(), ..testing::config() })
    }

    fn choose(context: &Context, endpoint: &str) -> Result<Credentials, String> {
        let location = Location { endpoint: endpoint.into(), ..Location::default() };
        Access::choose(&context.worker, &context.secrets, "lake", &location)
            .map(|access| access.options.credentials)
            .map_err(|stall| stall.0)
    }

    #[test]
    fn the_operators_credentials_go_only_to_the_operators_endpoint() {
        for (bucket, expected) in [
            (Bucket { key_file: Some("key".into()), ..Bucket::default() }, Ok(Credentials::KeyFile("key".into()))),
            (Bucket { ambient_credentials: true, ..Bucket::default() }, Ok(Credentials::Ambient)),
        ] {
            let context = context("*", bucket);
            assert!(choose(&context, "") == expected && choose(&context, OPERATORS) == expected);
            for other in ["http://127.0.0.1:2", "http://127.0.0.1:1/other-bucket"] {
                assert!(choose(&context, other).is_err_and(|stall| stall.contains("no credentials")));
            }
        }
    }

    #[test]
    fn ambient_credentials_need_the_operators_consent() {
        assert!(choose(&context("lake", Bucket::default()), "").is_err_and(|stall| stall.contains("no credentials")));
    }

    #[test]
    fn a_deliverys_own_key_comes_first_and_must_be_whole() {
        let mut context = context("lake", Bucket { ambient_credentials: true, ..Bucket::default() });
        context.secrets.insert(S3_ACCESS_KEY_ID.into(), "id".into());
        assert!(choose(&context, "").is_err_and(|stall| stall.contains("need each other")));
        context.secrets.insert(S3_SECRET_ACCESS_KEY.into(), "secret".into());
        assert!(choose(&context, "") == Ok(Credentials::Key { id: "id".into(), secret: "secret".into() }));
    }

    #[test]
    fn an_endpoint_must_be_configured_or_allowed() {
        let context = context("other", Bucket::default());
        assert!(choose(&context, "").is_err_and(|stall| stall.contains(r#"add [buckets."lake"]"#)));
        assert!(choose(&context, "https://s3.example").is_err_and(|stall| stall.contains("add it to `hosts`")));
    }
}
