//! Checks where a bucket is, before any of it goes into a URL or a signature.

use object_store::path::Path as Key;
use reqwest::Url;

/// A key has at most 1,024 bytes, and a file's own name needs some.
const PATH_BYTES_MAX: usize = 900;

/// A path in a bucket, as the user gave it.
pub struct Address<'a> {
    pub bucket_and_path: &'a str,
    pub endpoint: &'a str,
    /// Whether the endpoint may have a path. Usually, one means that the user has put the bucket there by mistake.
    pub allows_endpoint_path: bool,
    pub region: &'a str,
    /// How the names of the user's settings begin, such as `--s3-`.
    pub setting_prefix: &'a str,
}

impl Address<'_> {
    pub(crate) fn bucket(&self) -> Result<&str, String> {
        let bucket = self.bucket_and_path.split('/').next().unwrap_or_default();
        check_name("the bucket's name", bucket)
    }

    /// Returns the path in the bucket: empty, or with a final slash.
    pub(crate) fn base(&self) -> Result<String, String> {
        let path = self.bucket_and_path.split_once('/').map_or("", |(_, path)| path);
        match Key::parse(path) {
            Ok(key) if path.len() <= PATH_BYTES_MAX => {
                Ok(key.parts().map(|part| format!("{}/", part.as_ref())).collect())
            }
            _ => {
                let rule = "no control character, and no part that is empty, . or ..";
                Err(format!("the path in the bucket must have at most {PATH_BYTES_MAX} bytes, {rule}"))
            }
        }
    }

    pub(crate) fn region(&self) -> Result<&str, String> {
        check_name(&self.setting("region"), self.region)
    }

    /// Returns the URL without a final slash. The errors don't repeat it, because it may hold a password.
    pub(crate) fn endpoint(&self, is_virtual_hosted: bool) -> Result<String, String> {
        let setting = self.setting("endpoint");
        let malformed = || format!("{setting} must be https://HOST or http://HOST, with an optional :PORT");
        let mut url = Url::parse(self.endpoint).map_err(|_| malformed())?;
        if let Some(host) = url.domain() {
            check_name(&format!("the host of {setting}"), host)?;
        }
        let path = if self.allows_endpoint_path { url.path() } else { "/" };
        let is_bare = url.as_str() == format!("{}{path}", url.origin().ascii_serialization());
        if !is_bare || !matches!(url.scheme(), "https" | "http") {
            return Err(malformed());
        }
        if is_virtual_hosted {
            let host = self.virtual_host(&url)?;
            url.set_host(Some(&host)).map_err(|_| format!("{host} is not a host's name"))?;
        }
        Ok(url.as_str().trim_end_matches('/').to_owned())
    }

    /// The bucket's name must be one label, so that it can't select a host outside of the endpoint's own buckets.
    fn virtual_host(&self, endpoint: &Url) -> Result<String, String> {
        let setting = self.setting("virtual_hosted");
        let Some(domain) = endpoint.domain() else {
            return Err(format!("{setting} needs an endpoint with a host name, not an IP address"));
        };
        let bucket = self.bucket()?;
        let is_label = bucket.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        if !is_label || bucket.len() > 63 {
            return Err(format!("{setting} needs a bucket whose name is at most 63 of [a-z0-9-]"));
        }
        Ok(format!("{bucket}.{domain}"))
    }

    /// Returns the user's name for a setting such as `ca_file`.
    pub(crate) fn setting(&self, name: &str) -> String {
        let setting = format!("{}{name}", self.setting_prefix);
        if setting.starts_with("--") { setting.replace('_', "-") } else { setting }
    }
}

fn check_name<'a>(what: &str, name: &'a str) -> Result<&'a str, String> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if is_plain && name.len() <= 255 && name.starts_with(char::is_alphanumeric) {
        return Ok(name);
    }
    Err(format!("{what} must be at most 255 of [A-Za-z0-9._-], and begin with a letter or a digit"))
}
