//! Carries one stream to its [mirror](braid_stream::mirror). The worker, the CLI and the simulator run it.
//!
//! ```text
//!            ┌─ lineage.rs    compares the two streams; follows splits and merges ─┐
//!  source ───┼─ records.rs    reads slices, and appends each at its offset ────────┼──▶ mirror
//!            └─ positions.rs  producers, consumer groups, KCL's leases ────────────┘
//!                    switch.rs: readers.rs ─▶ fence the source ─▶ drain ─▶ promote
//! ```
//! Invariant: it stores nothing. After any failure, it starts again from what the mirror has. Two that run at once do no harm,
//! because the mirror takes each slice only at its offset.
//!
//! Not here: which streams to copy, and which worker does it (`pipeline/worker/src/runner/mirror.rs`).

mod error;
mod kcl;
mod lineage;
mod memory;
mod positions;
mod readers;
mod records;
mod session;
mod site;
mod switch;
mod window;

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use braid_env::backoff::Backoff;
use braid_env::time::{self, Instant};
use braid_stream::catalog::Mirror;

pub use error::{MirrorError, PROMOTION_EXPIRED, Side};
pub use memory::{MemoryShare, TransferMemory};
pub use readers::EXPIRY_MARGIN_MS;
use session::Session;
pub use site::Site;
pub use switch::{fence, promote_by_force};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));

/// Each denied attempt is a line in the audit log, and a mirror may have hundreds of streams.
const DENIED_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(30));

/// An election at either site interrupts the copy for a moment. That is not worth a report.
const REPORTED_AFTER: Duration = Duration::from_secs(3);

/// One stream and its mirror.
pub struct StreamCopy {
    source: Site,
    target: Site,
    options: Options,
    status: Mutex<Status>,
}

#[derive(Clone)]
pub struct Options {
    /// The KCL applications whose checkpoints follow.
    pub kcl_applications: Vec<String>,
    /// The copy continues after missing records that arrived before this time.
    pub accepted_gaps_ms: u64,
    /// Promote the mirror if it is in this term, once it has caught up. A mirror in another term is left alone.
    pub promoted_term: Option<u64>,
    /// That promotion fences the source only until this time.
    pub fence_until_ms: u64,
    /// The id of the mirror's cluster. No mirror is created of a stream in it, or of such a stream's mirror.
    pub own_cluster: Option<String>,
    pub memory: Arc<MemoryShare>,
}

#[derive(Clone, Default, Debug)]
pub struct Status {
    /// The mirror has every record that the source had acknowledged before this time.
    pub complete_ms: Option<u64>,
    /// The records that this copy has appended.
    pub records: u64,
    /// The consumers that had read beyond the mirrored end, when their positions were last copied.
    pub readers_ahead: Vec<String>,
    /// Why it makes no progress.
    pub problem: Option<MirrorError>,
    /// Whether the stream takes writes, after the promotion that the options ask for.
    pub is_promoted: bool,
    failing_since: Option<Instant>,
}

impl StreamCopy {
    pub fn new(source: Site, target: Site, options: Options) -> StreamCopy {
        StreamCopy {
            source: source.on(Side::Source),
            target: target.on(Side::Mirror),
            options,
            status: Mutex::default(),
        }
    }

    pub fn status(&self) -> Status {
        self.lock().clone()
    }

    /// Finds what would keep the copy from starting, and changes nothing.
    pub async fn check(&self) -> Result<(), MirrorError> {
        session::check(self).await
    }

    /// Creates the mirror, which [`run`](StreamCopy::run) would do too, and returns it.
    pub async fn create(&self) -> Result<Mirror, MirrorError> {
        session::create(self).await?;
        session::check_identity(&self.source.describe().await?, &self.target.active().await?)
    }

    /// Returns once the mirror is promoted. It may be dropped at any time.
    pub async fn run(&self) {
        let mut failures = 0;
        while let Err(error) = Box::pin(Session::run(self)).await {
            // During a promotion, writers may be waiting.
            let backoff =
                if error.is_denied() && self.options.promoted_term.is_none() { DENIED_BACKOFF } else { BACKOFF };
            let is_first = self.note_failure(error);
            failures = if is_first { 1 } else { failures + 1 };
            time::sleep(backoff.delay(failures)).await;
        }
        let mut status = self.lock();
        status.problem = None;
        status.is_promoted = true;
    }

    /// Returns whether the copy has worked since the last failure.
    fn note_failure(&self, error: MirrorError) -> bool {
        let mut status = self.lock();
        let is_first = status.failing_since.is_none();
        let since = *status.failing_since.get_or_insert_with(Instant::now);
        if error.is_lasting() || since.elapsed() >= REPORTED_AFTER {
            status.problem = Some(error);
        }
        is_first
    }

    fn note_success(&self) {
        let mut status = self.lock();
        status.failing_since = None;
        status.problem.take_if(|problem| !matches!(problem, MirrorError::PromotionExpired));
    }

    fn lock(&self) -> MutexGuard<'_, Status> {
        self.status.lock().expect("no panic while locked")
    }
}
