//! Identifies a signed request's caller: its account and region, and the access key's user.
//!
//! ```text
//!  head ─▶ Claim: a known key, a valid time          body ─▶ Identified: the key's secret has signed it all
//! ```
//! Invariant: a request without a signature is refused, whatever the settings. With a credentials file, a call is
//! served only if its signature is correct and its time is close to this node's. Without a claim, no body is taken in.

use std::net::IpAddr;
use std::time::Duration;

use braid_aws::sigv4::{Signature, SignatureError, format_time, parse_time};
use braid_env::time::wall_ms;
use braid_stream::limits::READER_CHARS_MAX;
use braid_transport::OtherEnd;
use http::request::Parts;

use super::wire::fault::{Fault, FaultKind};
use crate::access::{Home, Key, KeyRefused, Keys, Principal, Who};
use crate::config::{is_account, is_region};

/// The longest validity of a signature in a query, as in Kinesis.
const EXPIRES_S_MAX: u64 = 7 * 24 * 3600;

/// How signatures are checked.
#[derive(Clone)]
pub struct Identity {
    home: Home,
    /// `None`: any signature is accepted.
    keys: Option<Keys>,
    /// How far a signature's time may differ from this node's; `None`: any time is accepted.
    skew: Option<Duration>,
}

/// What a request's head says about its sender. Only [`Claim::prove`] shows whether it is true.
pub struct Claim<'a> {
    identity: &'a Identity,
    head: &'a Parts,
    signature: Signature,
    from: Option<IpAddr>,
    /// Where the key is that has to have signed the request; `None` if any signature is accepted.
    keys: Option<&'a Keys>,
}

/// The caller of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// Twelve digits.
    pub account: String,
    /// From the scope of its signature.
    pub region: String,
}

/// An identified caller.
pub struct Identified {
    /// The account and region that the request names.
    pub caller: Caller,
    /// The user who makes the request.
    pub principal: Principal,
    /// The name under which the caller reads: see [`reader_name`].
    pub reader: String,
    /// The header [`PRODUCER`], if the request has it.
    pub producer: Option<String>,
}

/// How a client of Kinesis numbers its records: `NAME/EPOCH/FIRST`, with the first record's number.
pub const PRODUCER: &str = "x-braid-producer";

/// `None`: there is no such header.
fn producer(head: &Parts) -> Option<String> {
    head.headers.get(PRODUCER).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
}

/// The name by which a caller's reads are told apart from others': `USER/PROGRAM`. The program is the application id in
/// its SDK's user agent (`app/…`), or else the SDK. The AWS CLI has no name: it looks into a stream once.
fn reader_name(head: &Parts, user: Option<&str>) -> String {
    let agent = head.headers.get("user-agent").and_then(|it| it.to_str().ok()).unwrap_or_default();
    let mut products = agent.split_whitespace().map(|it| it.split_once('/').unwrap_or((it, "")));
    let first = products.clone().next().map_or("", |(name, _)| name);
    let application = products.find(|(name, _)| *name == "app").map(|(_, id)| id);
    let program = match application {
        Some(id) => id,
        None if first == "aws-cli" => return String::new(),
        None => first,
    };
    let name = user.into_iter().chain([program]).collect::<Vec<_>>().join("/");
    name.chars().take(READER_CHARS_MAX).collect()
}

impl Identity {
    /// Accepts any signature, as emulators do: for a private cluster. A key id of twelve digits is taken as the
    /// account.
    pub fn development(home: Home) -> Identity {
        Identity { home, keys: None, skew: None }
    }

    /// Verifies signatures with `keys`. A `skew` of zero accepts any time.
    pub fn verified(home: Home, keys: Keys, skew: Duration) -> Identity {
        Identity { home, keys: Some(keys), skew: Some(skew).filter(|it| !it.is_zero()) }
    }

    /// Reads who a request claims to come from, or refuses it: its body could not prove the claim.
    pub fn claim<'a>(&'a self, head: &'a Parts, now_ms: u64) -> Result<Claim<'a>, Fault> {
        let signature = Signature::parse(head)?;
        if !is_region(&signature.region) {
            let text = "Credential should be scoped to a valid region.";
            return Err(Fault::new(FaultKind::InvalidSignature, text));
        }
        let from = head.extensions.get().and_then(OtherEnd::address);
        let Some(keys) = &self.keys else { return Ok(Claim { identity: self, head, signature, from, keys: None }) };
        key_of(keys, &signature, from)?;
        // The cluster's time never goes back. If it was ahead once, only the machine's clock is right for some time.
        self.check_time(&signature, now_ms).or_else(|e| self.check_time(&signature, wall_ms()).map_err(|_| e))?;
        Ok(Claim { identity: self, head, signature, from, keys: Some(keys) })
    }

