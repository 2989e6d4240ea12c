//! A connection's messages, in the order of the bus.
//!
//! They come from the link's queue while it keeps up. A session that resumes, or a subscriber whose queue was full,
//! *replays*: it reads the missing part from the cluster. So a slow subscriber loses nothing and holds up nobody.

use std::collections::VecDeque;
use std::sync::Arc;

use braid_client::{Error, Fetched, SequenceNumber};
use futures_util::future::BoxFuture;

use super::bus;
use super::link::{Entry, Item, Link};
use crate::gateway::Gateway;
use crate::message::Frame;
use crate::refusal::Refusal;

pub struct Feed {
    gateway: Arc<Gateway>,
    link: Arc<Link>,
    /// All up to here is returned, or in `replayed`.
    read_to: SequenceNumber,
    /// The link's queue has all after this.
    replay_to: SequenceNumber,
    replayed: VecDeque<Entry>,
    page: Option<BoxFuture<'static, Result<Fetched, Error>>>,
}

impl Feed {
    /// The link must have its subscriptions already.
    pub fn new(gateway: Arc<Gateway>, link: Arc<Link>, after: SequenceNumber) -> Feed {
        let replay_to = gateway.hub.tip();
        Feed { gateway, link, read_to: after, replay_to, replayed: VecDeque::new(), page: None }
    }

    /// `wanted` selects from a replay. Cancel-safe.
    pub async fn next(&mut self, wanted: impl Fn(&Entry) -> bool) -> Result<Entry, Refusal> {
        loop {
            if let Some(entry) = self.replayed.pop_front() {
                return Ok(entry);
            }
            if self.read_to < self.replay_to {
                self.replay_page(&wanted).await?;
                continue;
            }
            match self.link.pop().await {
                Item::Entry(entry) if entry.number <= self.read_to => {}
                Item::Entry(entry) => {
                    self.read_to = entry.number;
                    return Ok(entry);
                }
                Item::Gap(after) => (self.read_to, self.replay_to) = (self.read_to.max(after), self.gateway.hub.tip()),
            }
        }
    }

    /// The next message, if a replay has it and it is not after `until`. Cancel-safe.
    pub async fn next_replayed(
        &mut self,
        until: Option<SequenceNumber>,
        wanted: impl Fn(&Entry) -> bool,
    ) -> Result<Option<Entry>, Refusal> {
        while self.replayed.is_empty() && Some(self.read_to) < until.min(Some(self.replay_to)) {
            self.replay_page(&wanted).await?;
        }
        let is_due = self.replayed.front().is_some_and(|entry| Some(entry.number) <= until);
        Ok(if is_due { self.replayed.pop_front() } else { None })
    }

    /// A feed that starts here returns all that this one has not.
    pub fn position(&self) -> SequenceNumber {
        match self.replayed.front() {
            Some(entry) => entry.before,
            None if self.read_to < self.replay_to => self.read_to,
            None => self.read_to.max(self.gateway.hub.position(&self.link)),
        }
    }

    async fn replay_page(&mut self, wanted: &impl Fn(&Entry) -> bool) -> Result<(), Refusal> {
        let (gateway, after) = (self.gateway.clone(), self.read_to);
        // A task of its own: a connection that is busy with something else must not sit on a permit.
        let read = async move {
            let _permit = gateway.hub.replays.acquire().await;
            bus::read(&gateway, after).await
        };
        let spawn = || Box::pin(async { tokio::spawn(read).await.expect("a read does not panic") }) as BoxFuture<_>;
        let page = self.page.get_or_insert_with(spawn).await;
        self.page = None;
        let page = page?;
        for record in page.records.iter().take_while(|record| record.sequence_number <= self.replay_to) {
            if let Some(Frame::Message(message)) = Frame::decode(&record.data) {
                let entry = Entry { before: self.read_to, number: record.sequence_number, message };
                self.replayed.extend(Some(entry).filter(wanted));
            }
            self.read_to = record.sequence_number;
        }
        // Retention may have removed the rest.
        if !page.has_more || page.records.last().is_some_and(|last| last.sequence_number > self.replay_to) {
            self.read_to = self.replay_to;
        }
        Ok(())
    }
}
