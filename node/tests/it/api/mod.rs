//! The public API end to end: three nodes, real sockets, the generated gRPC client.

mod leaders;
mod reads;
mod streams;
mod writes;

use braid_proto::v1;

use crate::support::calls::{Client, settle};

async fn create(client: &mut Client, name: &str, shards: u32) {
    let request =
        v1::CreateStreamRequest { stream_name: name.into(), shard_count: shards, ..v1::CreateStreamRequest::default() };
    client.create_stream(request).await.unwrap();
    settle(client, name).await;
}
