//! Types, inference and the stored schema.

use std::sync::Mutex;

use async_trait::async_trait;
use braid_pipeline::{Format, KeyRenaming};
use bytes::Bytes;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use proptest::{collection, option};
use serde_json::json;

use super::*;
use crate::context::SharedState;

fn lake(schema: &str) -> Lake {
    Lake::new(Files { format: Format::Parquet.into(), schema: schema.into(), ..Files::default() })
}

async fn stored(lake: &Lake) -> String {
    String::from_utf8(lake.context.state.load().await.unwrap().1.into()).unwrap()
}

#[tokio::test]
async fn duckdb_sees_the_given_types() {
    let lake = lake("a boolean, b int, c bigint, d double, e string, f json, g timestamp, h date");
    let record = r#"{"a": true, "b": -2147483648, "c": 9223372036854775807, "d": 18446744073709551616, "e": "\u00e9",
        "f": [123456789012345678901234567890], "g": "2026-02-25T14:20:00.000001+01:00", "h": "1969-12-31", "new": 1}"#;
    assert_rejected(&lake.write(0, &[record]).await, &[]);
    let columns = "t.* REPLACE (f::VARCHAR AS f, epoch_us(g) AS g), typeof(t) AS types";
    let types = "STRUCT(a BOOLEAN, b INTEGER, c BIGINT, d DOUBLE, e VARCHAR, f JSON, g TIMESTAMP WITH TIME ZONE, \
                 h DATE, \"new\" BIGINT)";
    let expected = json!([{
        "a": true, "b": i32::MIN, "c": i64::MAX, "d": 2f64.powi(64), "e": "é", "f": "[123456789012345678901234567890]",
        "g": testing::ARRIVAL_MS * 1000 + 1, "h": "1969-12-31", "new": 1, "types": types,
    }]);
    assert_eq!(lake.query(&format!("SELECT {columns} FROM '*.parquet' t")), expected);
}

