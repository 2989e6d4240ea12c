//! Parses a job's document. It is stored and sent as parsed JSON, so what that would change is refused.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use serde_json::{Map, Number, Value};

pub fn parse(text: &str) -> Result<Map<String, Value>, String> {
    let document = serde_json::from_str(text).map_err(|error| {
        format!("the document {}: {error}", if error.is_data() { "is not a JSON object" } else { "can't be parsed" })
    })?;
    match rounded_number(text.trim()) {
        Some(number) => Err(format!("the number {number:.60} in the document would be rounded: put it in quotes")),
        None => Ok(document),
    }
}

/// The first number that neither a 64-bit integer nor a double holds. Parsing has bounded the depth.
fn rounded_number(json: &str) -> Option<&str> {
    let inner: Vec<&RawValue> = match json.as_bytes().first()? {
        b'{' => serde_json::from_str::<BTreeMap<String, _>>(json).ok()?.into_values().collect(),
        b'[' => serde_json::from_str(json).ok()?,
        _ => return (digits(&json.parse::<Number>().ok()?.to_string()) != digits(json)).then_some(json),
    };
    inner.into_iter().find_map(|value| rounded_number(value.get()))
}

/// The significant ones.
fn digits(number: &str) -> String {
    let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
    mantissa.replace(['-', '.'], "").trim_matches('0').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_kept_or_refused() {
        for kept in
            ["18446744073709551615", "-9223372036854775808", "0.1", "1.50", "-0.0", "1E3", "\"89490200001234567890\""]
        {
            assert!(parse(&format!(" {{\"a\": [true, {{\"b\": {kept} }}]}}\n")).is_ok(), "{kept}");
        }
        for rounded in ["89490200001234567891", "0.12345678901234567891", "1e-400"] {
            let error = parse(&format!("{{\"a\": [null, {{\"b\": {rounded}}}]}}")).unwrap_err();
            assert_eq!(error, format!("the number {rounded} in the document would be rounded: put it in quotes"));
        }
        assert!(parse("[]").unwrap_err().contains("is not a JSON object"));
        assert!(parse(r#"{"a": 1e400}"#).unwrap_err().contains("can't be parsed: number out of range"));
    }
}
