//! Splits a JSON object into its members, and checks its syntax. That is the largest cost of a scan.
//!
//! A stream's records mostly have the same names in the same order, with the same spacing. So the bytes between two values are
//! compared with those of an earlier record, and parsed only if they differ.
//!
//! Invariant: it finds the members that serde_json would, or gives up. It never decides that a record is not JSON.

use wide::u8x16;

/// Bounds the recursion.
const DEPTH_MAX: usize = 32;

/// These bound the memory of a layout.
const LABELS_MAX: usize = 1_000;
const LABEL_BYTES_MAX: usize = 256;

/// The labels of recent objects, by their position in the object. `T` is what the caller knows about a name.
pub struct Layout<T>(Vec<Label<T>>);

/// The bytes before a value, such as `{"id":` or `, "name": `.
struct Label<T> {
    bytes: Vec<u8>,
    /// Its first 16 bytes, and ones in their place.
    head: u128,
    mask: u128,
    meaning: T,
}

impl<T: Copy> Layout<T> {
    pub fn new() -> Layout<T> {
        Layout(Vec::new())
    }

    /// Calls `member` with each name's meaning and the text of its value. `look_up` must always give a name the same meaning.
    /// `None` at invalid JSON, an empty object, a name with an escape, or one of this file's limits.
    pub fn split<'a>(
        &mut self,
        text: &'a str,
        mut look_up: impl FnMut(&'a str) -> T,
        mut member: impl FnMut(T, &'a str),
    ) -> Option<()> {
        let (mut rest, mut position) = (text.as_bytes(), 0);
        loop {
            let label = match self.0.get(position) {
                Some(label) if label.begins(rest) => label,
                _ => match after(b'}', rest) {
                    Some(end) => return (position > 0 && after_space(end).is_empty()).then_some(()),
                    None => self.learn(position, &text[text.len() - rest.len()..], &mut look_up)?,
                },
            };
            let value = after_space(&rest[label.bytes.len()..]);
            rest = after_value(value, DEPTH_MAX)?;
            member(label.meaning, between(text, value, rest));
            position += 1;
        }
    }

    /// Parses the label that `text` begins with, and expects it at this position from now on.
    #[inline(never)]
    fn learn<'a>(&mut self, position: usize, text: &'a str, look_up: impl FnOnce(&'a str) -> T) -> Option<&Label<T>> {
        let (name, value) = split_name(text, after(if position == 0 { b'{' } else { b',' }, text.as_bytes())?)?;
        let length = text.len() - value.len();
        if position == LABELS_MAX || length > LABEL_BYTES_MAX {
            return None;
        }
        let meaning = look_up(name);
        if position == self.0.len() {
            self.0.push(Label { bytes: Vec::new(), head: 0, mask: 0, meaning });
        }
        let (label, mut head, head_bytes) = (&mut self.0[position], [0; 16], length.min(16));
        text.as_bytes()[..length].clone_into(&mut label.bytes);
        head[..head_bytes].copy_from_slice(&text.as_bytes()[..head_bytes]);
        (label.head, label.mask, label.meaning) =
            (u128::from_le_bytes(head), u128::MAX >> (128 - 8 * head_bytes), meaning);
        Some(label)
    }
}

impl<T> Label<T> {
    #[inline(always)]
    fn begins(&self, text: &[u8]) -> bool {
        match text.first_chunk() {
            Some(head) if self.bytes.len() <= head.len() => u128::from_le_bytes(*head) & self.mask == self.head,
            _ => text.starts_with(&self.bytes),
        }
    }
}

/// The names and values of a valid object, in `members`. `None` for any other value, and at a nested one or a name with an escape.
pub fn split_flat<'a, 'm>(text: &'a str, members: &'m mut Vec<(&'a str, &'a str)>) -> Option<&'m [(&'a str, &'a str)]> {
    members.clear();
    after_list(text.as_bytes().strip_prefix(b"{")?, b'}', |member| {
        let (name, value) = split_name(text, member)?;
        let rest = after_value(value, 0)?;
        members.push((name, between(text, value, rest)));
        Some(rest)
    })?;
    Some(members)
}

