//! A session as the cluster stores it, under its client id.

use std::collections::{BTreeMap, BTreeSet};

use braid_aws::sigv4::sha256;
use braid_client::SequenceNumber;
use braid_devices::now_s;
use braid_devices::registry::BUS_RETENTION;
use braid_devices::table::Document;
use braid_devices::thing_id::ThingId;
use braid_env::random;
use serde::{Deserialize, Serialize};

use super::SAVE_EVERY_S;
use super::farewell::Farewell;
use super::sent::Sent;
use crate::bus::Bus;
use crate::bus::queue::{Cursor, EVERYONE, Segment};
use crate::bus::routes::{Route, State};
use crate::qos2::Received;

/// Segments that are read stay a little, because a later one may repeat a message of theirs.
const READ_SEGMENTS_KEPT: u64 = 2;

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Subscription {
    pub qos: u8,
    pub no_local: bool,
    pub retain_as_published: bool,
    /// It gets the messages after this one.
    pub since: Cursor,
    /// MQTT 5's subscription identifier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<std::num::NonZeroU32>,
}

/// A gateway of the release 0c94f23 knows the first five fields, and drops the others when it takes the session.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Saved {
    /// Who may resume it. Empty if it ends with its connection.
    pub principal: String,
    /// Only this link may change it.
    pub link: u64,
    pub subscriptions: BTreeMap<String, Subscription>,
    /// The client has acknowledged all its messages up to here.
    pub position: Cursor,
    /// When the cluster deletes the item.
    pub expires_s: u64,

    pub id: u64,
    /// Of the thing that `principal` names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub thing_id: Option<ThingId>,
    pub version: u64,
    pub state: State,
    /// The link's gateway, until it has done all that follows the connection's end.
    pub holder: Option<String>,
    /// How long it outlives its connection.
    pub expiry_s: u32,
    pub ends_ms: Option<u64>,
    /// Empty on a bus with one shard.
    pub segments: Vec<Segment>,
    pub outbox: Option<Sent>,
    /// By packet id.
    pub inbox: BTreeMap<u16, Received>,
    pub farewell: Option<Farewell>,
    /// The shared subscriptions whose messages it may have, from the segment `shared_from` on. Standbys have the earlier ones.
    pub shares: BTreeSet<String>,
    pub shared_from: u64,
    /// It replaces a session that was not resumed.
    #[serde(skip)]
    pub is_new: bool,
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

impl Saved {
    /// Lets the queue continue if a migration or a restore has closed its shard. Every gateway derives the same.
    pub fn upgraded(mut self, name: &str, bus: &Bus) -> Saved {
        if self.id == 0 {
            let hash = sha256(format!("{name}/{}", self.link).as_bytes());
            self.id = u64::from_str_radix(&hash[..16], 16).expect("it is hexadecimal");
        }
        if self.segments.is_empty() && bus.is_sharded() {
            self.segments.push(Segment { index: 0, address: EVERYONE, after: self.position.number(), until: None });
        }
        if let Some(&Segment { index, address, .. }) = self.segments.last().filter(|last| !bus.is_open(last.after)) {
            let after = bus.backlog_start(self.id, self.subscriptions.keys());
            self.segments.push(Segment {
                index: index + 1,
                address: address.wrapping_add(self.id),
                after,
                until: None,
            });
        }
        self
    }

    pub fn ends_ms(&self) -> u64 {
        self.ends_ms.unwrap_or(self.expires_s.saturating_mul(1000))
    }

    pub fn will_due_ms(&self) -> Option<u64> {
        self.farewell.as_ref().filter(|farewell| farewell.will.is_some())?.will_due_ms
    }

    /// The queue continues after this record, under a new address.
    pub fn continue_after(&mut self, after: SequenceNumber) {
        let index = self.segments.last().map_or(0, |last| last.index + 1);
        self.segments.push(Segment { index, address: random::u64().max(EVERYONE + 1), after, until: None });
    }

    /// Precedes every write.
    pub fn stamp(&mut self, bus: &Bus) {
        self.version += 1;
        self.segments.retain(|segment| segment.index + READ_SEGMENTS_KEPT >= self.position.segment);
        // If its gateway dies, the item must last until another one finds it. Gateways of the release 0c94f23 would resume it
        // for all that time.
        let margin_s = if bus.is_sharded() { BUS_RETENTION.as_secs() } else { 2 * SAVE_EVERY_S };
        let ends_s = self.ends_ms.map_or(now_s() + u64::from(self.expiry_s), |ms| ms.div_ceil(1000));
        self.expires_s = ends_s + if self.holder.is_some() || self.farewell.is_some() { margin_s } else { 0 };
        if self.expiry_s == 0 {
            self.principal.clear();
        }
    }

    pub fn route(&self, name: &str) -> Route {
        let is_routed = |subscription: &Subscription| self.state == State::Online || subscription.qos > 0;
        let filters = self.subscriptions.iter().filter(|(_, subscription)| is_routed(subscription));
        let last = self.segments.last();
        Route {
            session: self.id,
            version: self.version,
            name: name.to_owned(),
            state: self.state,
            holder: self.holder.clone().map(|gateway| (gateway, self.link)),
            shard: last.map_or(0, |last| last.after.shard_index),
            address: last.map_or(EVERYONE, |last| last.address),
            filters: filters.map(|(filter, _)| filter.clone()).collect(),
            ends_ms: self.ends_ms(),
            will_due_ms: self.will_due_ms(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_session_of_the_release_0c94f23_is_read() {
        let number = r#"{"created_s":1,"shard_index":0,"offset":2,"arrival_s":3}"#;
        let subscription = format!(r#"{{"qos":1,"no_local":false,"retain_as_published":true,"since":{number}}}"#);
        let golden = format!(
            r#"{{"principal":"p","link":4,"subscriptions":{{"a/+":{subscription}}},"position":{number},"expires_s":5}}"#
        );
        let saved: Saved = serde_json::from_str(&golden).unwrap();
        assert_eq!(serde_json::to_string(&saved.position.number()).unwrap(), number);
        assert_eq!(serde_json::from_value::<SequenceNumber>(json!(saved.position)).unwrap(), saved.position.number());
        assert_eq!((saved.ends_ms(), saved.route("c").filters), (5_000, vec!["a/+".to_owned()]));
    }

    #[test]
    fn a_saved_session_keeps_its_form() {
        let golden = include_str!("golden.json");
        assert_eq!(json!(serde_json::from_str::<Saved>(golden).unwrap()), golden.parse::<Value>().unwrap());
    }
}
