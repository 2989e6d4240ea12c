//! Deliveries, triggers and channels as the cluster stores them. No worker runs, so nothing connects to their URLs.

mod destinations;
mod harms;
mod lifecycle;
mod rights;

use std::fmt::Debug;

use braid_client::{AccessKey, Client, Error, NewResource, Reason, ResourceUpdate, Secrets};
use braid_pipeline::{Delivery, Destination, Handler, Http, Message, Trigger, secret};

use crate::support::sentinel::until;
use crate::support::{BOUND, TestCluster};

const URL: &str = "http://127.0.0.1:1/hook";
const TOKEN: &str = "hush-hush-hush";

async fn connect(cluster: &TestCluster, node: usize, key: Option<AccessKey>) -> Client {
    let builder = Client::builder().endpoints(&cluster.configs[node].client_advertise).call_timeout(BOUND);
    key.into_iter().fold(builder, |builder, key| builder.key(key)).connect().await.unwrap()
}

fn delivery(stream: &str, url: &str) -> Delivery {
    let destination = Some(Destination::Http(Http { url: url.into(), ..Default::default() }));
    Delivery { stream: stream.into(), destination, start_ms: Some(0), ..Default::default() }
}

fn trigger(stream: &str, dead_letters: &str) -> Trigger {
    Trigger {
        stream: stream.into(),
        handler: Some(Handler::Function("notify".into())),
        dead_letter_stream: dead_letters.into(),
        start_ms: Some(0),
        ..Default::default()
    }
}

fn new(spec: impl Message) -> NewResource {
    NewResource::new(spec.encode_to_vec())
}

fn update(if_version: u64, spec: impl Message) -> ResourceUpdate {
    ResourceUpdate::new(if_version, spec.encode_to_vec())
}

fn token(value: &str) -> Secrets {
    [(secret::TOKEN.into(), value.into())].into()
}

async fn create_streams(client: &Client, names: &[&str]) {
    for name in names {
        client.create_and_wait_active(name, 1, Default::default()).await.unwrap();
    }
}

#[track_caller]
fn refused(result: Result<impl Debug, Error>, reason: Reason, says: &str) {
    let error = result.unwrap_err();
    assert!(error.reason() == Some(reason) && error.to_string().contains(says), "{error:?}");
}
