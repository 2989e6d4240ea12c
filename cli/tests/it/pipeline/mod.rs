//! Deliveries and a trigger under faults, with real nodes, workers and destinations.
//!
//! Records flow all the time, and every resource has to make progress after each fault. In the end, each destination holds every
//! valid record once, each error stream every invalid one once, and the handler has seen all of them in key order.
//! `queries` does the same for continuous queries.

mod destinations;
mod faults;
mod fixture;
mod load;
mod queries;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use destinations::Destination;
use faults::FAULTS;
use fixture::Pipeline;
use load::{KEYS, is_valid};
use serde_json::json;

const BINARY: &str = env!("CARGO_BIN_EXE_braid");

/// The time limit of every wait for progress.
const BOUND: Duration = Duration::from_secs(240);

#[tokio::test(flavor = "multi_thread")]
async fn duckdb_postgres_and_python_get_every_record_despite_faults() {
    use Destination::*;
    run(Path::new(BINARY), &[Directory, PartitionedByClock, Postgres, Function], 2_000).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "scripts/test-extended pipeline"]
async fn many_records_also_reach_seaweedfs_and_opensearch() {
    use Destination::*;
    let program = std::env::var("PROGRAM").unwrap_or(BINARY.into());
    let records = std::env::var("RECORDS").map_or(1_000_000, |text| text.parse().expect("RECORDS is a number"));
    run(Path::new(&program), &[Directory, PartitionedByClock, Iceberg, S3, Postgres, OpenSearch, Function], records)
        .await;
}

/// Injects faults until each has happened, and at least `records` are put.
async fn run(program: &Path, destinations: &[Destination], records: u64) {
    let mut pipeline = Pipeline::start(program, destinations, (records / 400).max(100)).await;
    let started = Instant::now();
    pipeline.progress().await;
    for (index, fault) in FAULTS.iter().cycle().enumerate() {
        if index >= FAULTS.len() && pipeline.load.acknowledged() >= records {
            break;
        }
        println!("{:4} s, {:7} records: {fault:?}", started.elapsed().as_secs(), pipeline.load.acknowledged());
        pipeline.inject(*fault).await;
        pipeline.progress().await;
    }
    let records = pipeline.load.stop().await;
    for &destination in destinations {
        pipeline.drain(destination, records).await;
    }
    pipeline.stop_workers().await;
    for &destination in destinations {
        verify(&pipeline, destination, records);
    }
}

fn verify(pipeline: &Pipeline, destination: Destination, records: u64) {
    let (valid, invalid): (Vec<u64>, Vec<u64>) =
        (0..records).partition(|id| destination == Destination::Function || is_valid(*id));
    let mut ids = pipeline.destinations.read(destination);
    let found = ids.len();
    if destination == Destination::Function {
        let mut seen = vec![false; records as usize];
        ids.retain(|&id| {
            assert!(
                id < KEYS || seen[(id - KEYS) as usize],
                "the handler got record {id} before its key's previous one"
            );
            !std::mem::replace(&mut seen[id as usize], true)
        });
    }
    assert_same_ids(&format!("{destination:?}"), &ids, &valid);
    assert_same_ids(&format!("the error stream of {destination:?}"), &pipeline.failures(destination), &invalid);
    let totals = json!({ "delivered": valid.len(), "failed": invalid.len(), "filtered": 0, "expired": 0 });
    assert_eq!(pipeline.describe(destination)["totals"], totals, "{destination:?}");
    println!("{destination:?}: {found} records found; {totals}");
}

fn assert_same_ids(place: &str, found: &[u64], expected: &[u64]) {
    let mut surplus: BTreeMap<u64, i64> = expected.iter().map(|id| (*id, -1)).collect();
    found.iter().for_each(|id| *surplus.entry(*id).or_default() += 1);
    surplus.retain(|_, copies| *copies != 0);
    let first = Vec::from_iter(surplus.iter().take(20));
    assert!(surplus.is_empty(), "{place}: {} records are missing (-1) or extra, such as {first:?}", surplus.len());
}

async fn eventually(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let started = Instant::now();
    while !condition().await {
        assert!(started.elapsed() < BOUND, "waited {BOUND:?} until {what}");
        // Random, so that polling can't fall into step with the workers' batches.
        tokio::time::sleep(Duration::from_millis(20 + braid_env::random::below(100))).await;
    }
}

/// The standard output of a command that has to succeed.
fn stdout(command: &mut std::process::Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}
