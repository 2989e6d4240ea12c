//! The permission to reach one service of one thing (ADR 38). It has two parts, and the opener writes both with their own key.
//!
//! - A tag on the bus. Nodes put every change of a tag into the audit log, so no tunnel opens unrecorded.
//!   An opener with only [delegated rights](Stored::author) needs no tag: a node audits the item, and marks it.
//! - An item with a short lease. An opener whose key is revoked can't renew it.
//!
//! Only the opener has the tunnel's secret. Its id is a hash of that.

use std::collections::{BTreeMap, BTreeSet};

use braid_client::Reason;
use serde::{Deserialize, Serialize};

use crate::now_s;
use crate::registry::{BUS, Registry, RegistryError, Thing};
use crate::table::{Document, Layout, Stored, Write};
use crate::thing_id::ThingId;

/// As on AWS.
pub const LIFETIME_MAX_S: u64 = 12 * 3_600;
/// Outlasts an election. The opener's clock may be off by almost as much.
pub const LEASE_S: u64 = 30;
const TAG_PREFIX: &str = "tunnel:";

#[derive(Clone, Serialize, Deserialize)]
pub struct Tunnel {
    pub thing: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub thing_id: Option<ThingId>,
    pub service: String,
    pub ends_s: u64,
    pub renewed_s: u64,
}

impl Document for Tunnel {
    const KIND: &'static str = "tunnel";

    fn expires_s(&self) -> Option<u64> {
        Some(self.renewed_s + LEASE_S)
    }
}

/// The gateway where the thing of the same name has last offered a line.
#[derive(Serialize, Deserialize)]
pub struct LineLocation {
    pub gateway: String,
    pub address: String,
    /// Of the gateway's certificate.
    pub fingerprint: String,
}

impl Document for LineLocation {
    const KIND: &'static str = "line";
}

pub fn id(secret: &str) -> String {
    braid_aws::sigv4::sha256(secret.as_bytes())[..32].to_owned()
}

impl Tunnel {
    /// Its opener has chosen the times, so they may not lie far ahead either.
    pub fn is_current(&self) -> bool {
        let now_s = now_s();
        now_s.abs_diff(self.renewed_s) < LEASE_S && (now_s + 1..now_s + LIFETIME_MAX_S + LEASE_S).contains(&self.ends_s)
    }

    /// The value of its tag.
    pub fn terms(&self) -> String {
        format!("thing={} service={} ends={}", self.thing, self.service, self.ends_s)
    }
}

impl Registry {
    /// After a failure, a part of the tunnel may exist.
    pub async fn open_tunnel(&self, id: &str, tunnel: &Tunnel) -> Result<(), RegistryError> {
        self.require_active(tunnel).await?;
        if self.table.layout().await? == Layout::Single {
            return Err(RegistryError::Refused("tunnels need the device store: run `braid thing migrate`".into()));
        }
        // Items are written before their tags and read after them. So a tag without an item is that of a killed opener.
        self.table.write([Write::put(id, tunnel)]).await?;
        if self.has_author(id).await? {
            return Ok(());
        }
        let tags = self.client.describe_stream(BUS).await?.tags;
        let open = BTreeSet::from_iter(self.list::<Tunnel>().await?.into_iter().map(|stored| stored.name));
        let is_stale = |key: &String| key.strip_prefix(TAG_PREFIX).is_some_and(|id| !open.contains(id));
        let stale = tags.into_keys().filter(is_stale).collect();
        Ok(self.client.tag_stream(BUS, [(tag(id), tunnel.terms())].into(), stale).await?)
    }

    pub async fn is_audited(&self, tunnel: &Stored<Tunnel>) -> Result<bool, braid_client::Error> {
        if tunnel.author().is_some() {
            return Ok(true);
        }
        Ok(self.client.describe_stream(BUS).await?.tags.get(&tag(&tunnel.name)) == Some(&tunnel.document.terms()))
    }

    async fn has_author(&self, id: &str) -> Result<bool, RegistryError> {
        Ok(self.table.get::<Tunnel>(id).await?.is_some_and(|tunnel| tunnel.author().is_some()))
    }

    pub async fn renew_tunnel(&self, id: &str) -> Result<(), RegistryError> {
        let renew = |old: Option<Tunnel>| (old.clone().map(|old| Tunnel { renewed_s: now_s(), ..old }), old);
        match self.table.update(id, renew).await? {
            Some(tunnel) => self.require_active(&tunnel).await,
            None => Err(RegistryError::Refused("the tunnel was closed, or its lease has run out".into())),
        }
    }

    /// Does nothing if it is closed.
    pub async fn close_tunnel(&self, id: &str) -> Result<(), RegistryError> {
        let has_tag = !self.has_author(id).await?;
        self.table.write([Write::delete(Tunnel::KIND, id)]).await?;
        if !has_tag {
            return Ok(());
        }
        match self.client.tag_stream(BUS, BTreeMap::new(), vec![tag(id)]).await {
            // The user has only delegated rights. A tag without its item opens nothing.
            Err(error) if error.reason() == Some(Reason::PermissionDenied) => Ok(()),
            untagged => Ok(untagged?),
        }
    }

    async fn require_active(&self, tunnel: &Tunnel) -> Result<(), RegistryError> {
        let thing = self.get::<Thing>(&tunnel.thing).await?.document;
        if thing.is_revoked() || !thing.is_meant_by(tunnel.thing_id) {
            return Err(RegistryError::Refused(format!("{} is revoked", tunnel.thing)));
        }
        Ok(())
    }
}

fn tag(id: &str) -> String {
    format!("{TAG_PREFIX}{id}")
}
