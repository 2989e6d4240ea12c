//! Runs the programs in `examples/` against the fake cluster of the feature `testing`.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use braid_client::testing::FakeCluster;
use braid_client::{Producer, ProducerOptions, PutRecord, StreamSettings};

/// An example, which cargo builds together with this test.
fn example(name: &str, endpoint: &str) -> Command {
    let this = std::env::current_exe().unwrap();
    let build = this.ancestors().find(|directory| directory.ends_with("build")).expect("cargo's directory of tests");
    let program = build.with_file_name("examples").join(name);
    assert!(program.exists(), "{} is missing: cargo build -p braid-client --examples", program.display());
    let mut command = Command::new(program);
    command.env("BRAID_ENDPOINT", endpoint).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn printed(output: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    format!("{}{}", text(&output.stdout), text(&output.stderr))
}

/// The cluster with the stream `events` of one shard.
async fn cluster() -> (FakeCluster, Producer) {
    let cluster = FakeCluster::start().await;
    let events = cluster.client().await.stream("events");
    events.create(1, StreamSettings::default()).await.unwrap();
    let producer = events.producer(ProducerOptions::default()).await.unwrap();
    (cluster, producer)
}

/// Waits until `wanted` is true, for at most a minute.
async fn until(mut wanted: impl FnMut() -> bool) {
    for _ in 0..6_000 {
        if wanted() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("it did not happen within a minute");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn produce_says_what_became_of_all_records_when_it_is_interrupted() {
    let (cluster, _) = cluster().await;
    let child = example("produce", &cluster.endpoint()).spawn().unwrap();
    until(|| cluster.records("events").len() > 20).await;
    // SAFETY: the process is a child that was not waited for, so the id is its own.
    assert_eq!(unsafe { libc::kill(child.id() as i32, libc::SIGINT) }, 0);
    let output = child.wait_with_output().unwrap();
    let expected = format!("{} acked, 0 refused, 0 unknown\n", cluster.records("events").len());
    assert_eq!((output.status.success(), printed(&output)), (true, expected));
}

/// The first `count` lines that a program prints.
fn lines(child: &mut Child, count: usize) -> Vec<String> {
    let stdout = BufReader::new(child.stdout.take().unwrap());
    stdout.lines().take(count).map(Result::unwrap).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consume_continues_after_the_last_event() {
    let (cluster, producer) = cluster().await;
    let checkpoint = std::env::temp_dir().join(format!("braid-example-{}", std::process::id()));
    let start = || example("consume", &cluster.endpoint()).arg(&checkpoint).spawn().unwrap();
    producer.put(PutRecord::new("a", "1")).await.unwrap();
    let mut first = start();
    until(|| checkpoint.exists()).await;
    first.kill().unwrap();
    assert_eq!(lines(&mut first, 1), ["a: 1"]);
    first.wait().unwrap();

    producer.put(PutRecord::new("b", "2")).await.unwrap();
    let mut second = start();
    assert_eq!(lines(&mut second, 1), ["b: 2"]);
    second.kill().unwrap();
    second.wait().unwrap();
    std::fs::remove_file(checkpoint).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn administer_splits_a_shard_and_leaves_nothing() {
    let (cluster, _) = cluster().await;
    let output = example("administer", &cluster.endpoint()).output().unwrap();
    let printed = printed(&output);
    assert!(output.status.success(), "{printed}");
    assert!(printed.starts_with("shardId-000000000000 is closed: "), "{printed}");
    assert_eq!((printed.lines().count(), printed.lines().last()), (5, Some("1 streams are left")), "{printed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_tells_them_apart() {
    let (cluster, _) = cluster().await;
    let run = |expected: &str| {
        let output = example("errors", &cluster.endpoint()).output().unwrap();
        assert!(printed(&output).starts_with(expected), "{output:?}");
    };
    run("on disk in two zones: ");
    cluster.lose_next_answer();
    run("unknown: ");
    cluster.throttle(true);
    run("the shard is too slow, add shards: ");
    let endpoint = cluster.endpoint();
    drop(cluster);
    until(|| std::net::TcpStream::connect(&endpoint).is_err()).await;
    let output = example("errors", &endpoint).output().unwrap();
    assert!(!output.status.success() && printed(&output).starts_with("Is the cluster running? "), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_file_is_read_unless_a_key_is_given() {
    let cluster = FakeCluster::start().await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut program = example("administer", &cluster.endpoint());
    program.env("BRAID_KEY_FILE", file.path()).env_remove("BRAID_KEY");
    let empty = program.output().unwrap();
    assert!(!empty.status.success() && printed(&empty).contains("BRAID_KEY_FILE"), "{}", printed(&empty));
    std::fs::write(&file, b"\xff\xfeA\0:\0s\0\r\0\n\0").unwrap();
    let saved = program.output().unwrap();
    assert!(saved.status.success(), "{}", printed(&saved));
    let both = program.env("BRAID_KEY", "malformed").output().unwrap();
    assert!(!both.status.success() && printed(&both).contains("BRAID_KEY:"), "{}", printed(&both));
}
