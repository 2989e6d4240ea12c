//! String and hash functions. Indexes count characters, from 0.

use data_encoding::HEXLOWER;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use serde_json::Value;
use sha2::Digest;

use super::numbers::{decimal, floored};
use crate::rule::PAYLOAD_BYTES_MAX;
use crate::sql::expr::text;
use crate::sql::scope::Scope;

/// AWS's limit for `lpad` and `rpad`.
const PADDING_MAX: usize = 1_000;
/// A device chooses the arguments of a replacement, and the result grows with their product.
pub const REPLACED_BYTES_MAX: usize = 2 * PAYLOAD_BYTES_MAX;

pub fn padding(count: &Value) -> Option<String> {
    Some(" ".repeat((decimal(count)? as usize).min(PADDING_MAX)))
}

pub fn chr(_: Scope, args: &[Value]) -> Option<Value> {
    let code = u8::try_from(floored(&args[0])?).ok().filter(u8::is_ascii)?;
    Some(char::from(code).to_string().into())
}

/// -1 if there is no occurrence, as in Java.
pub fn indexof(_: Scope, args: &[Value]) -> Option<Value> {
    let whole = text(&args[0])?;
    Some(whole.find(&text(&args[1])?).map_or((-1).into(), |at| whole[..at].chars().count().into()))
}

pub fn hash<D: Digest>(_: Scope, args: &[Value]) -> Option<Value> {
    Some(HEXLOWER.encode(&D::digest(text(&args[0])?)).into())
}

pub fn sha1(_: Scope, args: &[Value]) -> Option<Value> {
    Some(HEXLOWER.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, text(&args[0])?.as_bytes()).as_ref()).into())
}

/// From the first index, which counts from 0, to before the second. An index loses its fraction.
pub fn substring(_: Scope, args: &[Value]) -> Option<Value> {
    let index = |value| decimal(value).map(|index| index as usize);
    let (start, end) = (index(&args[1])?, args.get(2).map_or(Some(usize::MAX), index)?);
    Some(text(&args[0])?.chars().take(end).skip(start).collect::<String>().into())
}

/// Undefined beyond `REPLACED_BYTES_MAX`.
pub fn replace(_: Scope, args: &[Value]) -> Option<Value> {
    let (whole, from, to) = (text(&args[0])?, text(&args[1])?, text(&args[2])?);
    let bytes_max = whole.len() + whole.matches(&from).count() * to.len();
    (bytes_max <= REPLACED_BYTES_MAX).then(|| whole.replace(&from, &to).into())
}
