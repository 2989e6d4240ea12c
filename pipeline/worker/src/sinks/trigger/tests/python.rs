//! Handlers as they are written for Lambda, with AWS's runtime and Powertools.

use super::*;
use crate::functions::python_tests::python;

const POWERTOOLS: &str = r#"
from aws_lambda_powertools import Logger
from aws_lambda_powertools.utilities.batch import BatchProcessor, EventType, process_partial_response
from aws_lambda_powertools.utilities.data_classes.kinesis_stream_event import KinesisStreamRecord

processor = BatchProcessor(event_type=EventType.KinesisDataStreams)

def alert(record: KinesisStreamRecord):
    city = record.kinesis.data_as_json()["city"]
    with open("alerts", "a") as alerts:
        print(city, record.kinesis.partition_key, record.kinesis.approximate_arrival_timestamp, file=alerts)

@Logger().inject_lambda_context
def handler(event, context):
    return process_partial_response(event=event, record_handler=alert, processor=processor, context=context)
"#;

const FRAGILE: &str = r#"
import os

from aws_lambda_powertools.utilities.data_classes import KinesisStreamEvent, event_source

@event_source(data_class=KinesisStreamEvent)
def handler(event, context):
    assert context.invoked_function_arn == "arn:aws:lambda:us-east-1:000000000000:function:notify"
    for record in event.records:
        if int(record.kinesis.data_as_text()) < 0:
            os._exit(1)
"#;

#[tokio::test]
async fn the_batch_processor_reports_the_record_that_failed() {
    let (config, directory) = python(POWERTOOLS);
    let filters = vec![r#"{"temp":[{"numeric":[">",30]}]}"#.into(), r#"{"data":{"city":["Oslo"]}}"#.into()];
    let sink = open(&testing::context(config), &Trigger { filters, retries: Some(1), ..spec() }).unwrap();
    sink.check().await.unwrap();
    let records = [r#"{"temp":31,"city":"Lima"}"#, r#"{"temp":30}"#, "text", r#"{"temp":40}"#, r#"{"city":"Oslo"}"#];
    let prepared = finish(&*sink, &testing::batch(0, records)).await;
    assert_eq!((rejected(&prepared), prepared.filtered), (vec![(3, "BatchItemFailure", 2)], 2));
    let expected = ["Lima", "Oslo", "Oslo", "Oslo"].map(|city| format!("{city} k 1772025600.0\n"));
    assert_eq!(std::fs::read_to_string(directory.path().join("alerts")).unwrap(), expected.concat());
}

#[tokio::test]
async fn bisecting_finds_the_records_that_raise_and_that_crash() {
    let (config, _directory) = python(FRAGILE);
    let sink = open(&testing::context(config), &Trigger { bisect: true, retries: Some(0), ..spec() }).unwrap();
    let prepared = finish(&*sink, &testing::batch(0, ["1", "2", "three", "-4"])).await;
    assert_eq!(rejected(&prepared), [(2, "ValueError", 1), (3, "Runtime.ExitError", 1)]);
}

#[tokio::test]
async fn a_function_that_cannot_start_rejects_nothing() {
    let (config, _directory) = python("def handler(");
    let sink = open(&testing::context(config), &Trigger { retries: Some(0), ..spec() }).unwrap();
    let stall = sink.prepare(&batch(0..1)).await.err().unwrap();
    assert!(stall.0.contains("Runtime.UserCodeSyntaxError"), "{stall}");
}
