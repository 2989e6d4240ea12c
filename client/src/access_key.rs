//! The access key with which a client proves who calls.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use braid_env::time::wall_ms;
use braid_stream::access_key;
use http::HeaderValue;

use crate::error::{Error, ErrorKind};

/// An access key: an id and a secret, as the nodes' credentials file has them. Its debug output does not contain the
/// secret.
///
/// ```
/// use braid_client::AccessKey;
///
/// # fn main() -> Result<(), braid_client::Error> {
/// let key: AccessKey = "AKIDREADER:its secret".parse()?;
/// assert_eq!(format!("{key:?}"), "AccessKey(AKIDREADER)");
/// # Ok(()) }
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct AccessKey {
    id: String,
    secret: String,
}

impl AccessKey {
    /// A key with this id and secret.
    ///
    /// # Errors
    /// `InvalidArgument`: one of them is empty, or the id has a colon in it.
    pub fn new(id: impl Into<String>, secret: impl Into<String>) -> Result<AccessKey, Error> {
        let (id, secret) = (id.into(), secret.into());
        if id.is_empty() || id.contains(':') || secret.is_empty() {
            return Err(Error::new(ErrorKind::InvalidArgument, "an access key is ID:SECRET; neither may be empty"));
        }
        Ok(AccessKey { id, secret })
    }

    /// Makes a more limited key from this one, without asking the cluster. The new key works as long as this one does, and
    /// its limits can't be removed. For example, give it to a program that should only read one stream, or only for an
    /// hour. AWS' SDKs can use it, too.
    ///
    /// ```
    /// use std::time::Duration;
    /// use braid_client::{AccessKey, KeyLimits};
    ///
    /// # fn main() -> Result<(), braid_client::Error> {
    /// let key: AccessKey = "AKIDREADER:its secret".parse()?;
    /// let limits = KeyLimits::new().action("kinesis:Get*").stream("clicks").valid(Duration::from_secs(3_600));
    /// let limited = key.limited(&limits)?;
    /// assert!(limited.id().starts_with("AKIDREADER~"));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidArgument`: the new key's id would have more than 2,048 characters.
    pub fn limited(&self, limits: &KeyLimits) -> Result<AccessKey, Error> {
        let limited = access_key::limit(&self.id, &self.secret, &limits.0);
        let (id, secret) = limited.map_err(|e| Error::new(ErrorKind::InvalidArgument, e.to_string()))?;
        AccessKey::new(id, secret)
    }

    /// Its id, which is no secret.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Its secret.
    pub fn secret(&self) -> &str {
        &self.secret
    }

    /// The header `authorization` (RFC 7617).
    pub(crate) fn header(&self) -> HeaderValue {
        let text = format!("Basic {}", BASE64_STANDARD.encode(format!("{}:{}", self.id, self.secret)));
        let mut header = HeaderValue::from_str(&text).expect("base64 is valid in a header");
        header.set_sensitive(true);
        header
    }
}

/// What a key that is made with [`AccessKey::limited`] may do at most. Without any limit, all that the first key may do.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeyLimits(access_key::KeyLimits);

impl KeyLimits {
    /// No limits.
    pub fn new() -> KeyLimits {
        KeyLimits::default()
    }

    /// Allows an action, such as `kinesis:PutRecord`, also with `*` and `?`. Call it again for further ones. Without any,
    /// all are allowed.
    pub fn action(mut self, pattern: &str) -> KeyLimits {
        self.0.actions.push(pattern.into());
        self
    }

    /// Allows the streams with this name, also with `*` and `?`, and their consumers. Call it again for further ones.
    /// Without any, all are allowed, and so are calls about no single stream.
    pub fn stream(mut self, pattern: &str) -> KeyLimits {
        self.0.resources.extend([format!("*:stream/{pattern}"), format!("*:stream/{pattern}/consumer/*")]);
        self
    }

    /// Allows the lease tables with this name, also with `*` and `?`, and their indexes. A key with tables or streams is
    /// limited to those.
    pub fn table(mut self, pattern: &str) -> KeyLimits {
        self.0.resources.extend([format!("*:table/{pattern}"), format!("*:table/{pattern}/index/*")]);
        self
    }

    /// The key expires after this time.
    pub fn valid(mut self, valid: Duration) -> KeyLimits {
        self.0.until_s = Some(wall_ms() / 1000 + valid.as_secs().max(1));
        self
    }
}

impl FromStr for AccessKey {
    type Err = Error;

    /// Parses `ID:SECRET`.
    fn from_str(text: &str) -> Result<AccessKey, Error> {
        // `$(cat FILE)` passes a byte order mark on.
        let (id, secret) = text.trim_start_matches('\u{feff}').trim().split_once(':').unwrap_or_default();
        AccessKey::new(id, secret)
    }
}

impl fmt::Debug for AccessKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AccessKey({})", self.id)
    }
}
