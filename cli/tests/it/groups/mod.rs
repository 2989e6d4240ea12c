//! Consumer groups with real nodes: members share the shards, a dead member's shards go to the others, and the group
//! continues where it was.

mod tail;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use braid_client::{Client, GroupConsumer, GroupOptions, ProducerOptions, PutRecord, Record, ShardId, StreamSettings};
use braid_jepsen::cluster::{BOUND, Cluster, signal};
use rustix::process::Signal;
use serde_json::Value;

const SESSION: Duration = Duration::from_secs(5);

async fn join(client: &Client, member: &str, session: Duration) -> GroupConsumer {
    let options = GroupOptions::default().member(member).session(session).max_poll_records(50);
    client.stream("s").group("billing", options).await.expect("the member joins")
}

async fn put(client: &Client, from: u64, to: u64) {
    let producer = client.stream("s").producer(ProducerOptions::default()).await.expect("a producer");
    for n in from..to {
        let record = PutRecord::new(format!("k{}", n % 20), n.to_string());
        drop(producer.reserve(&record).await.expect("room").put(record));
    }
    assert_eq!(producer.close().await.acked, to - from);
}

/// How often each record was processed.
type Seen = BTreeMap<u64, usize>;

/// Processes batches until `enough`, and checks that each key's records come in order.
async fn process(member: &mut GroupConsumer, seen: &mut Seen, enough: impl Fn(&Seen, &GroupConsumer) -> bool) {
    let start = Instant::now();
    let mut last: BTreeMap<String, u64> = BTreeMap::new();
    while !enough(seen, member) {
        assert!(start.elapsed() < BOUND, "{} records, and {:?}", seen.len(), member.shards());
        let Ok(batch) = tokio::time::timeout(Duration::from_millis(200), member.next()).await else { continue };
        for record in batch.expect("records").records {
            let n: u64 = std::str::from_utf8(&record.data).expect("text").parse().expect("a number");
            let before = last.insert(record.partition_key, n);
            assert!(before < Some(n), "{n} came after {before:?}");
            *seen.entry(n).or_default() += 1;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_share_the_shards_and_take_over_from_the_dead() {
    let binary = Path::new(env!("CARGO_BIN_EXE_braid"));
    let mut cluster =
        Cluster::start(binary, "disk_reserve_bytes = 0\ndata_groups = 3\nshards_per_group = 1\nthrottle = false").await;
    let run = |cluster: &Cluster, arguments: &[&str]| {
        let output = cluster.braid(arguments).output().expect("braid runs");
        assert!(output.status.success(), "{arguments:?}: {output:?}");
        output.stdout
    };
    run(&cluster, &["stream", "create", "s", "--shards", "4"]);
    let client = cluster.client().await;
    put(&client, 0, 1_000).await;

    let (mut a, mut seen) = (join(&client, "a", SESSION).await, Seen::new());
    process(&mut a, &mut seen, |seen, a| seen.len() >= 500 && a.shards().len() == 4).await;
    let mut b = join(&client, "b", SESSION).await;
    // Each gets its share, and what one has processed is not processed by the other.
    let start = Instant::now();
    while (a.shards().len(), b.shards().len()) != (2, 2) {
        assert!(start.elapsed() < BOUND, "{:?} and {:?}", a.shards(), b.shards());
        for member in [&mut a, &mut b] {
            process(member, &mut seen, |_, _| true).await;
            let next = tokio::time::timeout(Duration::from_millis(100), member.next()).await;
            for record in next.into_iter().flat_map(|batch| batch.expect("records").records) {
                *seen.entry(std::str::from_utf8(&record.data).unwrap().parse().unwrap()).or_default() += 1;
            }
        }
    }
    // Shards are split while a dies without a word, and a node with it.
    put(&client, 1_000, 1_500).await;
    run(&cluster, &["shard", "split", "s", "0"]);
    put(&client, 1_500, 2_000).await;
    drop(a);
    cluster.kill(1);
    process(&mut b, &mut seen, |seen, _| seen.len() == 2_000).await;
    assert!(seen.keys().copied().eq(0..2_000), "nothing is skipped");
    let twice = seen.values().filter(|times| **times > 1).count();
    assert!(twice <= 200, "only what a had not reported is processed again: {twice} records");

    b.done();
    b.leave().await;
    cluster.start_node(1);
    cluster.serving(&[0, 1, 2]).await;
    let mut c = join(&client, "c", SESSION).await;
    put(&client, 2_000, 2_100).await;
    let mut more = Seen::new();
    process(&mut c, &mut more, |more, _| more.len() == 100).await;
    assert!(more.keys().copied().eq(2_000..2_100), "the group continues where it was");
    let described: Value =
        serde_json::from_slice(&run(&cluster, &["-o", "json", "group", "describe", "s", "billing"])).expect("JSON");
    assert_eq!(described["members"], serde_json::json!(["c"]), "{described}");
    let refused = cluster.braid(&["group", "reset", "s", "billing", "--from", "trim-horizon"]).output().expect("runs");
    assert_eq!(refused.status.code(), Some(4), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--force"), "{refused:?}");
    c.leave().await;
    for option in ["--since", "--from"] {
        let refused = cluster.braid(&["group", "reset", "s", "billing", option, "2999-01-01"]).output().expect("runs");
        assert!(refused.status.code() == Some(2) && String::from_utf8_lossy(&refused.stderr).contains("in the future"));
    }
    run(&cluster, &["group", "reset", "s", "billing", "--from", "trim-horizon"]);
    let all = run(&cluster, &["tail", "s", "--group", "billing", "--lines", "--limit", "2100"]);
    assert_eq!(String::from_utf8(all).expect("text").lines().count(), 2_100);
    a_member_that_is_terminated_leaves(&cluster, &client).await;
    run(&cluster, &["group", "delete", "s", "billing"]);
}

/// A service manager stops a member with SIGTERM. Its shards must not wait for the end of its session.
async fn a_member_that_is_terminated_leaves(cluster: &Cluster, client: &Client) {
    let printed = tempfile::NamedTempFile::new().expect("a file");
    let mut member = cluster.braid(&["tail", "s", "--group", "billing", "--lines"]);
    let mut member = member.stdout(printed.reopen().expect("the same file")).spawn().expect("braid runs");
    put(client, 2_100, 2_101).await;
    let start = Instant::now();
    while !std::fs::read_to_string(printed.path()).expect("text").contains("2100\n") {
        assert!(start.elapsed() < BOUND, "it prints no record");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    signal(member.id(), Signal::TERM);
    assert_eq!(member.wait().expect("our own child").code(), Some(130));
    let groups = client.consumer_groups("s", Some("billing")).await.expect("the group");
    assert_eq!(groups[0].members, Vec::<String>::new());
}

/// A new version of a program is deployed: its members stop, one after another, and come back. Some are killed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_restart_within_their_session_keep_their_shards() {
    const MEMBERS: usize = 10;
    let cluster = Cluster::start(Path::new(env!("CARGO_BIN_EXE_braid")), "disk_reserve_bytes = 0").await;
    let client = cluster.client().await;
    client.create_and_wait_active("s", 2 * MEMBERS as u32, StreamSettings::default()).await.expect("a stream");
    let names: Vec<String> = (0..MEMBERS).map(|nth| format!("worker-{nth}")).collect();
    let session = 2 * BOUND;
    let mut members = Vec::new();
    for name in &names {
        members.push(join(&client, name, session).await);
    }
    let shares = |members: &[GroupConsumer]| members.iter().map(GroupConsumer::shards).collect::<Vec<_>>();
    let until = async |members: &[GroupConsumer], fits: &dyn Fn(&[Vec<ShardId>]) -> bool| {
        let start = Instant::now();
        while !fits(&shares(members)) {
            assert!(start.elapsed() < BOUND, "{:?}", shares(members));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    until(&members, &|shares| shares.iter().all(|it| it.len() == 2)).await;
    let before = shares(&members);
    for (nth, name) in names.iter().enumerate() {
        match (members.remove(nth), nth % 2) {
            (member, 0) => member.stop().await,
            (member, _) => drop(member),
        }
        members.insert(nth, join(&client, name, session).await);
        until(&members, &|shares| shares[nth] == before[nth]).await;
    }
    assert_eq!(shares(&members), before);
}

/// Two members transform a stream. One dies, and so does a node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_record_is_transformed_once() {
    const RECORDS: u64 = 6_000;
    let binary = Path::new(env!("CARGO_BIN_EXE_braid"));
    let mut cluster =
        Cluster::start(binary, "disk_reserve_bytes = 0\ndata_groups = 3\nshards_per_group = 1\nthrottle = false").await;
    let client = cluster.client().await;
    for stream in ["s", "results"] {
        client.create_and_wait_active(stream, 3, StreamSettings::default()).await.expect("a stream");
    }
    let transform = |name: &'static str| {
        let client = client.clone();
        tokio::spawn(async move {
            let mut member = join(&client, name, SESSION).await;
            // Every third record has no result.
            let make = |record: &Record| {
                let n: u64 = std::str::from_utf8(&record.data).expect("text").parse().expect("a number");
                (!n.is_multiple_of(3)).then(|| PutRecord::new(&record.partition_key, record.data.clone()))
            };
            let Err(why) = member.transform(&client.stream("results"), make).await;
            panic!("{name}: {why}");
        })
    };
    let (a, b) = (transform("a"), transform("b"));
    put(&client, 0, RECORDS / 2).await;
    a.abort();
    cluster.kill(2);
    put(&client, RECORDS / 2, RECORDS).await;
    cluster.start_node(2);
    let start = Instant::now();
    let wanted: Vec<u64> = (0..RECORDS).filter(|n| !n.is_multiple_of(3)).collect();
    let results = loop {
        assert!(!b.is_finished(), "{:?}", b.await);
        let output = cluster.braid(&["get", "results", "--lines"]).output().expect("braid runs");
        let text = String::from_utf8(output.stdout).expect("text");
        let results: Vec<u64> = text.lines().map(|line| line.parse().expect("a number")).collect();
        if results.len() >= wanted.len() || start.elapsed() > 2 * BOUND {
            break results;
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    };
    b.abort();
    let mut last: BTreeMap<u64, u64> = BTreeMap::new();
    for n in &results {
        let before = last.insert(n % 20, *n);
        assert!(before < Some(*n), "{n} came after {before:?}: a key's results keep their order");
    }
    let mut sorted = results;
    sorted.sort_unstable();
    assert_eq!(sorted, wanted);
}
