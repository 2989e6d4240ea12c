//! Authentication in the gRPC API: who calls, by the `authorization` header, before the body is taken in.

use std::net::IpAddr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::HeaderMap;

use crate::access::{KeyRefused, Keys, Principal, Who};
use crate::call::{Error, Reason};

/// Whom a listener lets in.
#[derive(Clone)]
pub enum Callers {
    /// Everybody: no keys are configured.
    Anybody,
    /// Users with an access key.
    Users(Keys),
    /// Other nodes. They have asked their callers.
    Nodes,
}

impl Callers {
    /// Identifies the caller at `from` by the header `authorization: Basic BASE64(ID:SECRET)` (RFC 7617).
    ///
    /// # Errors
    /// The header is missing, malformed or wrong. The text doesn't say whether the key's id is known.
    pub fn identify(&self, headers: &HeaderMap, from: Option<IpAddr>) -> Result<Principal, Error> {
        let keys = match self {
            Callers::Anybody => return Ok(Principal { who: Who::Anybody, from }),
            Callers::Nodes => return Ok(Principal { who: Who::Node, from }),
            Callers::Users(keys) => keys,
        };
        let refused = |why: &str| Err(Error::new(Reason::Unauthenticated, why));
        let Some(given) = headers.get(http::header::AUTHORIZATION) else {
            return refused("this node asks for an access key: send authorization: Basic BASE64(ID:SECRET)");
        };
        let given = given.to_str().ok().and_then(|text| text.strip_prefix("Basic "));
        let given = given.and_then(|text| BASE64_STANDARD.decode(text.trim()).ok());
        let given = given.and_then(|bytes| String::from_utf8(bytes).ok());
        let Some((id, secret)) = given.as_deref().and_then(|text| text.split_once(':')) else {
            return refused("the authorization is not Basic BASE64(ID:SECRET)");
        };
        let key = keys.find(id, from)?;
        if !key.secret.is(secret) {
            keys.count_wrong(id, from);
            return Err(KeyRefused::Unknown.into());
        }
        Ok(Principal { who: Who::User(key.user), from })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::access::parse_keys;
    use crate::clock::NodeClock;

    #[test]
    fn only_the_right_secret_lets_a_user_in() {
        let file = "[[key]]\nid = \"AKID\"\nsecret = \"se:cret\"\naccount = \"000000000000\"\nuser = \"me\"\n";
        let callers = Callers::Users(Keys::of(parse_keys(file).unwrap(), None, NodeClock::start()));
        let identify = |value: Option<&str>| {
            let mut headers = HeaderMap::new();
            value.map(|value| headers.insert("authorization", value.parse().unwrap()));
            callers.identify(&headers, None)
        };
        let basic = |text: &str| format!("Basic {}", BASE64_STANDARD.encode(text));
        let Who::User(user) = identify(Some(&basic("AKID:se:cret"))).unwrap().who else { panic!("it is right") };
        assert_eq!(user.name, "me");
        let mut texts = BTreeSet::new();
        for wrong in ["AKID:", "AKID:se", "AKID:se:crett", "OTHER:se:cret", ":se:cret"] {
            let refused = identify(Some(&basic(wrong))).unwrap_err();
            assert_eq!(refused.reason, Reason::Unauthenticated);
            texts.insert(refused.message);
        }
        assert_eq!(texts.len(), 1, "nobody learns which ids exist: {texts:?}");
        for malformed in [None, Some("Basic"), Some("Basic %%"), Some("Bearer x"), Some(basic("AKID").as_str())] {
            assert_eq!(identify(malformed).unwrap_err().reason, Reason::Unauthenticated, "{malformed:?}");
        }
    }
}
