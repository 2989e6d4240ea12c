//! A client's subscriptions. A persistent session is those and a position on the bus, in the cluster's table; the bus
//! itself is the queue of its messages.
//!
//! Invariant: only the connection that last opened a session saves it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use braid_client::SequenceNumber;
use braid_devices::now_s;
use braid_devices::table::{Document, Write};
use braid_devices::topic::matches;
use serde::{Deserialize, Serialize};

use super::sent::Sent;
use crate::gateway::Gateway;
use crate::hub::link::{Entry, Link};
use crate::principal::Principal;
use crate::refusal::Refusal;
use crate::stored;

/// AWS's default, and the shortest retention that the bus can have.
const EXPIRY_MAX_S: u32 = 3_600;
/// A connection saves its session at least this often.
pub const SAVE_EVERY_S: u64 = 60;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Subscription {
    pub qos: u8,
    pub no_local: bool,
    pub retain_as_published: bool,
    /// It gets the messages after this one.
    pub since: SequenceNumber,
}

#[derive(Serialize, Deserialize)]
struct Saved {
    principal: String,
    link: u64,
    subscriptions: BTreeMap<String, Subscription>,
    /// The client has acknowledged all its messages up to here.
    position: SequenceNumber,
    expires_s: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sent: Option<Sent>,
    /// It replaces a session that was not resumed.
    #[serde(skip)]
    is_new: bool,
}

impl Document for Saved {
    const KIND: &'static str = "session";

    fn expires_s(&self) -> Option<u64> {
        Some(self.expires_s)
    }

    fn continues_stored(&self) -> bool {
        !self.is_new
    }
}

/// Leaves the hub when it is dropped.
pub struct Session {
    gateway: Arc<Gateway>,
    link: Arc<Link>,
    subscriptions: BTreeMap<String, Subscription>,
    /// Where its feed starts.
    pub start: SequenceNumber,
    /// The end of the bus when it was opened. Earlier messages with QoS 0 were sent while the client was away.
    opened_at: SequenceNumber,
    /// How long it outlives its connection.
    pub expiry_s: u32,
    is_saved: bool,
}

impl Session {
    pub fn join(gateway: &Arc<Gateway>, principal: Principal) -> Result<Session, Refusal> {
        let (link, tip) = (gateway.hub.join(principal, gateway.config.connections_per_thing)?, gateway.hub.tip());
        let (gateway, subscriptions) = (gateway.clone(), BTreeMap::new());
        Ok(Session { gateway, link, subscriptions, start: tip, opened_at: tip, expiry_s: 0, is_saved: false })
    }

    pub fn link(&self) -> &Arc<Link> {
        &self.link
    }

    /// If it resumes a saved session, it returns what that has sent.
    pub async fn open(&mut self, clean_start: bool, expiry_s: u32) -> Result<Option<Sent>, Refusal> {
        let (gateway, link) = (self.gateway.clone(), self.link.clone());
        self.set_expiry(expiry_s);
        if let Some(thing) = link.principal.thing().filter(|_| expiry_s > 0) {
            stored::reserve::<Saved>(&gateway, thing, link.client_id()).await?;
        }
        let tip = gateway.hub.tip();
        let take = |old: Option<Saved>| {
            let is_stored = old.is_some() || expiry_s > 0;
            let resumed = old.filter(|old| !clean_start && old.principal == link.principal.name());
            let is_resumed = resumed.is_some();
            let (mut subscriptions, mut position) =
                resumed.as_ref().map_or((BTreeMap::new(), tip), |old| (old.subscriptions.clone(), old.position));
            let mut sent = resumed.and_then(|old| old.sent).unwrap_or(Sent { is_final: true, ..Sent::default() });
            // The bus was deleted and made again.
            if position.created_s != tip.created_s {
                position = tip;
                subscriptions.values_mut().for_each(|subscription| subscription.since = tip);
                sent = Sent { to: None, offsets: BTreeSet::new(), maybe_to: None, ..sent };
            }
            if !sent.is_final {
                sent.maybe_to = Some(tip);
            }
            let open = self.saved(subscriptions.clone(), position, Sent { is_final: false, ..sent.clone() });
            let new = is_stored.then_some(Saved { is_new: !is_resumed, ..open });
            (new, (is_stored, is_resumed.then_some(sent), subscriptions, position))
        };
        let (is_saved, sent, subscriptions, position) = gateway.table().update(link.client_id(), take).await?;
        (self.is_saved, self.subscriptions, self.opened_at) = (is_saved, subscriptions, tip);
        let has_queue = self.subscriptions.values().any(|subscription| subscription.qos > 0)
            || sent.as_ref().is_some_and(|sent| !sent.offsets.is_empty());
        self.start = if has_queue { position } else { tip };
        for filter in self.subscriptions.keys() {
            gateway.hub.subscribe(&link, filter);
        }
        Ok(sent)
    }

