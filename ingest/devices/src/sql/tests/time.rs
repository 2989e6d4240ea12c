//! `parse_time` and `time_to_epoch`.

use super::*;

/// Sunday, 2021-01-03T00:04:05Z, in the last ISO week of 2020.
const TIME_MS: i64 = 1_609_632_245_000;
const MIDNIGHT_MS: i64 = TIME_MS - 245_000;

#[test]
fn times_are_written_with_joda_patterns() {
    for (pattern, zone, expected) in [
        ("yyyy-MM-dd'T'HH:mm:ss.SSSZZ", "Asia/Kolkata", Some("2021-01-03T05:34:05.067+05:30")),
        ("xxxx-'W'ww-e YY DDD [C G]", "UTC", Some("2020-W53-7 21 003 [20 AD]")),
        ("H k K h 'o''clock' a SS SSSS", "UTC", Some("0 24 0 12 o'clock AM 06 0670")),
        ("E EEEE MMM MMMM z Z ZZZ", "America/Denver", Some("Sat Saturday Jan January MST -0700 America/Denver")),
        ("H z", "-03:00", Some("21 -03:00")),
        ("H", "Nowhere", None),
        ("q", "UTC", None),
    ] {
        let payload = json!({ "p": pattern, "t": TIME_MS + 67, "z": zone });
        assert_eq!(value("parse_time(p, t, z)", &payload), expected.map(Value::from), "{pattern}");
    }
    let edges = value("[parse_time('y s.SSS', -1), parse_time('y', 9e18)]", &json!({}));
    assert_eq!(edges, Some(json!(["1969 59.999"])));
}

#[test]
fn times_are_read_with_java_patterns() {
    let iso = "yyyy-MM-dd['T'HH:mm:ss[.SSSSSS][XXX]]";
    for (text, pattern, expected) in [
        ("2021-01-03", iso, Some(MIDNIGHT_MS)),
        ("2021-01-03T00:04:05Z", iso, Some(TIME_MS)),
        ("2021-01-03T05:34:05.067999+05:30", iso, Some(TIME_MS + 67)),
        ("1969-12-31T23:59:59.999900", iso, Some(-1)),
        ("210103 00405", "yyMMdd Hmmss", Some(TIME_MS)),
        ("2021003 12 AM", "uuuuDDD h a", Some(MIDNIGHT_MS)),
        ("Sat, 2 Jan 2021 4:04:05 PM PST", "E, d MMM y h:mm:ss a z", Some(TIME_MS)),
        ("3 January 2021 2 GMT+02:00", "d MMMM y H VV", Some(MIDNIGHT_MS)),
        // A skipped hour moves forward, and a repeated hour is its first occurrence.
        ("2021-03-28 2 Europe/Paris", "y-M-d H VV", Some(1_616_893_200_000)),
        ("2021-10-31 2 Europe/Paris", "y-M-d H VV", Some(1_635_638_400_000)),
        ("Mon 2021-01-03", "E y-M-d", None),
        ("2021-02-30", iso, None),
        ("2021-1-3", iso, None),
        ("2021-01-0é", iso, None),
        ("2021-01-03T00:04", iso, None),
        ("2021-01-03T00:04:05+19:00", iso, None),
    ] {
        assert_eq!(
            value("time_to_epoch(t, p)", &json!({ "t": text, "p": pattern })),
            expected.map(Value::from),
            "{text}"
        );
    }
}

#[test]
fn wrong_patterns_and_zones_are_refused() {
    for (expression, expected) in [
        ("parse_time('ddTHH', t)", "`T` is not supported"),
        ("parse_time(\"dd'T\", t)", "closing quote"),
        ("parse_time('H', t, 'Paris')", "unknown time zone"),
        (&format!("parse_time('{}', t)", "y".repeat(129)), "the limit is 128"),
        ("time_to_epoch(t, 'YYYY-MM-dd')", "`YYYY` is not supported"),
        ("time_to_epoch(t, 'yyyy-mm-dd')", "a month"),
        ("time_to_epoch(t, 'y-M-d hh')", "12-hour"),
        ("time_to_epoch(t, 'y-M-d]')", "] without ["),
    ] {
        assert_fails(&format!("SELECT VALUE {expression}"), &json!({}), expected);
    }
}
