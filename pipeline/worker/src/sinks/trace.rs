//! Continues a record's trace in the HTTP request that carries it, as in W3C's Trace Context.
//!
//! Invariant: of a record's headers, only a well-formed `traceparent` and its `tracestate` become HTTP headers. So a producer
//! can't set a request's credentials, or make an endpoint refuse it.

use braid_client::Metadata;
use http::{HeaderMap, HeaderValue};

use crate::batch::Row;

const PARENT: &str = "traceparent";
const STATE: &str = "tracestate";
/// The standard asks to pass on this much.
const STATE_BYTES_MAX: usize = 512;

/// Empty unless there is exactly one row: a request has only one parent.
pub fn headers<'a>(rows: impl IntoIterator<Item = &'a Row>) -> HeaderMap {
    let mut rows = rows.into_iter();
    match (rows.next(), rows.next()) {
        (Some(row), None) => from_metadata(&row.metadata),
        _ => HeaderMap::new(),
    }
}

fn from_metadata(metadata: &Metadata) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let Some(parent) = text(metadata, PARENT).filter(|parent| is_parent(parent)) else { return headers };
    let state = text(metadata, STATE).filter(|state| state.len() <= STATE_BYTES_MAX);
    for (name, value) in [(PARENT, Some(parent)), (STATE, state)] {
        if let Some(value) = value {
            headers.insert(name, HeaderValue::from_str(value).expect("it is printable ASCII"));
        }
    }
    headers
}

/// The last header of this name, in any case, if it is printable ASCII.
fn text<'a>(metadata: &'a Metadata, name: &str) -> Option<&'a str> {
    let (_, value) = metadata.headers().filter(|(found, _)| found.eq_ignore_ascii_case(name)).last()?;
    let is_printable = |text: &&str| text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    str::from_utf8(value).ok().filter(is_printable).map(str::trim)
}

/// `VERSION-TRACE-PARENT-FLAGS`, in lowercase hexadecimal digits.
fn is_parent(text: &str) -> bool {
    let is_hex = |field: &str, digits: usize| {
        field.len() == digits && field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    let is_id = |field: &str, digits: usize| is_hex(field, digits) && field.bytes().any(|byte| byte != b'0');
    let [version, trace, parent, flags] = Vec::from_iter(text.split('-'))[..] else { return false };
    let is_version = is_hex(version, 2) && version != "ff";
    is_version && is_id(trace, 32) && is_id(parent, 16) && is_hex(flags, 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    const VALID: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    fn forwarded(parent: &str, state: &str) -> HeaderMap {
        let metadata = Metadata::builder().header("Traceparent", parent).header(STATE, state).header("cookie", "a");
        from_metadata(&metadata.build().unwrap())
    }

    #[test]
    fn only_a_valid_trace_context_is_forwarded() {
        let both = forwarded(VALID, "a=1");
        assert_eq!((both.len(), both[PARENT].as_bytes(), both[STATE].as_bytes()), (2, VALID.as_bytes(), &b"a=1"[..]));
        for state in ["a=1\r\nb: 2", "é", &"a".repeat(STATE_BYTES_MAX + 1)] {
            assert_eq!(Vec::from_iter(forwarded(VALID, state).keys()), [PARENT]);
        }
        let invalid = [
            String::new(),
            VALID.to_uppercase(),
            VALID.replace("00-", "ff-"),
            VALID.replace("b7ad6b7169203331", "0000000000000000"),
            format!("{VALID}-00"),
            format!("{VALID}\n"),
        ];
        for parent in invalid {
            assert!(forwarded(&parent, "a=1").is_empty(), "{parent}");
        }
    }

    #[test]
    fn a_request_with_several_records_has_no_parent() {
        let mut rows = testing::batch(0, ["a", "b"]).rows;
        rows[0].metadata = Metadata::builder().header(PARENT, VALID).build().unwrap();
        assert_eq!(headers(&rows[..1])[PARENT], VALID);
        assert!(headers(&rows).is_empty());
    }
}
