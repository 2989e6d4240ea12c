//! Two operations of AWS' security token service (STS).
//!
//! `GetCallerIdentity` tells a caller its account, from which tools such as Terraform build ARNs. As on AWS, it needs a valid
//! signature and no permission.
//!
//! `AssumeRoleWithWebIdentity` exchanges a token of an OpenID provider for a temporary access key. AWS' SDKs call it by
//! themselves if `AWS_WEB_IDENTITY_TOKEN_FILE`, `AWS_ROLE_ARN` and `AWS_ENDPOINT_URL_STS` are set.
//!
//! Not here: the other operations of STS.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use braid_aws::sigv4::parameters;
use braid_stream::catalog::UserId;
use braid_transport::OtherEnd;
use http::StatusCode;

use super::Shared;
use super::http::request::{drain, receive};
use super::http::{HttpCall, Reply};
use super::sigv4::{Claim, Identified};
use super::wire::fault::{Fault, FaultKind};
use super::wire::media_type;
use crate::access::{KeyRefused, Keys, Principal, Provider, TokenError, Who};
use crate::audit::{Event, Parameters};
use crate::service::Service;

/// The content type of requests; answers are XML.
pub const FORM: &str = "application/x-www-form-urlencoded";
pub const XML: &str = "text/xml";

/// The longest request: a token has some kilobytes.
pub const BODY_BYTES_MAX: usize = 64 << 10;

const SERVED: &str =
    "of STS and IAM, a node serves only GetCallerIdentity and, if oidc_issuer is set, AssumeRoleWithWebIdentity";

/// The operation that exchanges a token.
const ACTION: &str = "AssumeRoleWithWebIdentity";

/// How long a key is valid, if the request doesn't say it; and the limits. All as in STS.
const VALID_S: u64 = 3_600;
const VALID_S_RANGE: std::ops::RangeInclusive<u64> = 900..=43_200;

/// Exchanges tokens for keys.
pub struct Sts {
    pub provider: Provider,
    pub keys: Keys,
}