/// The name that `member` begins with, and the rest from its value on. `member` is a suffix of `text`. `None` at an escape.
#[inline(always)]
fn split_name<'a>(text: &'a str, member: &'a [u8]) -> Option<(&'a str, &'a [u8])> {
    let name = after(b'"', member)?;
    let quote = after_plain_text(name);
    let value = after_space(after(b':', quote.strip_prefix(b"\"")?)?);
    Some((between(text, name, quote), value))
}

/// `from` and `to` are suffixes of `text`.
#[inline(always)]
fn between<'a>(text: &'a str, from: &[u8], to: &[u8]) -> &'a str {
    &text[text.len() - from.len()..text.len() - to.len()]
}

/// Skips items with commas between them, and the closing bracket.
#[inline]
fn after_list<'a>(
    mut rest: &'a [u8],
    close: u8,
    mut after_item: impl FnMut(&'a [u8]) -> Option<&'a [u8]>,
) -> Option<&'a [u8]> {
    if let Some(rest) = after(close, rest) {
        return Some(rest);
    }
    loop {
        let end = after_item(rest)?;
        let Some(next) = after(b',', end) else { return after(close, end) };
        rest = next;
    }
}

#[inline(always)]
fn after_value(text: &[u8], depth: usize) -> Option<&[u8]> {
    match text {
        [b'"', rest @ ..] => after_string(rest),
        [b'-', rest @ ..] | rest @ [b'0'..=b'9', ..] => after_number(rest),
        [b'{' | b'[', ..] => after_nested(text, depth.checked_sub(1)?),
        _ => text.strip_prefix(b"true").or_else(|| text.strip_prefix(b"false")).or_else(|| text.strip_prefix(b"null")),
    }
}

fn after_nested(text: &[u8], depth: usize) -> Option<&[u8]> {
    let is_object = text[0] == b'{';
    after_list(&text[1..], if is_object { b'}' } else { b']' }, |item| {
        let value = if is_object { after(b':', after_string(after(b'"', item)?)?)? } else { item };
        after_value(after_space(value), depth)
    })
}

/// `text` begins after the sign.
#[inline(always)]
fn after_number(text: &[u8]) -> Option<&[u8]> {
    let rest = text.strip_prefix(b"0").or_else(|| after_digits(text))?;
    match rest.strip_prefix(b".").map_or(Some(rest), after_digits)? {
        [b'e' | b'E', b'+' | b'-', exponent @ ..] | [b'e' | b'E', exponent @ ..] => after_digits(exponent),
        rest => Some(rest),
    }
}

#[inline(always)]
fn after_digits(text: &[u8]) -> Option<&[u8]> {
    let count = text.iter().position(|byte| !byte.is_ascii_digit())?;
    (count > 0).then(|| &text[count..])
}

