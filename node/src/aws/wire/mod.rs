//! The Kinesis API's wire format, as pure functions: bytes → a checked value, a value → bytes.
//!
//! ```text
//!  JSON ─┐                   ┌ shape by shape ┐
//!        ├─▶ Raw ─▶ decode ─▶│ Value          │─▶ validate ─▶ an operation ─▶ Value ─▶ encode ─▶ JSON or CBOR
//!  CBOR ─┘                   └ api.table      ┘
//! ```
//! Invariant: any bytes become either a value that matches the operation's input in `api.table`, or a fault in Kinesis'
//! own wording. Nothing here panics on a caller's bytes.
//!
//! Not here: HTTP, signatures, and what an operation does.

mod decode;
pub(super) mod direct;
mod encode;
pub mod fault;
pub(super) mod members;
#[cfg(test)]
pub mod model;
pub(super) mod raw;
pub mod table;
#[cfg(test)]
mod tests;
pub mod validate;
pub mod value;

use std::sync::LazyLock;

use base64::engine::{self, general_purpose};
use bytes::Bytes;

use fault::Fault;
use table::Operation;
use value::Structure;

/// Standard base64, with the vector instructions that this CPU has.
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
static BASE64: LazyLock<engine::Simd> = LazyLock::new(|| engine::Simd::standard(general_purpose::PAD));
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
static BASE64: LazyLock<engine::GeneralPurpose> = LazyLock::new(|| general_purpose::STANDARD);

/// A body's encoding. An answer uses the same one as its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// `application/x-amz-json-1.1`
    Json,
    /// `application/x-amz-cbor-1.1`
    Cbor,
}

/// The two content types.
pub const JSON: &str = "application/x-amz-json-1.1";
pub const CBOR: &str = "application/x-amz-cbor-1.1";

impl Form {
    /// From a content type; parameters such as a charset are ignored.
    pub fn of(content_type: &str) -> Option<Form> {
        match media_type(content_type) {
            JSON => Some(Form::Json),
            CBOR => Some(Form::Cbor),
            _ => None,
        }
    }

    /// Whether a body can be a structure, judged by its first byte. This check costs nothing, so it comes before the
    /// sender is identified.
    pub fn may_begin(self, body: &[u8]) -> bool {
        /// CBOR's major types for maps and tags.
        const MAPS_AND_TAGS: std::ops::RangeInclusive<u8> = 0xa0..=0xdf;
        match self {
            Form::Json => body.trim_ascii_start().first() == Some(&b'{'),
            Form::Cbor => body.first().is_some_and(|it| MAPS_AND_TAGS.contains(it)),
        }
    }

    /// The value of the Content-Type header.
    pub fn content_type(self) -> &'static str {
        match self {
            Form::Json => JSON,
            Form::Cbor => CBOR,
        }
    }
}

/// A content type without its parameters.
pub fn media_type(content_type: &str) -> &str {
    content_type.split(';').next().unwrap_or_default().trim()
}

/// Decodes and checks an operation's input.
pub fn read(form: Form, operation: &Operation, body: &[u8]) -> Result<Structure, Fault> {
    let ordinary = if form == Form::Json { direct::put(operation, body) } else { None };
    let input = ordinary.map_or_else(|| by_tree(form, operation, body), Ok)?;
    validate::check(operation.input, &input)?;
    Ok(input)
}

/// Decodes any body, or says in Kinesis' words why not.
pub(super) fn by_tree(form: Form, operation: &Operation, body: &[u8]) -> Result<Structure, Fault> {
    let raw = match form {
        Form::Json => raw::of_json(body),
        Form::Cbor => raw::of_cbor(body),
    };
    decode::structure(form, operation.input, raw.ok_or_else(Fault::unreadable)?)
}

/// Encodes an operation's output.
pub fn write(form: Form, output: &Structure) -> Bytes {
    encode::structure(form, output)
}

/// Formats random bytes as a version 4 UUID.
pub(super) fn uuid(bytes: [u8; 16]) -> String {
    const PLACES: [usize; 16] = [0, 2, 4, 6, 9, 11, 14, 16, 19, 21, 24, 26, 28, 30, 32, 34];
    let (mut text, digit) = (vec![b'-'; 36], |value: u8| b"0123456789abcdef"[usize::from(value)]);
    for (byte, at) in bytes.into_iter().zip(PLACES) {
        (text[at], text[at + 1]) = (digit(byte >> 4), digit(byte & 0xf));
    }
    (text[14], text[19]) = (b'4', b'a');
    String::from_utf8(text).expect("ASCII")
}