/// A refusal: its status, STS's error code, and a message.
pub struct Refused(StatusCode, &'static str, String);

/// Whether a request is for STS, which takes forms.
pub(super) fn accepts(call: &HttpCall) -> bool {
    call.is_post() && call.header("x-amz-target").is_empty() && media_type(call.header("content-type")) == FORM
}

/// Serves a call.
pub(super) async fn serve(api: &Shared, call: HttpCall) -> Reply {
    let (status, xml) = response(serve_request(api, call).await);
    Reply::Foreign(status, Some(XML), xml)
}

/// Only a token exchange is unsigned, so a node that offers none takes no body from an unknown sender.
async fn serve_request(api: &Shared, HttpCall { request, until, .. }: HttpCall) -> Result<String, Refused> {
    let (head, body) = request.into_parts();
    let claim = match api.identity.claim(&head, api.service.cluster.now_ms()) {
        Err(fault) if api.sts.is_none() => {
            drain(body, BODY_BYTES_MAX, until).await;
            return Err(fault.into());
        }
        claim => claim,
    };
    let received = receive(api, body, BODY_BYTES_MAX, until).await?;
    serve_form(api, claim, &received.bytes(), head.extensions.get().and_then(OtherEnd::address))
}

/// Serves the request in `body`, which came from the address `from`. Returns the XML of the result.
fn serve_form(
    api: &Shared,
    claim: Result<Claim<'_>, Fault>,
    body: &[u8],
    from: Option<IpAddr>,
) -> Result<String, Refused> {
    let given = parameters(&String::from_utf8_lossy(body).replace('+', " "));
    match (given.get("Action").map(String::as_str), &api.sts) {
        (Some("GetCallerIdentity"), _) => Ok(caller_identity(&claim?.prove(body, "sts")?)),
        (Some(ACTION), Some(sts)) => sts.exchange(&api.service, &given, from),
        _ => Err(Refused(StatusCode::BAD_REQUEST, "InvalidAction", SERVED.into())),
    }
}

/// The status and body for a result or a refusal.
pub fn response(served: Result<String, Refused>) -> (StatusCode, String) {
    match served {
        Ok(xml) => (StatusCode::OK, xml),
        Err(Refused(status, code, why)) => {
            let (culprit, why) = (if status.is_server_error() { "Receiver" } else { "Sender" }, escaped(&why));
            let xml = format!(
                "<ErrorResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><Error><Type>{culprit}</Type>\
                 <Code>{code}</Code><Message>{why}</Message></Error></ErrorResponse>"
            );
            (status, xml)
        }
    }
}

impl From<Fault> for Refused {
    fn from(fault: Fault) -> Refused {
        let why = fault.message.unwrap_or_default();
        let forbidden = |code, why| Refused(StatusCode::FORBIDDEN, code, why);
        match fault.kind {
            FaultKind::MissingAuthenticationToken => {
                forbidden("MissingAuthenticationToken", format!("the request is not signed; {SERVED}"))
            }
            FaultKind::UnrecognizedClient => forbidden("InvalidClientTokenId", why),
            FaultKind::InvalidSignature => forbidden("SignatureDoesNotMatch", why),
            FaultKind::ExpiredToken => forbidden("ExpiredToken", why),
            kind => Refused(StatusCode::from_u16(kind.status()).expect("every kind has a status"), kind.name(), why),
        }
    }
}

/// Without access keys, a caller is the root user of its account.
fn caller_identity(identified: &Identified) -> String {
    let account = &identified.caller.account;
    let (arn, id) = match &identified.principal.who {
        Who::User(user) => (escaped(&user.arn()), escaped(&user.name)),
        Who::Anybody | Who::Node => (format!("arn:aws:iam::{account}:root"), account.clone()),
    };
    format!(
        "<GetCallerIdentityResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><GetCallerIdentityResult>\
         <Arn>{arn}</Arn><UserId>{id}</UserId><Account>{account}</Account></GetCallerIdentityResult>\
         </GetCallerIdentityResponse>"
    )
}

impl Sts {
    fn exchange(
        &self,
        service: &Service,
        given: &BTreeMap<String, String>,
        from: Option<IpAddr>,
    ) -> Result<String, Refused> {
        let refused = |code, why: &str| Refused(StatusCode::BAD_REQUEST, code, why.to_string());
        let field = |name: &str| given.get(name).map(String::as_str);
        // An empty list is sent as `PolicyArns=`, and restricts nothing.
        if given.iter().any(|(name, value)| name.starts_with("Policy") && !value.is_empty()) {
            let why = "session policies (Policy, PolicyArns) are not supported: a temporary key has all permissions of its \
                       user, so restrict the user's policy instead";
            return Err(refused("ValidationError", why));
        }
        let token = field("WebIdentityToken").unwrap_or_default();
        let name = self.provider.user(token).map_err(|why| match why {
            TokenError::Expired => refused("ExpiredTokenException", &why.to_string()),
            TokenError::Invalid(_) => refused("InvalidIdentityToken", &why.to_string()),
        })?;
        // The provider speaks for the cluster's own account only.
        let (account, role) = (service.streams.home_account().to_string(), field("RoleArn").unwrap_or_default());
        let own = format!("arn:aws:iam::{account}:role/{name}");
        if role != own {
            let why = format!("this token is for the role {own}, not for {role:?}");
            return Err(Refused(StatusCode::FORBIDDEN, "AccessDenied", why));
        }
        let seconds = field("DurationSeconds").map_or(Some(VALID_S), |text| text.parse().ok());
        let seconds = seconds
            .filter(|it| VALID_S_RANGE.contains(it))
            .ok_or_else(|| refused("ValidationError", "DurationSeconds must be from 900 to 43200"))?;
        let user = UserId { account, name: name.clone() };
        let active = service.cluster.active_cluster_key();
        let made = self.keys.temporary(&user, Duration::from_secs(seconds), active).map_err(|why| match why {
            KeyRefused::Unconfirmed => {
                let why = format!("this node can't tell yet whether there is a user {name}; try again");
                Refused(StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable", why)
            }
            _ => {
                let why = format!("there is no user {name}, or this node has no cluster_key");
                Refused(StatusCode::FORBIDDEN, "AccessDenied", why)
            }
        })?;
        service.audit.note_event(Event {
            principal: Principal { who: Who::User(made.user), from },
            action: format!("sts:{ACTION}"),
            request: Parameters::new().with("roleArn", role).with("durationSeconds", seconds),
            response: Parameters::new().with("accessKeyId", &made.id),
            failed: None,
        });
        let (id, secret, until) = (escaped(&made.id), escaped(&made.secret), timestamp(made.until_s));
        let (name, role) = (escaped(&name), escaped(role));
        // SDKs send the session token back with every request. It is not needed, but they ask for one.
        Ok(format!(
            "<AssumeRoleWithWebIdentityResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\">\
             <AssumeRoleWithWebIdentityResult><SubjectFromWebIdentityToken>{name}</SubjectFromWebIdentityToken>\
             <AssumedRoleUser><Arn>{role}</Arn><AssumedRoleId>{name}</AssumedRoleId></AssumedRoleUser><Credentials>\
             <AccessKeyId>{id}</AccessKeyId><SecretAccessKey>{secret}</SecretAccessKey><SessionToken>none</SessionToken>\
             <Expiration>{until}</Expiration></Credentials></AssumeRoleWithWebIdentityResult>\
             </AssumeRoleWithWebIdentityResponse>"
        ))
    }
}

fn timestamp(seconds: u64) -> String {
    let at = i64::try_from(seconds).ok().and_then(|it| chrono::DateTime::from_timestamp(it, 0));
    at.map_or(String::new(), |it| it.format("%Y-%m-%dT%H:%M:%SZ").to_string())
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
