//! Encrypted streams on real nodes: what is on their disks, and who can read it.

use std::path::Path;
use std::time::Instant;

use braid_client::{Client, ClientOptions, ConsumerOptions, Error, ProducerOptions, PutRecord, Reason};

use crate::support::{BOUND, TestCluster};

async fn client(cluster: &TestCluster) -> Client {
    let addresses = cluster.configs.iter().map(|it| it.client_advertise.clone());
    Client::connect(addresses.collect(), ClientOptions::default()).await.unwrap()
}

async fn put(client: &Client, text: &str) {
    let producer = client.stream("s").producer(ProducerOptions::default()).await.unwrap();
    producer.put(PutRecord::new(format!("key of {text}"), text.to_string())).await.unwrap();
}

/// The records' texts, in the order of their arrival.
async fn texts(client: &Client) -> Result<Vec<String>, Error> {
    let mut options = ConsumerOptions::default();
    options.until_tip = true;
    let mut consumer = client.stream("s").consumer(options).await?;
    let mut found = Vec::new();
    while let Some(batch) = consumer.next().await {
        for record in batch?.records {
            let text = String::from_utf8(record.data.to_vec()).unwrap();
            assert_eq!(record.partition_key, format!("key of {text}"));
            found.push(text);
        }
    }
    Ok(found)
}

/// Whether any file under `dir` contains `text`.
pub fn is_stored(dir: &Path, text: &str) -> bool {
    std::fs::read_dir(dir).unwrap().any(|entry| {
        let path = entry.unwrap().path();
        if path.is_dir() {
            return is_stored(&path, text);
        }
        let content = std::fs::read(&path).unwrap_or_default();
        content.windows(text.len()).any(|it| it == text.as_bytes())
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_streams_records_are_on_no_disk() {
    let mut cluster = TestCluster::start().await;
    let admin = client(&cluster).await;
    admin.create_and_wait_active("s", 1, Default::default()).await.unwrap();
    put(&admin, "in clear text").await;
    // Again and again: each time with another key, of which the stream keeps all.
    for nth in 0..3 {
        admin.encrypt_stream("s", true).await.unwrap();
        put(&admin, &format!("a secret, number {nth}")).await;
    }
    admin.encrypt_stream("s", false).await.unwrap();
    put(&admin, "clear again").await;
    let all = ["in clear text", "a secret, number 0", "a secret, number 1", "a secret, number 2", "clear again"];
    assert_eq!(texts(&admin).await.unwrap(), all);
    let dir = cluster.dir.path().to_path_buf();
    assert!(is_stored(&dir, "in clear text") && is_stored(&dir, "clear again") && !is_stored(&dir, "a secret"));

    // The nodes start again: one without the cluster's key can't open the records, and says so.
    for i in 0..3 {
        cluster.stop(i).await;
    }
    let key = cluster.configs[0].cluster_key.take();
    for config in &mut cluster.configs[1..3] {
        config.cluster_key = None;
    }
    for i in 0..3 {
        cluster.restart(i).await;
    }
    cluster.ready().await;
    let refused = texts(&client(&cluster).await).await.unwrap_err();
    assert_eq!(refused.reason(), Some(Reason::NoStreamKey), "{refused}");
    assert!(refused.to_string().contains("cluster_key"), "{refused}");
    for i in 0..3 {
        cluster.stop(i).await;
        cluster.configs[i].cluster_key.clone_from(&key);
        cluster.restart(i).await;
    }
    cluster.ready().await;
    let start = Instant::now();
    let admin = client(&cluster).await;
    while texts(&admin).await.unwrap_or_default() != all {
        assert!(start.elapsed() < BOUND, "the records don't come back");
    }
}
