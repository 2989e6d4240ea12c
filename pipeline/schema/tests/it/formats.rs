use std::io::Write;

use base64::Engine;
use braid_schema::{Declaration, Proposal, ReferenceTable, Schema};
use serde_json::json;

use crate::{declaration, rows};

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    encoder.write_all(text.as_bytes()).and_then(|()| encoder.finish()).unwrap()
}

fn logs(message_type: &str, message: &str) -> Vec<u8> {
    let events = [json!({ "id": "1", "timestamp": 1_000, "message": message })];
    gzip(
        &json!({ "messageType": message_type, "owner": "1", "logGroup": "g", "logStream": "s", "logEvents": events })
            .to_string(),
    )
}

#[test]
fn each_line_of_delimited_text_fits_or_fails_alone() {
    let declared = json!({ "format": "csv", "delimiter": ";", "nulls": ["NA"], "columns": "n int, s string" });
    assert_eq!(
        rows(declared, "\u{feff}\"n\";S\r\n1;007\r\n\r\n;\"a;\n\"\"b\"\"\"\nNA;5\"\n2\nx;y\n1;2;3\n4;\"open"),
        [
            r#"{"n":1,"s":"007"}"#,
            r#"{"n":null,"s":"a;\n\"b\""}"#,
            r#"{"n":null,"s":"5\""}"#,
            r#"{"n":2}"#,
            r#"field "n": "x" is not of type int"#,
            "the line has 3 values, but the schema has 2 columns",
            "a quote is never closed",
        ]
    );
}

#[test]
fn envelopes_are_unpacked_within_a_limit() {
    let packed = || json!({ "envelope": "gzip", "columns": "n int" });
    assert_eq!(rows(packed(), [gzip(r#"{"n":"1"}{}"#), gzip("\n{\n}")].concat()), [r#"{"n":1}"#, "{}", "{}"]);
    assert_eq!(rows(packed(), gzip("{\"n\":NaN}\n1")), [r#"{"n":null}"#, "the record is not a JSON object"]);
    assert!(rows(packed(), &gzip("{}")[..15])[0].starts_with("the record is not valid gzip"));
    assert!(rows(packed(), gzip(&" ".repeat(1 << 20)))[0].ends_with("200 times its size"));

    let flows = || json!({ "envelope": "cloudwatch-logs", "format": "csv", "delimiter": " ", "nulls": ["-"], "columns": "a int, b int" });
    let expected =
        r#"{"a":2,"b":null,"_log_group":"g","_log_stream":"s","_log_time":"1970-01-01T00:00:01Z","_log_id":"1"}"#;
    assert_eq!(rows(flows(), logs("DATA_MESSAGE", "2 -\n")), [expected]);
    assert!(rows(flows(), logs("CONTROL_MESSAGE", "a probe")).is_empty());
    assert!(rows(flows(), "2 -")[0].starts_with("the record is not from CloudWatch Logs"));
}

#[test]
fn a_proposal_finds_envelope_format_and_types() {
    for (record, expected) in [
        (
            r#"{"t":"2026-02-25 13:20:00","v":[1,2.5],"id":"7"}"#.into(),
            json!({ "columns": "t timestamp, v array<double>, id string" }),
        ),
        (
            "id\tv\n007\t1\n12\t\n1e5\t52.520006599999995".into(),
            json!({ "format": "csv", "delimiter": "\t", "columns": "id string, v double" }),
        ),
        (gzip(r#"{"j":"a"}{"j":[1]}"#), json!({ "envelope": "gzip", "columns": "j json" })),
        (
            gzip("1,+49\n2,+1"),
            json!({ "format": "csv", "envelope": "gzip", "columns": "column1 bigint, column2 string" }),
        ),
        (
            logs("DATA_MESSAGE", "START"),
            json!({ "format": "text", "envelope": "cloudwatch-logs", "columns": "message string" }),
        ),
    ] {
        assert_eq!(Proposal::for_records(&[&record]), Ok(declaration(expected)));
    }
    assert!(Proposal::for_records(&[b"\x08\x96\x01"]).is_err());
}

#[test]
fn golden_bytes() {
    let stored = r#"{"braid_schema":1,"format":"csv","columns":"t timestamp","envelope":"cloudwatch-logs","delimiter":";","nulls":["-"],"time_zone":"Asia/Tokyo","time_formats":{"t":"epoch-ms"}}"#;
    assert_eq!(Declaration::parse(stored.as_bytes()).unwrap().to_json(), stored);
    let stored = base64::prelude::BASE64_STANDARD.decode("H4sIAAAAAAACA6tWSipKzEyJL07OSM1NVLIy1FFKyy/KTSxRslLKKs7PU9JRSs7PKc3NKwYKFCikpCZn5ibmaJjoGGkq1XJVKxUAhQ31TA2AHADIloo0SwAAAA==").unwrap();
    let table = ReferenceTable::new(Schema::parse("p decimal(4,2)").unwrap(), [r#"{"p":1.5}"#].into_iter()).unwrap();
    assert_eq!(
        [ReferenceTable::decode(&stored), ReferenceTable::decode(&table.encode())],
        [Ok(table.clone()), Ok(table)]
    );
}
