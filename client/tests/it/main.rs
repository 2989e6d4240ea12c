//! Tests the client against a cluster that misbehaves on demand (`fake`), over real connections.

#![allow(clippy::disallowed_methods)] // the fake cluster is not part of the client

mod admin;
mod consume;
mod delivery;
mod examples;
mod fake;
mod members;
mod produce;
mod public_api;
mod put_all;

use std::time::Duration;

use braid_client::{Client, ClientOptions};

/// A client of the fake cluster with a short timeout, so that a lost answer does not take long. A busy machine must not
/// reach it.
pub async fn client(cluster: &fake::Cluster) -> Client {
    let mut options = ClientOptions::default();
    options.request_timeout = Duration::from_secs(5);
    options.call_timeout = Duration::from_secs(20);
    Client::connect(cluster.addresses(), options).await.unwrap()
}

/// Waits for `future`, for at most a minute.
pub async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), future).await.expect("within a minute")
}
