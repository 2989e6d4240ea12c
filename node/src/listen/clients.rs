//! The listeners for clients: one for both APIs, or one for each; the limits of connections and messages; and the health and
//! reflection services.
//!
//! Invariant: a message over its limit is refused as soon as that many bytes have arrived.

use std::convert::Infallible;
use std::future::Future;
use std::time::Duration;

use braid_env::net;
use braid_proto::FILE_DESCRIPTOR_SET;
use braid_proto::v1::braid_server::BraidServer;
use braid_transport::{ServeError, ServeOptions, ServerTls};
use futures_util::future::{Either, select};
use http::Request;
use prost::Message;
use prost_types::FileDescriptorSet;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use tower::{Layer, service_fn};

use super::health::HealthPaths;
use super::routes::ApiFirst;
use crate::aws::{AwsApi, HttpLayer};
use crate::grpc::{Api, EdgeLayer};
use crate::service::Service;

/// The windows let a client send a full PutRecords without waiting for this node. A connection that stays silent for
/// the sum of the two keepalive times is dropped.
const OPTIONS: ServeOptions = ServeOptions {
    stream_window: 2 << 20,
    connection_window: 16 << 20,
    streams_per_connection: Some(1_024),
    keepalive: Some((Duration::from_secs(20), Duration::from_secs(10))),
    http1: true,
};

/// Serves the Kinesis API alone on `listener` until `stop`, then lets the calls in progress finish.
pub async fn serve_kinesis(
    service: Service,
    aws: AwsApi,
    tls: Option<ServerTls>,
    listener: net::Listener,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), ServeError> {
    let no_grpc = service_fn(|_: Request<Body>| async {
        let status = Status::unimplemented("this port serves only the Kinesis API: see client_listen");
        Ok::<_, Infallible>(status.into_http())
    });
    let handler = HealthPaths::new(service, HttpLayer(Some(aws)).layer(no_grpc));
    braid_transport::serve(listener, OPTIONS, tls, handler, stop).await
}

/// Serves clients on `listener` until `stop`, then lets the calls in progress finish. `aws`: the Kinesis API, if it has
/// no port of its own.
pub async fn serve(
    service: Service,
    edge: EdgeLayer,
    aws: Option<AwsApi>,
    tls: Option<ServerTls>,
    listener: net::Listener,
    stop: impl Future<Output = ()> + Send,
) -> Result<(), ServeError> {
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_file_descriptor_set(public_descriptors())
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let described = "our own descriptors are well-formed";
    let (health, health_service) = tonic_health::server::health_reporter();
    let says = |health: HealthReporter, status| async move {
        // Load balancers and Kubernetes ask for the node as a whole, which has no name.
        health.set_service_status("", status).await;
        health.set_service_status(BraidServer::<Api>::NAME, status).await;
    };
    says(health.clone(), ServingStatus::NotServing).await;
    let api = Api::for_clients(service.clone());
    let router = service.cluster.router.clone();
    let serving = health.clone();
    let health_follows = async move {
        loop {
            router.opened().await;
            says(serving.clone(), ServingStatus::Serving).await;
            router.closed().await;
            says(serving.clone(), ServingStatus::NotServing).await;
        }
    };
    let checked = service.clone();
    let stopping = async move {
        stop.await;
        // From now on load balancers choose other nodes, and subscribers continue at another node.
        says(health, ServingStatus::NotServing).await;
        service.reads.end_subscriptions();
    };
    let others = Routes::new(health_service)
        .add_service(reflection().build_v1().expect(described))
        .add_service(reflection().build_v1alpha().expect(described));
    let handler = HealthPaths::new(checked, HttpLayer(aws).layer(edge.layer(ApiFirst::new(api, others))));
    let server = braid_transport::serve(listener, OPTIONS, tls, handler, stopping);
    match select(std::pin::pin!(server), std::pin::pin!(health_follows)).await {
        Either::Left((served, _)) => served,
        Either::Right((never, _)) => never,
    }
}

/// Our descriptors, without those of the peers' service: this port does not serve it.
fn public_descriptors() -> FileDescriptorSet {
    let mut set = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).expect("our own descriptors are well-formed");
    set.file.retain(|file| file.package() != "braid.peer.v1");
    set
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::access::{OPERATIONS, Operation};
    use crate::aws::wire::table::table;

    #[test]
    fn the_table_of_operations_has_exactly_the_calls_of_both_apis() {
        let described = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap();
        let services = described.file.iter().flat_map(|file| &file.service).filter(|it| it.name() == "Braid");
        let grpc = services
            .flat_map(|it| &it.method)
            .map(|method| method.name())
            .map(|name| Operation::grpc(name).expect(name));
        let kinesis = table().operations().map(|served| Operation::find("kinesis", served.name).expect(served.name));
        let actions = braid_pipeline::KINDS
            .iter()
            .flat_map(|kind| kind.iam.actions())
            .chain(["braid:ManageAccess", "braid:RunResources"]);
        let documents = braid_stream::catalog::DocumentKind::ALL.map(braid_pipeline::DocumentActions::new);
        let actions =
            actions.chain(documents.into_iter().flat_map(|kind| [kind.get, kind.list, kind.put, kind.delete]));
        let actions = actions.map(Operation::get).filter(|row| row.service() != "firehose");
        let rows = OPERATIONS.iter().filter(|row| ["braid", "kinesis"].contains(&row.service()));
        assert_eq!(
            rows.map(|row| row.id).collect::<BTreeSet<_>>(),
            grpc.chain(kinesis).chain(actions).map(|row| row.id).collect()
        );
    }
}
