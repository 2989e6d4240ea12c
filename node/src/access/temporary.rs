//! Temporary access keys: for a user whom an OpenID provider has identified, or for a subject of a role. Nobody stores them.
//!
//! ```text
//!  ASIA + base64url of: 1 │ postcard of Temporary                  the secret is computed from the id with the cluster's key
//!                       2 │ postcard of Temporary │ postcard of Assumed
//! ```
//! Invariant: only a node of the cluster can make one, and what it says can't be changed: another id has another secret.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use braid_stream::catalog::{ClusterKeyName, UserId};
use serde::{Deserialize, Serialize};

/// Begins the ids of AWS' temporary keys, too.
const PREFIX: &str = "ASIA";

const VERSION: u8 = 1;
const VERSION_ROLE: u8 = 2;

/// What a temporary key's id says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Temporary {
    /// Its user, or its role.
    pub user: UserId,
    /// The second since the Unix epoch in which it expires.
    pub until_s: u64,
    /// The cluster key that its secret is computed with.
    pub made_with: ClusterKeyName,
    /// Set if `user` names a role.
    #[serde(skip)]
    pub assumed: Option<Assumed>,
}

/// Who has assumed which role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assumed {
    pub role_id: u64,
    pub subject: String,
}

impl Temporary {
    /// The key's id.
    pub fn id(&self) -> String {
        let bytes = match &self.assumed {
            None => postcard::to_vec(&(VERSION, self)),
            Some(assumed) => postcard::to_vec(&(VERSION_ROLE, self, assumed)),
        };
        format!("{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(bytes.expect("plain data always encodes")))
    }

    /// `None`: this is no temporary key's id.
    pub fn read(id: &str) -> Option<Temporary> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(id.strip_prefix(PREFIX)?).ok()?;
        let (version, body) = bytes.split_first()?;
        let (key, rest) = postcard::take_from_bytes::<Temporary>(body).ok()?;
        let (assumed, rest) = match *version {
            VERSION => (None, rest),
            VERSION_ROLE => postcard::take_from_bytes(rest).map(|(assumed, rest)| (Some(assumed), rest)).ok()?,
            _ => return None,
        };
        rest.is_empty().then_some(Temporary { assumed, ..key })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_ids() {
        let user = UserId { account: "111122223333".into(), name: "web".into() };
        let key = Temporary { user, until_s: 1_800_000_000, made_with: ClusterKeyName([1, 2, 3, 4]), assumed: None };
        let of_role = Temporary { assumed: Some(Assumed { role_id: 7, subject: "ann".into() }), ..key.clone() };
        for (key, id) in [
            (key, "ASIAAQwxMTExMjIyMjMzMzMDd2VigKSn2gYBAgME"),
            (of_role, "ASIAAgwxMTExMjIyMjMzMzMDd2VigKSn2gYBAgMEBwNhbm4"),
        ] {
            assert_eq!(key.id(), id, "a format is for ever: take a new version");
            assert_eq!(Temporary::read(id), Some(key));
            assert_eq!(Temporary::read(&format!("{id}AAAA")), None);
        }
    }
}
