use braid_schema::{Decoder, Schema, Target, Type};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use serde_json::{Value, json};

use crate::{declaration, rows};

fn convert(declared: Value, value: &str) -> Option<String> {
    Some(rows(declared, format!(r#"{{"v":{value}}}"#))[0].strip_prefix(r#"{"v":"#)?.strip_suffix('}')?.into())
}

#[test]
fn a_value_is_exact_or_does_not_fit() {
    for (data_type, value, expected) in [
        ("bigint", r#"" 007""#, Some("7")),
        ("bigint", "2.0e3", Some("2000")),
        ("bigint", "2.5", None),
        ("bigint", "9223372036854775808", None),
        ("bigint", "NaN", Some("null")),
        ("int", "2147483648", None),
        ("double", r#""""#, Some("null")),
        ("double", "1e999", None),
        ("double", r#""1,5""#, None),
        ("string", "1.10", Some(r#""1.10""#)),
        ("string", r#""\ud800""#, None),
        ("boolean", r#""TRUE""#, Some("true")),
        ("boolean", "2", None),
        ("decimal(38,2)", "123456789012345678901234567890.1", Some("123456789012345678901234567890.10")),
        ("decimal(4,2)", "-5e-2", Some("-0.05")),
        ("decimal(4,2)", "1.005", None),
        ("decimal(4,2)", "100", None),
        ("date", r#""2026-02-25T13:20:00""#, None),
        ("timestamp", "1772025600123456789", Some(r#""2026-02-25T13:20:00.123456Z""#)),
        ("map<string, array<int>>", r#"{"b":["1"],"a":null}"#, Some(r#"{"a":null,"b":[1]}"#)),
        ("struct<a: int>", r#"{"x":1.50,"A":"1"}"#, Some(r#"{"a":1,"x":1.50}"#)),
        ("struct<a: int>", r#"{"a":1,"A":2}"#, None),
    ] {
        assert_eq!(
            convert(json!({ "columns": format!("v {data_type}") }), value).as_deref(),
            expected,
            "{data_type}: {value}"
        );
    }
}

#[test]
fn times_follow_their_format_and_zone() {
    for (value, time) in [("20260225", "2026-02-25T00:00:00Z"), ("20260225132005", "2026-02-25T13:20:05Z")] {
        assert_eq!(convert(json!({ "columns": "v timestamp" }), value), Some(format!("{time:?}")));
    }
    for (format, value, expected) in [
        ("%d.%m.%Y %H:%M", "01.07.2026 12:00", Some("2026-07-01T10:00:00Z")),
        ("%d.%m.%Y %H:%M", "25.10.2026 02:30", Some("2026-10-25T00:30:00Z")),
        ("%d.%m.%Y %H:%M", "29.03.2026 02:30", None),
        ("%d/%b/%Y:%H:%M:%S %z", "01/Jul/2026:12:00:00 -0700", Some("2026-07-01T19:00:00Z")),
        ("%Y%m%d", "20260101", Some("2025-12-31T23:00:00Z")),
        ("%m/%d/%Y", "02/25/26", None),
        ("epoch-ms", "1500", Some("1970-01-01T00:00:01.5Z")),
        ("epoch-s", "-1.25", Some("1969-12-31T23:59:58.75Z")),
        ("epoch-s", "1772025600000", None),
    ] {
        let declared =
            json!({ "columns": "v timestamp", "time_zone": "Europe/Berlin", "time_formats": { "v": format } });
        assert_eq!(convert(declared, &format!("{value:?}")), expected.map(|time| format!("{time:?}")), "{value}");
    }
}

#[test]
fn a_type_comes_back_from_sql() {
    let text = "v struct<`a \"(b, c`: array<decimal(10,2)>, m: map<string, array<timestamp>>, d: date>";
    let schema = Schema::parse(text).unwrap();
    assert_eq!(schema.to_string(), text);
    assert_eq!(Type::from_sql(&schema.fields[0].data_type.sql()), schema.fields[0].data_type);
}

proptest! {
    #![proptest_config(Config { cases: 2_000, rng_seed: RngSeed::Fixed(61), failure_persistence: None, ..Config::default() })]

    #[test]
    fn a_decoded_row_decodes_to_itself(
        data_type in prop::sample::select(&["boolean", "int", "bigint", "double", "decimal(20,3)", "string", "json", "timestamp", "date", "array<int>"][..]),
        value in r#"-?[0-9]{1,22}(\.[0-9]{1,4})?(e-?[0-9]{1,3})?|[0-9]{4}-0[0-9]-[0-3][0-9](T23:59:[56]0(Z|\+14:00)?)?|\[[0-9,]{0,4}\]|.{0,6}"#,
    ) {
        let decoder = Decoder::new(&declaration(json!({ "columns": format!("v {data_type}") })), Target::Json).unwrap();
        let first = decoder.row_of_texts(&json!({ "v": value }).to_string()).unwrap().json;
        prop_assert_eq!(decoder.row(first.as_bytes()).unwrap().unwrap().whole(), Ok(first));
    }
}