#[tokio::test]
async fn no_value_is_coerced() {
    for (data_type, value, cause) in [
        ("bigint", r#""1""#, "field v has the type bigint, but its value is a string: give it another type"),
        ("bigint", "1.5", "is a double"),
        ("bigint", "9223372036854775808", "beyond 64 bits"),
        ("int", "2147483648", "beyond 32 bits"),
        ("double", "9007199254740993", "would round"),
        ("double", "123456789012345678901234567890", "would round"),
        ("double", "1e999", "beyond the range"),
        ("double", "0.01e-999", "beyond the range"),
        ("boolean", "1", "is an integer"),
        ("string", "1", "is a number"),
        ("string", "{}", "is an object"),
        ("json", r#"["\udc00"]"#, "surrogate"),
        ("timestamp", "1772025600", "is an integer"),
        ("timestamp", r#""2026-02-25T13:20:00""#, "with an offset"),
        ("timestamp", r#""2026-02-25T13:20:00.0000001Z""#, "finer than"),
        ("date", r#""2026-02-25T13:20""#, "not a date"),
        ("array<int>", "1", "has the type array"),
        ("array<struct<w: int>>", r#"[{"w":1},{"w":true}]"#, "field v[].w has the type int"),
        ("int", r#"1,"v":1"#, "field v occurs twice"),
        ("int", r#"1,"V":1"#, "ignoring case"),
        ("int", r#"1,"":1"#, "1 to 255 bytes"),
    ] {
        let lake = lake(&format!("v {data_type}"));
        assert_rejected(&lake.write(0, &[format!(r#"{{"new":1,"v":{value}}}"#)]).await, &[cause]);
        assert_eq!((stored(&lake).await, lake.keys()), (lake.spec.schema, vec![]));
    }
}

#[tokio::test]
async fn a_new_columns_type_fits_its_whole_first_batch() {
    for (values, schema, causes) in [
        (&["20", "20.5", "21"][..], "v double", &[][..]),
        (&["1", "9007199254740993", "0.5"], "v bigint", &["is a double"]),
        (&["null", "[]", "[null]", "[1,2.5]"], "v array<double>", &[]),
        (&["{}", r#"{"a":null,"b-c":"x"}"#], "v struct<`b-c`: string>", &[]),
        (&["[]"], "v array<json>", &[]),
        (&["{}", "1"], "v json", &["has the type struct"]),
        (&[r#"[1,"a"]"#, "true"], "v boolean", &["field v[] has the type bigint"]),
        (&["18446744073709551615"], "", &["beyond 64 bits"]),
        (&["null"], "", &["no value to infer"]),
    ] {
        let lake = lake("");
        let records = Vec::from_iter(values.iter().map(|value| format!(r#"{{"v":{value}}}"#)));
        assert_rejected(&lake.write(0, &records).await, causes);
        assert_eq!(stored(&lake).await, schema);
    }
}

#[tokio::test]
async fn only_an_update_changes_a_type_and_duckdb_reads_across_it() {
    let mut lake = lake("");
    let sink = lake.open();
    deliver(&*sink, &testing::batch(0, [r#"{"id":0,"s":{"temp":20}}"#])).await;
    let fraction = r#"{"id":2,"s":{"temp":20.5}}"#;
    let batch = testing::batch(1, [r#"{"id":1,"s":{"unit":"C"}}"#, fraction]);
    assert_rejected(&deliver(&*sink, &batch).await, &["field s.temp has the type bigint"]);
    lake.spec.schema = "s struct<temp: double>".into();
    assert_rejected(&lake.write(3, &[fraction]).await, &[]);
    assert_eq!(stored(&lake).await, "s struct<temp: double, unit: string>, id bigint");
    let expected =
        json!([{"id": 0, "s": {"temp": 20.0}}, {"id": 1, "s": {"unit": "C"}}, {"id": 2, "s": {"temp": 20.5}}]);
    assert_eq!(
        without_null_fields(lake.query("FROM read_parquet('*.parquet', union_by_name = true) ORDER BY id")),
        expected
    );
}

#[tokio::test]
async fn only_a_declared_double_rounds_and_duckdb_reads_the_others_exactly() {
    let lake = lake("s struct<declared: array<double>>");
    let exact = ["0.1", "0.30000000000000004", "0.10000000000000001", "1.50000000000000000000", "5e-324", "-0.0"];
    let rounded = ["12345678901234567.89", "0.1234567890123456789", "9007199254740993.0", "1.2345e-323"];
    let records = Vec::from_iter(exact.iter().chain(&rounded).map(|value| format!(r#"{{"v":{value}}}"#)));
    assert_rejected(&lake.write(0, &records).await, &["a number that a double would round"; 4]);
    let declared = rounded.map(|value| format!(r#"{{"s":{{"declared":[{value}]}}}}"#));
    assert_rejected(&lake.write(10, &declared).await, &[]);
    let read = lake.query("SELECT list(v) FILTER (v IS NOT NULL) AS v, max(s.declared[1]) AS max FROM '*.parquet'");
    assert_eq!(read, json!([{"v": exact.map(|value| value.parse::<f64>().unwrap()), "max": 12345678901234568.0}]));
}

#[tokio::test]
async fn duckdb_sees_all_documents_of_a_record_or_none() {
    let mut lake = lake("");
    let mixed = r#"{"id":4} {"id":5,"v":"text"} {"id":6}"#;
    let records = [
        "{\"id\":1}\n{\"id\":2,\"v\":1}{\"id\":3,\"v\":1.5}\n",
        mixed,
        r#"{"id":7}{"id":"#,
        r#"{"id":7,"unwanted":1}[]"#,
        r#"[{"id":7},{"id":8}]"#,
        &"{}".repeat(100_001),
    ];
    let causes =
        ["in document 2: field v", "not valid JSON", "in document 2: ", "not a JSON object", "more than 100000"];
    // Once with inference, and once under the stored schema.
    let sink = lake.open();
    assert_rejected(&deliver(&*sink, &testing::batch(0, records.map(str::to_owned))).await, &causes);
    assert_rejected(&deliver(&*sink, &testing::batch(6, [mixed])).await, &causes[..1]);
    assert_eq!(stored(&lake).await, "id bigint, v double");
    lake.spec.schema = "v json".into();
    assert_rejected(&lake.write(7, &[mixed]).await, &[]);
    assert_eq!(lake.query("SELECT list(id ORDER BY id) AS ids FROM '*.parquet'")[0]["ids"], json!([1, 2, 3, 4, 5, 6]));
}

#[tokio::test]
async fn the_documents_of_a_record_must_share_their_prefix() {
    let mut lake = lake("");
    lake.spec.prefix = Some("!{field:p}/".into());
    let records = [r#"{"p":"a"}{"p":"a"}"#, r#"{"p":"b"}{"p":"c"}"#, r#"{"p":"d"}{}"#];
    assert_rejected(&lake.write(0, &records).await, &["different prefixes", "is missing"]);
    assert!(matches!(&lake.keys()[..], [key] if key.starts_with("a/")));
}

#[tokio::test]
async fn duckdb_sees_keys_renamed_at_every_depth() {
    let mut lake = lake("userId bigint, Raw json");
    let mappings = [("ts".to_owned(), "TimeStamp".to_owned())].into();
    lake.spec.key_renaming = Some(KeyRenaming { lowercase: true, dots_to_underscores: true, mappings });
    let records = [
        r#"{"USERID":1,"raw":{"A.b":1},"TIMESTAMP":5,"Été.X":[{"In.Ner":true}]}"#,
        r#"{"userid":2,"timestamp":6,"été_x":[{"in_ner":false}]}"#,
        r#"{"new":1,"NEW":2}"#,
    ];
    assert_rejected(&lake.write(0, &records).await, &["field new occurs twice"]);
    let expected = json!([
        {"userId": 1, "Raw": {"A.b": 1}, "ts": 5, "été_x": [{"in_ner": true}]},
        {"userId": 2, "Raw": null, "ts": 6, "été_x": [{"in_ner": false}]},
    ]);
    assert_eq!(lake.query("FROM '*.parquet'"), expected);
}

/// Another worker stores its schema just before the first compare-and-set.
struct Contested {
    state: Arc<dyn SharedState>,
    rival: Mutex<Option<Bytes>>,
}

#[async_trait]
impl SharedState for Contested {
    async fn load(&self) -> Result<(u64, Bytes), Stall> {
        self.state.load().await
    }

    async fn store(&self, if_version: u64, value: Bytes) -> Result<bool, Stall> {
        let rival = self.rival.lock().unwrap().take();
        if let Some(rival) = rival {
            assert!(self.state.store(if_version, rival).await?);
        }
        self.state.store(if_version, value).await
    }
}

#[tokio::test]
async fn the_worker_that_stores_a_type_first_decides() {
    let mut lake = lake("");
    lake.context.state = Arc::new(Contested { state: lake.context.state, rival: Mutex::new(Some("a string".into())) });
    assert_rejected(&lake.write(0, &[r#"{"a":1}"#, r#"{"b":1}"#]).await, &["field a has the type string"]);
    assert_eq!(stored(&lake).await, "a string, b bigint");
}

#[tokio::test]
async fn depth_columns_and_array_entries_are_limited() {
    let lake = lake("");
    let wide = |count| Value::from_iter((0..count).map(|index| (format!("c{index}"), index)));
    let records = [
        format!(r#"{{"deep":{}{}}}"#, "[".repeat(5_000), "]".repeat(5_000)),
        wide(1_001).to_string(),
        json!({"wide": [wide(999)]}).to_string(),
        json!({"more": 1}).to_string(),
        json!({"wide": vec![Value::Null; 1_002]}).to_string(),
    ];
    let causes = ["1000 columns", r#"["more"]: the limit is 1000 columns"#, "more than 1000000 values"];
    assert_rejected(&lake.write(0, &records).await, &causes);
    assert!(stored(&lake).await.starts_with(&format!("deep {}json>", "array<".repeat(16))));
}

#[tokio::test]
async fn duckdb_reads_a_file_of_several_row_groups() {
    let lake = lake("");
    let (sink, text) = (lake.open(), "x".repeat(1 << 20));
    deliver(&*sink, &testing::batch(0, [r#"{"text":"","list":[0]}"#])).await;
    let long_list = json!({"list": vec![1; 70_000]}).to_string();
    let records = std::iter::repeat_n(format!(r#"{{"text":"{text}"}}"#), 17).chain([long_list]);
    assert_rejected(&deliver(&*sink, &testing::batch(1, records)).await, &[]);
    let groups = "SELECT max(num_row_groups) FROM parquet_file_metadata('*.parquet')";
    let sql = format!("SELECT [({groups}), count(*), sum(len(text)), sum(list_sum(list))] AS n FROM '*.parquet'");
    assert_eq!(lake.query(&sql)[0]["n"], json!([2, 19, 17 << 20, 70_000]));
}

/// Makes a random type, as a strategy for its values.
fn types() -> impl Strategy<Value = BoxedStrategy<Value>> {
    let scalars = vec![
        any::<bool>().prop_map_into().boxed(),
        any::<i64>().prop_map_into().boxed(),
        any::<f64>().prop_map_into().boxed(),
        "(?s).{0,6}".prop_map_into().boxed(),
    ];
    proptest::sample::select(scalars).prop_recursive(4, 24, 2, |inner| {
        let arrays = |element| collection::vec(option::weighted(0.8, element), 0..4).prop_map_into().boxed();
        prop_oneof![inner.clone().prop_map(arrays), collection::vec(inner, 1..4).prop_map(objects)]
    })
}

/// Each field may be absent or null.
fn objects(fields: Vec<BoxedStrategy<Value>>) -> BoxedStrategy<Value> {
    let fields = Vec::from_iter(fields.into_iter().map(|field| option::weighted(0.8, option::weighted(0.8, field))));
    let member = |(value, index): (Option<Option<Value>>, u32)| Some((format!("f{index}"), Value::from(value?)));
    fields.prop_map(move |values| values.into_iter().zip(0..).filter_map(member).collect()).boxed()
}

/// Parquet does not tell a null field from an absent one.
fn without_null_fields(value: Value) -> Value {
    match value {
        Value::Array(elements) => elements.into_iter().map(without_null_fields).collect(),
        Value::Object(members) => {
            let present = members.into_iter().filter(|(_, value)| !value.is_null());
            present.map(|(name, value)| (name, without_null_fields(value))).collect()
        }
        scalar => scalar,
    }
}

#[tokio::test]
async fn duckdb_reads_random_nested_values_written_among_rejected_ones() {
    let mut runner = TestRunner::deterministic();
    let records = objects(collection::vec(types(), 24).new_tree(&mut runner).unwrap().current());
    let mut lake = lake("id bigint");
    lake.spec.prefix = Some("!{field:part}/".into());
    let (sink, mut expected) = (lake.open(), Vec::new());
    for ids in [0..8, 8..100, 100..900] {
        let mut texts = Vec::new();
        for id in ids.clone() {
            let mut record = records.new_tree(&mut runner).unwrap().current();
            // The id comes after the random fields, so a bad one must undo them all.
            record["id"] = if id % 4 == 1 { json!("bad") } else { json!(id) };
            record["part"] = json!(id % 4 == 0);
            texts.push(record.to_string());
            expected.extend((id % 4 != 1).then_some(record));
        }
        let causes = vec!["field id has the type bigint"; texts.len() / 4];
        assert_rejected(&deliver(&*sink, &testing::batch(ids.start, texts)).await, &causes);
    }
    assert!(stored(&lake).await.contains("array<array<") && stored(&lake).await.contains("array<struct<"));
    // File by file: DuckDB 2.0.1 fails an internal assertion when it unites these nested types by name.
    let files = Vec::from_iter(lake.keys().iter().map(|key| format!("SELECT id, to_json(t) AS record FROM '{key}' t")));
    let read: Vec<Value> = serde_json::from_value(lake.query(&(files.join(" UNION ALL ") + " ORDER BY id"))).unwrap();
    assert_eq!(read.len(), expected.len());
    for (read, expected) in read.into_iter().zip(expected) {
        assert_eq!(without_null_fields(read["record"].clone()), without_null_fields(expected));
    }
}
