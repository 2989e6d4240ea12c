//! Tasks: the only place that spawns them.
//!
//! Invariant: a task runs in the seams of the task that spawned it.

use std::any::Any;
use std::fmt;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use crate::disk::threads::Pool;
use crate::host::Host;
use crate::seam::Seams;

/// Starts `future` on the simulated host, if there is one, otherwise on the current tokio runtime. If the handle is
/// dropped, the task continues.
///
/// # Panics
///
/// If there is neither.
#[track_caller]
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    spawn_boxed(Box::pin(future))
}

/// Not generic over the future: each branch would compile its own copy of all that it awaits, and of tokio's task (ADR 3).
#[track_caller]
fn spawn_boxed<T: Send + 'static>(future: BoxFuture<'static, T>) -> JoinHandle<T> {
    let seams = Seams::current();
    JoinHandle(if seams.is_real() {
        Handle::Tokio(tokio::spawn(future))
    } else if let Some(host) = seams.host().cloned() {
        let end = Arc::new(Mutex::new(End { outcome: None, over: false, waiting: None }));
        let job = Watched { future, end: end.clone(), host: host.clone() };
        let task = host.spawn(seams, Box::pin(job));
        Handle::Host { host, task, end }
    } else {
        Handle::Tokio(tokio::spawn(seams.within(future).boxed()))
    })
}

/// Like [`spawn`], for a task that others wait for as long as the process runs. If it panics, the process ends at once, as if
/// it had been killed: otherwise it would look alive and answer nobody. The simulator reports every panic anyway.
#[track_caller]
pub fn spawn_vital<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let mut future = future.boxed();
    if !Seams::current().is_real() {
        return spawn_boxed(future);
    }
    spawn(std::future::poll_fn(move |cx| {
        // The panic's message is on stderr already.
        catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx))).unwrap_or_else(|_| std::process::abort())
    }))
}

/// Runs pure work of a millisecond or more on a thread with a low priority. With simulated seams, it runs at once.
///
/// # Panics
///
/// If `work` does, or no thread can be started.
pub async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    // One thread for each core, started when it is needed. With at least four, long work does not hold up short work.
    static POOL: LazyLock<Pool> = LazyLock::new(|| {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Pool::new("braid-compute", cores.max(4)).with_niceness(10)
    });
    if Seams::current().is_real() { POOL.submit(|| Ok(work())).await.expect("pure work ends") } else { work() }
}

/// Runs work that may wait for a disk, or take long, on a thread of its own. The work ends even if the caller stops waiting.
/// With simulated seams, it runs at once.
///
/// # Panics
///
/// If `work` does.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    if !Seams::current().is_real() {
        return work();
    }
    match tokio::task::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and drops the caller next.
        Err(Err(_)) => std::future::pending().await,
    }
}

/// The number of threads that run tasks. One with simulated seams, and outside of a runtime.
pub fn worker_threads() -> usize {
    match tokio::runtime::Handle::try_current() {
        Ok(runtime) if Seams::current().is_real() => runtime.metrics().num_workers(),
        _ => 1,
    }
}

/// Lets other tasks run that are ready.
pub async fn yield_now() {
    let mut yielded = false;
    std::future::poll_fn(move |cx| {
        if std::mem::replace(&mut yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// A spawned task. As a future, it resolves to the task's result.
pub struct JoinHandle<T>(Handle<T>);

enum Handle<T> {
    Tokio(tokio::task::JoinHandle<T>),
    Host { host: Arc<dyn Host>, task: u64, end: Shared<T> },
}

impl<T> JoinHandle<T> {
    /// Cancels the task at its next await. Does nothing if the task has ended.
    pub fn abort(&self) {
        match &self.0 {
            Handle::Tokio(handle) => handle.abort(),
            Handle::Host { host, task, .. } => host.abort(*task),
        }
    }

    /// Whether the task has ended, in any way.
    pub fn is_finished(&self) -> bool {
        match &self.0 {
            Handle::Tokio(handle) => handle.is_finished(),
            Handle::Host { end, .. } => locked(end).over,
        }
    }
}

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.0 {
            Handle::Tokio(handle) => Pin::new(handle).poll(cx).map(|r| r.map_err(|e| JoinError(Died::Tokio(e)))),
            Handle::Host { end, .. } => {
                let mut end = locked(end);
                match end.outcome.take() {
                    Some(outcome) => Poll::Ready(outcome.map_err(JoinError)),
                    None => {
                        assert!(!end.over, "a task's handle is not polled again after its end");
                        end.waiting = Some(cx.waker().clone());
                        Poll::Pending
                    }
                }
            }
        }
    }
}

impl<T> fmt::Debug for JoinHandle<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinHandle").field("finished", &self.is_finished()).finish()
    }
}