/// `text` begins after the opening quote.
#[inline(always)]
fn after_string(mut text: &[u8]) -> Option<&[u8]> {
    loop {
        text = match after_plain_text(text) {
            [b'"', rest @ ..] => return Some(rest),
            [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', rest @ ..] => rest,
            [b'\\', b'u', rest @ ..] if rest.get(..4)?.iter().all(u8::is_ascii_hexdigit) => &rest[4..],
            _ => return None,
        };
    }
}

/// Skips to the next quote, backslash or control character.
#[inline(always)]
fn after_plain_text(mut text: &[u8]) -> &[u8] {
    while let Some((chunk, rest)) = text.split_first_chunk::<16>() {
        let chunk = u8x16::from_array(*chunk);
        let equal = |byte| chunk.simd_eq(u8x16::splat(byte));
        let control = chunk.simd_eq(chunk.min(u8x16::splat(b' ' - 1)));
        let special = (equal(b'"') | equal(b'\\') | control).to_bitmask();
        if special != 0 {
            return &text[special.trailing_zeros() as usize..];
        }
        text = rest;
    }
    &text[text.iter().position(|byte| matches!(byte, b'"' | b'\\' | ..b' ')).unwrap_or(text.len())..]
}

/// Skips white space, and then `token`.
#[inline(always)]
fn after(token: u8, text: &[u8]) -> Option<&[u8]> {
    text.strip_prefix(&[token]).or_else(|| after_space(text).strip_prefix(&[token]))
}

#[inline(always)]
fn after_space(mut text: &[u8]) -> &[u8] {
    while let [b' ' | b'\n' | b'\r' | b'\t', rest @ ..] = text {
        text = rest;
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::value::RawValue;

    use super::*;

    /// The members of the last of these records.
    fn members<'a>(records: &[&'a str]) -> Option<BTreeMap<&'a str, &'a str>> {
        let (mut layout, mut last) = (Layout::new(), None);
        for text in records {
            let mut found = BTreeMap::new();
            last = layout.split(text, |name| name, |name, value| _ = found.insert(name, value)).map(|()| found);
        }
        last
    }

    /// It can't borrow a name with an escape, so it fails at those too.
    fn members_by_serde(text: &str) -> Option<BTreeMap<&str, &str>> {
        let found: BTreeMap<&str, &RawValue> = serde_json::from_str(text).ok()?;
        Some(found.into_iter().map(|(name, value)| (name, value.get())).collect())
    }

    #[test]
    fn every_record_within_one_edit_of_a_valid_one_splits_as_by_serde_json() {
        for valid in [
            r#"{"twelve bytes":{},"thirteen byte":1}"#,
            r#"{"a":0,"b":-10.25e+3,"c":1E5,"a":true,"":false,"ü":null}"#,
            " {\t\"list\" : [ 1 , [ ] , { } , { \"\\n\" : [\"x\"] } ] ,\r\n\"b\": -0 }\n",
            r#"{"a name of more than sixteen bytes":"\"\\\/\b\f\n\r\t\u00e4\ud800 and a text of €, longer than a chunk"}"#,
        ] {
            assert!(members(&[valid]).is_some(), "{valid}");
            for (at, old) in valid.char_indices() {
                let (before, after) = (&valid[..at], &valid[at + old.len_utf8()..]);
                let edits = ('\0'..='\u{80}').flat_map(|new| [format!("{new}"), format!("{old}{new}")]);
                let edited = edits.chain([String::new()]).map(|edit| format!("{before}{edit}{after}"));
                for text in edited.chain([before.to_owned()]) {
                    for records in [&[text.as_str()][..], &[valid, &text], &[&text, valid]] {
                        assert_eq!(members(records), members_by_serde(records[records.len() - 1]), "{records:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_flat_object_has_only_scalars_and_plain_names() {
        let split = |text| split_flat(text, &mut vec![("stale", "0")]).map(<[_]>::to_vec);
        assert_eq!(
            split(r#"{ "é" : -1e3 ,"":"}\"","é":null }"#).unwrap(),
            [("é", "-1e3"), ("", r#""}\"""#), ("é", "null")]
        );
        assert_eq!(split("{ }").unwrap(), []);
        for other in ["1", "[]", r#""{}""#, r#"{"a":1,"b":[]}"#, r#"{"a":{}}"#, r#"{"\u0061":1}"#] {
            assert_eq!(split(other), None, "{other}");
        }
    }

    #[test]
    fn it_gives_up_at_its_limits() {
        let nested = |depth| format!(r#"{{"a":{}{}}}"#, "[".repeat(depth), "]".repeat(depth));
        let splits = [DEPTH_MAX, DEPTH_MAX + 1, 500_000].map(|depth| members(&[&nested(depth)]).is_some());
        assert_eq!(splits, [true, false, false]);
        let splits = |name: &str, count| {
            members(&[&format!("{{{}}}", vec![format!(r#""{name}":1"#); count].join(","))]).is_some()
        };
        assert_eq!([0, LABELS_MAX, LABELS_MAX + 1].map(|count| splits("a", count)), [false, true, false]);
        assert_eq!([4, 3].map(|less| splits(&"a".repeat(LABEL_BYTES_MAX - less), 1)), [true, false]);
    }
}
