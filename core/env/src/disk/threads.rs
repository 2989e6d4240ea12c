//! The threads that do blocking disk work: up to eight that write and sync, eight that read, four that read backlogs, and three that
//! read ahead.
//!
//! Invariant: the jobs of one [`Lane`] run one at a time, in order. A file has one lane, so its writes and fsyncs never
//! overtake each other. A slow fsync of one file delays no other file and no read:
//!
//! ```text
//!    lane of file A:  w w s ┐
//!    lane of file B:  w s   ├─▶ queue of lanes with work ─▶ braid-write-0..7
//!    lane of file C:  w     ┘
//!    reads            r r r ──▶ queue                    ─▶ braid-read-0..7
//!    backlogs         r r r ──▶ queue                    ─▶ braid-backlog-0..3
//! ```
//!
//! These queues have no limit of their own: a caller waits for its job, so there are at most as many jobs as waiting
//! callers. If a caller stops waiting, its job still runs.

use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};

use tokio::sync::oneshot;

type Job = Box<dyn FnOnce() + Send>;

/// Enough to fsync the logs of the default six groups and the catalog at the same time.
static WRITERS: Pool = Pool::new("braid-write", 8);
/// The page cache serves most reads, so one or two threads are enough then. Consumers that catch up read from disk, and a disk
/// serves several reads at the same time. A thread starts when it is first needed.
static READERS: Pool = Pool::new("braid-read", 8);

/// These get a tenth of another thread's share of the CPU. Their results feed the work of catching up, so under load that slows
/// down, and appends don't. With even less, a consumer of a busy node might never catch up.
static BACKGROUND_READERS: Pool = Pool::new("braid-backlog", 4).with_niceness(10);

/// One, so that all logs together keep the disk's queue short.
static PREFETCHER: Pool = Pool::new("braid-prefetch", 1).with_niceness(10);

/// These need next to no CPU time. With a low priority, they would only leave the disk idle between their reads.
pub(super) static UNCACHED_READERS: Pool = Pool::new("braid-direct", 2);

/// No caller waits for a prefetch, so the queue needs its own limit. In a longer queue, a prefetch would finish too late to help.
const PREFETCHES_MAX: usize = 512;

/// Jobs of one lane that a thread runs before other lanes get their turn.
const JOBS_PER_TURN: usize = 16;

/// Runs `job` on a read thread.
pub(super) async fn read<T: Send + 'static>(job: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    READERS.submit(job).await
}

/// Runs `job` on a read thread with a low priority.
pub(super) async fn read_in_background<T: Send + 'static>(
    job: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    BACKGROUND_READERS.submit(job).await
}

/// Runs `job` after the earlier prefetches, or never.
pub(super) fn prefetch(job: impl FnOnce() + Send + 'static) {
    if locked(&PREFETCHER.state).jobs.len() < PREFETCHES_MAX {
        let _ = PREFETCHER.push(Box::new(job));
    }
}

/// Runs `job` on a write thread, in no particular order.
pub(super) async fn write<T: Send + 'static>(job: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    WRITERS.submit(job).await
}

/// A queue of jobs that run in order on the write threads.
#[derive(Clone, Default)]
pub(super) struct Lane(Arc<Mutex<LaneState>>);

#[derive(Default)]
struct LaneState {
    jobs: VecDeque<Job>,
    /// Whether the lane is in the pool's queue or running.
    scheduled: bool,
}

impl Lane {
    /// Runs `job` after all earlier jobs of this lane. The job is queued at the first poll.
    pub(super) async fn write<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (job, done) = answered(job);
        self.push(job)?;
        answer(done).await
    }

    fn push(&self, job: Job) -> io::Result<()> {
        let mut state = locked(&self.0);
        let mut idle = None;
        if !state.scheduled {
            let lane = self.clone();
            idle = WRITERS.enqueue(Box::new(move || lane.run_a_turn()))?;
            state.scheduled = true;
        }
        state.jobs.push_back(job);
        // A woken thread often preempts this one, and would at once wait for the lock.
        drop(state);
        idle.inspect(Thread::unpark);
        Ok(())
    }

    fn run_a_turn(self) {
        for _ in 0..JOBS_PER_TURN {
            let job = {
                let mut state = locked(&self.0);
                let Some(job) = state.jobs.pop_front() else {
                    state.scheduled = false;
                    return;
                };
                job
            };
            job();
        }
        // This runs on one of the pool's threads, so the pool has a thread and can't refuse the job.
        WRITERS.push(Box::new(move || self.run_a_turn())).expect("a pool with threads takes jobs");
    }
}

fn answered<T: Send + 'static>(
    job: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> (Job, oneshot::Receiver<io::Result<T>>) {
    let (tell, done) = oneshot::channel();
    let job = move || {
        // A panic must stop neither the thread nor the lane. The caller notices it because `tell` is dropped.
        if let Ok(result) = catch_unwind(AssertUnwindSafe(job)) {
            let _ = tell.send(result);
        }
    };
    (Box::new(job), done)
}

async fn answer<T>(done: oneshot::Receiver<io::Result<T>>) -> io::Result<T> {
    match done.await {
        Ok(result) => result,
        Err(_) => Err(io::Error::other("the disk job panicked: its outcome is unknown")),
    }
}

pub(crate) struct Pool {
    name: &'static str,
    threads_max: usize,
    niceness: i32,
    state: Mutex<PoolState>,
}

struct PoolState {
    jobs: VecDeque<Job>,
    threads: usize,
    /// The threads that wait for work. The last one gets the next job: its stack is the likeliest to be in the CPU's cache.
    idle: Vec<Thread>,
}

