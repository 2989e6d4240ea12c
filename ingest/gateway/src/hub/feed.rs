//! A connection's messages, in the order of its session's queue.
//!
//! They come from the link's queue while it keeps up. A session that resumes, or a subscriber whose queue was full,
//! *replays*: it reads the missing part from the cluster. So a slow subscriber loses nothing and holds up nobody.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::link::{Item, Link};
use crate::bus::is_same_shard;
use crate::bus::queue::{Cursor, Entry, Segment};
use crate::gateway::Gateway;
use crate::refusal::Refusal;

/// For a queue that has stayed in its backlog, because it has too many segments.
const POLL: Duration = Duration::from_millis(200);

/// Entries, and the position that they reach.
type Page = (Vec<Entry>, Cursor);

pub struct Feed {
    gateway: Arc<Gateway>,
    link: Arc<Link>,
    /// All but the last one have ended.
    segments: Vec<Segment>,
    last: Segment,
    is_in_lane: bool,
    /// All up to here is returned, or in `replayed`.
    read_to: Cursor,
    /// The link's queue has all after this.
    replay_to: Cursor,
    replayed: VecDeque<Entry>,
    page: Option<JoinHandle<Result<Page, Refusal>>>,
}

impl Feed {
    /// The link must have its subscriptions already.
    pub fn new(gateway: Arc<Gateway>, link: Arc<Link>, segments: Vec<Segment>, after: Cursor) -> Feed {
        let last = *segments.last().expect("a queue has a segment");
        let is_in_lane = is_same_shard(last.after, gateway.bus.lane_start());
        gateway.hub.attach(&link, &last);
        let replay_to = if is_in_lane { last.at(gateway.hub.tip()) } else { last.start() };
        Feed {
            gateway,
            link,
            segments,
            last,
            is_in_lane,
            read_to: after,
            replay_to,
            replayed: VecDeque::new(),
            page: None,
        }
    }

    /// `wanted` selects from a replay. Cancel-safe.
    pub async fn next(&mut self, wanted: impl Fn(&Entry) -> bool) -> Result<Entry, Refusal> {
        loop {
            if let Some(entry) = self.replayed.pop_front() {
                return Ok(entry);
            }
            if self.is_replaying() {
                self.replay_page(&wanted).await?;
                continue;
            }
            match self.link.pop().await {
                Item::Entry(entry) if entry.number <= self.read_to || entry.is_repeated_from(&self.segments) => {}
                Item::Entry(entry) => {
                    self.read_to = entry.number;
                    return Ok(entry);
                }
                Item::Gap(after) => {
                    (self.read_to, self.replay_to) = (self.read_to.max(after), self.last.at(self.gateway.hub.tip()))
                }
            }
        }
    }

    /// The next message, if a replay has it and it is not after `until`. Cancel-safe.
    pub async fn next_replayed(
        &mut self,
        until: Option<Cursor>,
        wanted: impl Fn(&Entry) -> bool,
    ) -> Result<Option<Entry>, Refusal> {
        while self.replayed.is_empty() && Some(self.read_to) < until.min(Some(self.replay_to)) {
            self.replay_page(&wanted).await?;
        }
        let is_due = self.replayed.front().is_some_and(|entry| Some(entry.number) <= until);
        Ok(if is_due { self.replayed.pop_front() } else { None })
    }

    /// A feed that starts here returns all that this one has not.
    pub fn position(&self) -> Cursor {
        match self.replayed.front() {
            Some(entry) => entry.before,
            None if self.is_replaying() => self.read_to,
            None => self.read_to.max(self.gateway.hub.position(&self.link, &self.last)),
        }
    }

    fn is_replaying(&self) -> bool {
        self.read_to < self.replay_to || !self.is_in_lane
    }

    async fn replay_page(&mut self, wanted: &impl Fn(&Entry) -> bool) -> Result<(), Refusal> {
        let is_unread = |segment: &&Segment| {
            segment.until.is_some_and(|until| segment.at(until) > self.read_to.max(segment.start()))
        };
        let segment = *self.segments.iter().find(is_unread).unwrap_or(&self.last);
        if self.read_to < segment.start() {
            self.read_to = segment.start();
            return Ok(());
        }
        let (gateway, after) = (self.gateway.clone(), self.read_to.number());
        let until = segment.until.or(self.is_in_lane.then(|| self.replay_to.number()));
        // A task of its own: a connection that is busy with something else must not hold up other readers.
        let read = move || async move {
            let until = if let Some(until) = until { until } else { gateway.bus.tip(after).await? };
            if until == after {
                tokio::time::sleep(POLL).await;
                return Ok((Vec::new(), segment.at(after)));
            }
            let (entries, reached) = gateway.pages.read(&gateway.bus, segment, after, until).await?;
            Ok((entries, segment.at(reached)))
        };
        let page = self.page.get_or_insert_with(|| tokio::spawn(read())).await;
        self.page = None;
        let (entries, reached) = Refusal::unless_dropped(page)?;
        self.replayed
            .extend(entries.into_iter().filter(|entry| !entry.is_repeated_from(&self.segments) && wanted(entry)));
        self.read_to = reached;
        Ok(())
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.gateway.hub.detach(&self.last);
    }
}
