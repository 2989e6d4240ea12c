//! A saved session that this gateway holds, and all that follows the end of its connection.
//!
//! ```text
//!  park the queue ─▶ leave shared messages to standbys ─▶ publish the will and the event ─▶ announce the route ─▶ release
//! ```
//! The connection takes these steps itself. If its gateway dies or stalls, the client's next connection or a `reaper` takes the
//! session, and repeats them. A connection opens only a released session, so an "offline" will precedes the next "online".
//!
//! Invariant: every write is conditional on the session's link, so taking a session fences its former holder.

use std::sync::Arc;
use std::time::Duration;

use braid_devices::table::{Document, Stored, TableError, Tag, Write};
use braid_env::random;
use braid_env::time::wall_ms;
use tracing::{debug, warn};

use super::farewell::Will;
use super::saved::Saved;
use super::standby;
use crate::bus::is_same_shard;
use crate::bus::routes::{Route, State};
use crate::gateway::Gateway;
use crate::message::Frame;
use crate::mqtt::End;
use crate::refusal::Refusal;

const RETRY_AFTER: Duration = Duration::from_secs(1);

pub struct Held {
    pub gateway: Arc<Gateway>,
    pub name: String,
    /// What the next [`Held::save`] writes.
    pub saved: Saved,
    /// The lease table has room only for sessions that have something to keep.
    pub is_stored: bool,
    /// Of this link's last write. While the item has it, a save needs no read.
    pub tag: Option<Tag>,
    /// Too large for the lease table. It has no delay, and dies with the gateway.
    pub unsaved_will: Option<Will>,
    standbys: Vec<Held>,
}

impl Held {
    pub fn new(gateway: &Arc<Gateway>, name: &str, saved: Saved) -> Held {
        Held {
            gateway: gateway.clone(),
            name: name.to_owned(),
            saved,
            is_stored: true,
            tag: None,
            unsaved_will: None,
            standbys: Vec::new(),
        }
    }

    /// Takes the session from this link, and settles it. Does nothing if it has another link by now.
    /// If the session `ends`, its will waits no longer.
    pub async fn take_and_settle(gateway: Arc<Gateway>, name: String, from: u64, ends: bool) -> Result<(), Refusal> {
        let link = random::u64();
        let take = |old: Option<Saved>| {
            let Some(old) = old.filter(|old| old.link == from || old.link == link) else { return (None, None) };
            let mut taken = Saved { link, holder: Some(gateway.name.clone()), ..old.upgraded(&name, &gateway.bus) };
            if let Some(farewell) = taken.farewell.as_mut().filter(|_| ends) {
                farewell.will_due_ms = farewell.will_due_ms.min(Some(wall_ms()));
            }
            taken.stamp(&gateway.bus);
            (Some(taken.clone()), Some(taken))
        };
        let taken = loop {
            match gateway.table().update(&name, take).await.map_err(Refusal::from) {
                Err(Refusal::Unavailable(_)) => tokio::time::sleep(RETRY_AFTER).await,
                taken => break taken?,
            }
        };
        if let Some(saved) = taken {
            Held::new(&gateway, &name, saved).settle().await;
        }
        Ok(())
    }

    pub async fn save(&mut self) -> Result<(), End> {
        self.saved.stamp(&self.gateway.bus);
        let put = |held: &Held, tag: &Tag, old: Option<&Stored<Saved>>| match old {
            Some(old) => Write::replace(old, &held.saved),
            None => Write::put(&held.name, &held.saved).if_still(Some(tag)),
        };
        self.write(put).await
    }

    /// `make` gets the item's tag, and the item if it had to be read.
    async fn write(&mut self, make: impl Fn(&Held, &Tag, Option<&Stored<Saved>>) -> Write) -> Result<(), End> {
        if !self.is_stored {
            return Ok(());
        }
        loop {
            let write = if let Some(tag) = self.tag.take() {
                make(self, &tag, None)
            } else {
                let old = self.gateway.table().get::<Saved>(&self.name).await.map_err(Refusal::from)?;
                let old = old.filter(|old| old.document.link == self.saved.link).ok_or(End::Superseded)?;
                make(self, &old.tag, Some(&old))
            };
            let tag = write.tag_if_only(&self.saved);
            match self.gateway.table().write([write]).await {
                Ok(()) => {
                    self.tag = tag;
                    return Ok(());
                }
                Err(TableError::Conflict) => {}
                Err(error) => return Err(Refusal::from(error).into()),
            }
        }
    }

    pub fn route(&self) -> Route {
        self.saved.route(&self.name)
    }

    /// Ends the segments before this index. Their routes must be replaced already.
    pub async fn end_segments(&mut self, before: u64) -> Result<(), Refusal> {
        for segment in
            self.saved.segments.iter_mut().filter(|segment| segment.index < before && segment.until.is_none())
        {
            segment.until = Some(self.gateway.bus.tip(segment.after).await?);
        }
        Ok(())
    }

    pub fn last_index(&self) -> u64 {
        self.saved.segments.last().map_or(0, |last| last.index)
    }

    /// Takes all steps up to the release. It outlasts an outage, because nobody else looks after a living gateway's sessions.
    pub async fn settle(mut self) {
        let end = loop {
            let result =
                if standby::is_standby(&self.name) { standby::hand_back(&mut self).await } else { self.close().await };
            match result {
                Ok(()) => return,
                Err(End::Refused(Refusal::Unavailable(why))) => {
                    debug!("the session of {} is not closed yet: {why}", self.name)
                }
                Err(end) => break end,
            }
            tokio::time::sleep(RETRY_AFTER).await;
        };
        if let Err(refusal) = self.abandon(&end).await {
            warn!("the session of {} is not closed: {end}; {refusal}", self.name);
        }
        for standby in self.standbys {
            Box::pin(standby.settle()).await;
        }
    }

