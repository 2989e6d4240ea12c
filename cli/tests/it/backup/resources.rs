//! A restore brings resources back paused, and says when it can't decrypt their secrets. A query keeps its open windows.

use std::process::Stdio;
use std::time::{Duration, Instant};

use braid_client::{NewResource, Secrets};
use braid_jepsen::cluster::{BOUND, Cluster};
use braid_node::ClusterKeys;
use braid_pipeline::{Handler, Message, Trigger, secret};

use super::braid;
use super::continuing::{one_node, run};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resources_come_back_paused_with_their_secrets() {
    let dir = tempfile::tempdir().expect("a directory");
    let (backups, key_file) = (dir.path().join("backups").display().to_string(), dir.path().join("cluster.key"));
    let (old_key, new_key) = (ClusterKeys::create(), ClusterKeys::create());
    std::fs::write(&key_file, &old_key).expect("a file");
    let settings = format!("disk_reserve_bytes = 0\ndata_groups = 2\ncluster_key = {key_file:?}");
    let mut old = one_node(&settings);
    old.start_all().await;
    run(&old, &["stream", "create", "clicks", "--shards", "1"], 0);
    let handler = Some(Handler::Webhook("http://127.0.0.1:1/".into()));
    let spec = Trigger { stream: "clicks".into(), handler, ..Default::default() }.encode_to_vec();
    let secrets = Secrets::from([(secret::TOKEN.into(), "hush".into())]);
    let triggers = old.client().await.resources("trigger");
    let created = triggers.create("alerts", NewResource::new(spec).secrets(secrets.clone())).await.expect("a trigger");
    run(&old, &["backup", "create", &backups], 0);
    drop(old);

    let mut new = one_node(&settings);
    let restore = ["restore", &backups, "--config", &new.config(0).display().to_string()];
    std::fs::write(&key_file, &new_key).expect("a file");
    let (why, _) = braid(&restore).expect_err("the key is wrong");
    assert!(why.contains("secrets (trigger alerts)"), "{why}");
    std::fs::write(&key_file, format!("{new_key}\n{old_key}")).expect("a file");
    assert_eq!(braid(&restore).expect("a restore")["paused_resources"][0], "trigger alerts");
    new.start_all().await;
    let client = new.client().await;
    let restored = client.worker_heartbeat("w", Vec::new()).await.expect("assignments").remove(0);
    assert!(restored.resource.paused && restored.secrets == secrets);
    client.consumer_groups("clicks", Some(&created.consumer_group)).await.expect("its consumer group");
    assert_eq!(client.resources("trigger").resume("alerts").await.expect("it resumes"), created);
}

/// A restore closes every shard, also the one whose lease has the query's checkpoint.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_query_continues_its_open_window_after_a_restore() {
    let dir = tempfile::tempdir().expect("a directory");
    let (backups, settings) = (dir.path().display().to_string(), "disk_reserve_bytes = 0\ndata_groups = 2");
    let put =
        |cluster: &Cluster, seconds: u64| run(cluster, &["put", "s", &format!(r#"{{"t":{seconds}}}"#), "--key=k"], 0);
    let mut old = one_node(settings);
    old.start_all().await;
    run(&old, &["stream", "create", "s"], 0);
    let create = ["query", "create", "q", "--stream=s", "--into=out", "--tumble=1h", "--time-field=t", "--no-wait"];
    run(&old, &[&create[..], &["SELECT sum(t) AS total FROM s"]].concat(), 0);
    put(&old, 1);
    put(&old, 4_000);
    work_until(&old, "1 row").await;
    run(&old, &["backup", "create", &backups], 0);
    drop(old);

    let mut new = one_node(settings);
    let restored = braid(&["restore", &backups, "--config", &new.config(0).display().to_string()]).expect("a restore");
    assert_eq!(restored["paused_resources"][0], "query q");
    new.start_all().await;
    run(&new, &["query", "resume", "q", "--no-wait"], 0);
    put(&new, 4_001);
    put(&new, 9_000);
    work_until(&new, "2 rows").await;
    let results = new.braid(&["get", "out"]).output().expect("it runs").stdout;
    let results = String::from_utf8_lossy(&results);
    assert_eq!(Vec::from_iter(results.lines().filter_map(|line| line.rsplit(':').next())), ["1}", "8001}"]);
}

/// Runs a worker until the query's description has this text.
async fn work_until(cluster: &Cluster, text: &str) {
    let mut worker = cluster.braid(&["worker", "--exit-with-stdin"]).stdin(Stdio::piped()).spawn().expect("a worker");
    let started = Instant::now();
    while let output = cluster.braid(&["query", "describe", "q"]).output().expect("it runs")
        && let description = String::from_utf8_lossy(&output.stdout)
        && !description.contains(text)
    {
        assert!(started.elapsed() < BOUND, "{description}");
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    assert!(worker.wait().expect("closing its input stops it").success());
}
