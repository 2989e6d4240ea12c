//! Aggregated records, written and read by Braid's own client and by other programs that know the format of the
//! Kinesis Producer Library: AWS's modules for Python and JavaScript, aiokpl, and KCL.
//! `node/tests/kinesis/aggregates.py` runs those programs and checks them. This file checks that Braid's client reads
//! the same records as they do.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use braid_client::{ConsumerOptions, ProducerOptions, PutRecord};
use braid_jepsen::cluster::{BOUND, Cluster};
use libtest_mimic::{Failed, Trial};

use crate::clients::{has, root};

const BINARY: &str = env!("CARGO_BIN_EXE_braid");
const STREAM: &str = "aggregates";

/// As many records and keys as in `user_records` of aggregates.py.
const RECORDS: usize = 100;
const KEYS: usize = 7;

/// Runs aggregates.py, and returns what it printed.
async fn run(python: &str, what: &str, endpoint: &str) -> Result<String, Failed> {
    let mut command = Command::new(python);
    command.arg(root().join("node/tests/kinesis/aggregates.py")).arg(what).arg(format!("http://{endpoint}"));
    command.env("PYTHONDONTWRITEBYTECODE", "1");
    let ended = tokio::task::spawn_blocking(move || command.output()).await??;
    let said = String::from_utf8_lossy(&ended.stdout).into_owned();
    match ended.status.success() {
        true => Ok(said),
        false => Err(format!("{said}{}", String::from_utf8_lossy(&ended.stderr)).into()),
    }
}

async fn everybody_reads_what_everybody_aggregates(python: &str) -> Result<(), Failed> {
    let cluster = Cluster::start(Path::new(BINARY), "throttle = \"off\"").await;
    let endpoint = cluster.endpoints()[0].clone();
    run(python, "put", &endpoint).await?;

    let client = cluster.client().await;
    let mut options = ProducerOptions::default();
    options.aggregate_bytes = Some(51_200);
    // Long enough for several records to share an aggregate.
    options.linger = Duration::from_millis(20);
    let producer = client.producer(STREAM, options).await?;
    let mut put = Vec::new();
    for n in 0..RECORDS {
        let record = PutRecord::new(format!("braid-key-{}", n % KEYS), format!("braid:{n}"));
        put.push(producer.reserve(&record).await?.put(record));
    }
    for it in put {
        let outcome = it.await;
        assert!(outcome.is_ok(), "{outcome:?}");
    }

    let said = run(python, "read", &endpoint).await?;
    let mut expected: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (shard, record) in said.lines().filter_map(|line| line.split_once(' ')) {
        expected.entry(shard).or_default().push(record);
    }
    let count: usize = expected.values().map(Vec::len).sum();
    assert_eq!(said.lines().filter(|it| it.contains(" braid-key-")).count(), RECORDS);

    let mut options = ConsumerOptions::default();
    options.deaggregate = true;
    let mut consumer = client.consumer(STREAM, options).await?;
    let mut read: BTreeMap<String, Vec<String>> = BTreeMap::new();
    while read.values().map(Vec::len).sum::<usize>() < count {
        let batch = tokio::time::timeout(BOUND, consumer.next()).await?.ok_or("the consumer has ended")??;
        let of_shard = read.entry(batch.shard.to_string()).or_default();
        for record in batch.records {
            let text = String::from_utf8_lossy(&record.data).replace(|it: char| !it.is_ascii(), "?");
            let place = record.place.unwrap_or(0);
            of_shard.push(format!("{} {place} {} {text}", record.sequence_number, record.partition_key));
        }
    }
    for (shard, records) in expected {
        assert_eq!(read.remove(shard).unwrap_or_default(), records, "{shard}");
    }
    Ok(())
}

pub fn trials(found: Result<String, String>) -> Vec<Trial> {
    let there = has(&found, &["js", "aiokpl"], &["node", "java"]);
    let python = found.unwrap_or_default();
    let run = move || {
        there?;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        runtime.block_on(everybody_reads_what_everybody_aggregates(&python))
    };
    // `scripts/test-extended clients` runs it.
    vec![Trial::test("extended::everybody_reads_what_everybody_aggregates", run).with_ignored_flag(true)]
}
