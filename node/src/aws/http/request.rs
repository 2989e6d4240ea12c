//! Takes a request in: its sender's claim, its body, a permit, then the proof of its signature.
//!
//! Invariant: a body in memory is never longer than its service allows. A call without a permit is refused at once, and a call
//! ends at its deadline even if its body has not arrived. If the nodes have access keys, no body is held for a sender without
//! one. Before the sender is identified, nothing but the body's first byte is parsed.

use braid_env::time::{self, Instant};
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Limited};
use tokio::sync::OwnedSemaphorePermit;
use tonic::body::Body;

use crate::aws::Shared;
use crate::aws::sigv4::Identified;
use crate::aws::wire::fault::{Fault, FaultKind};
use crate::intake::{Received, Refusal};

/// How much of the body of a request that is no call is read and dropped, so that the connection can be used again.
pub const UNWANTED_BYTES_MAX: usize = 64 << 10;

/// How much of such a body is kept: its first byte shows whether it is readable at all.
const BEGINNING_BYTES: usize = 64;

/// Room for a call that has arrived.
fn permit(api: &Shared) -> Result<OwnedSemaphorePermit, Fault> {
    let text = "The node serves as many requests as it may; try again.";
    api.intake.place().ok_or_else(|| Fault::new(FaultKind::ServiceUnavailable, text))
}

/// A call that is here as a whole, from a known sender.
pub struct SignedRequest {
    pub body: Bytes,
    pub identified: Identified,
    /// The body's bytes count until the call is served.
    pub _received: Received,
    pub _permit: OwnedSemaphorePermit,
}

/// Takes a call of `service` in: first its sender's claim, then a body of at most `bytes_max`. Kinesis checks how a body
/// begins before it identifies the caller.
pub(in crate::aws) async fn receive_signed(
    api: &Shared,
    request: Request<Body>,
    (service, bytes_max): (&str, usize),
    until: Instant,
    may_begin: impl Fn(&[u8]) -> bool,
) -> Result<SignedRequest, Fault> {
    let (head, body) = request.into_parts();
    let claim = match api.identity.claim(&head, api.service.cluster.now_ms()) {
        Ok(claim) => claim,
        Err(fault) => {
            let body = drain(body, bytes_max, until).await;
            return Err(if body.is_empty() || may_begin(&body) { fault } else { Fault::unreadable() });
        }
    };
    let received = receive(api, body, bytes_max, until).await?;
    let permit = permit(api)?;
    let body = received.bytes();
    if !may_begin(&body) {
        return Err(Fault::unreadable());
    }
    let identified = claim.prove(&body, service)?;
    Ok(SignedRequest { body, identified, _received: received, _permit: permit })
}

/// Takes a request's body in.
pub(in crate::aws) async fn receive(
    api: &Shared,
    body: Body,
    bytes_max: usize,
    until: Instant,
) -> Result<Received, Fault> {
    match time::timeout_at(until, api.intake.receive(body, bytes_max)).await {
        Ok(Ok(received)) => Ok(received),
        Ok(Err(why)) => {
            let kind = match why {
                Refusal::TooLong(_) => FaultKind::RequestTooLarge,
                Refusal::NoRoom => FaultKind::ServiceUnavailable,
                Refusal::Broken | Refusal::NotGzip => return Err(Fault::unreadable()),
            };
            Err(Fault::new(kind, format!("Nothing was done: {why}.")))
        }
        Err(_) => {
            let ms = api.deadline.as_millis();
            let text = format!(
                "The request's body has not arrived within {ms} ms: the client, or the way from it, is too slow for it. \
                 Nothing was done."
            );
            Err(Fault::new(FaultKind::RequestTimeout, text))
        }
    }
}

/// Reads and drops the body of a request that is answered without it. Otherwise, the answer may overtake the body: then HTTP/1.1
/// closes the connection, and the client may not see the answer. Returns the body's beginning; it is empty if the body is longer
/// than `most`, or does not arrive.
pub(in crate::aws) async fn drain(body: Body, most: usize, until: Instant) -> Vec<u8> {
    let (mut body, mut beginning) = (Limited::new(body, most), Vec::new());
    let read = async {
        while let Some(frame) = body.frame().await {
            let Ok(data) = frame.ok()?.into_data() else { continue };
            beginning.extend_from_slice(&data[..data.len().min(BEGINNING_BYTES - beginning.len())]);
        }
        Some(())
    };
    match time::timeout_at(until, read).await {
        Ok(Some(())) => beginning,
        _ => Vec::new(),
    }
}
