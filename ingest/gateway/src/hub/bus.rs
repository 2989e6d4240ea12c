//! Reads the bus.

use std::sync::Arc;
use std::time::Duration;

use braid_client::{Error, ErrorKind, Fetched, Position, SequenceNumber};
use braid_devices::registry::BUS;
use tokio::time::sleep;
use tracing::debug;

use crate::Fatal;
use crate::gateway::Gateway;
use crate::message::Frame;

/// With the longest client ids, this many take 170 KB.
const HANDOVERS_PER_FRAME: usize = 1_000;
const PAGE_BYTES: u64 = 512 << 10;
/// The pause doubles while the bus is idle. It polls, because nodes pace a subscription at 2 MiB/s.
const PAUSE_MIN: Duration = Duration::from_millis(4);
const PAUSE_MAX: Duration = Duration::from_millis(32);

/// Returns only if the stream was deleted or split. A restart then finds the new one, or says what to do.
pub async fn follow(gateway: Arc<Gateway>) -> Fatal {
    let mut pause = PAUSE_MIN;
    loop {
        match read(&gateway, gateway.hub.tip()).await {
            Ok(page) if page.end_of_shard => return format!("the stream {BUS} was split").into(),
            Ok(page) => {
                let handovers = gateway.hub.dispatch(&page.records, !page.has_more);
                if !handovers.is_empty() {
                    tokio::spawn(announce(gateway.clone(), handovers));
                }
                if page.has_more {
                    continue;
                }
                pause = if page.records.is_empty() { (pause * 2).min(PAUSE_MAX) } else { PAUSE_MIN };
            }
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidArgument) => {
                return format!("the stream {BUS} is gone: {error}").into();
            }
            Err(error) if error.kind() == ErrorKind::Refused => return format!("can't read {BUS}: {error}").into(),
            Err(error) => {
                debug!("can't read {BUS}: {error}");
                pause = PAUSE_MAX;
            }
        }
        sleep(pause).await;
    }
}

async fn announce(gateway: Arc<Gateway>, handovers: Vec<(String, u64)>) {
    for links in handovers.chunks(HANDOVERS_PER_FRAME) {
        if let Err(refusal) = gateway.producers.broadcast(&Frame::Handovers(links.to_vec())).await {
            debug!("the handovers are not announced: {refusal}");
        }
    }
}

pub(super) async fn read(gateway: &Gateway, after: SequenceNumber) -> Result<Fetched, Error> {
    let from = Position::AfterSequence(after);
    gateway.registry.client.fetch(BUS, &gateway.hub.shard, from, PAGE_BYTES, &gateway.name).await
}
