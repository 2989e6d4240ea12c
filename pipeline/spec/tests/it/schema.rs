//! The text of a Parquet schema.

use braid_pipeline::schema::Schema;

/// Golden: workers store this form.
const STORED: &str = "a boolean, b int, c bigint, größe double, `e, ``f``` string, \
                      g array<struct<h: json, `i.j`: array<timestamp>>>, k date";

#[test]
fn the_stored_form_does_not_change() {
    assert_eq!(Schema::parse(STORED).unwrap().to_string(), STORED);
}

#[test]
fn other_spellings_mean_the_same() {
    let typed = " a BOOL,\r\n b: Integer,c long,\tgröße DOUBLE, \"e, `f`\" VARCHAR,
                 g ARRAY < STRUCT<h json,`i.j`:array<timestamp> > >, k date\n";
    assert_eq!(Schema::parse(typed).unwrap().to_string(), STORED);
}

#[test]
fn a_malformed_schema_is_refused_with_its_cause() {
    let wide = Vec::from_iter((0..1_001).map(|index| format!("c{index} int"))).join(",");
    for (text, cause) in [
        (" ", "expected a name at the end"),
        ("id", "expected a type"),
        ("user-id int", "expected a type at \"-id int\""),
        ("a int b int", "expected a comma"),
        ("a decimal(9,2)", "decimal is not supported"),
        ("a null", "null is not supported"),
        ("a array<int", "expected >"),
        ("a struct<>", "expected a name"),
        ("`a int", "no closing `"),
        ("`` int", "1 to 255 bytes"),
        ("s struct<id: int, ID: int>", "ID occurs twice"),
        (&format!("a {}", "array<".repeat(10_000)), "16 nested"),
        (&wide, "1000 columns"),
    ] {
        let error = Schema::parse(text).unwrap_err().to_string();
        assert!(error.contains(cause), "{text:.40}: {error}");
    }
}
