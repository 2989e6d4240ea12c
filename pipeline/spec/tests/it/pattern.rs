//! Which records a filter pattern passes, and which patterns are refused.

use braid_pipeline::limits::{FILTER_BYTES_MAX, FILTER_DEPTH_MAX};
use braid_pipeline::pattern::Pattern;

fn passes(pattern: &str, data: impl AsRef<[u8]>) -> bool {
    Pattern::any_matches(&[Pattern::parse(pattern).unwrap()], "sensor-7", data.as_ref())
}

/// The values of the field `v` are separated by spaces. `-` stands for a record without the field.
#[track_caller]
fn check(condition: &str, matching: &str, others: &str) {
    for pattern in [format!(r#"{{"v":{condition}}}"#), format!(r#"{{ "data" : {{ "v" : {condition} }} }}"#)] {
        for (values, expected) in [(matching, true), (others, false)] {
            for value in values.split(' ') {
                let data = if value == "-" { "{}".into() } else { format!("{{ \"v\" : {value} }}\r\n") };
                assert_eq!(passes(&pattern, &data), expected, "{pattern} on {data}");
            }
        }
    }
}

#[test]
fn values_match_without_coercion() {
    check(r#"["a", "", 30, true]"#, r#""a" "\u0061" "" 30 30.0 3e1 true"#, r#""A" "30" "true" false null {} -"#);
    check("[ null ]", "null", r#""" "null" 0 -"#);
    check("[9007199254740993]", "9007199254740993", "9007199254740992");
}

#[test]
fn text_rules_match_only_strings() {
    check(r#"[{"prefix":"1a"}]"#, r#""1a" "1ab""#, r#""1A" "01a" 1 -"#);
    check(r#"[{"suffix":".png"}]"#, r#""a.png""#, r#""a.PNG" ".png.gz" null"#);
    check(r#"[{"equals-ignore-case":"Ärger"}]"#, r#""ärger" "ÄRGER""#, r#""ärgern""#);
    check(r#"[{"suffix":{"equals-ignore-case":".Png"}}]"#, r#""a.PNG""#, r#""a.jpg""#);
}

#[test]
fn numbers_are_compared() {
    check(r#"[{"numeric":[">",30]}]"#, "31 30.001 1e999", r#"30 -31 "31" null -"#);
    check(r#"[{"numeric":[">=",-1.5,"<",5]}]"#, "-1.5 0 4.9", "-2 5 [-2,5]");
    check(r#"[{"numeric":["=",3.018e2]}, {"numeric":["<=",0]}]"#, "301.8 0", "301");
}

#[test]
fn only_leaves_exist() {
    check(r#"[{"exists": true }]"#, r#"null 0 "" [1]"#, r#"- [] {"a":1}"#);
    check(r#"[{"exists":false}]"#, r#"- [] {"a":1}"#, "null [1]");
    check(r#"{"a":[{"exists":false}]}"#, "- 7 {}", r#"{"a":1}"#);
}

#[test]
fn anything_but_needs_a_value() {
    check(r#"[{"anything-but":"a"}]"#, r#""b" 1 null ["a","b"]"#, r#""a" ["a"] -"#);
    check(r#"[{"anything-but":[1,2]}]"#, r#"3 "1""#, "1 2.0");
    check(r#"[{"anything-but":{"prefix":"in"}}]"#, r#""out""#, r#""init""#);
    check(r#"[{"anything-but":{"equals-ignore-case":["a","b"]}}]"#, r#""c""#, r#""A" "b""#);
}

#[test]
fn objects_and_arrays_are_searched() {
    check("[2]", "[1,2] [[1],[2]]", "[] [1,3]");
    check(r#"{"a":[1],"b":[2]}"#, r#"{"a":1,"b":2} [0,{"a":1,"b":2}]"#, r#"{"a":1} [{"a":1},{"b":2}] 1 -"#);
    check(r#"{"a.b":[1]}"#, r#"{"a.b":1} {"a":{"b":1}} {"a":[{"b":1}]}"#, r#"{"a":1} {"b":1}"#);
    check(r#"{"a":[1],"$or":[{"b":[2]},{"c":[3]}]}"#, r#"{"a":1,"b":2} {"a":1,"c":3}"#, r#"{"a":1} {"b":2,"c":3}"#);
}

#[test]
fn a_pattern_from_lambda_describes_the_whole_record() {
    let both = r#"{"partitionKey":[{"prefix":"sensor-"}],"data":{"v":[1]}}"#;
    assert!(passes(both, r#"{"v":1}"#) && !passes(both, r#"{"data":{"v":1}}"#));
    assert!(!passes(r#"{"partitionKey":["other"]}"#, r#"{"partitionKey":"other"}"#));
    assert!(passes(r#"{"$or":[{"partitionKey":["sensor-7"]},{"data":{"v":[1]}}]}"#, b"\xff"));
    assert!(passes(r#"{"data":{"data":[1]}}"#, r#"{"data":1}"#));
    assert!(passes(r#"{"data.v":[1]}"#, r#"{"v":1}"#));
}

#[test]
fn only_a_json_object_meets_a_condition_on_data() {
    for data in [&b""[..], b"text", b"\xff", b"7", b"[{}]", b"{", b"{} {}"] {
        assert!(!passes(r#"{"v":[{"exists":false}]}"#, data), "{data:?}");
    }
}

#[test]
fn an_odd_field_does_not_hide_the_others() {
    let deep = "[".repeat(20_000) + "1" + &"]".repeat(20_000);
    let data = format!("\u{feff}{{\"cut\":\"\\ud83d\",\"deep\":{deep},\"v\":0,\"v\":1}}");
    assert!(passes(r#"{"v":[1]}"#, &data) && !passes(r#"{"deep":[1]}"#, &data));
}

#[test]
fn a_mistake_is_refused_with_its_cause() {
    let nested = |depth| r#"{"a":"#.repeat(depth) + "[1]" + &"}".repeat(depth);
    Pattern::parse(&nested(FILTER_DEPTH_MAX)).unwrap();
    for (pattern, cause) in [
        ("temp > 30", "must be a JSON object"),
        ("{}", "at least one field"),
        (r#"{"a":{"b":1}}"#, r#""a": "b": must be a list"#),
        (r#"{"a":[]}"#, "at least one element"),
        (r#"{"a":[1],"a":[2]}"#, "given twice"),
        (r#"{"a":[{"wildcard":"*"}]}"#, r#""wildcard" is not supported"#),
        (r#"{"a":[{"anything-but":{"cidr":"192.0.2.0/24"}}]}"#, r#""cidr" is not supported"#),
        (r#"{"a":[{"prefix":"x","suffix":"y"}]}"#, "one operator"),
        (r#"{"a":[{"prefix":1}]}"#, "prefix takes a string"),
        (r#"{"a":[{"exists":"true"}]}"#, "true or false"),
        (r#"{"a":[{"numeric":[">","30"]}]}"#, "numeric takes"),
        (r#"{"a":[{"numeric":[">"]}]}"#, "numeric takes"),
        (r#"{"a":[{"numeric":[">",5,"<",1]}]}"#, "rising range"),
        (r#"{"a":{"numeric":[">",30]}}"#, "must be in a list"),
        (r#"{"$or":[1,2]}"#, "must list objects"),
        (r#"{"data":{"a":[1]},"type":["x"]}"#, r#"write {"data":{"type":"#),
        (r#"{"data":["text"]}"#, r#"the object "data""#),
        (r#"{"approximateArrivalTimestamp":[1]}"#, "takes only"),
        (&nested(FILTER_DEPTH_MAX + 1), "levels deep"),
        (&" ".repeat(FILTER_BYTES_MAX + 1), "the limit is 4096"),
    ] {
        let error = Pattern::parse(pattern).unwrap_err().to_string();
        assert!(error.starts_with("filters: ") && error.contains(cause), "{pattern}: {error}");
    }
}
