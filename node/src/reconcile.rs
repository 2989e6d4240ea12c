//! The one shape of a controller: snapshot, plan, act.
//!
//! A controller compares what is with what should be, and takes the steps that close the gap, as Kubernetes' controllers and
//! Redpanda's `controller_backend` do. It may be interrupted anywhere, so every step must be safe to repeat.
//!
//! Invariant: a decision reads one snapshot. [`Reconcile::plan`] has no `self`, so it can't take a second look.

/// One round of a controller.
pub trait Reconcile: Sync {
    /// What a round is about, such as one stream.
    type Subject: Send;
    type Snapshot: Send;
    type Plan: Send;
    type Error;

    /// Reads all that the plan depends on. Returns `None` if there is certainly nothing to do.
    fn snapshot(
        &self,
        subject: Self::Subject,
    ) -> impl Future<Output = Result<Option<Self::Snapshot>, Self::Error>> + Send;

    /// Decides what to do, without I/O, clocks or locks.
    fn plan(snapshot: &Self::Snapshot) -> Self::Plan;

    /// Carries the plan out.
    fn act(&self, snapshot: Self::Snapshot, plan: Self::Plan) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Runs one round. Returns `false` if there was certainly nothing to do.
    fn reconcile(&self, subject: Self::Subject) -> impl Future<Output = Result<bool, Self::Error>> + Send {
        async move {
            let Some(snapshot) = self.snapshot(subject).await? else { return Ok(false) };
            let plan = Self::plan(&snapshot);
            self.act(snapshot, plan).await?;
            Ok(true)
        }
    }
}
