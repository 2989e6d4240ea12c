//! What every member of a consumer group does: builds and sends heartbeats, and decides which failures end its membership.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use braid_env::random;
use braid_env::time::{self, Instant};
use braid_proto::v1;
use braid_stream::GroupId;

use super::GroupOptions;
use crate::caller::{Reason, Repeat, backoff};
use crate::client::Client;
use crate::consumer::Position;
use crate::error::Error;
use crate::options::refused;
use crate::wire;

pub(super) struct Member {
    pub client: Client,
    pub stream: Arc<str>,
    pub group: String,
    pub options: GroupOptions,
    home: AtomicU32,
}

/// Retries the heartbeats with which a member joins, until the client's `call_timeout`. One heartbeat has only half a session.
pub(super) struct Joining {
    deadline: Instant,
    attempts: u32,
    /// Whether no heartbeat so far was carried out.
    not_done: bool,
    last_failure: Option<Error>,
}

impl Member {
    pub(super) fn new(client: Client, stream: &str, group: &str, options: GroupOptions) -> Result<Member, Error> {
        if let Position::AtSequence(_) | Position::AfterSequence(_) = options.start {
            return Err(refused("start", options.start, "TrimHorizon, Latest or AtTimestamp".to_owned()));
        }
        Ok(Member {
            client,
            stream: Arc::from(stream),
            group: group.to_owned(),
            options,
            home: GroupId::PLACES.0.into(),
        })
    }

    /// The Raft group that held the consumer group at the last heartbeat.
    pub(super) fn home(&self) -> GroupId {
        GroupId(self.home.load(Ordering::Relaxed))
    }

    /// A heartbeat that reports nothing.
    pub(super) fn heartbeat(&self, incarnation: Option<u64>) -> v1::ConsumerGroupHeartbeatRequest {
        let (kind, sequence_number, timestamp_ms) = wire::position(self.options.start);
        v1::ConsumerGroupHeartbeatRequest {
            stream_name: self.stream.to_string(),
            group_name: self.group.clone(),
            member: self.options.member.clone(),
            starting_position: Some(v1::StartingPosition { r#type: kind.into(), sequence_number, timestamp_ms }),
            session_ms: u32::try_from(self.options.session.as_millis()).unwrap_or(u32::MAX),
            incarnation,
            ..Default::default()
        }
    }

    pub(super) async fn send(
        &self,
        request: v1::ConsumerGroupHeartbeatRequest,
    ) -> Result<v1::ConsumerGroupHeartbeatResponse, Error> {
        // A lost heartbeat is repeated soon, with newer facts. Within this time, another node is asked if one is silent: a member
        // once stayed with a frozen node until its session was over.
        let caller = self.client.caller.within(self.options.session / 2);
        let response = caller.call(Repeat::Idempotent, request, |mut node, request| async move {
            node.consumer_group_heartbeat(request).await
        });
        response
            .await
            .inspect(|response| self.home.store(response.home_group.unwrap_or(GroupId::PLACES.0), Ordering::Relaxed))
    }

    /// Whether a heartbeat's failure ends the membership. `silence`: the time since the last successful one.
    pub(super) fn is_fatal(&self, error: &Error, silence: Duration, is_ending: bool) -> bool {
        // A policy may be fixed within the session. After that, the member has lost its shards anyway.
        let may_be_fixed =
            error.reason() == Some(Reason::PermissionDenied) && !is_ending && silence < self.options.session;
        !error.is_retryable() && error.certainly_not_done() && !may_be_fixed
    }
}

impl Joining {
    pub(super) fn new(client: &Client) -> Joining {
        Joining { deadline: client.caller.deadline(), attempts: 0, not_done: true, last_failure: None }
    }

    /// Awaits one heartbeat. Returns `None` if it has failed, and it is time for another one.
    pub(super) async fn attempt<T>(
        &mut self,
        heartbeat: impl Future<Output = Result<T, Error>>,
    ) -> Result<Option<T>, Error> {
        let result = match self.last_failure.take() {
            None => heartbeat.await,
            Some(failure) => time::timeout_at(self.deadline, heartbeat).await.map_err(|_| failure.not_done(false))?,
        };
        let error = match result {
            Ok(response) => return Ok(Some(response)),
            Err(error) => error,
        };
        self.attempts += 1;
        self.not_done &= error.certainly_not_done();
        let wait = backoff::wait(self.attempts, error.retry_after(), &mut random::below);
        if !error.is_retryable() || Instant::now() + wait >= self.deadline {
            return Err(error.not_done(self.not_done));
        }
        self.last_failure = Some(error);
        time::sleep(wait).await;
        Ok(None)
    }
}
