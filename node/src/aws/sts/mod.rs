//! Three operations of AWS' security token service (STS).
//!
//! `GetCallerIdentity` tells a caller its account, from which tools such as Terraform build ARNs. As on AWS, it needs a valid
//! signature and no permission. `AssumeRoleWithWebIdentity` and `AssumeRole` issue temporary access keys (`assume.rs`).
//!
//! Not here: the other operations of STS.

mod assume;

use std::net::IpAddr;

use braid_aws::sigv4::parameters;
use braid_transport::OtherEnd;
use http::StatusCode;

use super::Shared;
use super::http::request::{drain, receive};
use super::http::{HttpCall, Reply};
use super::sigv4::{Claim, Identified};
use super::wire::fault::{Fault, FaultKind};
use super::wire::media_type;
use crate::access::{Keys, Provider, Who};

/// The content type of requests; answers are XML.
pub const FORM: &str = "application/x-www-form-urlencoded";
pub const XML: &str = "text/xml";

/// The longest request: a token has some kilobytes.
pub const BODY_BYTES_MAX: usize = 64 << 10;

const SERVED: &str = "of STS and IAM, a node serves only GetCallerIdentity and, if it asks for access keys, AssumeRole and \
                      AssumeRoleWithWebIdentity";

/// Issues temporary keys.
pub struct Sts {
    /// The one in the node's settings.
    pub provider: Option<Provider>,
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
        (Some("AssumeRoleWithWebIdentity"), Some(sts)) => sts.exchange_token(&api.service, &given, from),
        (Some("AssumeRole"), Some(sts)) => sts.admit_guest(&api.service, &given, &claim?.prove(body, "sts")?.principal),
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
        Who::User(user) => (escaped(&user.arn()), escaped(&user.id())),
        Who::Anybody | Who::Node => (format!("arn:aws:iam::{account}:root"), account.clone()),
    };
    format!(
        "<GetCallerIdentityResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><GetCallerIdentityResult>\
         <Arn>{arn}</Arn><UserId>{id}</UserId><Account>{account}</Account></GetCallerIdentityResult>\
         </GetCallerIdentityResponse>"
    )
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
