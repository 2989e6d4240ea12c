//! Partitioned Parquet, as pyarrow, pandas, polars and DuckDB read it.

use braid_pipeline::Format;
use serde_json::json;

use super::*;

const READERS: [&str; 4] = ["pyarrow", "pandas", "polars", "duckdb"];

fn lake(fields: &[&str], omit_partition_columns: bool) -> Lake {
    let prefix = Some(fields.iter().map(|field| format!("{field}=!{{field:{field}}}/")).collect());
    Lake::new(Files { format: Format::Parquet.into(), prefix, omit_partition_columns, ..Files::default() })
}

/// For each lake, each reader's rows or its error. One process reads them all, because the imports take seconds.
fn read<const N: usize>(lakes: [&Lake; N]) -> [Value; N] {
    let mut python = Command::new(testing::tool("parquet").join("python"));
    let output = python.args(["-c", include_str!("readers.py")]).args(lakes.map(Lake::root)).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice::<Vec<Value>>(&output.stdout).unwrap().try_into().unwrap()
}

#[tokio::test]
async fn pyarrow_pandas_polars_and_duckdb_read_the_records_back() {
    let pages =
        ["home", "cart", "home", "a/b", "..", "_x", "a=b", "50%2F", "a b+c", "*?[", "Zürich 😀", "\n\\'\"", "NULL"];
    let mut texts = Vec::from_iter(pages.iter().zip(1..).map(|(page, id)| json!({"id": id, "page": page})));
    let by_text = lake(&["page"], true);
    assert_rejected(&by_text.write(0, &texts).await, &[]);
    assert_rejected(&by_text.write(20, &[json!({"page": "alone"})]).await, &[]);
    texts.insert(0, json!({"id": null, "page": "alone"}));
    // A batch that is staged, and not yet published.
    let unpublished = testing::batch(21, [r#"{"id":99,"page":"home"}"#]);
    let _staged = by_text.open().prepare(&unpublished).await.unwrap();
    assert!(by_text.keys().iter().any(|key| key.starts_with("_braid/")));

    let numbers = [(-7, "eu"), (0, "eu"), (2026, "us")].into_iter().zip(1..);
    let numbers = Vec::from_iter(numbers.map(|((n, area), id)| json!({"n": n, "id": id, "area": area, "s": {"n": 1}})));
    let by_number = lake(&["n", "area"], true);
    assert_rejected(&by_number.write(0, &numbers).await, &[]);

    // As in a spec from before the setting. Only the files tell a reader that these digits are text.
    let digits = [json!({"id": 1, "zip": "007"}), json!({"id": 2, "zip": "7"})];
    let with_columns = lake(&["zip"], false);
    assert_rejected(&with_columns.write(0, &digits).await, &[]);

    let [by_text, by_number, with_columns] = read([&by_text, &by_number, &with_columns]);
    for reader in READERS {
        assert_eq!((&by_text[reader], &by_number[reader]), (&json!(texts), &json!(numbers)), "{reader}");
    }
    for reader in ["polars", "duckdb", "pyarrow without paths", "polars without paths"] {
        assert_eq!(with_columns[reader], json!(digits), "{reader}");
    }
}

#[tokio::test]
async fn a_partition_value_that_a_reader_would_change_fails_its_record() {
    let lake = lake(&["page"], true);
    assert_rejected(&lake.write(0, &[json!({"page": "home"})]).await, &["beside its partition columns"]);
    let cases = [
        (json!({"id": 1}), "is missing"),
        (json!({"id": 1, "page": null}), "is missing"),
        (json!({"id": 1, "page": ""}), "is empty"),
        (json!({"id": 1, "page": "__HIVE_DEFAULT_PARTITION__"}), "name for null"),
        (json!({"id": 1, "page": 1}), "has the type string"),
        (json!({"id": 1, "page": "home", "Page": "other"}), "ignoring case"),
    ];
    let (records, causes): (Vec<_>, Vec<_>) = cases.into_iter().unzip();
    assert_rejected(&lake.write(1, &records).await, &causes);
    assert!(lake.keys().is_empty());
}
