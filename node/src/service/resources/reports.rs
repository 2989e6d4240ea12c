//! Workers' reports: soft state, which the next heartbeats rebuild at a new coordinator.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_env::time::Instant;
use braid_stream::catalog::{ResourceError, ResourceUid};
use braid_stream::limits::{
    RESOURCES_CEILING, WAITING_BYTES_MAX, WORKER_NAME_BYTES_MAX, WORKER_REPORT_MS, WORKERS_MAX,
};

use crate::call::{Error, Reason, WorkerReport};

type OfWorker = BTreeMap<ResourceUid, WorkerReport>;

/// Each worker's last reports, and when they came.
#[derive(Default)]
pub(super) struct Reports(BTreeMap<String, (Instant, OfWorker)>);

impl Reports {
    pub(super) fn replace(&mut self, worker: &str, reports: OfWorker) -> Result<(), Error> {
        self.0.retain(|name, (heard, _)| name != worker && is_recent(*heard));
        if self.0.len() >= WORKERS_MAX {
            return Err(Error::new(Reason::LimitExceeded, format!("the cluster already has {WORKERS_MAX} workers")));
        }
        self.0.insert(worker.into(), (Instant::now(), reports));
        Ok(())
    }

    /// In order of the workers' names.
    pub(super) fn about(&self, uid: ResourceUid) -> Vec<WorkerReport> {
        let named = |(worker, (_, reports)): (&String, &(Instant, OfWorker))| {
            Some(WorkerReport { worker: worker.clone(), ..reports.get(&uid)?.clone() })
        };
        let recent = self.0.iter().filter(|(_, (heard, _))| is_recent(*heard));
        recent.filter_map(named).collect()
    }
}

fn is_recent(heard: Instant) -> bool {
    heard.elapsed() < Duration::from_millis(WORKER_REPORT_MS)
}

/// Checks the limits of one heartbeat.
pub(super) fn check(worker: &str, reports: &OfWorker) -> Result<(), Error> {
    // A worker may still be stopping resources that others have replaced.
    ResourceError::check_size("reports", reports.len(), 2 * RESOURCES_CEILING)?;
    for why in reports.values().filter_map(|report| report.waiting.as_ref()) {
        ResourceError::check_size("bytes in `waiting`", why.len(), WAITING_BYTES_MAX)?;
    }
    if !(1..=WORKER_NAME_BYTES_MAX).contains(&worker.len()) || worker.contains(char::is_control) {
        let rule = format!("must have 1 to {WORKER_NAME_BYTES_MAX} bytes, and no control character");
        return Err(Error::invalid("worker", rule));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use braid_env::time;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn silent_workers_expire_and_make_room() {
        let mut reports = Reports::default();
        let uid = ResourceUid(7);
        let one = || OfWorker::from([(uid, WorkerReport::default())]);
        for worker in 0..WORKERS_MAX {
            reports.replace(&worker.to_string(), one()).unwrap();
        }
        assert_eq!(reports.replace("late", one()).unwrap_err().reason, Reason::LimitExceeded);
        time::sleep(Duration::from_millis(WORKER_REPORT_MS - 1)).await;
        reports.replace("0", one()).unwrap();
        assert_eq!(reports.about(uid).len(), WORKERS_MAX);
        time::sleep(Duration::from_millis(1)).await;
        assert_eq!(reports.about(uid).len(), 1);
        reports.replace("late", one()).unwrap();
    }
}
