//! Temporary access keys: for an OpenID token, or for a guest whom a user admits to a role.
//!
//! AWS' SDKs exchange a token by themselves if `AWS_WEB_IDENTITY_TOKEN_FILE`, `AWS_ROLE_ARN` and `AWS_ENDPOINT_URL_STS` are set.
//!
//! Invariant: a subject comes from a signed token or from a user, never from the holder of a key. Nothing is stored about it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use braid_stream::catalog::{Trust, UserId};
use http::StatusCode;

use super::{Refused, Sts, escaped};
use crate::access::{
    KeyRefused, OIDC_PREFIX, Principal, Provider, TemporaryKey, TokenError, Who, check_subject, iam_arn,
};
use crate::audit::{Event, Parameters};
use crate::config::is_account;
use crate::service::Service;

type Form = BTreeMap<String, String>;

const WITH_TOKEN: &str = "AssumeRoleWithWebIdentity";
const FOR_GUEST: &str = "AssumeRole";

/// The parameters that both operations apply.
const PARAMETERS: [&str; 5] = ["Action", "Version", "RoleArn", "RoleSessionName", "DurationSeconds"];
const TOKEN: &str = "WebIdentityToken";

/// How long a key is valid, if the request doesn't say it; and the limits. All as in STS.
const VALID_S: u64 = 3_600;
const VALID_S_RANGE: RangeInclusive<u64> = 900..=43_200;
const SESSION_NAME_CHARS: RangeInclusive<usize> = 2..=64;

/// STS's default for a role's `MaxSessionDuration`. One subject's key can't be revoked, so it must expire soon.
const ROLE_VALID_MAX: Duration = Duration::from_secs(3_600);

/// What both operations ask for.
struct Request<'a> {
    action: &'static str,
    role_arn: &'a str,
    valid: Duration,
    form: &'a Form,
}

impl Sts {
    /// Serves `AssumeRoleWithWebIdentity`.
    pub(super) fn exchange_token(
        &self,
        service: &Service,
        form: &Form,
        from: Option<IpAddr>,
    ) -> Result<String, Refused> {
        let request = Request::parse(WITH_TOKEN, form)?;
        let token = field(form, TOKEN);
        let (key, subject) = match request.role() {
            Some(role) if !role.name.starts_with(OIDC_PREFIX) => {
                self.key_of_subject(service, &request, &role, token)?
            }
            _ => self.key_of_user(service, &request, token)?,
        };
        let principal = Principal { who: Who::User(key.user.clone()), from };
        let mut more = format!("<SubjectFromWebIdentityToken>{}</SubjectFromWebIdentityToken>", escaped(&subject));
        if let Some(session) = principal.session() {
            session
                .charge_call()
                .map_err(|_| Refused(StatusCode::BAD_REQUEST, "Throttling", "Rate exceeded".into()))?;
            if let Some(Trust { issuer, audience, .. }) = session.role.trust() {
                more += &format!("<Provider>{}</Provider><Audience>{}</Audience>", escaped(issuer), escaped(audience));
            }
        }
        service.audit.note_event(request.event(principal, &subject, Some(&key)));
        Ok(request.response(&more, &key))
    }

    /// Serves `AssumeRole`. The session's name is the guest's subject.
    pub(super) fn admit_guest(&self, service: &Service, form: &Form, caller: &Principal) -> Result<String, Refused> {
        let request = Request::parse(FOR_GUEST, form)?;
        let subject = field(form, "RoleSessionName");
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "+=,.@_-".contains(c);
        if !SESSION_NAME_CHARS.contains(&subject.len()) || !subject.chars().all(is_allowed) {
            return Err(invalid("RoleSessionName must have 2 to 64 letters, digits and any of +=,.@_-"));
        }
        let admitted = self.key_of_guest(service, &request, caller, subject);
        let event = request.event(caller.clone(), subject, admitted.as_ref().ok());
        service.audit.note_event(match &admitted {
            Ok(_) => event,
            Err(Refused(_, code, why)) => event.failed(code, why),
        });
        Ok(request.response("", &admitted?))
    }

    fn key_of_subject(
        &self,
        service: &Service,
        request: &Request<'_>,
        name: &UserId,
        token: &str,
    ) -> Result<(TemporaryKey, String), Refused> {
        request.check_for_role()?;
        let role = self.keys.role(name).map_err(|why| no_key(why, "role", name))?;
        let trust = role.trust().ok_or_else(|| denied(format!("role {} trusts no issuer", name.name)))?;
        let provider = Provider::trusted(trust, self.provider.as_ref())
            .ok_or_else(|| denied(format!("this node lacks the keys of the issuer that role {} trusts", name.name)))?;
        let subject = provider.subject(token)?;
        check_subject(&subject).map_err(TokenError::Invalid)?;
        let key = self.keys.assume(&role, &subject, request.valid, service.cluster.active_cluster_key());
        Ok((key.map_err(|why| no_key(why, "role", name))?, subject))
    }

    /// For a subject that has a user of its own.
    fn key_of_user(
        &self,
        service: &Service,
        request: &Request<'_>,
        token: &str,
    ) -> Result<(TemporaryKey, String), Refused> {
        let no_provider = || denied(format!("{:?} is no role, and oidc_issuer is not set", request.role_arn));
        let name = self.provider.as_ref().ok_or_else(no_provider)?.user(token)?;
        // The provider speaks for the cluster's own account only.
        let user = UserId { account: service.streams.home_account().into(), name };
        let own = iam_arn(&user.account, &format!("role/{}", user.name));
        if request.role_arn != own {
            return Err(denied(format!("this token is for the role {own}, not for {:?}", request.role_arn)));
        }
        let key = self.keys.temporary(&user, request.valid, service.cluster.active_cluster_key());
        Ok((key.map_err(|why| no_key(why, "user", &user))?, user.name))
    }