impl Pool {
    pub(crate) async fn submit<T: Send + 'static>(
        &'static self,
        job: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (job, done) = answered(job);
        self.push(job)?;
        answer(done).await
    }

    pub(crate) const fn new(name: &'static str, threads_max: usize) -> Pool {
        Pool {
            name,
            threads_max,
            niceness: 0,
            state: Mutex::new(PoolState { jobs: VecDeque::new(), threads: 0, idle: Vec::new() }),
        }
    }

    pub(crate) const fn with_niceness(mut self, niceness: i32) -> Pool {
        self.niceness = niceness;
        self
    }

    /// Fails only if the pool has no thread and can't start one.
    fn push(&'static self, job: Job) -> io::Result<()> {
        self.enqueue(job)?.inspect(Thread::unpark);
        Ok(())
    }

    /// Like `push`, but returns the thread that the caller must unpark.
    fn enqueue(&'static self, job: Job) -> io::Result<Option<Thread>> {
        let mut state = locked(&self.state);
        let idle = state.idle.pop();
        if idle.is_none() && state.threads < self.threads_max {
            let name = format!("{}-{}", self.name, state.threads);
            let started = thread::Builder::new().name(name).spawn(|| self.run());
            match started {
                Ok(_) => state.threads += 1,
                Err(e) if state.threads == 0 => return Err(e),
                Err(_) => {} // The existing threads are enough.
            }
        }
        state.jobs.push_back(job);
        Ok(idle)
    }

    fn run(&self) {
        // Only Linux applies it to the calling thread alone.
        if cfg!(target_os = "linux") && self.niceness > 0 {
            // SAFETY: no memory is passed. If it fails, the thread keeps its priority.
            unsafe { libc::nice(self.niceness) };
        }
        let (this, mut state) = (thread::current(), locked(&self.state));
        loop {
            if let Some(job) = state.jobs.pop_front() {
                drop(state);
                job();
                state = locked(&self.state);
            } else {
                state.idle.push(this.clone());
                drop(state);
                thread::park();
                state = locked(&self.state);
                // It is still there after a spurious wake-up.
                state.idle.retain(|other| other.id() != this.id());
            }
        }
    }
}

/// No code panics while it holds one of these locks: a job's panic is caught outside of them.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc;
    use std::task::{Context, Waker};

    /// A context for polling a future by hand; nothing is woken.
    fn nobody() -> Context<'static> {
        Context::from_waker(Waker::noop())
    }

    #[tokio::test]
    async fn a_lane_runs_one_job_at_a_time_in_order() {
        let lane = Lane::default();
        let running = Arc::new(AtomicBool::new(false));
        let ran = Arc::new(Mutex::new(Vec::new()));
        let jobs = (0..500).map(|i| {
            let (running, ran) = (running.clone(), ran.clone());
            lane.write(move || {
                assert!(!running.swap(true, Ordering::SeqCst), "two at a time");
                // Gives another thread time to run a job, if the lane wrongly allowed that.
                (0..20).for_each(|_| thread::yield_now());
                locked(&ran).push(i);
                running.store(false, Ordering::SeqCst);
                Ok(())
            })
        });
        for done in futures_util::future::join_all(jobs).await {
            done.unwrap();
        }
        assert_eq!(*locked(&ran), (0..500).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn a_stuck_write_holds_up_neither_reads_nor_other_lanes() {
        let stuck = Lane::default();
        let (release, wait) = mpsc::channel::<()>();
        let mut slow = Box::pin(stuck.write(move || {
            wait.recv().expect("released");
            Ok(1)
        }));
        assert!(slow.as_mut().poll(&mut nobody()).is_pending());
        assert_eq!(read(|| Ok(2)).await.unwrap(), 2);
        assert_eq!(Lane::default().write(|| Ok(3)).await.unwrap(), 3);
        assert_eq!(write(|| Ok(4)).await.unwrap(), 4);
        release.send(()).unwrap();
        assert_eq!(slow.await.unwrap(), 1);
    }

    #[tokio::test]
    async fn a_job_whose_caller_left_still_runs_in_its_turn() {
        let lane = Lane::default();
        let (ran, did_run) = mpsc::channel();
        {
            let mut left = Box::pin(lane.write(move || {
                ran.send(()).unwrap();
                Ok(())
            }));
            let _ = left.as_mut().poll(&mut nobody());
        }
        lane.write(|| Ok(())).await.unwrap();
        did_run.try_recv().expect("it ran before the later job");
    }

    #[tokio::test]
    async fn a_panic_is_an_error_and_the_thread_goes_on() {
        let lane = Lane::default();
        for _ in 0..8 {
            let panics: io::Result<()> = lane.write(|| panic!("on purpose")).await;
            assert!(panics.unwrap_err().to_string().contains("unknown"));
        }
        assert_eq!(lane.write(|| Ok(5)).await.unwrap(), 5);
    }

    #[test]
    fn prefetches_run_in_order_and_those_behind_a_full_queue_are_dropped() {
        let ((ran, order), (resume, paused)) = (std::sync::mpsc::channel(), std::sync::mpsc::channel::<()>());
        let (began, next) = (ran.clone(), || order.recv_timeout(std::time::Duration::from_secs(60)).ok());
        prefetch(move || _ = (began.send(usize::MAX), paused.recv()));
        assert_eq!(next(), Some(usize::MAX));
        for (nth, ran) in vec![ran; PREFETCHES_MAX + 10].into_iter().enumerate() {
            prefetch(move || ran.send(nth).unwrap());
        }
        drop(resume);
        assert_eq!(Vec::from_iter(std::iter::from_fn(next)), Vec::from_iter(0..PREFETCHES_MAX));
    }
}