    fn check_time(&self, signature: &Signature, now_ms: u64) -> Result<(), Fault> {
        let refused = |text: String| Err(Fault::new(FaultKind::InvalidSignature, text));
        let Some(at_ms) = parse_time(&signature.date) else {
            return refused("Date must be in ISO-8601 'basic format', such as 20150830T123600Z.".into());
        };
        let Some(skew) = self.skew else { return Ok(()) };
        let skew_ms = u64::try_from(skew.as_millis()).unwrap_or(u64::MAX);
        let good_ms = match signature.expires_s {
            Some(seconds) => seconds.min(EXPIRES_S_MAX) * 1000,
            None => skew_ms,
        };
        let (date, now) = (&signature.date, format_time(now_ms));
        if at_ms.saturating_add(good_ms) < now_ms {
            let edge = format_time(now_ms.saturating_sub(good_ms));
            return refused(format!(
                "Signature expired: {date} is now earlier than {edge} ({now} - {} sec.)",
                good_ms / 1000
            ));
        }
        if at_ms > now_ms.saturating_add(skew_ms) {
            let edge = format_time(now_ms.saturating_add(skew_ms));
            return refused(format!(
                "Signature not yet current: {date} is still later than {edge} ({now} + {} sec.)",
                skew_ms / 1000
            ));
        }
        Ok(())
    }
}

impl From<SignatureError> for Fault {
    fn from(error: SignatureError) -> Fault {
        let kind = match error {
            SignatureError::Missing => FaultKind::MissingAuthenticationToken,
            SignatureError::Incomplete(_) => FaultKind::IncompleteSignature,
            SignatureError::Invalid(_) => FaultKind::InvalidSignature,
        };
        Fault::new(kind, error.to_string())
    }
}

/// The key that a signature names.
fn key_of(keys: &Keys, signature: &Signature, from: Option<IpAddr>) -> Result<Key, Fault> {
    keys.find(&signature.key, from).map_err(|why| match why {
        KeyRefused::Unknown => {
            let text = "The security token included in the request is invalid.";
            Fault::new(FaultKind::UnrecognizedClient, text)
        }
        KeyRefused::Expired => {
            Fault::new(FaultKind::ExpiredToken, "The security token included in the request is expired")
        }
        KeyRefused::Unconfirmed => {
            let text = "This node can't confirm the access key at the moment; try again.";
            Fault::new(FaultKind::ServiceUnavailable, text)
        }
        KeyRefused::Guessed(_) => {
            let text = "Too many wrong signatures for this access key came from this address; try again in a second.";
            Fault::new(FaultKind::LimitExceeded, text)
        }
    })
}

impl Claim<'_> {
    /// Identifies the caller of `service` by the whole request, or refuses it.
    pub fn prove(self, body: &[u8], service: &str) -> Result<Identified, Fault> {
        let Claim { identity, head, signature, from, keys } = self;
        let Some(keys) = keys else {
            let account = if is_account(&signature.key) { &signature.key } else { &identity.home.account };
            let caller = Caller { account: account.clone(), region: signature.region };
            let (reader, producer) = (reader_name(head, None), producer(head));
            return Ok(Identified { caller, principal: Principal { who: Who::Anybody, from }, reader, producer });
        };
        // Meanwhile the key may have been deleted, or the same caller may have guessed too often.
        let key = key_of(keys, &signature, from)?;
        if let Err(wrong) = signature.verify(key.secret.reveal(), service, head, body) {
            keys.count_wrong(&signature.key, from);
            return Err(wrong.into());
        }
        let caller = Caller { account: key.user.account.clone(), region: signature.region };
        let reader = reader_name(head, Some(&key.user.name));
        let principal = Principal { who: Who::User(key.user), from };
        Ok(Identified { caller, principal, reader, producer: producer(head) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_is_named_by_its_user_and_its_application() {
        let rows = [
            ("Boto3/1.34.0 md/Botocore#1.34.0 ua/2.0 app/billing", Some("alice"), "alice/billing"),
            ("Boto3/1.34.0 md/Botocore#1.34.0 ua/2.0", Some("alice"), "alice/Boto3"),
            ("aws-sdk-java/2.25.1 Linux/6.1", None, "aws-sdk-java"),
            ("aws-cli/2.15.0 md/awscrt#0.19", Some("alice"), ""),
            ("", None, ""),
        ];
        for (agent, user, name) in rows {
            let (head, ()) = http::Request::builder().header("user-agent", agent).body(()).unwrap().into_parts();
            assert_eq!(reader_name(&head, user), name, "{agent}");
        }
    }
}
