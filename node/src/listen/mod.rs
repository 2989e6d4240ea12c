//! The node's listeners: for clients of either API, and for its peers.

mod clients;
mod health;
mod peers;
mod routes;

use braid_stream::limits::PUT_BYTES_MAX_LARGE;

use crate::grpc::EdgeLayer;
use crate::intake::Intake;
use crate::service::Service;

pub use clients::{serve, serve_kinesis};
pub use peers::{PeerService, serve_peers};

/// The largest request: 10 MiB of records, and 1 MiB for the encoding of up to 500 records.
const REQUEST_BYTES_MAX: usize = PUT_BYTES_MAX_LARGE as usize + (1 << 20);

/// Operators' requests served at the same time. They have places of their own.
const OPERATORS_MAX: usize = 64;

/// What surrounds the calls of the gRPC API on both ports: they share their places. It lets in other nodes.
pub fn edge(service: &Service, intake: Intake) -> EdgeLayer {
    let operators = Intake::new(OPERATORS_MAX, service.memory.operators.clone(), service.cluster.metrics.clone());
    EdgeLayer::new(intake, operators, REQUEST_BYTES_MAX, service.cluster.deadline(), service.cluster.metrics.clone())
}