    async fn close(&mut self) -> Result<(), End> {
        self.park().await?;
        self.save().await?;
        if !self.saved.shares.is_empty() {
            let standbys = standby::create(self, self.saved.shares.iter()).await?;
            self.standbys.extend(standbys);
            announce(&self.gateway, self.routes()).await?;
            self.saved.shares.clear();
            self.saved.shared_from = self.last_index();
        }
        self.publish_farewell().await?;
        self.release_standbys().await?;
        if self.saved.farewell.is_none() && self.saved.ends_ms() <= wall_ms() {
            self.delete().await
        } else {
            self.release().await
        }
    }

    /// For groups that its connection has left while no other member is online.
    pub async fn keep_groups_for_absent(&mut self, filters: &[String]) -> Result<(), Refusal> {
        let is_last = |group: &&String| {
            self.saved.shares.contains(*group)
                && self.gateway.hub.routes().online_members(group).all(|member| member == self.saved.id)
        };
        let groups = Vec::from_iter(filters.iter().filter(is_last));
        if !groups.is_empty() {
            let standbys = standby::create(self, groups.into_iter()).await?;
            self.standbys.extend(standbys);
        }
        Ok(())
    }

    /// In one record, so that no message finds neither the member nor its standby.
    pub async fn announce_with_standbys(&mut self) -> Result<(), End> {
        announce(&self.gateway, self.routes()).await?;
        self.release_standbys().await
    }

    fn routes(&self) -> Vec<Route> {
        self.standbys.iter().chain([self]).map(Held::route).collect()
    }

    async fn release_standbys(&mut self) -> Result<(), End> {
        while let Some(standby) = self.standbys.last_mut() {
            standby.release().await?;
            self.standbys.pop();
        }
        Ok(())
    }

    /// Starts the session's expiry and the will's delay, and lets the queue continue in a backlog.
    async fn park(&mut self) -> Result<(), Refusal> {
        let (saved, bus, now_ms) = (&mut self.saved, &self.gateway.bus, wall_ms());
        if saved.state != State::Online {
            return Ok(());
        }
        if let Some(last) = saved.segments.last().filter(|_| saved.expiry_s > 0) {
            let backlog = bus.backlog_start(saved.id, saved.subscriptions.keys());
            if !is_same_shard(last.after, backlog) {
                saved.continue_after(bus.tip(backlog).await?);
            }
        }
        let after = |seconds: u32| now_ms + u64::from(seconds.min(saved.expiry_s)) * 1000;
        (saved.state, saved.ends_ms) = (State::Offline, Some(after(saved.expiry_s)));
        if let Some(farewell) = &mut saved.farewell {
            farewell.will_due_ms = farewell.will.as_ref().map(|will| after(will.delay_s));
        }
        Ok(())
    }

    async fn publish_farewell(&mut self) -> Result<(), Refusal> {
        if let Some(farewell) = &mut self.saved.farewell {
            farewell.will = farewell.will.take().or(self.unsaved_will.take());
            Box::pin(farewell.publish(&self.gateway, &self.name)).await?;
        }
        self.saved.farewell.take_if(|farewell| farewell.will.is_none());
        Ok(())
    }

    pub async fn release(&mut self) -> Result<(), End> {
        announce(&self.gateway, vec![Route { holder: None, version: self.saved.version + 1, ..self.route() }]).await?;
        self.end_segments(self.last_index()).await?;
        self.saved.holder = None;
        self.save().await
    }

    pub async fn delete(&mut self) -> Result<(), End> {
        if self.is_stored {
            announce(&self.gateway, vec![Route::tombstone(self.saved.id, wall_ms())]).await?;
        }
        self.write(|held, tag, _| Write::delete(Saved::KIND, &held.name).if_still(Some(tag))).await
    }

    /// Does what it can for a session that it can't write: another link has it, it was deleted, or there is no room.
    async fn abandon(&mut self, end: &End) -> Result<(), Refusal> {
        let (stored, is_superseded) =
            (self.gateway.table().get::<Saved>(&self.name).await?, matches!(end, End::Superseded));
        if stored.as_ref().is_none_or(|stored| stored.document.id != self.saved.id)
            || self.saved.expiry_s == 0 && !is_superseded
        {
            announce(&self.gateway, vec![Route::tombstone(self.saved.id, wall_ms())]).await?;
        }
        if !is_superseded {
            warn!("the session of {} is not saved: {end}", self.name);
        } else if stored.is_some_and(|stored| stored.document.id != 0) {
            return Ok(()); // its successor publishes the farewell, unless that is of the release 0c94f23
        } else {
            self.drop_will();
        }
        self.publish_farewell().await
    }

    pub fn drop_will(&mut self) {
        self.unsaved_will = None;
        self.saved.farewell.iter_mut().for_each(|farewell| farewell.will = None);
    }
}

/// When it returns, all gateways route later messages by these.
pub async fn announce(gateway: &Gateway, routes: Vec<Route>) -> Result<(), Refusal> {
    gateway.bus.broadcast(&Frame::Routes(routes)).await?.await.map(drop)
}
