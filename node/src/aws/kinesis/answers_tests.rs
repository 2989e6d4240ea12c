//! Texts that programs compare word by word: refusals and small answers, each as recorded from Kinesis.
//!
//! One table of calls, sent to a real node in both forms. Each row names its source: a test of kinesalite (recorded
//! from Kinesis), a public report, the API's reference, or the model's own documentation.
// Uses real time, like the tests in `requests_tests.rs`.
#![allow(clippy::disallowed_methods)]

use braid_stream::ids::Offset;
use braid_stream::sequence::SequenceNumber;
use http_body_util::BodyExt;

use super::requests_tests::{Case, Head, Place};
use crate::aws::wire::table::table;
use crate::aws::wire::value::{Structure, Value};
use crate::aws::wire::{Form, model, write};

/// Source, operation, input, answer. A refusal is given as `Kind: text`, an output as a part of its JSON.
type Row = (&'static str, &'static str, &'static str, &'static str);

const ROWS: &[Row] = &[
    // The stream is checked before the shard, and a shard may be given as its number.
    (
        "kinesalite getShardIterator",
        "GetShardIterator",
        r#"{"StreamName":"none","ShardId":"7","ShardIteratorType":"LATEST"}"#,
        "ResourceNotFoundException: Shard shardId-000000000007 in stream none under account 000000000000 does not exist",
    ),
    (
        "kinesalite getShardIterator",
        "GetShardIterator",
        r#"{"StreamName":"s","ShardId":"7","ShardIteratorType":"LATEST"}"#,
        "ResourceNotFoundException: Shard shardId-000000000007 in stream s under account 000000000000 does not exist",
    ),
    (
        "kinesalite getShardIterator",
        "GetShardIterator",
        r#"{"StreamName":"s","ShardId":"ABKLFD8","ShardIteratorType":"LATEST"}"#,
        "ResourceNotFoundException: Could not find shard ABKLFD8 in stream s under account 000000000000.",
    ),
    (
        "kinesalite getRecords",
        "GetRecords",
        r#"{"ShardIterator":"{orphan}"}"#,
        "ResourceNotFoundException: Shard shardId-000000000000 in stream gone under account 000000000000 does not exist",
    ),
    (
        "kinesalite removeTagsFromStream",
        "RemoveTagsFromStream",
        r#"{"StreamName":"none","TagKeys":[";"]}"#,
        "ResourceNotFoundException: Stream none under account 000000000000 not found.",
    ),
    // `numbers.rs` tests every kind of number; these rows test that the operations use it.
    (
        "kinesalite getShardIterator",
        "GetShardIterator",
        r#"{"StreamName":"s","ShardId":"0","ShardIteratorType":"AT_SEQUENCE_NUMBER","StartingSequenceNumber":"5"}"#,
        "InvalidArgumentException: Invalid StartingSequenceNumber. It encodes shardId-000000000005, while it was used in a call to \
      a shard with shardId-000000000000",
    ),
    (
        "kinesis-mock pull request 1536",
        "GetShardIterator",
        r#"{"StreamName":"s","ShardId":"1","ShardIteratorType":"AFTER_SEQUENCE_NUMBER","StartingSequenceNumber":"{ending}"}"#,
        "InvalidArgumentException: Invalid SequenceNumber for ShardIteratorType AFTER_SEQUENCE_NUMBER, SequenceNumber has reached \
      max possible value for the shard.",
    ),
    (
        "aws-kinesis-connectors issue 8",
        "GetShardIterator",
        r#"{"StreamName":"s","ShardId":"0","ShardIteratorType":"AFTER_SEQUENCE_NUMBER","StartingSequenceNumber":"{foreign}"}"#,
        "InvalidArgumentException: StartingSequenceNumber {foreign} used in GetShardIterator on shard shardId-000000000000 in stream \
      s under account 000000000000 is invalid because it did not come from this stream.",
    ),
    (
        "kinesalite putRecord",
        "PutRecord",
        r#"{"StreamName":"s","PartitionKey":"k","Data":"eA==","SequenceNumberForOrdering":"{largest}"}"#,
        "InvalidArgumentException: ExclusiveMinimumSequenceNumber {largest} used in PutRecord on stream s under account \
      000000000000 is invalid.",
    ),
    // Tags.
    ("kinesalite addTagsToStream", "AddTagsToStream", r#"{"StreamName":"s","Tags":{"a,b":"1"}}"#, BAD_TAG),
    ("kinesalite addTagsToStream", "AddTagsToStream", r#"{"StreamName":"s","Tags":{"a":"1;"}}"#, BAD_TAG),
    ("kinesalite addTagsToStream", "AddTagsToStream", r#"{"StreamName":"s","Tags":{"a":"1\t"}}"#, BAD_TAG),
    ("kinesalite removeTagsFromStream", "RemoveTagsFromStream", r#"{"StreamName":"s","TagKeys":["a\n"]}"#, BAD_TAG),
    ("the API's reference, Tag", "AddTagsToStream", r#"{"StreamName":"s","Tags":{"team:a ü_./=+-%@":"50 %"}}"#, ""),
    // Several errors in one request, in the model's order.
    (
        "kinesalite putRecords",
        "PutRecords",
        r#"{"StreamName":"","Records":[{"PartitionKey":"","Data":""},{"PartitionKey":"k","ExplicitHashKey":"01","Data":""}]}"#,
        "ValidationException: 4 validation errors detected: Value '' at 'records.1.member.partitionKey' failed to satisfy \
      constraint: Member must have length greater than or equal to 1; Value '01' at 'records.2.member.explicitHashKey' failed to \
      satisfy constraint: Member must satisfy regular expression pattern: 0|([1-9]\\d{0,38}); Value '' at 'streamName' failed to \
      satisfy constraint: Member must satisfy regular expression pattern: [a-zA-Z0-9_.-]+; Value '' at 'streamName' failed to \
      satisfy constraint: Member must have length greater than or equal to 1",
    ),
    // Parameters that are not allowed beside a token: from the model's documentation; the wording is from kinesalite's
    // listShards.
    (
        "ListShardsInput",
        "ListShards",
        r#"{"NextToken":"{token}","StreamName":"s"}"#,
        "InvalidArgumentException: NextToken and StreamName cannot be provided together.",
    ),
    (
        "ListShardsInput",
        "ListShards",
        r#"{"NextToken":"{token}","ShardFilter":{"Type":"AT_LATEST"}}"#,
        "InvalidArgumentException: NextToken and ShardFilter cannot be provided together.",
    ),
    (
        "ListShardsInput",
        "ListShards",
        r#"{"NextToken":"{token}","StreamCreationTimestamp":1700000000}"#,
        "InvalidArgumentException: NextToken and StreamCreationTimestamp cannot be provided together.",
    ),
    (
        "ListShardsInput",
        "ListShards",
        r#"{"NextToken":"{token}","ExclusiveStartShardId":"shardId-000000000000"}"#,
        "InvalidArgumentException: NextToken and ExclusiveStartShardId cannot be provided together.",
    ),
    // Shards that can't be split or merged.
    (
        "kinesalite issue 109",
        "SplitShard",
        r#"{"StreamName":"s","ShardToSplit":"1","NewStartingHashKey":"9"}"#,
        "InvalidArgumentException: Shard shardId-000000000001 in stream s under account 000000000000 has already been merged or \
      split, and thus is not eligible for merging or splitting.",
    ),
    (
        "kinesalite issue 109",
        "MergeShards",
        r#"{"StreamName":"s","ShardToMerge":"0","AdjacentShardToMerge":"1"}"#,
        "InvalidArgumentException: Shard shardId-000000000001 in stream s under account 000000000000 has already been merged or \
      split, and thus is not eligible for merging or splitting.",
    ),
    (
        "kinesalite mergeShards",
        "MergeShards",
        r#"{"StreamName":"s","ShardToMerge":"3","AdjacentShardToMerge":"2"}"#,
        "InvalidArgumentException: Shards shardId-000000000003 and shardId-000000000002 in stream s under account 000000000000 are \
      not an adjacent pair of shards eligible for merging",
    ),
    // Consumers.
    (
        "aws-sdk-java-v2 issue 4737",
        "DeregisterStreamConsumer",
        "{}",
        "InvalidArgumentException: Both streamARN and consumer name must be provided if consumerARN is not provied.",
    ),
    (
        "DescribeStreamConsumerInput",
        "DescribeStreamConsumer",
        r#"{"StreamARN":"arn:aws:kinesis:us-east-1:000000000000:stream/alpha","ConsumerName":"reader","ConsumerARN":"{reader}"}"#,
        r#""ConsumerName":"reader""#,
    ),
    // Writing and reading records both show the encryption.
    (
        "PutRecordOutput",
        "PutRecord",
        r#"{"StreamName":"beta","PartitionKey":"k","Data":"eA=="}"#,
        r#""EncryptionType":"KMS""#,
    ),
    (
        "PutRecordsOutput",
        "PutRecords",
        r#"{"StreamName":"beta","Records":[{"PartitionKey":"k","Data":"eA=="}]}"#,
        r#""EncryptionType":"KMS""#,
    ),
];

const BAD_TAG: &str = "InvalidArgumentException: Some tags contain invalid characters. Valid characters: Unicode letters, digits, \
                       white space, _ . / = + - % @.";

/// The values of the `{name}` placeholders in the rows.
async fn named(place: &Place) -> Vec<(&'static str, String)> {
    place.furnish().await;
    let of = |stream: &str| Structure::new().with("StreamName", stream);
    let call = async |operation, input| place.call(operation, input).await.unwrap();
    let settled = async |stream: &str| {
        let status = async || {
            let described = place.call("DescribeStreamSummary", of(stream)).await;
            described.is_ok_and(|it| {
                it.structure("StreamDescriptionSummary").is_some_and(|it| it.needed("StreamStatus") == "ACTIVE")
            })
        };
        place.until(stream, status).await;
    };
    for (stream, shards) in [("s", 4i64), ("gone", 1)] {
        call("CreateStream", of(stream).with("ShardCount", shards)).await;
        settled(stream).await;
    }
    // A number of a stream that was created long ago.
    let foreign =
        SequenceNumber { created_s: 1_600_000_000, shard_index: 0, offset: Offset(7), arrival_s: 1_600_000_001 };
    let first = of("gone").with("ShardId", "shardId-000000000000").with("ShardIteratorType", "TRIM_HORIZON");
    let orphan = call("GetShardIterator", first).await.needed("ShardIterator").to_string();
    call("DeleteStream", of("gone")).await;
    place.until("gone", async || place.call("DescribeStreamSummary", of("gone")).await.is_err()).await;

    // Shard 1 of four begins at a quarter of the hash keys.
    let split =
        of("s").with("ShardToSplit", "shardId-000000000001").with("NewStartingHashKey", (3u128 << 125).to_string());
    call("SplitShard", split).await;
    settled("s").await;
    let page = call("ListShards", of("s").with("MaxResults", 2i64)).await;
    let ending = shards(&page).get(1).and_then(|it| it.structure("SequenceNumberRange").cloned());
    let ending = ending.and_then(|it| it.text("EndingSequenceNumber").map(str::to_string)).expect("shard 1 is closed");

    let key = of("beta").with("EncryptionType", "KMS").with("KeyId", "alias/aws/kinesis");
    call("StartStreamEncryption", key).await;
    let alpha = "arn:aws:kinesis:us-east-1:000000000000:stream/alpha";
    let reader = Structure::new().with("StreamARN", alpha).with("ConsumerName", "reader");
    let reader = call("DescribeStreamConsumer", reader).await;
    let reader = reader.structure("ConsumerDescription").unwrap().needed("ConsumerARN").to_string();
    // 56 digits like every number, but greater than any that a shard issues.
    let largest = "7".repeat(56);
    vec![
        ("{orphan}", orphan),
        ("{foreign}", foreign.to_string()),
        ("{ending}", ending),
        ("{token}", page.needed("NextToken").to_string()),
        ("{reader}", reader),
        ("{largest}", largest),
    ]
}

fn shards(page: &Structure) -> Vec<Structure> {
    let Some(Value::List(list)) = page.get("Shards") else { return Vec::new() };
    list.iter().filter_map(|it| if let Value::Structure(it) = it { Some(it.clone()) } else { None }).collect()
}

#[test]
fn answers_are_the_services_to_the_letter() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let place = Place::open().await;
        let names = named(&place).await;
        let filled = |text: &str| names.iter().fold(text.to_string(), |text, (name, value)| text.replace(name, value));
        let mut wrong = Vec::new();
        for (source, name, input, expected) in ROWS {
            let (operation, expected) = (table().operation(name).unwrap(), filled(expected));
            let input = model::input(operation.input, &filled(input));
            for form in [Form::Json, Form::Cbor] {
                let case = Case { operation, form, head: Head::Right, body: write(form, &input), piece: usize::MAX };
                let (head, body) = place.api.answer(case.request()).await.into_parts();
                let body = body.collect().await.unwrap().to_bytes();
                let (answer, right) = if head.status.is_success() {
                    let output = operation.output.map(|shape| model::output(form, shape, &body).unwrap());
                    let text =
                        output.map_or(String::new(), |it| String::from_utf8(write(Form::Json, &it).to_vec()).unwrap());
                    let right = text.contains(&expected);
                    (text, right)
                } else {
                    let (kind, text) = model::fault(form, &body).unwrap();
                    let text = format!("{kind}: {}", text.unwrap_or_default());
                    let right = text == expected;
                    (text, right)
                };
                if !right {
                    wrong.push(format!("{source}: {name} in {form:?}:\n  got      {answer}\n  expected {expected}"));
                }
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    });
}
