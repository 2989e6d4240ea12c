//! The memory that a group takes for producers that number their records, by how much the process grows.
//!
//! `cargo bench -p braid-benches --bench memory`
#![allow(clippy::disallowed_methods)]

use braid_benches::{records, shards};
use braid_stream::batch::{BatchBuilder, Terms};
use braid_stream::command::{GroupCommand, OpenProducer, OpenShards};
use braid_stream::group::{Applied, Group};
use braid_stream::ids::{GroupId, StreamId};
use braid_stream::name::ProducerName;
use braid_stream::producer::{Epoch, Numbered};

/// Resident bytes of this process.
fn resident() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("Linux");
    let pages: usize = statm.split(' ').nth(1).and_then(|it| it.parse().ok()).expect("the second number");
    pages * 4096
}

/// A group with `shards` shards, after each of `producers` producers has put a record into each of them.
fn group(producers: usize, count: u32) -> Group {
    let (shards, record) = (shards(count), records(1, 10).remove(0));
    let mut group = Group::new(GroupId(1));
    group.apply(
        1,
        &GroupCommand::OpenShards(OpenShards {
            at_ms: 1,
            shards: shards.clone(),
            producers: Vec::new(),
            only_producer: None,
        }),
    );
    for (nth, index) in (0..producers).zip((2..).step_by(2)) {
        let producer = ProducerName::parse(&format!("sensor-gateway-{nth}")).expect("a short name");
        let open = OpenProducer { at_ms: 1, stream: StreamId(1), producer: producer.clone(), epoch: Epoch(1) };
        group.apply(index, &GroupCommand::OpenProducer(open));
        let mut batch = BatchBuilder::new(1);
        for shard in &shards {
            let numbered = Numbered {
                producer: producer.clone(),
                epoch: Epoch(1),
                first: 1,
                last: 1,
                range: shard.range,
                digest: 0,
                bookmark: None,
            };
            batch.push_slice(
                shard.id,
                &Terms { arrival_ms: None, next: None, numbered: Some(numbered) },
                [record.clone()],
            );
        }
        let append = GroupCommand::decode(batch.finish().payload).expect("our own batch");
        let Applied::Appended(appended) = group.apply(index + 1, &append) else { panic!("it was an append") };
        assert!(appended.slices.iter().all(|it| it.outcome.is_ok()), "{appended:?}");
    }
    group
}

fn main() {
    println!("| producers | shards that each of them writes to | bytes for each producer and shard |\n|---|---|---|");
    for (producers, shards) in [(50_000, 1), (1_000, 90), (10, 9_000)] {
        let without = group(0, shards);
        let before = resident();
        let with = group(producers, shards);
        let bytes = (resident() - before) / (producers * shards as usize);
        println!("| {producers} | {shards} | {bytes} |");
        // Freed memory would be used again, and the process would not grow.
        std::mem::forget((without, with));
    }
}
