use braid_schema::Declaration;
use serde_json::json;

use crate::declaration;

#[test]
fn a_change_may_add_and_widen() {
    for (before, after, conflicts) in [
        ("a int", "a bigint, b date", ""),
        ("a array<struct<b: decimal(4,2)>>", "a array<struct<c: int, b: decimal(6,3)>>", ""),
        ("a decimal(4,2)", "a decimal(4,3)", "column a changes from decimal(4,2) to decimal(4,3)"),
        ("a bigint", "a double", "column a changes from bigint to double"),
        ("a struct<b: int>", "a struct<c: int>", "column a.b is removed"),
        ("a int", "b int, a int", "the order of the columns changes: add new ones at the end"),
    ] {
        let [before, after] =
            [before, after].map(|columns| declaration(json!({ "format": "csv", "columns": columns })));
        assert_eq!(after.conflicts_with(&before).unwrap().concat(), conflicts);
    }
}

#[test]
fn an_option_without_effect_is_refused() {
    for (declared, reason) in [
        (json!({ "columns": "a int", "delimiter": ";" }), "only to the format csv"),
        (json!({ "columns": "a int", "time_zone": "UTC" }), "there is none"),
        (json!({ "columns": "a timestamp", "time_zone": "Mars" }), "is no time zone"),
        (json!({ "columns": "a int", "time_formats": { "a": "epoch-s" } }), "is no timestamp"),
        (json!({ "columns": "a timestamp", "time_formats": { "a": "yyyy-MM-dd" } }), "nor a pattern"),
        (json!({ "columns": "a int", "quote": "'" }), "unknown field"),
        (json!({ "columns": "a int", "braid_schema": 2 }), "newer version"),
        (json!({ "columns": "a int", "format": "protobuf" }), "need each other"),
        (json!({ "columns": "a decimal(39,0)" }), "1 to 38 digits"),
        (json!({ "columns": "a map<int, int>" }), "keys of a map are strings"),
    ] {
        let refusal = Declaration::parse(declared.to_string().as_bytes()).unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
}
