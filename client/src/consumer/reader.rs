//! Reads one shard from a position to its end, across failures of nodes and changes of leader.
//!
//! Owns one shard's cursor. Its invariant: after an interruption it resumes right after the last record it handed over.
//! It subscribes if possible, and otherwise polls for a while. It decides nothing about other shards.

use std::sync::Arc;
use std::time::Duration;

use braid_env::time::Instant;
use braid_env::{random, time};
use braid_probe::{Bug, Mark, planted, reachable};
use braid_proto::v1;
use braid_stream::GroupId;
use braid_stream::limits::GET_BYTES_MAX;
use tokio::sync::{Semaphore, oneshot};
use tracing::{Instrument, debug, debug_span, warn};

use super::cursor::Cursor;
use super::lineage::{ChildShard, Start};
use super::out::{Out, Source};
use super::{ConsumerOptions, Event, Position, Record, ShardRecords};
use crate::admin::shards::ShardId;
use crate::caller::{Contact, Failure, Purpose, Reason, backoff};
use crate::client::Client;
use crate::error::{Error, ErrorKind};
use crate::slice::RecordSlice;
use crate::wire::{self, Unreadable};

/// A subscription sends a heartbeat every 5 s. After three missed ones it counts as dead.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(15);

/// How long to poll after a node refused a subscription, because it has too many or does not support them. Then try to
/// subscribe again.
const POLL_INSTEAD: Duration = Duration::from_secs(60);

/// How the reading of a shard ended.
pub(super) enum End {
    /// The shard is closed and read to its end; these children follow.
    Reached(Vec<ChildShard>),
    /// The stream no longer has the shard: it was closed, and all its records are past retention.
    Forgotten,
    /// The application dropped the consumer.
    Dropped,
    /// No retry can help.
    Failed(Error),
}

/// Why a subscription or a series of polls ended.
enum Pause {
    End(End),
    /// Resume at once: a subscription's five minutes are over.
    Renew,
    /// Continue by polling.
    PollInstead,
    /// Retry after a wait.
    Retry(Failure),
}

pub(super) struct Reader {
    client: Client,
    stream: Arc<str>,
    shard: ShardId,
    group: Option<GroupId>,
    cursor: Cursor,
    options: Arc<ConsumerOptions>,
    fetches: Arc<Semaphore>,
    out: Out,
    positioned: Option<oneshot::Sender<Position>>,
    /// The iterator for the next poll. It is kept after errors, because it is the most exact position.
    iterator: Option<String>,
    poll_until: Option<Instant>,
    /// Number of failed attempts in a row.
    attempts: u32,
    /// When the first of them failed.
    interrupted: Option<Instant>,
    /// A node has answered after an interruption, and `out` does not know it yet.
    recovered: bool,
    /// The shard was read to its tip once.
    at_tip: bool,
}

impl Reader {
    pub fn new(
        client: Client,
        stream: Arc<str>,
        start: Start,
        options: Arc<ConsumerOptions>,
        fetches: Arc<Semaphore>,
        out: Out,
        positioned: Option<oneshot::Sender<Position>>,
    ) -> Reader {
        Reader {
            client,
            stream,
            shard: start.shard,
            group: start.group,
            cursor: Cursor::new(start.position),
            options,
            fetches,
            out,
            positioned,
            iterator: None,
            poll_until: None,
            attempts: 0,
            interrupted: None,
            recovered: false,
            at_tip: false,
        }
    }

    pub fn with_cursor(self, cursor: Cursor) -> Reader {
        Reader { cursor, ..self }
    }

    /// Reads the shard until its end, or until it has to stop.
    pub async fn run(mut self) -> End {
        let out = self.out.clone();
        tokio::select! {
            biased;
            () = out.closed() => End::Dropped,
            end = self.read() => end,
        }
    }

