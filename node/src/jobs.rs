//! Runs a node's background jobs again and again (`background/tables.rs` lists them).
//!
//! Invariant: no job waits for another one. A job's work for one group or stream does not delay its work for the
//! others, and does not start again before it has ended.

use std::collections::{BTreeSet, VecDeque};
use std::pin::{Pin, pin};
use std::time::Duration;

use braid_env::{time, watch};
use braid_log::LogIndex;
use futures_util::StreamExt;
use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use tracing::Instrument;

use crate::replication::{CatalogHandle, Groups};

/// The groups or streams that one job works on at the same time. A node that starts with a thousand groups would
/// otherwise read all of their logs at once.
const AT_ONCE: usize = 32;

/// Where a job runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// On every node.
    EveryNode,
    /// On the node that leads the catalog.
    CatalogLeader,
    /// For each group, on the node that leads it. The subject is the group's number.
    GroupLeader,
    /// For each replica on this node. The subject is the group's number.
    EveryReplica,
}

/// How often a job runs.
#[derive(Clone, Copy, Debug)]
pub enum When {
    /// After each pause of this length.
    Every(Duration),
    /// As soon as the catalog has changed, and at least this often.
    Changed(Duration),
    /// At the start only, for work that has a loop of its own.
    Once,
}

type Ended<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

/// A background job.
pub struct Job<'a> {
    /// For logs.
    name: &'static str,
    scope: Scope,
    when: When,
    /// The numbers of the streams or groups to run for, where the scope does not select them.
    subjects: Box<dyn Fn() -> Vec<u32> + Send + Sync + 'a>,
    run: Box<dyn Fn(u32) -> Ended<'a> + Send + Sync + 'a>,
}

impl<'a> Job<'a> {
    /// A job that runs once as a whole, or once for each group that the scope selects.
    pub fn new<Run, Done>(name: &'static str, scope: Scope, when: When, run: Run) -> Job<'a>
    where
        Run: Fn(u32) -> Done + Send + Sync + 'a,
        Done: Future<Output = ()> + Send + 'a,
    {
        Job { name, scope, when, subjects: Box::new(|| vec![0]), run: Box::new(move |subject| Box::pin(run(subject))) }
    }

    /// Runs the job once for each of these subjects.
    pub fn for_each(self, subjects: impl Fn() -> Vec<u32> + Send + Sync + 'a) -> Job<'a> {
        Job { subjects: Box::new(subjects), ..self }
    }

    fn subjects(&self, catalog: &CatalogHandle, groups: &Groups) -> Vec<u32> {
        let replicas = groups.all().into_iter();
        match self.scope {
            Scope::CatalogLeader if !catalog.is_leader() => Vec::new(),
            Scope::CatalogLeader | Scope::EveryNode => (self.subjects)(),
            Scope::EveryReplica => replicas.map(|it| it.id().0).collect(),
            Scope::GroupLeader => replicas.filter(|it| it.is_leader()).map(|it| it.id().0).collect(),
        }
    }

    /// Runs the job for the subjects that there are each time. `changed`: the catalog.
    async fn repeat(&self, subjects: impl Fn() -> Vec<u32>, mut changed: watch::Receiver<LogIndex>) {
        let mut begun = BTreeSet::new();
        let mut under_way = FuturesUnordered::new();
        if let When::Every(_) = self.when {
            self.when.next(&mut changed).await;
        }
        loop {
            // Mark the change as seen before looking, so that no later change is missed.
            changed.borrow_and_update();
            let mut waiting: VecDeque<u32> = subjects().into_iter().filter(|it| !begun.contains(it)).collect();
            let mut next = pin!(self.when.next(&mut changed));
            loop {
                while begun.len() < AT_ONCE
                    && let Some(subject) = waiting.pop_front()
                {
                    begun.insert(subject);
                    under_way.push(self.run_for(subject));
                }
                let Some(ended) = until(next.as_mut(), &mut under_way).await else { break };
                begun.remove(&ended);
            }
        }
    }

    async fn run_for(&self, subject: u32) -> u32 {
        let span = tracing::debug_span!("job", name = self.name, subject);
        (self.run)(subject).instrument(span).await;
        subject
    }
}

impl When {
    async fn next(self, changed: &mut watch::Receiver<LogIndex>) {
        match self {
            When::Every(pause) => {
                braid_probe::job_scheduled(pause);
                time::sleep(pause).await;
            }
            When::Changed(most) => drop(time::timeout(most, changed.changed()).await),
            When::Once => std::future::pending().await,
        }
    }
}

/// The subject whose run ends before `next` does; `None` once `next` has ended.
async fn until<Done: Future<Output = u32>>(
    next: Pin<&mut impl Future<Output = ()>>,
    under_way: &mut FuturesUnordered<Done>,
) -> Option<u32> {
    if under_way.is_empty() {
        next.await;
        return None;
    }
    match select(next, under_way.next()).await {
        Either::Left(_) => None,
        Either::Right((ended, _)) => ended,
    }
}

/// Runs all jobs until dropped.
pub async fn run(jobs: Vec<Job<'_>>, catalog: &CatalogHandle, groups: &Groups) {
    // Unlike `join_all` with few futures, this polls only the job that was woken.
    let repeating = jobs.iter().map(|job| job.repeat(|| job.subjects(catalog, groups), catalog.applied()));
    FuturesUnordered::from_iter(repeating).count().await;
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    const PERIOD: Duration = Duration::from_secs(1);

    /// Runs a job for 10 periods; what it began, in order. Runs for subject 0 never end.
    async fn begun(subjects: u32) -> Vec<u32> {
        let begun = Mutex::new(Vec::new());
        let job = Job::new("test", Scope::EveryNode, When::Every(PERIOD), |subject| {
            begun.lock().unwrap().push(subject);
            async move {
                if subject == 0 {
                    std::future::pending::<()>().await;
                }
            }
        });
        let (_catalog, changed) = watch::channel(LogIndex(0));
        let _ = time::timeout(PERIOD * 21 / 2, job.repeat(|| (0..subjects).collect(), changed)).await;
        drop(job);
        begun.into_inner().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_subject_that_takes_long_delays_no_other_and_is_not_begun_twice() {
        let begun = begun(2).await;
        let of = |subject| begun.iter().filter(|it| **it == subject).count();
        assert_eq!((of(0), of(1)), (1, 10));
    }

    #[tokio::test(start_paused = true)]
    async fn more_subjects_than_run_at_once_all_have_their_turn() {
        let subjects = 3 * AT_ONCE as u32;
        assert_eq!(begun(subjects).await[..subjects as usize], (0..subjects).collect::<Vec<_>>());
    }
}