/// The task panicked or was aborted.
#[derive(Debug)]
pub struct JoinError(Died);

#[derive(Debug)]
enum Died {
    Tokio(tokio::task::JoinError),
    Panicked(String),
    Aborted,
}

impl JoinError {
    /// True if the task panicked, false if it was aborted.
    pub fn is_panic(&self) -> bool {
        match &self.0 {
            Died::Tokio(error) => error.is_panic(),
            Died::Panicked(_) => true,
            Died::Aborted => false,
        }
    }
}

impl fmt::Display for JoinError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Died::Tokio(error) => error.fmt(f),
            Died::Panicked(why) => write!(f, "the task panicked: {why}"),
            Died::Aborted => f.write_str("the task was aborted"),
        }
    }
}

impl std::error::Error for JoinError {}

type Shared<T> = Arc<Mutex<End<T>>>;

/// How a task of a simulated host ended.
struct End<T> {
    outcome: Option<Result<T, Died>>,
    over: bool,
    waiting: Option<Waker>,
}

fn locked<T>(end: &Shared<T>) -> MutexGuard<'_, End<T>> {
    end.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A simulated host's task. It reports to its handle how it ended, even if it is dropped.
struct Watched<T> {
    future: BoxFuture<'static, T>,
    end: Shared<T>,
    host: Arc<dyn Host>,
}

impl<T> Future for Watched<T> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Watched { future, end, host } = self.get_mut();
        match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx))) {
            Ok(Poll::Pending) => Poll::Pending,
            Ok(Poll::Ready(output)) => {
                finish(end, Ok(output));
                Poll::Ready(())
            }
            Err(panic) => {
                let why = message(panic.as_ref());
                host.panicked(&why);
                finish(end, Err(Died::Panicked(why)));
                Poll::Ready(())
            }
        }
    }
}

impl<T> Drop for Watched<T> {
    fn drop(&mut self) {
        finish(&self.end, Err(Died::Aborted));
    }
}

/// Stores how the task ended. Only the first call counts.
fn finish<T>(end: &Shared<T>, outcome: Result<T, Died>) {
    let waiting = {
        let mut end = locked(end);
        if std::mem::replace(&mut end.over, true) {
            return;
        }
        end.outcome = Some(outcome);
        end.waiting.take()
    };
    if let Some(waiting) = waiting {
        waiting.wake();
    }
}

fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|s| s.to_string());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "(no message)".into())
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    /// A panic in openraft's core left a replica that looked alive, and answered nobody.
    #[test]
    #[allow(clippy::disallowed_methods)] // it starts itself again
    fn a_panic_in_a_vital_task_ends_the_process() {
        const AGAIN: &str = "TEST_PANICS";
        if std::env::var_os(AGAIN).is_some() {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let _ = runtime.block_on(async { super::spawn_vital(async { panic!("on purpose") }).await });
            return;
        }
        let name = "task::tests::a_panic_in_a_vital_task_ends_the_process";
        let mut again = std::process::Command::new(std::env::current_exe().unwrap());
        let ended = again.args(["--exact", name]).env(AGAIN, "1").output().unwrap();
        assert_eq!(ended.status.signal(), Some(6), "{ended:?}");
    }
}
