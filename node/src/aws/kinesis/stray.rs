//! Tells calls of the Kinesis API from stray requests, and answers the stray ones as Kinesis does.

use http::{Method, StatusCode};

use crate::aws::http::Reply;
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::aws::wire::table::{Operation, table};
use crate::aws::wire::{self, Form};

/// The prefix of `X-Amz-Target`.
const SERVICE: &str = "Kinesis_20131202";

/// Requests that are not calls of this API, by how Kinesis answers them; kinesalite's tests recorded the answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stray {
    /// The request names no operation.
    Denied,
    /// The request names an operation, but its content type is unknown.
    Unknown,
    /// The content type is known, but the operation does not exist.
    NoOperation(Form),
    /// The request has no body; the operation may exist or not.
    NoBody(Form, FaultKind),
    /// The content type of older AWS services. Kinesis reads it and serves no operation in it.
    Older,
}

impl Stray {
    /// `body`: as much of the request's body as was read.
    pub(super) fn reply(self, body: &[u8]) -> Reply {
        let older = |status, kind: &str| {
            let text = format!(r#"{{"Output":{{"__type":"com.amazon.coral.service#{kind}"}},"Version":"1.0"}}"#);
            Reply::Foreign(status, Some("application/json"), text)
        };
        match self {
            Stray::Denied => {
                let text = "<AccessDeniedException>\n  <Message>Unable to determine service/operation name to be \
                            authorized</Message>\n</AccessDeniedException>\n";
                Reply::Foreign(StatusCode::FORBIDDEN, None, text.to_string())
            }
            Stray::Unknown => Reply::Foreign(StatusCode::NOT_FOUND, None, "<UnknownOperationException/>\n".to_string()),
            Stray::NoOperation(form) if !form.may_begin(body) => Reply::Refused(form, Fault::unreadable()),
            Stray::NoOperation(form) => Reply::Refused(form, Fault::bare(FaultKind::UnknownOperation)),
            Stray::NoBody(form, kind) => Reply::Refused(form, Fault::bare(kind)),
            Stray::Older if Form::Json.may_begin(body) => older(StatusCode::NOT_FOUND, "UnknownOperationException"),
            Stray::Older => older(StatusCode::BAD_REQUEST, "SerializationException"),
        }
    }
}

/// The operation that a request calls and the form of its body, or the kind of stray request that it is.
pub(super) fn called(
    method: &Method,
    content_type: &str,
    target: &str,
    without_body: bool,
) -> Result<(Form, &'static Operation), Stray> {
    if *method != Method::POST {
        return Err(Stray::Denied);
    }
    let mut parts = target.split('.');
    let (service, name) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let operation = table().operation(name).filter(|_| service == SERVICE);
    let form = Form::of(content_type);
    if without_body {
        // Kinesis answers an unknown content type as if it were CBOR.
        let form = form.unwrap_or(Form::Cbor);
        let kind = if operation.is_some() { FaultKind::Serialization } else { FaultKind::UnknownOperation };
        return Err(Stray::NoBody(form, kind));
    }
    match (form, operation) {
        (Some(form), Some(operation)) => Ok((form, operation)),
        (Some(form), None) => Err(Stray::NoOperation(form)),
        (None, _) if wire::media_type(content_type) == "application/json" => Err(Stray::Older),
        (None, _) if service.is_empty() || name.is_empty() => Err(Stray::Denied),
        (None, _) => Err(Stray::Unknown),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Request: method, content type, target, body. Expected answer: status, content type, body.
    type Row = (&'static str, &'static str, &'static str, &'static str, (u16, Option<&'static str>, &'static str));

    /// kinesalite's test/connection.js, recorded from Kinesis.
    #[test]
    fn what_is_not_a_call_is_answered_as_by_the_service() {
        const GOOD: &str = "Kinesis_20131202.ListStreams";
        const DENIED: &str = "<AccessDeniedException>\n  <Message>Unable to determine service/operation name to be authorized</Message>\n</AccessDeniedException>\n";
        const UNKNOWN: &str = r#"{"__type":"UnknownOperationException"}"#;
        const UNREADABLE: &str = r#"{"__type":"SerializationException"}"#;
        const OLDER_UNKNOWN: &str =
            r#"{"Output":{"__type":"com.amazon.coral.service#UnknownOperationException"},"Version":"1.0"}"#;
        const OLDER_UNREADABLE: &str =
            r#"{"Output":{"__type":"com.amazon.coral.service#SerializationException"},"Version":"1.0"}"#;
        const NO_OPERATION: &str = "<UnknownOperationException/>\n";
        let rows: &[Row] = &[
            ("GET", "", "", "", (403, None, DENIED)),
            ("PUT", wire::JSON, GOOD, "{}", (403, None, DENIED)),
            ("DELETE", "", "", "", (403, None, DENIED)),
            ("POST", "", "", "", (400, Some(wire::CBOR), UNKNOWN)),
            ("POST", "", GOOD, "", (400, Some(wire::CBOR), UNREADABLE)),
            ("POST", "", "Kinesis_20131202.", "", (400, Some(wire::CBOR), UNKNOWN)),
            ("POST", "", "Whatever.ListStreams", "", (400, Some(wire::CBOR), UNKNOWN)),
            ("POST", "application/x-amz-json-1.0", "", "", (400, Some(wire::CBOR), UNKNOWN)),
            ("POST", "application/json", GOOD, "", (400, Some(wire::CBOR), UNREADABLE)),
            ("POST", wire::JSON, "", "", (400, Some(wire::JSON), UNKNOWN)),
            ("POST", wire::JSON, GOOD, "", (400, Some(wire::JSON), UNREADABLE)),
            ("POST", "", "", "{}", (403, None, DENIED)),
            ("POST", "text/plain", "Kinesis_20131202.", "{}", (403, None, DENIED)),
            ("POST", "text/plain", GOOD, "{}", (404, None, NO_OPERATION)),
            ("POST", "application/json", GOOD, "{}", (404, Some("application/json"), OLDER_UNKNOWN)),
            ("POST", "application/json", GOOD, "hello", (400, Some("application/json"), OLDER_UNREADABLE)),
            ("POST", "     application/json     ;", GOOD, "hello", (400, Some("application/json"), OLDER_UNREADABLE)),
            ("POST", wire::JSON, "Kinesis_20131202.Whatever", "{}", (400, Some(wire::JSON), UNKNOWN)),
            ("POST", wire::JSON, "Kinesis_20131202.Whatever", "hello", (400, Some(wire::JSON), UNREADABLE)),
        ];
        for (method, content_type, target, body, (status, form, text)) in rows {
            let method = Method::from_bytes(method.as_bytes()).unwrap();
            let stray = called(&method, content_type, target, body.is_empty()).unwrap_err();
            let told = match stray.reply(body.as_bytes()) {
                Reply::Foreign(status, form, text) => (status.as_u16(), form, text),
                Reply::Refused(form, fault) => {
                    let json = wire::write(Form::Json, &fault.body()).to_vec();
                    (fault.kind.status(), Some(form.content_type()), String::from_utf8(json).unwrap())
                }
                _ => panic!("{method} {content_type} {target} {body} is a call"),
            };
            assert_eq!(told, (*status, *form, text.to_string()), "{method} {content_type:?} {target:?} {body:?}");
        }
    }
}
