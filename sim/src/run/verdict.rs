//! An operator who watches `braid cluster health` while faults strike, and once more after the recovery.

use std::time::Duration;

use braid_env::time::{self, Instant};

use super::Run;
use crate::checkers::Violation;
use crate::checkers::verdict::{self, Look};
use crate::fault::Kind;
use crate::inspect;
use crate::scene::connect;

/// The pause between two verdicts. Each costs two calls to every node.
const PAUSE: Duration = Duration::from_secs(1);

/// A finding outlasts its cause by some rounds of the nodes' checks. The slowest, a failed read, is tried every ten seconds.
const CLEARS_WITHIN: Duration = Duration::from_secs(60);

impl Run {
    /// Collects verdicts in `looks` for this long.
    pub(super) fn watch_verdict(&self, duration: Duration) {
        let run = self.clone();
        self.clients.spawn(|| async move {
            let watch = async {
                let client = connect(&run.world).await;
                loop {
                    time::sleep(PAUSE).await;
                    let look = inspect::look(&run.world, &client).await;
                    run.looks.lock().expect("no panic while locked").push(look);
                }
            };
            let _: Result<(), _> = time::timeout(duration, watch).await;
        });
    }

    /// Waits until the cluster is called healthy, unless something is left that only an operator can fix.
    pub(super) async fn await_good_verdict(&self) -> Option<Violation> {
        if self.has_lasting_faults() || !inspect::is_complete(&self.world, &self.director.alive()) {
            return None;
        }
        let (look, waited) = self.look_until(CLEARS_WITHIN, PAUSE, |look| look.problems.is_empty()).await?;
        verdict::check_recovered(&look, waited.as_nanos() as u64)
    }

    /// Waits until a finding names the lost object `key`, although no client reads it.
    pub(super) async fn await_finding(&self, key: &str, bound: Duration) -> Option<Violation> {
        let wanted = key.to_owned();
        let names_it = move |look: &Look| look.problems.iter().any(|problem| problem.contains(&wanted));
        let (look, _) = self.look_until(bound, 2 * PAUSE, names_it.clone()).await?;
        let what = format!("{key} is missing, but the findings are {:?}", look.problems);
        (!names_it(&look)).then(|| Violation::new(verdict::NAME, what))
    }

    /// Returns the first verdict that `is_wanted`, or else the first after `bound`, and how long that took.
    async fn look_until(
        &self,
        bound: Duration,
        pause: Duration,
        is_wanted: impl Fn(&Look) -> bool + Send + 'static,
    ) -> Option<(Look, Duration)> {
        let world = self.world.clone();
        let wait = |_, _| async move {
            let client = connect(&world).await;
            let began = Instant::now();
            loop {
                let look = inspect::look(&world, &client).await;
                if is_wanted(&look) || began.elapsed() >= bound {
                    return (look, began.elapsed());
                }
                time::sleep(pause).await;
            }
        };
        self.as_client(wait).await
    }

    /// Healing corrects no wall clock, no setting and no stored byte.
    fn has_lasting_faults(&self) -> bool {
        use Kind::{GroupLost, LeaderMistimed, OlderCopy, WallBack, WallForward, WrongStart, ZonesAhead};
        let lasts = |kind: Kind| {
            let is_clock = matches!(kind, WallForward | WallBack | WrongStart | LeaderMistimed | ZonesAhead);
            is_clock || kind.damages() || matches!(kind, OlderCopy | GroupLost)
        };
        self.plan.topology.mixed_timeouts || self.plan.faults.iter().any(|scheduled| lasts(scheduled.fault.kind))
    }
}
