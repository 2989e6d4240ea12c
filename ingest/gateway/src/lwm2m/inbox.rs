//! A device's messages that wait to be stored. A device that wakes sends many at once, and does not repeat the
//! non-confirmable ones.
//!
//! Invariant: a message that does not fit is counted. Whether a notification is late is decided in the order of arrival.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use coap_lite::{CoapOption, MessageClass, Packet};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;

use super::coap::{self, Incoming};
use crate::drops::Dropped;

/// For each device: sixteen rounds of all its observations.
pub const MESSAGES_MAX: usize = 1_024;
/// So many of a device's messages wait outside of the budget. Others' bursts can't lock it out.
const MESSAGES_ASSURED: usize = 16;
const BUDGET_BYTES: usize = 64 << 20;
/// Of a parsed message, beside its payload.
const OVERHEAD_BYTES: usize = 512;
/// Twice a thing's observations. A device chooses the tokens that it sends.
const TOKENS_MAX: usize = 128;
/// RFC 7641, section 3.4.
const HALF_OF_NUMBERS: u32 = 1 << 23;
const ORDER_KNOWN_FOR: Duration = Duration::from_secs(128);

/// The memory that all devices' waiting messages share.
#[derive(Clone)]
pub struct Budget(Arc<Semaphore>);

impl Default for Budget {
    fn default() -> Budget {
        Budget(Arc::new(Semaphore::new(BUDGET_BYTES)))
    }
}

pub struct Received {
    pub packet: Packet,
    /// A newer notification of its observation has overtaken it.
    pub is_late: bool,
    _bytes: Option<OwnedSemaphorePermit>,
}

pub struct Inbox {
    queue: mpsc::Sender<Received>,
    budget: Budget,
    /// By token, the number of the newest notification, and when it came.
    newest: HashMap<Vec<u8>, (u32, Instant)>,
}

impl Inbox {
    pub fn new(budget: Budget) -> (Inbox, mpsc::Receiver<Received>) {
        let (queue, received) = mpsc::channel(MESSAGES_MAX);
        (Inbox { queue, budget, newest: HashMap::new() }, received)
    }

    pub fn push(&mut self, incoming: Incoming) {
        let is_late = self.is_late(&incoming, Instant::now());
        let packet = incoming.packet;
        let bytes = self.budget.0.clone().try_acquire_many_owned((packet.payload.len() + OVERHEAD_BYTES) as u32).ok();
        let has_room = bytes.is_some() || MESSAGES_MAX - self.queue.capacity() < MESSAGES_ASSURED;
        if !has_room || self.queue.try_send(Received { packet, is_late, _bytes: bytes }).is_err() {
            Dropped::QueueFull.count();
        }
    }

    fn is_late(&mut self, Incoming { packet, is_response }: &Incoming, now: Instant) -> bool {
        let (MessageClass::Response(_), Some(number)) = (packet.header.code, coap::number(packet, CoapOption::Observe))
        else {
            return false;
        };
        // The response to a new Observe starts the numbers again.
        if !is_response && let Some((newest, at)) = self.newest.get(packet.get_token()) {
            let behind = newest.wrapping_sub(number) % (2 * HALF_OF_NUMBERS);
            if (1..=HALF_OF_NUMBERS).contains(&behind) && now <= *at + ORDER_KNOWN_FOR {
                return true;
            }
        }
        if self.newest.len() >= TOKENS_MAX {
            self.newest.clear();
        }
        self.newest.insert(packet.get_token().to_vec(), (number, now));
        false
    }
}

#[cfg(test)]
mod tests {
    use coap_lite::ResponseType;

    use super::*;

    #[test]
    fn a_notification_is_late_as_rfc_7641_says() {
        let (mut inbox, _received) = Inbox::new(Budget::default());
        let start = Instant::now();
        for (number, is_response, at_s, expected) in [
            (3, true, 0, false),
            (2, false, 0, true),
            (3, false, 0, false),
            (2, false, 129, false),
            (0xff_ffff, true, 130, false),
            (1, false, 130, false),
            (0xff_fffe, false, 130, true),
            (0, true, 130, false),
        ] {
            let packet = coap::with(coap::response(&Packet::new(), ResponseType::Content), CoapOption::Observe, number);
            let is_late = inbox.is_late(&Incoming { packet, is_response }, start + Duration::from_secs(at_s));
            assert_eq!(is_late, expected, "{number} at {at_s} s");
        }
    }
}
