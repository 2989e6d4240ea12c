//! The producer's two calls. Each makes one attempt, at the group's leader as far as known, and learns where the leader is.

use std::time::Duration;

use braid_proto::v1;
use braid_stream::GroupId;
use tracing::{Instrument, debug_span};

use super::slices;
use crate::caller::{Effect, Failure, Purpose, Reason};
use crate::client::Client;

/// How long to use PutRecords after a node has not known AppendSlices. It may have been upgraded by then.
pub(super) const FALLBACK: Duration = Duration::from_secs(60);

pub(super) async fn put_records(
    client: &Client,
    group: GroupId,
    request: v1::PutRecordsRequest,
) -> Result<v1::PutRecordsResponse, Failure> {
    let span = debug_span!("braid call", method = "PutRecords", records = request.records.len());
    let call =
        client.caller.ask_group(Some(group), Purpose::Calls, |mut node| async move { node.put_records(request).await });
    let response = call.instrument(span).await?;
    response.records.iter().for_each(|result| client.caller.nodes().learn_leader(group, &result.leader_address));
    Ok(response)
}

pub(super) async fn append_slices(
    client: &Client,
    group: GroupId,
    request: v1::AppendSlicesRequest,
) -> Result<v1::AppendSlicesResponse, Failure> {
    let span = debug_span!("braid call", method = "AppendSlices", slices = request.slices.len());
    let call = client
        .caller
        .ask_group(Some(group), Purpose::Calls, |mut node| async move { node.append_slices(request).await });
    let response = call.instrument(span).await?;
    let of_failures = slices::failures(&response).map(|failure| &failure.leader_address);
    for address in [&response.leader_address].into_iter().chain(of_failures) {
        client.caller.nodes().learn_leader(group, address);
    }
    Ok(response)
}

/// Whether the node does not know the call, and has done nothing.
pub(super) fn is_unsupported(failure: &Failure) -> bool {
    (failure.effect, failure.reason) == (Effect::NotDone, Reason::Unsupported)
}
