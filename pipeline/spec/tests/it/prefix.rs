//! The expressions of a prefix.

use braid_pipeline::prefix::Prefix;
use percent_encoding::percent_decode_str;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

/// 2026-02-25T13:20:00Z.
const ARRIVAL_MS: u64 = 1_772_025_600_000;

fn expand(text: &str, time_zone: &str, values: &[&str]) -> String {
    Prefix::parse(text, time_zone).unwrap().expand(ARRIVAL_MS, "RANDOM", values)
}

#[test]
fn timestamps_follow_javas_patterns() {
    for (pattern, time_zone, expected) in [
        ("yyyy/MM/dd/HH", "", "2026/02/25/13"),
        ("'year='yyyy'/day='DDD", "UTC", "year=2026/day=056"),
        ("yy-M-d'T'h:mm:ssa", "", "26-2-25T1:20:00PM"),
        ("'Q'Q MMM MMMM E EEEE", "", "Q1 Feb February Wed Wednesday"),
        ("H 'o''clock' '%Y'%", "", "13 o'clock %Y%"),
        ("dd/HH/Z", "Pacific/Auckland", "26/02/+1300"),
    ] {
        assert_eq!(expand(&format!("!{{timestamp:{pattern}}}"), time_zone, &[]), expected);
    }
}

#[test]
fn variables_take_their_values_in_order() {
    let text = "a=!{field:a.b}/!{firehose:random-string}/!{partitionKeyFromQuery:k}-";
    assert_eq!(expand(text, "", &["x/y", ".."]), "a=x%2Fy/RANDOM/%2E.-");
    let prefix = Prefix::parse(text, "").unwrap();
    assert_eq!(Vec::from_iter(prefix.variables()), ["field:a.b", "partitionKeyFromQuery:k"]);
    assert!(prefix.uses_fields() && prefix.uses_query() && !prefix.uses_function() && !prefix.uses_error_type());
}

#[test]
fn only_a_partition_key_keeps_its_inner_slashes() {
    let prefix = Prefix::parse("!{partitionKeyFromLambda:k}/!{field:a}/", "").unwrap().keep_slashes(true);
    for (value, expected) in
        [("y=2026/m=02", "y=2026/m=02"), ("/é//../_b/", "%2Fé/%2F../%5Fb%2F"), ("../.", "%2E./%2E")]
    {
        assert_eq!(prefix.expand(ARRIVAL_MS, "", &[value, "x=/y"]), format!("{expected}/x%3D%2Fy/"));
    }
}

#[test]
fn a_partition_column_has_a_whole_directory_of_its_own_name() {
    let columns = |text| Prefix::parse(text, "").unwrap().partition_columns().collect::<Vec<_>>().join(",");
    assert_eq!(columns("a=!{field:a}/x/!{timestamp:yyyy}/b=!{field:b}/"), "a,b");
    for other in [
        "a=!{field:b}/",
        "xa=!{field:a}/",
        "!{field:x}a=!{field:a}/",
        "a=!{field:a}x/",
        "a=!{field:a}",
        "a.b=!{field:a.b}/",
        "a=!{partitionKeyFromQuery:a}/",
    ] {
        assert_eq!(columns(other), "", "{other}");
    }
}

#[test]
fn a_malformed_prefix_is_refused_with_its_cause() {
    for (text, cause) in [
        ("!{timestamp:yyyy", "no closing }"),
        ("!{timestamp:'year}", "no closing '"),
        ("!{timestamp:YYYY}", "YYYY is not supported"),
        ("!{timestamp:}", "is unknown"),
        ("!{country}", "is unknown"),
        ("!{field:a..b}", "empty name"),
        ("/a/", "must not begin"),
        ("a//", "must not begin"),
        ("!{timestamp:../}", "must not begin"),
        ("_braid/", "reserved"),
        ("a\n", "control character"),
        (&"a".repeat(256), "255 bytes"),
        (&"a/".repeat(513), "1024"),
    ] {
        let error = Prefix::parse(text, "").unwrap_err().to_string();
        assert!(error.contains(cause), "{text}: {error}");
    }
    assert!(Prefix::parse("", "Mars/Olympus").unwrap_err().to_string().contains("IANA"));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn a_value_stays_one_visible_segment(value in "(?s)([./_%=\\\\]|.){1,8}") {
        let segment = expand("!{field:a}", "", &[&value]);
        prop_assert!(!segment.starts_with(['.', '_']) && !segment.contains(['/', '\\', '=']));
        prop_assert!(!segment.contains(char::is_control));
        prop_assert_eq!(percent_decode_str(&segment).decode_utf8().unwrap(), value);
    }

    #[test]
    fn a_path_has_only_visible_segments(value in "(?s)([./_%=\\\\]|[./]|.){1,12}") {
        let prefix = Prefix::parse("!{partitionKeyFromQuery:k}", "").unwrap().keep_slashes(true);
        let path = prefix.expand(ARRIVAL_MS, "", &[&value]);
        prop_assert!(path.split('/').all(|segment| !segment.is_empty() && !segment.starts_with(['.', '_'])));
        prop_assert!(!path.contains(char::is_control) && !path.contains('\\'));
        prop_assert_eq!(percent_decode_str(&path).decode_utf8().unwrap(), value);
    }
}
