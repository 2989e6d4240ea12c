//! Follows the control shard, and this gateway's lane.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use braid_client::{ErrorKind, SequenceNumber};
use braid_devices::registry::BUS;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;
use tracing::debug;

use crate::Fatal;
use crate::gateway::Gateway;
use crate::refusal::Refusal;

/// The pause doubles while the shard is idle. It polls, because nodes pace a subscription at 2 MiB/s.
const PAUSE_MIN: Duration = Duration::from_millis(4);
const PAUSE_MAX: Duration = Duration::from_millis(32);
/// Longer than an election.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Copy, Clone, PartialEq)]
pub enum Role {
    Control,
    Lane,
}

pub(super) struct Poller {
    start: SequenceNumber,
    woken: Notify,
    /// They wait for a read that has not begun yet.
    waiting: Mutex<Vec<oneshot::Sender<()>>>,
}

impl Poller {
    pub fn new(start: SequenceNumber) -> Poller {
        Poller { start, woken: Notify::new(), waiting: Mutex::default() }
    }

    pub fn wake(&self) {
        self.woken.notify_one();
    }

    pub async fn catch_up(&self) -> Result<(), Refusal> {
        let (done, caught_up) = oneshot::channel();
        self.waiting.lock().unwrap().push(done);
        self.wake();
        let caught_up = timeout(CATCH_UP_TIMEOUT, caught_up).await.ok().and_then(Result::ok);
        caught_up.ok_or_else(|| Refusal::Unavailable(format!("the gateway can't read {BUS}")))
    }
}

/// Returns only if the stream was deleted or resharded. A restart then finds the new one, or says what to do.
pub async fn follow(gateway: Arc<Gateway>, role: Role) -> Fatal {
    let poller = match role {
        Role::Control => &gateway.hub.control,
        Role::Lane if gateway.bus.is_sharded() => &gateway.hub.lane,
        Role::Lane => return std::future::pending().await,
    };
    let (mut after, mut pause, mut waiting) = (poller.start, PAUSE_MIN, Vec::new());
    loop {
        waiting.append(&mut poller.waiting.lock().unwrap());
        waiting.retain(|done| !done.is_closed());
        match gateway.bus.read(after).await {
            Ok(page) if page.end_of_shard => return format!("the stream {BUS} was split or merged").into(),
            Ok(page) => {
                gateway.hub.dispatch(role, &page.records, !page.has_more);
                after = page.records.last().map_or(after, |last| last.sequence_number);
                if page.has_more {
                    continue;
                }
                for done in waiting.drain(..) {
                    let _ = done.send(());
                }
                pause = if page.records.is_empty() { (pause * 2).min(PAUSE_MAX) } else { PAUSE_MIN };
            }
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidArgument) => {
                return format!("the stream {BUS} is gone: {error}").into();
            }
            Err(error) if error.kind() == ErrorKind::Refused => return format!("can't read {BUS}: {error}").into(),
            Err(error) => {
                debug!("can't read {BUS}: {error}");
                pause = PAUSE_MAX;
            }
        }
        let _ = timeout(pause, poller.woken.notified()).await;
    }
}
