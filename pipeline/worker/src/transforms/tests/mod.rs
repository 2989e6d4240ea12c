mod function;
mod replay;

use braid_pipeline::Files;

use braid_runner::transforms::split;

use super::*;
use crate::testing;

fn jq(program: &str) -> Transforms {
    open(&Delivery { jq: program.into(), ..Delivery::default() })
}

fn open(spec: &Delivery) -> Transforms {
    Transforms::open(&testing::context(testing::config()), spec).unwrap()
}

async fn apply(transforms: &Transforms, records: &[&'static str]) -> Transformed {
    transforms.apply(testing::batch(0, records.iter().copied()).rows).await.unwrap()
}

fn texts(rows: &[Row]) -> Vec<&str> {
    rows.iter().map(|row| str::from_utf8(&row.data).unwrap()).collect()
}

fn codes(result: &Transformed) -> Vec<(u64, &str)> {
    result.rejected.iter().map(|rejection| (rejection.row.offset, rejection.code.as_str())).collect()
}

#[tokio::test]
async fn jq_filters_fans_out_and_keeps_numbers() {
    let transforms = jq(".[]");
    let result = apply(&transforms, &["[12345678901234567890123, 1.10]", "[]", "oops", "7", r#"["a"]"#]).await;
    assert_eq!(texts(&result.rows), ["12345678901234567890123", "1.10", r#""a""#]);
    assert_eq!((result.filtered, codes(&result)), (1, vec![(2, "Jq.Failed"), (3, "Jq.Failed")]));
}

#[tokio::test]
async fn text_formats_get_strings_without_quotes() {
    let files = Files { format: Format::Lines.into(), ..Files::default() };
    let spec = Delivery { jq: ".line".into(), destination: Some(Destination::Files(files)), ..Delivery::default() };
    assert_eq!(texts(&apply(&open(&spec), &[r#"{"line":"a \"b\""}"#]).await.rows), [r#"a "b""#]);
}

#[tokio::test]
async fn a_runaway_program_fails_only_its_record_and_sees_no_environment() {
    let program = r#"def deep: 1 + deep;
        if . == 1 then deep elif . == 2 then "x" * (. * 500000000) elif . == 3 then last(repeat(1))
        elif . == 4 then range(1000000) elif . == 5 then halt else env end"#;
    let result = apply(&jq(program), &["0", "1", "2", "3", "4", "5", "6"]).await;
    assert_eq!(texts(&result.rows), ["{}", "{}"]);
    assert_eq!(codes(&result), [1, 2, 3, 4, 5].map(|offset| (offset, "Jq.Failed")));
}

#[tokio::test]
async fn a_program_that_does_not_compile_stalls_and_fails_no_record() {
    for (program, cause) in [
        (".a |", "unexpected end of file at line 1, column 4"),
        (".\n| nope", "nope/0 is not defined at line 2"),
        (r#"import "a" as $a; ."#, "imported"),
        (r#"include "a"; ."#, "imported"),
        (".\0", "NUL"),
        (r#""x" * 1000000000"#, "exceeds jq's limits"),
    ] {
        let stall = jq(program).apply(testing::batch(0, ["1"]).rows).await.err().unwrap();
        assert!(stall.0.contains(cause), "{stall}");
    }
}

#[tokio::test]
async fn output_beyond_the_memory_limit_is_rejected() {
    let result = apply(&Transforms { output_bytes_max: 10_000, ..jq(r#""x" * ."#) }, &["6000", "6000", "1"]).await;
    assert_eq!((result.rows.len(), codes(&result)), (2, vec![(1, "OutputTooLarge")]));
}

#[tokio::test]
async fn the_partition_query_gives_scalars() {
    let transforms = open(&Delivery { partition_query: ".".into(), ..Delivery::default() });
    let result = apply(&transforms, &[r#"{"a":"x/y","b":7,"c":null}"#, "[]"]).await;
    let expected =
        [("a", "x/y"), ("b", "7")].map(|(key, value)| (format!("partitionKeyFromQuery:{key}"), value.into()));
    assert_eq!(result.rows[0].partition_values, expected);
    assert_eq!(codes(&result), [(1, "DynamicPartitioning.MetadataExtractionFailed")]);
}

#[test]
fn splitting_loses_no_text_and_numbers_the_parts() {
    let json =
        split::Splitter::Delimiter(b"".to_vec()).apply(&testing::batch(0, ["{\"a\":\"}{\"}{}\n[1] {broken", ""]).rows);
    assert_eq!(texts(&json), [r#"{"a":"}{"}"#, "{}", "[1]", "{broken", ""]);
    assert_eq!(json.iter().map(|row| row.id.sub_sequence).collect::<Vec<_>>(), [0, 1, 2, 3, 0]);
    assert_eq!(
        texts(&split::Splitter::Delimiter(b"##".to_vec()).apply(&testing::batch(0, ["a####b#c##"]).rows)),
        ["a", "b#c"]
    );
}
