//! Python handlers, under Lambda's runtime client.

use braid_pipeline::{Spec, Transform};
use tempfile::TempDir;

use super::*;
use crate::config::Function;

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

/// Each record says what to return: that many bytes, or the keys of the event and of the record.
const PLAIN_HANDLER: &str = r#"
import base64

def handler(event, context):
    def output(record):
        text = base64.b64decode(record["data"])
        data = " ".join([*event, *record]).encode() if text == b"keys" else b"x" * int(text)
        return {"recordId": record["recordId"], "result": "Ok", "data": base64.b64encode(data).decode()}
    return {"records": [output(record) for record in event["records"]]}
"#;

fn python(handler: &str, direct_put: bool) -> (Transforms, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("app.py"), handler).unwrap();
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
    spec.direct_put = direct_put;
    (Transforms::open(&testing::context(config), &spec).unwrap(), directory)
}

#[tokio::test]
async fn a_python_handler_for_firehose_runs_unchanged() {
    let (transforms, _directory) = python(HANDLER, false);
    let result = apply(&transforms, &["a", "Dropped", "ProcessingFailed", "missing", "twice", "b"]).await;
    assert_eq!((texts(&result.rows), result.filtered), (vec!["a", "b"], 1));
    assert_eq!(result.rows[0].partition_values, [("partitionKeyFromLambda:key".into(), "k".into())]);
    let expected =
        [(2, "Lambda.ProcessingFailedStatus"), (3, "Lambda.MissingRecordId"), (4, "Lambda.DuplicatedRecordId")];
    assert_eq!(codes(&result), expected);

    let raised = apply(&transforms, &["a", "raise"]).await;
    assert_eq!(raised.rejected.iter().map(|rejection| rejection.attempts).collect::<Vec<_>>(), [2, 2]);
}

#[tokio::test]
async fn a_response_that_is_too_large_halves_the_event() {
    let (transforms, _directory) = python(PLAIN_HANDLER, false);
    let result = apply(&transforms, &["2500000", "2500001", "5000000", "1"]).await;
    assert_eq!(result.rows.iter().map(|row| row.data.len()).collect::<Vec<_>>(), [2_500_000, 2_500_001, 1]);
    assert_eq!(codes(&result), [(2, "Function.ResponseSizeTooLarge")]);
}

#[tokio::test]
async fn a_replay_separates_good_records_from_one_that_raises_an_error() {
    let (transforms, _directory) = python(PLAIN_HANDLER, false);
    let rows = testing::batch(0, ["1", "2", "bad", "4"]).rows.into_iter().map(|row| Row { replayed: true, ..row });
    let result = transforms.apply(rows.collect()).await.unwrap();
    assert_eq!((texts(&result.rows), codes(&result)), (vec!["x", "xx", "xxxx"], vec![(2, "ValueError")]));
}

#[tokio::test]
async fn only_the_event_of_a_kinesis_source_names_one() {
    for direct_put in [false, true] {
        let (transforms, _directory) = python(PLAIN_HANDLER, direct_put);
        let result = apply(&transforms, &["keys"]).await;
        let named = ["sourceKinesisStreamArn", "kinesisRecordMetadata"].map(|key| texts(&result.rows)[0].contains(key));
        assert_eq!(named, [!direct_put; 2]);
    }
}