    fn key_of_guest(
        &self,
        service: &Service,
        request: &Request<'_>,
        caller: &Principal,
        subject: &str,
    ) -> Result<TemporaryKey, Refused> {
        let name = request.role().ok_or_else(|| invalid("RoleArn must be arn:aws:iam::ACCOUNT:role/NAME"))?;
        request.check_for_role()?;
        if caller.session().is_some() {
            return Err(denied("the subject of a role can't assume a role".into()));
        }
        service.access.may_assume(caller, &name).map_err(|why| denied(why.to_string()))?;
        let role = self.keys.role(&name).map_err(|why| no_key(why, "role", &name))?;
        let key = self.keys.assume(&role, subject, request.valid, service.cluster.active_cluster_key());
        key.map_err(|why| no_key(why, "role", &name))
    }
}

impl<'a> Request<'a> {
    fn parse(action: &'static str, form: &'a Form) -> Result<Request<'a>, Refused> {
        // An empty list is sent as `PolicyArns=`, and restricts nothing.
        if form.iter().any(|(name, value)| name.starts_with("Policy") && !value.is_empty()) {
            return Err(invalid(
                "session policies (Policy, PolicyArns) are not supported: a temporary key has all permissions of its role or \
                 user, so restrict that policy instead",
            ));
        }
        let seconds = form.get("DurationSeconds").map_or(Some(VALID_S), |text| text.parse().ok());
        let seconds = seconds.filter(|seconds| VALID_S_RANGE.contains(seconds));
        let valid = Duration::from_secs(seconds.ok_or_else(|| invalid("DurationSeconds must be from 900 to 43200"))?);
        Ok(Request { action, role_arn: field(form, "RoleArn"), valid, form })
    }

    /// Refuses what a role would not apply. Released versions accept both for users.
    fn check_for_role(&self) -> Result<(), Refused> {
        let is_applied = |name: &str| PARAMETERS.contains(&name) || (name == TOKEN && self.action == WITH_TOKEN);
        if let Some((name, _)) = self.form.iter().find(|(name, value)| !is_applied(name) && !value.is_empty()) {
            return Err(invalid(&format!("the parameter {name} is not supported")));
        }
        if self.valid > ROLE_VALID_MAX {
            return Err(invalid("The requested DurationSeconds exceeds the MaxSessionDuration set for this role."));
        }
        Ok(())
    }

    fn role(&self) -> Option<UserId> {
        let (account, name) = self.role_arn.strip_prefix("arn:aws:iam::")?.split_once(":role/")?;
        is_account(account).then(|| UserId { account: account.into(), name: name.into() })
    }

    fn event(&self, principal: Principal, subject: &str, key: Option<&TemporaryKey>) -> Event {
        let request = Parameters::new().with("roleArn", self.role_arn).with("durationSeconds", self.valid.as_secs());
        Event {
            principal,
            action: format!("sts:{}", self.action),
            request: request.with("subject", subject),
            response: Parameters::new().with("accessKeyId", key.map(|key| &key.id)),
            failed: None,
        }
    }

    /// `more`: further elements of the result.
    fn response(&self, more: &str, key: &TemporaryKey) -> String {
        let action = self.action;
        let is_of_user = key.user.name.starts_with(OIDC_PREFIX);
        let arn = escaped(&if is_of_user { self.role_arn.into() } else { key.user.arn() });
        let name = escaped(&key.user.id());
        let (id, secret, until) = (escaped(&key.id), escaped(&key.secret), timestamp(key.until_s));
        // SDKs send the session token back with every request. It is not needed, but they ask for one.
        format!(
            "<{action}Response xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><{action}Result>{more}\
             <AssumedRoleUser><Arn>{arn}</Arn><AssumedRoleId>{name}</AssumedRoleId></AssumedRoleUser><Credentials>\
             <AccessKeyId>{id}</AccessKeyId><SecretAccessKey>{secret}</SecretAccessKey><SessionToken>none</SessionToken>\
             <Expiration>{until}</Expiration></Credentials></{action}Result></{action}Response>"
        )
    }
}

impl From<TokenError> for Refused {
    fn from(error: TokenError) -> Refused {
        let code = match error {
            TokenError::Expired => "ExpiredTokenException",
            TokenError::Invalid(_) => "InvalidIdentityToken",
        };
        Refused(StatusCode::BAD_REQUEST, code, error.to_string())
    }
}

fn field<'a>(form: &'a Form, name: &str) -> &'a str {
    form.get(name).map_or("", String::as_str)
}

fn invalid(why: &str) -> Refused {
    Refused(StatusCode::BAD_REQUEST, "ValidationError", why.into())
}

fn denied(why: String) -> Refused {
    Refused(StatusCode::FORBIDDEN, "AccessDenied", why)
}

/// `kind`: whether `owner` is a user or a role.
fn no_key(why: KeyRefused, kind: &str, owner: &UserId) -> Refused {
    let name = &owner.name;
    if why == KeyRefused::Unconfirmed {
        let why = format!("this node can't tell yet whether there is a {kind} {name}; try again");
        return Refused(StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable", why);
    }
    denied(format!("there is no {kind} {name}, or this node has no cluster_key"))
}

fn timestamp(seconds: u64) -> String {
    let at = i64::try_from(seconds).ok().and_then(|it| chrono::DateTime::from_timestamp(it, 0));
    at.map_or(String::new(), |it| it.format("%Y-%m-%dT%H:%M:%SZ").to_string())
}
