//! Which file a record goes to.

use serde_json::json;

use super::*;

#[tokio::test]
async fn a_backfill_lands_in_the_hours_of_its_records() {
    let mut lake = Lake::with_prefix("!{timestamp:yyyy/MM/dd/HH}/");
    lake.spec.time_zone = "Asia/Tokyo".into();
    let mut batch = numbered(0..3, 1);
    batch.rows[1].arrival_ms += 40 * 60_000 - 1;
    batch.rows[2].arrival_ms += 40 * 60_000;
    deliver(&*lake.open(), &batch).await;
    let keys = [
        "2026/02/25/22/lake-1-2026-02-25-22-20-00-51b163d5-574f-8a10-9681-93b2a4218b29.jsonl",
        "2026/02/25/23/lake-1-2026-02-25-23-00-00-2b3eea82-180c-8734-b29a-d25b06762b93.jsonl",
    ];
    assert_eq!(lake.keys(), keys);
    assert_eq!(keys.map(|key| ids(&lake.read(key))), [vec![0, 1], vec![2]]);
}

#[tokio::test]
async fn a_prefix_takes_the_values_of_transforms() {
    let mut lake =
        Lake::with_prefix("!{partitionKeyFromQuery:k}/!{partitionKeyFromLambda:k}/!{firehose:random-string}_");
    (lake.spec.short_names, lake.spec.extension) = (true, Some(".log".into()));
    let mut batch = numbered(0..2, 1);
    batch.rows[0].partition_values =
        vec![("partitionKeyFromLambda:k".into(), "b".into()), ("partitionKeyFromQuery:k".into(), "a".into())];
    assert_rejected(&deliver(&*lake.open(), &batch).await, &["!{partitionKeyFromQuery:k} in the prefix is missing"]);
    assert_eq!(lake.keys(), ["a/b/cbf26996-93_d62116b7-6b82-89a6-ba72-79ab8958ceb1.log"]);
}

#[tokio::test]
async fn a_partition_key_makes_directories_only_below_its_prefix() {
    let mut lake = Lake::with_prefix("_!{partitionKeyFromQuery:k}/");
    lake.spec.keep_slashes = true;
    let write = async |first: u64, values: &[&str]| {
        let mut batch = numbered(first..first + values.len() as u64, 1);
        for (row, value) in batch.rows.iter_mut().zip(values) {
            row.partition_values = vec![("partitionKeyFromQuery:k".into(), value.to_string())];
        }
        deliver(&*lake.open(), &batch).await
    };
    assert_rejected(&write(0, &["2026/02/25", "a/../../../b", "braid/x"]).await, &["reserved"]);
    let keys = lake.keys();
    let directories = Vec::from_iter(keys.iter().map(|key| key.rsplit_once('/').unwrap().0));
    assert_eq!(directories, ["_2026/02/25", "_a/%2E./%2E./%2E./b"]);
    assert_rejected(&write(3, &[&keys[0][1..]]).await, &["like one of the delivery's files"]);
}

#[tokio::test]
async fn duckdb_reads_partition_values_back_as_they_were() {
    let lake = Lake::with_prefix("!{field:a.b}/value=!{field:a.b}/");
    let values =
        ["..", "../../x", "/", "_braid", "a=b", "50%2F", "a b+c", "*?[", "Zürich 😀", "\n\\'\"", "NULL", "!{x}"];
    let records = Vec::from_iter(values.iter().zip(0..).map(|(value, id)| json!({"id": id, "a": {"b": value}})));
    assert_rejected(&lake.write(0, &records).await, &[]);
    let read = lake.query("SELECT list(value ORDER BY id) AS read FROM read_json('*/*/*.jsonl')");
    assert_eq!(read[0]["read"], json!(values));
    assert!(lake.keys().iter().all(|key| !key.starts_with(['.', '_'])));
}

#[tokio::test]
async fn a_record_without_a_valid_key_is_rejected() {
    let lake = Lake::with_prefix("!{field:a}/!{field:a}/!{field:a}/!{field:a}/!{field:b}/");
    let cases = [
        (json!({"a": 1}), "!{field:b} in the prefix is missing"),
        (json!({"a": null}), "!{field:a} in the prefix is missing"),
        (json!({"a": [1]}), "not a string, a number or a boolean"),
        (json!({"a": ""}), "is empty"),
        (json!("a"), "not a JSON object"),
        (json!({"a": "x".repeat(256)}), "too long for a file's name"),
        (json!({"a": 1, "b": "/".repeat(86)}), "the limit is 255 bytes"),
        (json!({"a": "x".repeat(255), "b": 1}), "with room for 1024"),
    ];
    let (mut records, causes): (Vec<_>, Vec<_>) = cases.into_iter().unzip();
    records.push(json!({"a": true, "b": "x".repeat(255)}));
    assert_rejected(&lake.write(0, &records).await, &causes);
    assert_eq!(lake.keys().len(), 1);
}

#[test]
fn a_prefix_that_no_record_can_fit_is_not_the_records_fault() {
    let lake = Lake::with_prefix(&"x".repeat(250));
    assert_stalls(open(&lake.context, &lake.spec, "data"), "shorten");
}

#[tokio::test]
async fn a_batch_may_have_more_partitions_than_firehoses_500() {
    let lake = Lake::with_prefix("!{field:id}-");
    assert_rejected(&deliver(&*lake.open(), &numbered(0..600, 1)).await, &[]);
    assert_eq!(lake.keys().len(), 600);
}
