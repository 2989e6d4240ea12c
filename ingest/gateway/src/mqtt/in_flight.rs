//! A client's messages that are not acknowledged yet.
//!
//! Only the oldest receipt is polled: the producers have the writes of all. `FuturesOrdered` would wake the task again
//! after each poll of a lone receipt.

use std::collections::VecDeque;
use std::num::NonZeroU16;

use futures_util::FutureExt;
use futures_util::future::join_all;

use super::connection::IN_FLIGHT_MAX;
use crate::refusal::Refusal;
use crate::router::Receipt;

const IN_FLIGHT_BYTES_MAX: usize = 256 << 10;

/// The outcome of a PUBLISH, with its packet id.
pub type Published = (Option<NonZeroU16>, Result<(), Refusal>);

/// Each message has its packet id and its size.
#[derive(Default)]
pub struct InFlight {
    messages: VecDeque<(Option<NonZeroU16>, usize, Receipt)>,
    bytes: usize,
}

impl InFlight {
    pub fn has_room(&self) -> bool {
        self.messages.len() < IN_FLIGHT_MAX && self.bytes < IN_FLIGHT_BYTES_MAX
    }

    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub fn push(&mut self, packet_id: Option<NonZeroU16>, bytes: usize, receipt: Receipt) {
        self.messages.push_back((packet_id, bytes, receipt));
        self.bytes += bytes;
    }

    /// Cancel-safe.
    pub async fn next(&mut self) -> Option<Published> {
        let result = (&mut self.messages.front_mut()?.2).await;
        let (packet_id, bytes, _) = self.messages.pop_front()?;
        self.bytes -= bytes;
        Some((packet_id, result))
    }

    pub fn has(&self, packet_id: NonZeroU16) -> bool {
        self.messages.iter().any(|(id, ..)| *id == Some(packet_id))
    }

    pub async fn drain(&mut self) -> Vec<Published> {
        self.bytes = 0;
        join_all(Vec::from_iter(
            self.messages.drain(..).map(|(id, _, receipt)| receipt.map(move |result| (id, result))),
        ))
        .await
    }
}
