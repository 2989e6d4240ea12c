//! The bytes of each format.

use braid_pipeline::{Compression, Format};
use serde_json::json;

use super::*;

#[tokio::test]
async fn duckdb_reads_every_format_and_compression() {
    let mut lake = Lake::new(Files::default());
    let mut queries = Vec::new();
    for (format, extension) in [(Format::Raw, ""), (Format::Lines, ""), (Format::Jsonl, ".jsonl")] {
        for (compression, suffix) in [(None, ""), (Some(Compression::Gzip), ".gz"), (Some(Compression::Zstd), ".zst")] {
            let folder = write(&mut lake, format, compression).await;
            queries.push(format!("SELECT sum(id) AS sum FROM read_json('{folder}*{extension}{suffix}')"));
        }
    }
    for (compression, codec) in [
        (None, "SNAPPY"),
        (Some(Compression::None), "UNCOMPRESSED"),
        (Some(Compression::Gzip), "GZIP"),
        (Some(Compression::Zstd), "ZSTD"),
    ] {
        let files = format!("'{}*.parquet'", write(&mut lake, Format::Parquet, compression).await);
        let codecs = format!("SELECT compression FROM parquet_metadata({files})");
        queries.push(format!("SELECT sum(id) FROM {files} WHERE '{codec}' IN ({codecs})"));
    }
    assert_eq!(lake.query(&queries.join(" UNION ALL ")), json!(vec![json!({"sum": 45}); 13]));
}

async fn write(lake: &mut Lake, format: Format, compression: Option<Compression>) -> String {
    (lake.spec.format, lake.spec.compression) = (format.into(), compression.map(Into::into));
    lake.spec.prefix = Some(format!("{format:?}-{compression:?}/"));
    assert_rejected(&deliver(&*lake.open(), &numbered(0..10, 1)).await, &[]);
    lake.spec.prefix().to_owned()
}

#[tokio::test]
async fn only_raw_records_run_together() {
    for (format, expected) in [(Format::Raw, &b"a\xff\nb"[..]), (Format::Lines, b"a\n\xff\n\nb\n")] {
        let lake = Lake::new(Files { format: format.into(), ..Files::default() });
        deliver(&*lake.open(), &testing::batch(0, [&b"a"[..], b"\xff\n", b"", b"b"])).await;
        assert_eq!(lake.read(&lake.keys()[0]), expected);
    }
}

#[tokio::test]
async fn json_lines_have_one_line_for_each_record_and_keep_their_numbers() {
    let lake = Lake::new(Files::default());
    let untouched = r#"[1.10, 1e999, 123456789012345678901234567890, " a\n ", "\ud83d\ude00", "\\ud83d"]"#;
    assert_rejected(&lake.write(0, &["\u{feff}{\r\n  \"a\": [\r1\n]\r\n}\n", untouched]).await, &[]);
    assert_eq!(lake.read(&lake.keys()[0]), format!("{{\"a\": [1]}}\n{untouched}\n").as_bytes());
}

#[tokio::test]
async fn malformed_json_is_rejected_and_leaves_no_file() {
    for format in [Format::Jsonl, Format::Parquet] {
        let lake = Lake::new(Files { format: format.into(), ..Files::default() });
        let records = [&b""[..], b"{", b"{}{", b"{\"a\":\"\n\"}", b"{\"a\":\"\xff\"}", br#"{"a":"\ud83d"}"#];
        assert_rejected(&deliver(&*lake.open(), &testing::batch(0, records)).await, &["not valid JSON"; 6]);
        assert!(lake.keys().is_empty());
    }
}
