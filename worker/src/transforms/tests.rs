use braid_pipeline::{Files, Spec, Transform};

use super::*;
use crate::config::Function;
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

    let second = Row { data: result.rows[1].source.clone(), ..result.rows[1].clone() };
    assert_eq!(codes(&jq(".").apply(vec![second.clone()]).await.unwrap()), [(0, "Jq.MissingOutput")]);
    let replayed = transforms.apply(vec![second]).await.unwrap().rows;
    assert_eq!((texts(&replayed), replayed[0].id), (vec!["1.10"], result.rows[1].id), "a replay repeats one output");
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
        if . == 1 then deep elif . == 2 then "x" * 1000000000 elif . == 3 then last(repeat(1))
        elif . == 4 then range(1000000) elif . == 5 then halt else env end"#;
    let result = apply(&jq(program), &["0", "1", "2", "3", "4", "5", "6"]).await;
    assert_eq!(texts(&result.rows), ["{}", "{}"]);
    assert_eq!(codes(&result), [1, 2, 3, 4, 5].map(|offset| (offset, "Jq.Failed")));
}

#[tokio::test]
async fn a_program_that_does_not_compile_stalls_and_fails_no_record() {
    for (program, cause) in
        [(".a |", "expected term at byte 4"), ("nope", "`nope`"), (r#"import "a" as $a; ."#, "imported")]
    {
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
    let json = split::apply(&testing::batch(0, ["{\"a\":\"}{\"}{}\n[1] {broken", ""]).rows, b"");
    assert_eq!(texts(&json), [r#"{"a":"}{"}"#, "{}", "[1]", "{broken", ""]);
    assert_eq!(json.iter().map(|row| row.id.sub_sequence).collect::<Vec<_>>(), [0, 1, 2, 3, 0]);
    assert_eq!(texts(&split::apply(&testing::batch(0, ["a####b#c##"]).rows, b"##")), ["a", "b#c"]);
}

const HANDLER: &str = r#"
from aws_lambda_powertools.utilities import data_classes as classes

@classes.event_source(data_class=classes.KinesisFirehoseEvent)
def handler(event, context):
    response = classes.KinesisFirehoseDataTransformationResponse()
    for record in reversed(list(event.records)):
        text = record.data_as_text
        assert text != "raise"
        keys = classes.KinesisFirehoseDataTransformationRecordMetadata({"key": record.metadata.partition_key})
        result = text if text in ("Dropped", "ProcessingFailed") else "Ok"
        for _ in range({"missing": 0, "twice": 2}.get(text, 1)):
            response.add_record(record.build_data_transformation_response(result, record.data, keys))
    return response.asdict()
"#;

#[tokio::test]
async fn a_python_handler_for_firehose_runs_unchanged() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("app.py"), HANDLER).unwrap();
    let python = testing::tool("python").join("python");
    let command = [python.to_str().unwrap(), "-m", "awslambdaric", "app.handler"].map(String::from).into();
    let mut config = testing::config();
    config
        .functions
        .insert("f".into(), Function { command, directory: directory.path().into(), ..Function::default() });
    let mut spec = Delivery {
        stream: "clicks".into(),
        destination: Some(Destination::Files(Files { url: "file:///lake".into(), ..Files::default() })),
        transform: Some(Transform { function: "f".into(), retries: Some(1), ..Transform::default() }),
        ..Delivery::default()
    };
    spec.complete(0).unwrap();
    let transforms = Transforms::open(&testing::context(config), &spec).unwrap();

    let result = apply(&transforms, &["a", "Dropped", "ProcessingFailed", "missing", "twice", "b"]).await;
    assert_eq!((texts(&result.rows), result.filtered), (vec!["a", "b"], 1));
    assert_eq!(result.rows[0].partition_values, [("partitionKeyFromLambda:key".into(), "k".into())]);
    let expected =
        [(2, "Lambda.ProcessingFailedStatus"), (3, "Lambda.MissingRecordId"), (4, "Lambda.DuplicatedRecordId")];
    assert_eq!(codes(&result), expected);

    let raised = apply(&transforms, &["a", "raise"]).await;
    assert_eq!(raised.rejected.iter().map(|rejection| rejection.attempts).collect::<Vec<_>>(), [2, 2]);
}
