//! A resource, its streams, its consumer groups and its secrets, from creation to deletion.

use std::time::Duration;

use braid_client::{GroupOptions, Position, PutRecord, Reader, StreamMode, WorkerReport};
use braid_proto::v1;
use braid_stream::Level;
use braid_stream::limits::{RESOURCE_STATE_BYTES_MAX, RESOURCES_MAX};
use futures_util::{StreamExt, stream};

use super::*;
use crate::encryption::is_stored;
use crate::memory::metrics_page;
use crate::support::calls;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_sees_each_change_and_each_report() {
    let mut cluster = TestCluster::start().await;
    let nodes = [connect(&cluster, 0, None).await, connect(&cluster, 1, None).await, connect(&cluster, 2, None).await];
    let via = |node: usize| nodes[node % 3].resources("delivery");
    create_streams(&nodes[0], &["clicks"]).await;
    let spec = || delivery("clicks", URL);
    let created = via(0).create("lake", new(spec())).await.unwrap();
    assert_eq!(created.arn, "arn:aws:firehose:us-east-1:000000000000:deliverystream/lake");
    assert_eq!(created.consumer_group, format!("braid.delivery.lake.{}", created.uid));
    refused(via(1).create("lake", new(spec())).await, Reason::ResourceExists, "delivery lake");
    refused(nodes[1].resources("channel").describe("lake").await, Reason::ResourceNotFound, "channel lake");

    let mut report = WorkerReport::default();
    (report.uid, report.waiting) = (created.uid.clone(), Some("€".repeat(500)));
    for (node, version) in (0..3).zip(1..) {
        via(node).update("lake", update(version, spec())).await.unwrap();
        assert_eq!(via(node + 1).describe("lake").await.unwrap().version, version + 1);
        refused(via(node + 2).update("lake", update(version, spec())).await, Reason::VersionConflict, "version");
        // An election loses reports.
        let seen = until("the report", || async {
            nodes[node].worker_heartbeat("w", vec![report.clone()]).await.unwrap();
            via(node + 1).describe("lake").await.unwrap().workers.pop()
        });
        let seen = seen.await;
        assert_eq!((seen.worker.as_str(), seen.waiting), ("w", Some("€".repeat(333))));
    }

    let assigned = async || nodes[2].worker_heartbeat("w", Vec::new()).await.unwrap().pop().map(|one| one.resource);
    assert!(via(0).pause("lake").await.unwrap().paused && assigned().await.unwrap().paused);
    for (state, is_stored) in [("first", true), ("first", true), ("second", false)] {
        assert_eq!(via(1).store_state("lake", &created.uid, 0, state.into()).await.unwrap(), is_stored);
    }
    assert_eq!(assigned().await.unwrap().state, "first");
    via(0).tag("lake", [("team".into(), "red".into())].into(), Vec::new()).await.unwrap();
    assert_eq!(assigned().await.unwrap().tags["team"], "red");
    let resumed = via(1).resume("lake").await.unwrap();
    assert!(!resumed.paused && resumed.workers.is_empty());
    cluster.stop_all().await;
    cluster.start_at_new_addresses(3, |_| {}).await;
    assert_eq!(connect(&cluster, 1, None).await.resources("delivery").list().await.unwrap(), [resumed]);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_and_consumer_groups_come_and_go_with_their_resource() {
    let mut cluster = TestCluster::start_nodes(1, |config| config.metrics_listen = "127.0.0.1:0".parse().ok()).await;
    let client = connect(&cluster, 0, None).await;
    let (deliveries, triggers) = (client.resources("delivery"), client.resources("trigger"));
    create_streams(&client, &["clicks", "dead"]).await;
    client.append("clicks", vec![PutRecord::new("key", "unread")], None).await.unwrap();
    client.encrypt_stream("clicks", true).await.unwrap();
    let lake = deliveries.create("lake", new(delivery("clicks", URL))).await.unwrap();
    let errors = client.wait_active("clicks.lake.errors").await.unwrap();
    assert!(errors.encrypted && errors.retention == Duration::from_secs(7 * 86_400) && lake.denied.is_none());
    let namesake = triggers.create("lake", new(trigger("clicks", ""))).await.unwrap();
    assert_eq!(namesake.error_stream, "clicks.lake.trigger.errors");
    triggers.delete("lake").await.unwrap();
    create_streams(&client, &["clicks.mine.errors"]).await;
    refused(triggers.create("mine", new(trigger("clicks", ""))).await, Reason::StreamExists, "clicks.mine.errors");

    let direct = || new(Delivery { direct_put: true, ..delivery("own", URL) });
    deliveries.create("direct", direct()).await.unwrap();
    assert_eq!(client.wait_active("own").await.unwrap().mode, StreamMode::OnDemand);
    client.encrypt_stream("own", true).await.unwrap();
    until("encryption", || async {
        client.describe_stream("own.direct.errors").await.unwrap().encrypted.then_some(())
    })
    .await;
    let alerts = triggers.create("alerts", new(trigger("own", "dead"))).await.unwrap();
    client.stream("dead").group(&alerts.consumer_group, GroupOptions::default()).await.unwrap().leave().await;
    for (stream, user) in
        [("clicks", "delivery lake"), ("clicks.lake.errors", "delivery lake"), ("dead", "trigger alerts")]
    {
        refused(client.delete_stream(stream).await, Reason::StreamInUse, user);
    }
    refused(deliveries.delete("direct").await, Reason::StreamInUse, "trigger alerts");
    let group = &lake.consumer_group;
    refused(client.delete_consumer_group("clicks", group, true).await, Reason::InvalidArgument, "delete the delivery");
    refused(
        client.reset_consumer_group("clicks", group, Position::Latest, true).await,
        Reason::InvalidArgument,
        "braid delivery reset",
    );

    let lag = until("lag without a worker", || async {
        client.stream_contents("clicks", None).await.unwrap().shards.pop()?.readers.pop()
    })
    .await;
    assert_eq!((lag.reader, lag.unread_records), (Reader::Client(group.clone()), 1));
    let series =
        format!(r#"braid_resource_workers{{node="1",kind="delivery",name="lake",stream="clicks",reader="{group}"}} 0"#);
    until("its metrics", || async { metrics_page(&cluster, 0).await.contains(&series).then_some(()) }).await;

    assert_eq!(client.worker_heartbeat("w", Vec::new()).await.unwrap().len(), 3);
    for (kind, name) in [(&triggers, "alerts"), (&deliveries, "direct"), (&deliveries, "lake")] {
        kind.delete(name).await.unwrap();
    }
    assert_eq!(client.worker_heartbeat("w", Vec::new()).await.unwrap(), []);
    deliveries.create("direct", direct()).await.expect("the names are free again");
    client.wait_deleted("clicks.lake.errors").await.unwrap();
    for stream in ["clicks", "dead"] {
        until("no consumer group", || async {
            client.consumer_groups(stream, None).await.unwrap().is_empty().then_some(())
        })
        .await;
        client.delete_stream(stream).await.unwrap();
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_workers_get_secrets_and_only_for_the_same_server() {
    let mut cluster = TestCluster::start_nodes(1, |_| {}).await;
    let client = connect(&cluster, 0, None).await;
    let deliveries = client.resources("delivery");
    create_streams(&client, &["clicks"]).await;
    let to = |url| delivery("clicks", url);
    for (secrets, says) in
        [([("password".into(), TOKEN.into())].into(), "it takes token"), (token(&"x".repeat(4097)), "4096")]
    {
        refused(deliveries.create("lake", new(to(URL)).secrets(secrets)).await, Reason::InvalidArgument, says);
    }
    assert_eq!(deliveries.create("lake", new(to(URL)).secrets(token(TOKEN))).await.unwrap().secret_names, ["token"]);
    deliveries.update("lake", update(1, to("http://127.0.0.1:1/other"))).await.unwrap();
    let assigned = async || client.worker_heartbeat("w", Vec::new()).await.unwrap().remove(0);
    assert_eq!(assigned().await.secrets, token(TOKEN));
    assert!(!format!("{:?}", assigned().await).contains(TOKEN));
    for url in ["http://127.0.0.1:2/hook", "https://127.0.0.1:1/hook", "http://localhost:1/hook"] {
        refused(deliveries.update("lake", update(2, to(url))).await, Reason::InvalidArgument, "give token again");
    }
    deliveries.update("lake", update(2, to("http://127.0.0.1:2/")).secrets(token("new"))).await.unwrap();
    assert_eq!(assigned().await.secrets, token("new"));
    cluster.stop_all().await;
    assert!(is_stored(cluster.dir.path(), URL) && !is_stored(cluster.dir.path(), TOKEN));

    cluster.start_at_new_addresses(1, |config| config.cluster_key = None).await;
    let deliveries = connect(&cluster, 0, None).await.resources("delivery");
    assert!(deliveries.describe("lake").await.unwrap().denied.unwrap().contains("can't decrypt its secret token"));
    refused(
        deliveries.update("lake", update(3, to(URL)).secrets(token(TOKEN))).await,
        Reason::InvalidArgument,
        "no cluster_key",
    );
    let without = deliveries.update("lake", update(3, to(URL)).secrets(token(""))).await.unwrap();
    assert!(without.denied.is_none() && without.secret_names.is_empty());
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_requests_are_refused_and_retries_are_recognized() {
    let mut cluster = TestCluster::start_nodes(1, |_| {}).await;
    let client = connect(&cluster, 0, None).await;
    create_streams(&client, &["clicks"]).await;
    let good = || delivery("clicks", URL);
    for (kind, name, resource, says) in [
        ("rule", "a", new(good()), "must be one of delivery, trigger, query, channel"),
        ("delivery", "a b", new(good()), "name"),
        ("delivery", "team/a", new(good()), "same namespace"),
        ("delivery", "braid/a", new(delivery("braid/audit", URL)), "the cluster's own"),
        ("delivery", "a", new(delivery("clicks", "ftp://localhost")), "url"),
        ("delivery", "a", NewResource::new(vec![0xff; 9]), "spec"),
        ("delivery", "a", NewResource::new(vec![0; 1 << 20]), "the limit is"),
    ] {
        refused(client.resources(kind).create(name, resource).await, Reason::InvalidArgument, says);
    }
    refused(
        client.resources("trigger").create("a", new(trigger("clicks", "typo"))).await,
        Reason::StreamNotFound,
        "typo",
    );
    refused(client.worker_heartbeat("", Vec::new()).await, Reason::InvalidArgument, "worker");
    assert_eq!(client.list_streams().await.unwrap().len(), 1);

    let mut raw = calls::client(&cluster, 0).await;
    let create = v1::CreateResourceRequest {
        kind: "channel".into(),
        name: "a".into(),
        spec: Delivery { start_ms: None, ..good() }.encode_to_vec().into(),
        token: "once".into(),
        ..Default::default()
    };
    let first = raw.create_resource(create.clone()).await.unwrap().into_inner().resource.unwrap();
    assert_eq!(raw.create_resource(create.clone()).await.unwrap().into_inner().resource.unwrap(), first);
    let other = raw.create_resource(v1::CreateResourceRequest { paused: true, ..create.clone() }).await;
    assert_eq!(other.unwrap_err().code(), tonic::Code::AlreadyExists);
    let v1::CreateResourceRequest { kind, name, token, secrets, .. } = create;
    let update =
        v1::UpdateResourceRequest { kind, name, token, secrets, spec: first.spec, if_version: 1, refuse_harm: false };
    for _ in 0..2 {
        assert_eq!(raw.update_resource(update.clone()).await.unwrap().into_inner().resource.unwrap().version, 2);
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_most_resources_are_paged_and_an_idle_heartbeat_is_empty() {
    let mut cluster = TestCluster::start_nodes(1, |_| {}).await;
    let client = connect(&cluster, 0, None).await;
    create_streams(&client, &["clicks", "dead"]).await;
    let triggers = &client.resources("trigger");
    let names: Vec<_> = (0..RESOURCES_MAX).map(|nth| format!("t{nth:03}")).collect();
    let fill = stream::iter(&names).for_each_concurrent(8, |name| async move {
        let uid = triggers.create(name, new(trigger("clicks", "dead"))).await.unwrap().uid;
        assert!(triggers.store_state(name, &uid, 0, vec![7; RESOURCE_STATE_BYTES_MAX].into()).await.unwrap());
    });
    fill.await;
    refused(triggers.create("more", new(trigger("clicks", "dead"))).await, Reason::LimitExceeded, "250");
    assert!(triggers.list().await.unwrap().iter().map(|resource| &resource.name).eq(&names));
    assert!(client.worker_heartbeat("w", Vec::new()).await.unwrap().iter().map(|one| &one.resource.name).eq(&names));

    let mut raw = calls::client(&cluster, 0).await;
    let mut request = v1::WorkerHeartbeatRequest { worker: "w".into(), ..Default::default() };
    while request.known_digests.len() < RESOURCES_MAX {
        let response = raw.worker_heartbeat(request.clone()).await.unwrap().into_inner();
        assert!((1..4 << 20).contains(&response.encoded_len()), "it fits gRPC's default limit");
        request.known_digests.extend(response.assignments.iter().map(|assignment| assignment.digest));
    }
    assert_eq!(raw.worker_heartbeat(request).await.unwrap().into_inner().encoded_len(), 0);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn there_are_no_resources_until_an_upgrade_is_finalized() {
    let mut cluster = TestCluster::start_nodes(1, |config| config.level = Level::ONLY_PRODUCERS).await;
    let client = connect(&cluster, 0, None).await;
    assert_eq!(client.worker_heartbeat("w", Vec::new()).await.unwrap(), []);
    assert_eq!(client.resources("delivery").list().await.unwrap(), []);
    refused(
        client.resources("delivery").create("lake", new(delivery("clicks", URL))).await,
        Reason::InvalidArgument,
        "upgrade --finalize",
    );
    cluster.stop_all().await;
}
