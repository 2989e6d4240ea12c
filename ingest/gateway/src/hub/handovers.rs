//! The connections of all gateways that have a will or a session to hand over. `mqtt/handover.rs` has the protocol.

use std::collections::HashMap;

use braid_client::SequenceNumber;

/// For each client id: its links, and where on the bus each was announced.
#[derive(Default)]
pub struct Handovers(HashMap<String, Vec<(u64, SequenceNumber)>>);

impl Handovers {
    pub fn expect(&mut self, client_id: String, link: u64, at: SequenceNumber) {
        if !self.is_expected(&client_id, link) {
            self.0.entry(client_id).or_insert_with(|| Vec::with_capacity(1)).push((link, at));
        }
    }

    pub fn complete(&mut self, client_id: &str, link: u64) {
        let Some(links) = self.0.get_mut(client_id) else { return };
        links.retain(|(other, _)| *other != link);
        if links.is_empty() {
            self.0.remove(client_id);
        }
    }

    pub fn is_expected(&self, client_id: &str, link: u64) -> bool {
        self.0.get(client_id).is_some_and(|links| links.iter().any(|(other, _)| *other == link))
    }

    /// The links that were announced before this position.
    pub fn before(&self, client_id: &str, position: SequenceNumber) -> Vec<u64> {
        self.0.get(client_id).into_iter().flatten().filter(|(_, at)| *at < position).map(|(link, _)| *link).collect()
    }

    /// Forgets the other links, and returns these with their client ids.
    pub fn keep(&mut self, is_kept: impl Fn(u64) -> bool) -> Vec<(String, u64)> {
        let mut kept = Vec::new();
        self.0.retain(|client_id, links| {
            links.retain(|(link, _)| is_kept(*link));
            kept.extend(links.iter().map(|(link, _)| (client_id.clone(), *link)));
            !links.is_empty()
        });
        kept
    }
}
