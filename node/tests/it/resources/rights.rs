//! What owners need, and what workers may do.

use braid_client::{ConsumerOptions, GroupOptions, KeyLimits, ProducerOptions, PutRecord};
use serde_json::{Value, json};

use super::*;
use crate::authorization::{HOME, OWNER, Secured, policy, statement, with};

const TENANT: &str = "111122223333";

async fn as_key(node: &Secured, key: &str) -> Client {
    connect(&node.cluster, 0, Some(key.parse().unwrap())).await
}

fn allow(action: impl Into<Value>, resource: &str) -> Value {
    statement("Allow", action, resource)
}

#[track_caller]
fn denied(result: Result<impl Debug, Error>, says: &str) {
    refused(result, Reason::PermissionDenied, says);
}

async fn read(client: &Client, stream: &str) -> Result<String, Error> {
    let mut consumer = client.consumer(stream, ConsumerOptions::default().until_tip(true)).await?;
    let mut text = String::new();
    while let Some(batch) = consumer.next().await {
        text.extend(batch?.records.iter().map(|record| String::from_utf8_lossy(&record.data)));
    }
    Ok(text)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_needs_each_right_at_creation_and_while_it_runs() {
    let mut node = Secured::start().await;
    let admin = as_key(&node, OWNER).await;
    create_streams(&admin, &["clicks", "dead"]).await;
    let from_here = json!({ "IpAddress": { "aws:SourceIp": "127.0.0.0/8" } });
    let rights = [
        allow("braid:*Trigger", "arn:aws:braid:*:trigger/alerts"),
        with(allow("kinesis:Get*", "*:stream/clicks"), "Condition", from_here),
        allow("kinesis:PutRecords", "*:stream/dead"),
        allow("lambda:InvokeFunction", "arn:aws:lambda:*:function:notify"),
    ];
    let missing = ["braid:CreateTrigger", "stream/clicks", "stream/dead", "function:notify"];
    let key = node.user(HOME, "ann", &[]).await;
    let (triggers, spec) = (as_key(&node, &key).await.resources("trigger"), || trigger("clicks", "dead"));
    for (nth, says) in missing.iter().enumerate() {
        denied(triggers.create("alerts", new(spec())).await, says);
        node.set_user(HOME, "ann", &rights[..=nth]).await.unwrap();
    }
    assert!(triggers.create("alerts", new(spec())).await.unwrap().owner.ends_with("user/ann"));
    denied(triggers.update("alerts", update(1, Trigger { replay_until_ms: 1, ..spec() })).await, "stream/dead");
    for (action, name) in [("braid:PauseTrigger", "alerts"), ("lambda:InvokeFunction", "notify")] {
        assert!(admin.explain_access("ann", action, Some(name), None).await.unwrap().allowed);
        assert!(!admin.explain_access("ann", action, Some("other"), None).await.unwrap().allowed);
    }

    let why = async || admin.worker_heartbeat("w", Vec::new()).await.unwrap().remove(0).resource.denied;
    for (nth, says) in missing.iter().enumerate().skip(1) {
        node.set_user(HOME, "ann", &rights[..nth]).await.unwrap();
        assert!(why().await.unwrap().contains(says));
    }
    node.set_user(HOME, "ann", &rights).await.unwrap();
    admin.delete_key(key.split_once(':').unwrap().0).await.unwrap();
    assert_eq!(why().await, None, "it outlives a rotated key");

    let key = admin.create_key("ann", None).await.unwrap();
    let lent = connect(&node.cluster, 0, Some(key.limited(&KeyLimits::new().action("*")).unwrap())).await;
    assert_eq!(lent.resources("trigger").update("alerts", update(1, spec())).await.unwrap().denied, None);
    admin.delete_key(key.id()).await.unwrap();
    assert!(why().await.unwrap().contains("limited key"));

    let bob = as_key(&node, &node.user(HOME, "bob", &rights).await).await;
    assert_eq!(bob.resources("trigger").update("alerts", update(2, spec())).await.unwrap().denied, None);
    admin.delete_user("bob").await.unwrap();
    assert!(why().await.unwrap().contains("no longer exists"));
    node.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resource_shows_nobody_more_than_their_policy_does() {
    let mut node = Secured::start().await;
    let admin = as_key(&node, OWNER).await;
    create_streams(&admin, &["clicks"]).await;
    let lake = new(delivery("clicks", URL)).tags([("team".into(), "red".into())].into());
    let lake = admin.resources("delivery").create("lake", lake).await.unwrap();
    admin.wait_active(&lake.error_stream).await.unwrap();
    let ann =
        as_key(&node, &node.user(HOME, "ann", &[allow("firehose:*", "*"), allow("kinesis:*", "*.errors")]).await).await;
    let deliveries = ann.resources("delivery");
    denied(deliveries.update("lake", update(1, delivery("clicks", URL))).await, "stream/clicks:");
    denied(read(&ann, &lake.error_stream).await, "stream/clicks:");
    denied(deliveries.pause("lake").await, "braid:PauseDelivery");
    let direct = |stream| new(Delivery { direct_put: true, ..delivery(stream, URL) });
    denied(deliveries.create("direct", direct("payments")).await, "stream/payments");
    assert_eq!(deliveries.create("direct", direct("direct.delivery.source")).await.unwrap().denied, None);

    let red = json!({ "StringEquals": { "aws:ResourceTag/team": "red" } });
    let rights = [
        allow(["firehose:ListDeliveryStreams", "firehose:TagDeliveryStream", "kinesis:*"], "*"),
        with(allow("firehose:Describe*", "*"), "Condition", red),
    ];
    node.set_user(HOME, "ann", &rights).await.unwrap();
    let listed = deliveries.list().await.unwrap();
    assert!(listed[0].name == "direct" && listed[0].spec.is_empty() && listed[1] == lake, "{listed:?}");
    denied(deliveries.tag("lake", lake.tags.clone(), vec!["team".into()]).await, "UntagDeliveryStream");
    assert_eq!(read(&ann, &lake.error_stream).await.unwrap(), "");
    let joined = ann.stream("clicks").group(&lake.consumer_group, GroupOptions::default()).await;
    denied(joined.map(drop), "braid:RunResources");

    let all_but = json!({ "Effect": "Allow", "NotAction": "braid:ChangeAccess", "Resource": "*" });
    for broad in [allow("*", "*"), allow("braid:*", "*"), all_but] {
        admin.put_user("ann", Some(&policy(&[broad]))).await.unwrap();
        denied(ann.worker_heartbeat("w", Vec::new()).await, "by its full name");
        denied(deliveries.store_state("lake", &lake.uid, 0, "x".into()).await, "braid:RunResources");
        assert_eq!(ann.consumer_groups("clicks", Some(&lake.consumer_group)).await.unwrap().len(), 1);
    }
    node.cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_packaged_policy_lets_a_worker_serve_a_tenant_and_no_more() {
    let mut node = Secured::start_with(|config| config.audit = true).await;
    let admin = as_key(&node, OWNER).await;
    let tenant = as_key(&node, &node.user(TENANT, "tess", &[allow(["*", "braid:RunResources"], "*")]).await).await;
    denied(tenant.worker_heartbeat("w", Vec::new()).await, "another account");
    let [clicks, unused, name] = ["clicks", "unused", "lake"].map(|name| format!("{TENANT}.us-east-1/{name}"));
    create_streams(&tenant, &[&clicks, &unused]).await;
    create_streams(&admin, &["home", "private"]).await;
    tenant.append(&clicks, vec![PutRecord::new("key", "click")], None).await.unwrap();
    admin.resources("delivery").create("other", new(delivery("home", URL))).await.unwrap();
    let lake =
        tenant.resources("delivery").create(&name, new(delivery(&clicks, URL)).secrets(token(TOKEN))).await.unwrap();
    assert_eq!(tenant.resources("delivery").list().await.unwrap().len(), 1);

    admin.put_user("worker", Some(include_str!("../../../../packaging/worker-policy.json"))).await.unwrap();
    let worker = connect(&node.cluster, 0, Some(admin.create_key("worker", None).await.unwrap())).await;
    for _ in 0..3 {
        assert_eq!(worker.worker_heartbeat("w", Vec::new()).await.unwrap()[0].secrets, token(TOKEN));
    }
    let deliveries = worker.resources("delivery");
    assert!(deliveries.store_state(&name, &lake.uid, 0, "schema".into()).await.unwrap());
    assert_eq!(deliveries.describe(&name).await.unwrap().state, "schema");
    worker.wait_active(&lake.error_stream).await.unwrap();
    let mut idempotent = ProducerOptions::default();
    idempotent.exactly_once = Some("shard-0".into());
    worker.producer(&lake.error_stream, idempotent).await.unwrap().put(PutRecord::new("key", "failure")).await.unwrap();
    for (stream, text) in [(&clicks, "click"), (&lake.error_stream, "failure")] {
        let mut leases = worker.stream(stream).leases(&lake.consumer_group, GroupOptions::default()).await.unwrap();
        let lease = leases.next().await.unwrap();
        let mut reader = lease.reader(lease.position());
        reader.ready().await.unwrap();
        let record = reader.read(1024).await.unwrap().records.remove(0);
        lease.commit(Some(record.sequence_number), false, "done".into()).await.unwrap();
        assert_eq!(read(&worker, stream).await.unwrap(), text);
    }
    assert!(admin.explain_access("worker", "kinesis:GetRecords", Some(&clicks), None).await.unwrap().allowed);
    denied(read(&worker, &unused).await, "stream/unused");
    denied(read(&worker, "private").await, "stream/private");
    denied(worker.append(&clicks, vec![PutRecord::new("key", "x")], None).await, "PutRecords");
    denied(deliveries.delete("other").await, "DeleteDeliveryStream");

    let log = until("the audit log", || async {
        read(&admin, "braid/audit").await.ok().filter(|log| log.contains("DeleteDeliveryStream"))
    })
    .await;
    assert!(log.contains("CreateDeliveryStream") && log.contains(r#""http://127.0.0.1:1""#), "{log}");
    assert!(!log.contains(TOKEN) && !log.contains("/hook") && log.matches("secretsOf").count() == 1, "{log}");
    node.cluster.stop_all().await;
}