    pub fn set_expiry(&mut self, expiry_s: u32) {
        self.expiry_s = expiry_s.min(EXPIRY_MAX_S);
    }

    fn saved(&self, subscriptions: BTreeMap<String, Subscription>, position: SequenceNumber, sent: Sent) -> Saved {
        // If the gateway dies, the session must still last its whole time.
        let margin_s = if !sent.is_final && self.expiry_s > 0 { 2 * SAVE_EVERY_S } else { 0 };
        let expires_s = now_s() + u64::from(self.expiry_s) + margin_s;
        let (principal, link) = (self.link.principal.name(), self.link.id);
        Saved { principal, link, subscriptions, position, expires_s, sent: Some(sent), is_new: false }
    }

    /// Does nothing for a session that ends with its connection.
    pub async fn save(&self, position: SequenceNumber, sent: Sent) -> Result<(), Refusal> {
        let (table, name) = (self.gateway.table(), self.link.client_id());
        if !self.is_saved {
            return Ok(());
        }
        let Some(own) = table.get::<Saved>(name).await?.filter(|old| old.document.link == self.link.id) else {
            return Ok(());
        };
        let saved = self.saved(self.subscriptions.clone(), position, sent);
        Ok(table.write([Write::replace(&own, &saved)]).await?)
    }

    /// Whether a later connection has the client id, as far as the table tells.
    pub async fn is_superseded(&self) -> Result<bool, Refusal> {
        let saved = self.gateway.table().get::<Saved>(self.link.client_id()).await?;
        Ok(saved.is_some_and(|saved| saved.document.link != self.link.id))
    }

    pub fn subscriptions(&self) -> &BTreeMap<String, Subscription> {
        &self.subscriptions
    }

    pub fn subscribe(&mut self, filter: &str, qos: u8, no_local: bool, retain_as_published: bool) {
        let tip = self.gateway.hub.subscribe(&self.link, filter);
        // Clients subscribe again at each connect, which must not cut off what is queued for them.
        let since = self.subscriptions.get(filter).map_or(tip, |old| old.since);
        self.subscriptions.insert(filter.to_owned(), Subscription { qos, no_local, retain_as_published, since });
    }

    pub fn unsubscribe(&mut self, filter: &str) -> bool {
        self.gateway.hub.unsubscribe(&self.link, filter);
        self.subscriptions.remove(filter).is_some()
    }

    /// The QoS and the retain flag with which the client gets this message. It gets one copy, however many filters match.
    pub fn select(&self, entry: &Entry) -> Option<(u8, bool)> {
        let message = &entry.message;
        let is_own = message.client_id == self.link.principal.client_id;
        let matching = self.subscriptions.iter().filter(|(filter, subscription)| {
            entry.number > subscription.since && !(subscription.no_local && is_own) && matches(filter, &message.topic)
        });
        let best = matching.map(|(_, it)| (it.qos.min(message.qos), message.retain && it.retain_as_published)).max();
        best.filter(|(qos, _)| *qos > 0 || entry.number > self.opened_at)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.subscriptions.keys().for_each(|filter| self.gateway.hub.unsubscribe(&self.link, filter));
        self.gateway.hub.leave(&self.link);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_session_keeps_its_form() {
        let number = r#"{"created_s":1,"shard_index":0,"offset":2,"arrival_s":3}"#;
        let subscription = format!(r#"{{"qos":1,"no_local":false,"retain_as_published":true,"since":{number}}}"#);
        let golden = format!(
            r#"{{"principal":"p","link":4,"subscriptions":{{"a/+":{subscription}}},"position":{number},"expires_s":5}}"#
        );
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Saved>(&golden).unwrap()).unwrap(), golden);
        let owed = format!(r#"{{"filter":"a/+","from_topic":"a/b","after":{number}}}"#);
        let sent = format!(
            r#"{{"to":{number},"offsets":[2],"maybe_to":null,"retained":[{owed}],"retained_ids":[6],"is_final":true}}"#
        );
        let golden = format!(r#"{},"sent":{sent}}}"#, &golden[..golden.len() - 1]);
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Saved>(&golden).unwrap()).unwrap(), golden);
    }
}
