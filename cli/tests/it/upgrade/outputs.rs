//! Compares today's JSON and metrics with a release's. Both may have grown.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::BOUND;

/// Keys whose values depend on the run, not on the stored data; and a closed shard's ending number, which c133759 computed
/// differently from Kinesis.
const VOLATILE: &[&str] = &[
    "elapsed_ms",
    "ending_sequence_number",
    "leader_address",
    "consumers",
    "hottest_shard",
    "hottest_shard_write_percent",
    "storage",
];

/// Whether `now` has all of `recorded`'s values. It may have more keys.
pub fn has_values(recorded: &Value, now: &Value) -> bool {
    match (recorded, now) {
        (Value::Object(recorded), _) => recorded.iter().all(|(key, value)| {
            let matches = if VOLATILE.contains(&key.as_str()) { has_keys } else { has_values };
            now.get(key).is_some_and(|now| matches(value, now))
        }),
        (Value::Array(recorded), Value::Array(now)) => {
            recorded.len() == now.len() && recorded.iter().zip(now).all(|(recorded, now)| has_values(recorded, now))
        }
        _ => recorded == now,
    }
}

/// Whether `now` has all of `recorded`'s keys, with the same types. `null` and an empty array fit any.
pub fn has_keys(recorded: &Value, now: &Value) -> bool {
    match (recorded, now) {
        (Value::Null, _) | (_, Value::Null) => true,
        (Value::Object(recorded), _) => recorded
            .iter()
            .all(|(key, value)| key.starts_with("shardId-") || now.get(key).is_some_and(|now| has_keys(value, now))),
        (Value::Array(recorded), Value::Array(now)) => {
            now.is_empty() || recorded.iter().all(|recorded| now.iter().any(|now| has_keys(recorded, now)))
        }
        // c133759 printed 64-bit ids as numbers, which many JSON parsers round.
        (Value::Number(id), Value::String(text)) if id.as_u64() > Some(1 << 53) => id.to_string() == *text,
        _ => std::mem::discriminant(recorded) == std::mem::discriminant(now),
    }
}

/// Waits until a program has exported each recorded series with all of its labels.
pub async fn assert_metrics(address: &str, recording: &Path) {
    let recorded = fs::read_to_string(recording).unwrap();
    let mut missing: BTreeSet<Vec<&str>> = recorded.lines().map(|line| line.split(' ').collect()).collect();
    let started = Instant::now();
    while !missing.is_empty() {
        assert!(started.elapsed() < BOUND, "{}: metrics are gone: {missing:#?}", recording.display());
        let mut socket = tokio::net::TcpStream::connect(address).await.unwrap();
        socket.write_all(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n").await.unwrap();
        let mut page = String::new();
        socket.read_to_string(&mut page).await.unwrap();
        for line in page.lines() {
            let words: Vec<&str> = line.split(['{', '=', ',', ' ']).collect();
            missing.retain(|series| series[0] != words[0] || !series.iter().all(|word| words.contains(word)));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