    async fn read(&mut self) -> End {
        loop {
            let pause = match self.polls() {
                true => self.poll().await,
                false => self.subscribe().await,
            };
            match pause {
                Pause::End(end) => return end,
                Pause::Renew => reachable!(Mark::ConsumerRenews),
                Pause::PollInstead => self.poll_until = Some(Instant::now() + POLL_INSTEAD),
                Pause::Retry(failure) => {
                    if let Some(error) = self.hopeless(&failure) {
                        return End::Failed(error);
                    }
                    if failure.is_answer() && failure.reason == Reason::ShardForgotten {
                        return End::Forgotten;
                    }
                    debug!(shard = %self.shard, %failure, "reading is interrupted");
                    reachable!(Mark::ConsumerInterrupted);
                    let since = *self.interrupted.get_or_insert_with(Instant::now);
                    let source = Source::Shard(self.shard);
                    if let Err(error) = self.out.failed(source, since, || self.unread(&failure)) {
                        return End::Failed(error);
                    }
                    self.back_off(failure.retry_after).await;
                }
            }
        }
    }

    fn polls(&self) -> bool {
        !self.options.subscribe || self.poll_until.is_some_and(|until| Instant::now() < until)
    }

    async fn subscribe(&mut self) -> Pause {
        let (kind, sequence_number, timestamp_ms) = wire::position(self.cursor.position());
        let request = v1::SubscribeToShardRequest {
            stream_name: self.stream.to_string(),
            shard_id: self.shard.to_string(),
            starting_position: Some(v1::StartingPosition { r#type: kind.into(), sequence_number, timestamp_ms }),
            consumer: self.options.fan_out_consumer.clone().unwrap_or_default(),
            reader: self.options.name.clone(),
            accept_encoded: true,
            accept_metadata: true,
            accept_compressed: true,
        };
        self.iterator = None; // the subscription overtakes it
        let address = self.client.caller.for_records().address_for(self.group);
        let opened = self
            .client
            .caller
            .ask(&address, Purpose::Subscriptions, |mut node| async move { node.subscribe_to_shard(request).await })
            .instrument(debug_span!("braid call", method = "SubscribeToShard", shard = %self.shard))
            .await;
        let mut events = match opened {
            Ok(events) => events,
            Err(failure) => return self.subscription_failed(&address, failure),
        };
        let mut alive = false;
        loop {
            match time::timeout(SILENCE_MAX, events.message()).await {
                Ok(Ok(Some(event))) => {
                    alive = true;
                    if let Err(pause) = self.take_event(event).await {
                        return pause;
                    }
                }
                Ok(Ok(None)) if alive => return Pause::Renew,
                Ok(Ok(None)) => {
                    let why = "the subscription ended before its first event";
                    return Pause::Retry(Failure::unreadable(why.to_owned()));
                }
                Ok(Err(status)) => {
                    return self.subscription_failed(&address, Failure::of(&status));
                }
                Err(_) => {
                    return self.subscription_failed(&address, Failure::timed_out(SILENCE_MAX));
                }
            }
        }
    }

    fn subscription_failed(&self, address: &str, failure: Failure) -> Pause {
        if failure.contact == Contact::Unreachable {
            self.client.caller.lost_touch(address, Purpose::Subscriptions);
        }
        if let Some(group) = self.group {
            self.client.caller.learn_from(group, address, &failure);
        }
        match failure.reason {
            // A key may have the right to poll only.
            Reason::Unsupported | Reason::LimitExceeded | Reason::PermissionDenied => Pause::PollInstead,
            _ => Pause::Retry(failure),
        }
    }

    async fn take_event(&mut self, event: v1::SubscribeToShardEvent) -> Result<(), Pause> {
        let resumed = self.is_served();
        let mut records =
            RecordSlice::decode(event.records, event.encoded).map_err(|e| self.unreadable(&e))?.into_records();
        if planted(Bug::ResumeSwallowsEvent) && resumed {
            records.clear();
        }
        let ended = event.end_of_shard || !event.child_shards.is_empty();
        let children = self.children(event.child_shards)?;
        let place = wire::sequence_number(&event.continuation_sequence_number).map_err(|e| self.unreadable(&e))?;
        let lost = self.cursor.skip(wire::gap(event.gap));
        if records.is_empty() {
            self.cursor.continue_after(place);
        }
        let handed = self.hand_over(lost, records, event.millis_behind_latest, ended.then_some(&children)).await;
        self.cursor.continue_after(place);
        self.is_positioned(self.cursor.position());
        handed?;
        if ended {
            return Err(Pause::End(End::Reached(children)));
        }
        self.report(event.millis_behind_latest == 0).await;
        Ok(())
    }

    /// Polls until it has to stop, or until it is time to try a subscription again.
    async fn poll(&mut self) -> Pause {
        loop {
            if !self.polls() {
                return Pause::Renew;
            }
            let iterator = match self.iterator.clone() {
                Some(iterator) => iterator,
                None => match self.new_iterator().await {
                    Ok(iterator) => iterator,
                    Err(failure) => return Pause::Retry(failure),
                },
            };
            self.is_positioned(self.cursor.position());
            let (limit, reader) = (self.options.max_poll_records, self.options.name.clone());
            let request = v1::GetRecordsRequest { shard_iterator: iterator, limit, reader, max_bytes: GET_BYTES_MAX };
            // Hold the permit until the records are handed over: it limits memory.
            let fetches = Arc::clone(&self.fetches);
            let permit = fetches.acquire_owned().await.expect("never closed");
            let answer = self
                .client
                .caller
                .for_records()
                .ask_group(self.group, Purpose::Calls, |mut node| async move { node.get_records(request).await })
                .instrument(debug_span!("braid call", method = "GetRecords", shard = %self.shard))
                .await;
            let answer = match answer {
                Ok(answer) => answer,
                Err(failure) => {
                    let stale = [Reason::IteratorExpired, Reason::IteratorInvalid];
                    if stale.contains(&failure.reason) {
                        reachable!(Mark::ConsumerIteratorStale);
                        self.iterator = None;
                    }
                    return Pause::Retry(failure);
                }
            };
            self.is_served();
            let ended = answer.next_shard_iterator.is_empty();
            let tip = answer.records.is_empty() || answer.millis_behind_latest == 0;
            let behind = answer.millis_behind_latest;
            let children = match self.children(answer.child_shards) {
                Ok(children) => children,
                Err(pause) => return pause,
            };
            let records = match RecordSlice::decode(answer.records, None).map(RecordSlice::into_records) {
                Ok(records) => records,
                Err(why) => return self.unreadable(&why),
            };
            let lost = self.cursor.skip(wire::gap(answer.gap));
            if let Err(pause) = self.hand_over(lost, records, behind, ended.then_some(&children)).await {
                return pause;
            }
            drop(permit);
            if ended {
                return Pause::End(End::Reached(children));
            }
            self.iterator = Some(answer.next_shard_iterator);
            self.report(behind == 0).await;
            if tip {
                let interval = self.options.poll_interval;
                let jitter_us = interval.as_micros() as u64 / 4 + 1;
                let jitter = Duration::from_micros(random::below(jitter_us));
                time::sleep(interval + jitter).await;
            }
        }
    }

    async fn new_iterator(&mut self) -> Result<String, Failure> {
        let (kind, starting_sequence_number, timestamp_ms) = wire::position(self.cursor.position());
        let request = v1::GetShardIteratorRequest {
            stream_name: self.stream.to_string(),
            shard_id: self.shard.to_string(),
            shard_iterator_type: kind.into(),
            starting_sequence_number,
            timestamp_ms,
        };
        let answer = self
            .client
            .caller
            .ask_group(self.group, Purpose::Calls, |mut node| async move { node.get_shard_iterator(request).await })
            .await?;
        let place = wire::sequence_number(&answer.continuation_sequence_number);
        self.cursor.continue_after(place.map_err(|e| Failure::unreadable(e.to_string()))?);
        self.iterator = Some(answer.shard_iterator.clone());
        Ok(answer.shard_iterator)
    }

    /// Hands records to the application; at the end of the shard also the children that follow. Waits while the
    /// application's buffer is full. `lost` records came before them.
    async fn hand_over(
        &mut self,
        lost: u64,
        records: Vec<Record>,
        millis_behind_latest: u64,
        ended: Option<&Vec<ChildShard>>,
    ) -> Result<(), Pause> {
        let accepted = self.cursor.accept(records);
        if accepted.records.is_empty() && lost == 0 && ended.is_none() {
            return Ok(());
        }
        // The consumer may not be open yet, and nobody takes records before. So say now where it starts.
        let first = accepted.records.first().map(|first| Position::AtSequence(first.sequence_number));
        self.is_positioned(first.unwrap_or(self.cursor.position()));
        self.report(false).await;
        let records = match self.options.deaggregate {
            true => accepted.records.into_iter().flat_map(Record::unpack).collect(),
            false => accepted.records,
        };
        let diverged = ended.map_or(0, |_| self.cursor.diverged_at_the_end());
        if diverged > 0 {
            let why = "it was restored, or its mirror was promoted by force";
            warn!(stream = %self.stream, shard = %self.shard, "the shard lacks {diverged} records that were read: {why}");
        }
        let records = ShardRecords {
            shard: self.shard,
            records,
            behind_latest: Duration::from_millis(millis_behind_latest),
            missed: lost + accepted.missed + ended.map_or(0, |_| self.cursor.missed_at_the_end()),
            diverged,
            end_of_shard: ended.is_some(),
            children: ended.into_iter().flatten().map(|child| child.id).collect(),
            reading: 0,
        };
        self.out.send(Ok(Event::Records(records))).await.map_err(|_| Pause::End(End::Dropped))
    }

    /// Reports the position that a node has fixed for the start. Only the first report counts.
    fn is_positioned(&mut self, position: Position) {
        if let Some(tell) = self.positioned.take() {
            let _ = tell.send(position); // the receiver may be gone
        }
    }

    /// A node has answered. Returns whether reading was interrupted before.
    fn is_served(&mut self) -> bool {
        self.interrupted = None;
        let resumed = std::mem::take(&mut self.attempts) > 0;
        self.recovered |= resumed;
        resumed
    }

    /// Tells `out` that an interruption is over, and that the shard has been read to its tip. May wait for the
    /// application: report the position before.
    async fn report(&mut self, at_tip: bool) {
        if std::mem::take(&mut self.recovered) {
            self.out.recovered(Source::Shard(self.shard)).await;
        }
        if at_tip && !std::mem::replace(&mut self.at_tip, true) {
            self.out.reached(self.shard).await;
        }
    }

    async fn back_off(&mut self, retry_after: Duration) {
        self.attempts = self.attempts.saturating_add(1);
        time::sleep(backoff::wait(self.attempts, retry_after, &mut random::below)).await;
    }

    /// The error to stop with if a retry is useless.
    fn hopeless(&self, failure: &Failure) -> Option<Error> {
        let final_reasons = [Reason::InvalidArgument, Reason::StreamNotFound, Reason::ShardNotFound];
        // Only an operator can fix these. A node that is not sure of its copy of the access keys gives another reason.
        let locked_out = [Reason::Unauthenticated, Reason::PermissionDenied, Reason::NoStreamKey];
        let refused =
            failure.is_answer() && (final_reasons.contains(&failure.reason) || locked_out.contains(&failure.reason));
        refused.then(|| self.unread(failure).retry(false, Duration::ZERO))
    }

    fn unread(&self, failure: &Failure) -> Error {
        let error = Error::from(failure.clone()).not_done(true).of_shard(self.shard);
        error.context(format!("{} can't be read", self.shard))
    }

    fn children(&self, children: Vec<v1::ChildShard>) -> Result<Vec<ChildShard>, Pause> {
        children.into_iter().map(wire::child_shard).collect::<Result<_, _>>().map_err(|e| self.unreadable(&e))
    }

    fn unreadable(&self, why: &Unreadable) -> Pause {
        let message = format!("an answer about {} can't be read: {why}", self.shard);
        Pause::End(End::Failed(Error::new(ErrorKind::Internal, message).of_shard(self.shard)))
    }
}
