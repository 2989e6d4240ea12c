//! Changes which site takes writes.
//!
//! ```text
//!  planned   catch up ─▶ fence the source ─▶ its groups know ─▶ read its ends ─▶ drain ─▶ last positions ─▶ promote
//!  forced    promote: the catalog closes the mirrored shards, and opens new ones
//! ```
//! Invariant: a planned switch reads the source's ends only when none of its groups takes a record any more.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_client::Reason;
use braid_env::time::{self, wall_ms};
use braid_probe::{Bug, planted};
use braid_stream::catalog::StreamStatus;
use braid_stream::mirror::calls::{Description, ShardEnd, SwitchCall};

use crate::session::Session;
use crate::{MirrorError, Site};

/// The source is fenced once the mirror lags by less. Writers pause until the rest is copied.
const FENCE_LAG_MS: u64 = 2_000;

const POLL: Duration = Duration::from_millis(20);
const OBSTACLE_POLL: Duration = Duration::from_millis(200);

impl Session<'_> {
    /// Returns only if the mirror is to be promoted, and has all records of its fenced source.
    pub async fn follow_positions_until_drained(&self) -> Result<(), MirrorError> {
        let drained = async {
            if self.copy.options.promoted_term.is_none() {
                return std::future::pending().await;
            }
            while let Some(obstacle) = self.find_obstacle().await? {
                self.copy.lock().problem = Some(obstacle);
                time::sleep(OBSTACLE_POLL).await;
            }
            let source = self.fence_source().await?;
            let ends = self.source.ends(&source).await?;
            self.wait_until(|session| session.has_all(&source, &ends) || planted(Bug::SwitchBeforeDrain)).await;
            Ok(())
        };
        tokio::select! {
            biased;
            Err(error) = self.follow_positions() => Err(error),
            drained = drained => drained,
        }
    }

    pub async fn promote(&self) -> Result<(), MirrorError> {
        futures_util::try_join!(self.copy_producers(), self.copy_positions())?;
        self.target.switch(SwitchCall::Promote { term: self.mirror.term, is_forced: false }).await?;
        self.target.active().await.map(drop)
    }

    /// A problem with positions must show before writers pause, too.
    fn has_caught_up(&self) -> bool {
        let state = self.state();
        let is_recent = self.copy.status().complete_ms.is_some_and(|ms| ms + FENCE_LAG_MS > wall_ms());
        // By the clocks alone, a source whose clock is behind would never count.
        let is_idle = state.cursors.values().all(|cursor| cursor.is_answered && !cursor.has_backlog());
        let has_shards = state.source.next_child == state.target.next_child;
        state.has_positions && has_shards && (is_recent || is_idle)
    }

    /// Waits until the mirror has caught up, and says why the source must not be fenced then.
    async fn find_obstacle(&self) -> Result<Option<MirrorError>, MirrorError> {
        self.wait_until(Session::has_caught_up).await;
        let (source, target) = self.descriptions();
        // A source that is fenced already must be drained at any time.
        if source.mirror.is_some_and(|mirror| mirror.source == Some(target.identity)) {
            return Ok(None);
        }
        let is_expired = || wall_ms() > self.copy.options.fence_until_ms;
        let behind = if is_expired() { None } else { self.find_reader_behind().await? };
        Ok(if is_expired() { Some(MirrorError::PromotionExpired) } else { behind.map(MirrorError::ReaderBehind) })
    }

    /// Returns the source as it stays.
    async fn fence_source(&self) -> Result<Description, MirrorError> {
        let (source, target) = self.descriptions();
        // In this order: if the sites have switched and switched back since the source was described, the fence is refused.
        if self.target.describe().await?.mirror != Some(self.mirror) {
            return Err(MirrorError::NotYet("the mirror is being promoted"));
        }
        let successor = Some(target.identity);
        self.source.switch(SwitchCall::Fence { successor, seen_revision: source.revision }).await?;
        self.state().is_switching = true;
        self.shards_opened.notify_one();
        self.shard_completed.notify_one();
        let source = self.source.active().await?;
        if source.mirror.is_none_or(|mirror| mirror.source != successor) {
            return Err(MirrorError::NotYet("the source was promoted again"));
        }
        Ok(source)
    }

    fn has_all(&self, source: &Description, ends: &BTreeMap<u32, ShardEnd>) -> bool {
        let state = self.state();
        let is_drained = |index| state.cursors.get(index).is_some_and(|cursor| cursor.next == ends[index].next);
        let mut open = source.shards.iter().filter(|(_, shard)| shard.is_open());
        open.all(|(index, _)| is_drained(index)) && state.target.settings == source.settings
    }

    async fn wait_until(&self, is_reached: impl Fn(&Self) -> bool) {
        while !is_reached(self) {
            time::sleep(POLL).await;
        }
    }
}

/// Promotes a mirror without its source, and returns it once it takes writes. A stream that takes writes already stays as it is.
pub async fn promote_by_force(site: &Site) -> Result<Description, MirrorError> {
    loop {
        let stream = site.active().await?;
        let Some(mirror) = stream.mirror else { return Ok(stream) };
        let promote = SwitchCall::Promote { term: mirror.term, is_forced: true };
        switch(&site.bound_to(&stream), promote).await?;
    }
}

/// Makes a stream read-only, and returns it once it takes no more records. A mirror stays as it is.
pub async fn fence(site: &Site) -> Result<Description, MirrorError> {
    loop {
        let stream = site.active().await?;
        if stream.mirror.is_some() {
            return Ok(stream);
        }
        switch(&site.bound_to(&stream), SwitchCall::Fence { successor: None, seen_revision: stream.revision }).await?;
    }
}

/// A refusal is no failure if the stream has changed meanwhile, perhaps by an earlier attempt of this call.
async fn switch(site: &Site, call: SwitchCall) -> Result<(), MirrorError> {
    let before = site.describe().await?;
    let switched = site.switch(call).await;
    if let Err(MirrorError::Call { error, .. }) = &switched
        && matches!(error.reason(), Some(Reason::InvalidArgument | Reason::StreamNotActive))
    {
        let after = site.describe().await?;
        if after.revision != before.revision || after.status != StreamStatus::Active {
            return Ok(());
        }
    }
    time::sleep(POLL).await;
    switched
}
