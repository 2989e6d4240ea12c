//! The background task of [`Leases`](super::Leases): sends heartbeats, and grants, recalls and ends leases as the responses say.
//!
//! A lease that has ended here is released in every heartbeat until the cluster no longer lists its epoch.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_env::time::{self, Instant};
use braid_env::{random, watch};
use braid_proto::v1;
use braid_stream::GroupId;
use tracing::debug;

use super::lease::{ShardLease, Status};
use super::tips::Tips;
use super::{Inbox, Shared};
use crate::admin::shards::ShardId;
use crate::caller::{Reason, backoff};
use crate::error::Error;
use crate::group::member::Joining;
use crate::group::origin::LeaseOrigin;
use crate::wire;

/// A member learns of grants and recalls only from its heartbeats, so this bounds how long a shard waits for it.
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Leases that end together are released in one heartbeat.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

pub(super) struct Heartbeats {
    shared: Arc<Shared>,
    inbox: Arc<Mutex<Inbox>>,
    deliver: watch::Sender<()>,
    incarnation: u64,
    /// When the last successful heartbeat was sent.
    renewed: Instant,
    granted: BTreeMap<ShardId, Grant>,
    /// New shards, whose metadata the next heartbeat requests.
    offered: Vec<ShardId>,
    tips: BTreeMap<GroupId, Arc<Tips>>,
}

/// A lease that the application was given. Dropping it ends the lease.
struct Grant {
    epoch: u64,
    status: watch::Sender<Status>,
    origin: LeaseOrigin,
}

impl Heartbeats {
    pub async fn join(
        shared: Arc<Shared>,
        inbox: Arc<Mutex<Inbox>>,
        deliver: watch::Sender<()>,
    ) -> Result<Heartbeats, Error> {
        // A cluster that issues no incarnation carries the heartbeat out. With `leaves`, it assigns no shards.
        let request = v1::ConsumerGroupHeartbeatRequest { leaves: true, ..shared.member.heartbeat(Some(0)) };
        let mut joining = Joining::new(&shared.member.client);
        let response = loop {
            if let Some(response) = joining.attempt(shared.member.send(request.clone())).await? {
                break response;
            }
        };
        let incarnation = response.incarnation.ok_or_else(|| {
            let message = "leases need feature level 7: upgrade all nodes, then run `braid cluster upgrade --finalize`";
            Error::refused(Reason::Unsupported, message.to_owned())
        })?;
        let (granted, offered, tips) = Default::default();
        let mut heartbeats =
            Heartbeats { shared, inbox, deliver, incarnation, renewed: Instant::now(), granted, offered, tips };
        loop {
            if joining.attempt(heartbeats.beat()).await?.is_some() {
                return Ok(heartbeats);
            }
        }
    }

    pub async fn run(mut self, mut leaving: watch::Receiver<bool>) {
        let (member, mut attempt) = (self.shared.member.clone(), 0);
        while !*leaving.borrow_and_update() {
            let interval = match self.beat().await {
                Ok(interval) => {
                    attempt = 0;
                    interval
                }
                Err(error) if member.is_fatal(&error, self.renewed.elapsed(), false) => {
                    self.inbox.lock().expect("no panic while locked").failure = Some(error);
                    return;
                }
                Err(error) => {
                    debug!(group = member.group, %error, "a heartbeat failed");
                    attempt += 1;
                    backoff::wait(attempt, error.retry_after(), &mut random::below)
                }
            };
            let _ = self.expiring(time::timeout(interval, leaving.changed())).await; // either way, it is time for a heartbeat
            time::sleep(INTERVAL_MIN).await;
        }
        let reports = std::mem::take(&mut self.granted).into_iter().map(|(shard, grant)| grant.report(shard));
        let progress = reports.filter(|report| report.start_offset.is_some()).collect();
        let request =
            v1::ConsumerGroupHeartbeatRequest { progress, leaves: true, ..member.heartbeat(Some(self.incarnation)) };
        if let Err(error) = member.send(request).await {
            debug!(group = member.group, %error, "leaving failed: the session ends by itself");
        }
    }

