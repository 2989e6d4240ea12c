//! A subscription ends when its caller loses the right to it, and gets no record that is written after that.

use braid_env::time::timeout;
use braid_proto::v1::change_access_request::{DeleteKey, DeleteUser};
use http_body_util::BodyExt;
use tonic::Code;

use super::*;
use crate::support::BOUND;
use crate::support::sentinel::{create, put};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_subscriber_gets_no_further_record() {
    let mut node = Secured::start().await;
    let mut owner = node.grpc(OWNER);
    for (name, code) in [
        ("key", Code::Unauthenticated),
        ("user", Code::Unauthenticated),
        ("user-policy", Code::PermissionDenied),
        ("stream-policy", Code::PermissionDenied),
    ] {
        create(&mut owner, name, 1).await;
        let key = node.user(HOME, name, &[statement("Allow", "kinesis:*", "*")]).await;
        let (id, secret) = key.split_once(':').unwrap();
        let input = json!({ "ConsumerARN": node.consumer(name, "app").await, "ShardId": SHARD, "StartingPosition": { "Type": "LATEST" } });
        let aws = node
            .cluster
            .node(0)
            .kinesis()
            .answer(request((id, secret), "SubscribeToShard", &input.to_string(), SIGNED))
            .await;
        assert_eq!(aws.status(), 200);
        let latest = v1::StartingPosition { r#type: v1::ShardIteratorType::Latest.into(), ..Default::default() };
        let message = v1::SubscribeToShardRequest {
            stream_name: name.into(),
            shard_id: SHARD.into(),
            starting_position: Some(latest),
            ..Default::default()
        };
        let mut events = node.grpc(&key).subscribe_to_shard(message).await.unwrap().into_inner();

        match name {
            "key" => drop(node.change_access(Change::DeleteKey(DeleteKey { id: id.into() })).await.unwrap()),
            "user" => drop(
                node.change_access(Change::DeleteUser(DeleteUser { account: HOME.into(), name: name.into() }))
                    .await
                    .unwrap(),
            ),
            "user-policy" => node.set_user(HOME, name, &[]).await.unwrap(),
            _ => node.put_policy(&arn(name), &[with(statement("Deny", "kinesis:Sub*", "*"), "Principal", "*")]).await,
        }
        owner.put_record(put(name, "written-later", "x")).await.unwrap();

        let ended = timeout(BOUND, async {
            loop {
                match events.message().await {
                    Ok(event) => assert_eq!(event.expect("it ends with a reason").records, [], "{name}"),
                    Err(status) => return status,
                }
            }
        });
        assert_eq!(ended.await.expect("it ends").code(), code, "{name}");
        let frames = timeout(BOUND, aws.into_body().collect()).await.expect("it ends").unwrap().to_bytes();
        let frames = String::from_utf8_lossy(&frames);
        assert!(frames.contains("AccessDeniedException") && !frames.contains("written-later"), "{name}: {frames}");
    }
    node.cluster.stop_all().await;
}
