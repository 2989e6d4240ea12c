//! Values that look like something else: codes, compact times, separators of thousands, and headers.

use braid_schema::time::instant;
use braid_schema::{Ambiguities, DecimalMark, Proposal};
use serde_json::{Value, json};

use crate::{declaration, rows};

#[test]
fn a_time_field_and_a_declared_timestamp_read_the_same_time() {
    for (text, expected) in [
        ("20260223", Some("2026-02-23T00:00:00Z")),
        ("20260223.0", Some("2026-02-23T00:00:00Z")),
        ("202602251320", Some("2026-02-25T13:20:00Z")),
        ("20260225132005", Some("2026-02-25T13:20:05Z")),
        ("20260225132005.25", Some("2026-02-25T13:20:05.25Z")),
        ("20260225132005123", Some("2026-02-25T13:20:05.123Z")),
        ("20260225T132005Z", Some("2026-02-25T13:20:05Z")),
        ("20260225T132005.5+0100", Some("2026-02-25T12:20:05.5Z")),
        (" 2026-02-25 13:20 ", Some("2026-02-25T13:20:00Z")),
        ("1772025600.5", Some("2026-02-25T13:20:00.5Z")),
        ("2026022513", Some("2034-03-15T08:01:53Z")),
        ("199756800000", Some("1976-05-01T00:00:00Z")),
        ("20260230", None),
        ("20260223.5", None),
        ("202602252520", None),
        ("01/02/2026", None),
    ] {
        let number = serde_json::from_str::<Value>(text).ok();
        for value in number.into_iter().chain([json!(text)]) {
            assert_eq!(instant(&value).map(|time| time.to_string()).as_deref(), expected, "{value}");
            let row = rows(json!({ "columns": "t timestamp" }), json!({ "t": value }).to_string()).concat();
            match expected {
                Some(time) => assert_eq!(row, json!({ "t": time }).to_string()),
                None => assert!(row.contains("--time-format"), "{row}"),
            }
        }
    }
}

#[test]
fn a_proposed_type_keeps_codes_as_written() {
    for (values, expected) in [
        (["10001", "02134"], "string"),
        (["2.1", "2.10"], "string"),
        (["2.9", "2.10"], "string"),
        (["1.5", "1.500"], "string"),
        (["9", "12.50"], "double"),
        (["47.6062", "40.7120"], "double"),
        (["2.10", "n/a"], "string"),
        (["9.99", "12.50"], "decimal(18,2)"),
        (["12", "3.5"], "double"),
        (["20.0", "21.25"], "double"),
        (["1.5e-10", "0.5"], "double"),
        (["10", "200"], "bigint"),
    ] {
        let record = format!("k,v\n1,{}\n2,{}", values[0], values[1]);
        let proposed = Proposal::for_records(&[record.as_bytes()]).unwrap();
        assert_eq!(proposed.columns, format!("k bigint, v {expected}"), "{values:?}");
    }
    let records: [&[u8]; 3] = [br#"{"zip":10001}"#, br#"{"zip":"02134"}"#, br#"{"zip":10002}"#];
    assert_eq!(Proposal::for_records(&records).unwrap().columns, "zip string");
}

#[test]
fn separators_stand_only_between_thousands() {
    for (text, with_comma, with_point) in [
        ("12.000", Some("12000"), Some("12.000")),
        ("1,200", Some("1.200"), Some("1200")),
        ("-1.234.567,5", Some("-1234567.5"), Some("-1.234.567,5")),
        ("1\u{a0}234,5", Some("1234.5"), None),
        ("1'234.5", None, Some("1234.5")),
        ("0.123", None, Some("0.123")),
        ("1234.567", None, Some("1234.567")),
        ("1,5", Some("1.5"), None),
    ] {
        assert_eq!(DecimalMark::Comma.normalize(text).as_deref(), with_comma, "{text}");
        assert_eq!(DecimalMark::Point.normalize(text).as_deref(), with_point, "{text}");
    }
}

#[test]
fn a_value_is_ambiguous_unless_its_column_settles_it() {
    for (data_type, delimiter, values, expected) in [
        ("int", ';', ["7", "12.000"], Some("12.000")),
        ("int", '\t', ["7", "12.000"], Some("12.000")),
        ("double", ';', ["1.200", "3.400"], Some("1.200")),
        ("double", ';', ["1.200", "0.125"], None),
        ("double", ';', ["1.5", "1.200"], None),
        ("double", ';', ["9.999", "1"], None),
        ("double", ',', ["1.200", "3.400"], None),
        ("string", ';', ["1.200", "3.400"], None),
        ("timestamp", ',', ["2026022513", "2026022514"], Some("2026022513")),
        ("timestamp", ',', ["2026022523", "2026022599.5"], None),
        ("timestamp", ',', ["20260225", "46078.5"], Some("46078.5")),
        ("timestamp", ',', ["0", "46078"], None),
    ] {
        let declared = declaration(json!({ "columns": format!("v {data_type}"), "nulls": ["9.999"] }));
        let mut ambiguities = Ambiguities::new(&declared, Some(delimiter)).unwrap();
        for value in values {
            ambiguities.observe(&json!({ "V": value }).to_string());
        }
        assert_eq!(ambiguities.unresolved().next().map(|found| found.text.as_str()), expected, "{values:?}");
    }
}

#[test]
fn the_lines_under_a_header_in_another_order_fail_with_it() {
    let declared = || json!({ "format": "csv", "columns": "origin string, target string, note string" });
    for header in ["target,origin,note", "\"Target\", origin,,", "origin,note", "id,origin,target,note"] {
        let found = rows(declared(), format!("a,b,c\r\n{header}\r\nd,e\r\nf,g"));
        assert_eq!(found.len(), 2, "{found:?}");
        assert_eq!(found[0], r#"{"origin":"a","target":"b","note":"c"}"#);
        assert!(found[1].ends_with("would swap values"), "{found:?}");
    }
    let alone = rows(declared(), "\u{feff}target,origin,note");
    assert!(alone[0].starts_with(r#"a header has "origin" as column 2, but the schema has it as column 1"#));
    assert_eq!(rows(declared(), "note,origin,x"), [r#"{"origin":"note","target":"origin","note":"x"}"#]);
}