    /// Waits for `future`, and ends all leases if the session expires meanwhile.
    async fn expiring<T>(&self, future: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            never = async {
                time::sleep_until(self.renewed + self.shared.member.options.session).await;
                self.granted.values().for_each(Grant::end);
                std::future::pending().await
            } => never,
            output = future => output,
        }
    }

    /// Sends a heartbeat, and follows the response. Returns when to send the next one.
    async fn beat(&mut self) -> Result<Duration, Error> {
        let reports = Vec::from_iter(self.granted.iter().map(|(shard, grant)| grant.report(*shard)));
        let has_news = |report: &&v1::ShardProgress| report.released || report.start_offset.is_some();
        let request = v1::ConsumerGroupHeartbeatRequest {
            progress: reports.iter().filter(has_news).cloned().collect(),
            metadata_shard_ids: self.offered.iter().map(ShardId::to_string).collect(),
            ..self.shared.member.heartbeat(Some(self.incarnation))
        };
        let sent = Instant::now();
        let response = self.expiring(self.shared.member.send(request)).await?;
        self.renewed = sent;
        for (grant, report) in self.granted.values_mut().zip(reports) {
            grant.origin.reported(report.start_offset);
        }
        self.follow(response.leases)?;
        let interval = Duration::from_millis(response.next_ms.into()).min(INTERVAL_MAX);
        Ok(if self.offered.is_empty() { interval } else { Duration::ZERO })
    }

    fn follow(&mut self, listed: Vec<v1::ShardLease>) -> Result<(), Error> {
        let listed = listed.into_iter().map(|mut lease| Ok((lease.metadata.take(), wire::lease(lease)?)));
        let listed: Result<Vec<_>, wire::Unreadable> = listed.collect();
        let listed = listed.map_err(|error| error.in_answer_to("ConsumerGroupHeartbeat"))?;
        let epochs: BTreeMap<ShardId, u64> = listed.iter().map(|(_, lease)| (lease.shard, lease.epoch)).collect();
        self.granted.retain(|shard, grant| epochs.get(shard) == Some(&grant.epoch));
        self.offered.clear();
        for (metadata, lease) in listed {
            match (self.granted.get(&lease.shard), lease.group, metadata) {
                (Some(grant), ..) if lease.release => grant.recall(),
                // A leader whose catalog lags names the shard's Raft group in a later response.
                (Some(_), ..) | (None, None, _) => {}
                (None, Some(_), None) => self.offered.push(lease.shard),
                (None, Some(group), Some(metadata)) => {
                    let tips = self
                        .tips
                        .entry(group)
                        .or_insert_with(|| Arc::new(Tips::new(self.shared.member.clone(), group)));
                    let status = watch::channel(if lease.release { Status::Recalled } else { Status::Held }).0;
                    let origin = LeaseOrigin::new(&lease, self.shared.member.options.start);
                    let granted = ShardLease::new(
                        self.shared.clone(),
                        tips.clone(),
                        &lease,
                        &metadata,
                        status.clone(),
                        origin.share(),
                    );
                    self.granted.insert(lease.shard, Grant { epoch: lease.epoch, status, origin });
                    self.inbox.lock().expect("no panic while locked").leases.insert(lease.shard, granted);
                    self.deliver.send_replace(());
                }
            }
        }
        Ok(())
    }
}

impl Grant {
    fn report(&self, shard: ShardId) -> v1::ShardProgress {
        v1::ShardProgress {
            shard_id: shard.to_string(),
            epoch: self.epoch,
            released: *self.status.borrow() == Status::Lost,
            start_offset: self.origin.to_report(),
            ..Default::default()
        }
    }

    fn recall(&self) {
        self.status.send_if_modified(|status| status.advance(Status::Recalled));
    }

    fn end(&self) {
        self.status.send_if_modified(|status| *status != Status::Finishing && status.advance(Status::Lost));
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        self.end();
    }
}
