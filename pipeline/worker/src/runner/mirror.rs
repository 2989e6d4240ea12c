//! Runs one version of one mirror: the elected worker finds its streams, and runs a [`StreamCopy`] for each (ADR 50).
//!
//! Invariant: the reported time of completeness advances only when the source responds. So the lag grows while it is unreachable.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use braid_client::{Client, ShardLease};
use braid_env::time::{unix_ms, wall_ms};
use braid_mirror::{MemoryShare, MirrorError, Options, Side, Site, Status, StreamCopy};
use braid_pipeline::limits::MIRROR_STREAMS_MAX;
use braid_pipeline::{Counts, Message, Mirror, MirrorProgress, Progress};
use metrics::{Gauge, gauge};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::RETRY_INTERVAL;
use super::election::{Candidate, End, Job};
use super::health::Part;
use super::pipeline::decode;
use crate::remote::Remote;
use crate::stall::Stall;

const REPORT_EVERY: Duration = Duration::from_millis(500);

/// How often a pattern is matched against the source's streams.
const LIST_EVERY: Duration = Duration::from_secs(5);

/// Their names must fit into a lease's metadata.
const READERS_AHEAD_MAX: usize = 20;

struct MirrorRunner<'a> {
    candidate: &'a Candidate,
    spec: Mirror,
    source: Remote,
}

struct Copies {
    selection: Mutex<Selection>,
    memory: Arc<MemoryShare>,
}

#[derive(Default)]
struct Selection {
    /// By their names at the source.
    running: BTreeMap<String, Running>,
    /// These were all selected streams at this time.
    listed_ms: u64,
}

/// Stops when it is dropped.
struct Running {
    copy: Arc<StreamCopy>,
    task: JoinHandle<()>,
    /// How many of its records are in the totals.
    counted: u64,
}

/// Becomes NaN when this worker no longer runs the mirror, because 0 would hide a lag.
struct LagGauge(Gauge);

pub(super) async fn run(candidate: Candidate) {
    let Some(runner) = candidate.qualify(|| async { MirrorRunner::new(&candidate) }).await else { return };
    candidate.health.clear(Part::Destination);
    tokio::select! {
        () = candidate.run(&runner) => {}
        () = runner.report_ready() => {}
    }
}

impl<'a> MirrorRunner<'a> {
    fn new(candidate: &'a Candidate) -> Result<MirrorRunner<'a>, Stall> {
        let spec: Mirror = decode(&candidate.resource.spec)?;
        let source = Remote::new(&candidate.context, spec.source.as_ref().expect("the spec is checked"))?;
        Ok(MirrorRunner { candidate, spec, source })
    }

    /// "Running" promises that the source responds, and that each stream can be copied.
    async fn report_ready(&self) {
        loop {
            let checked = self.check().await;
            let is_ready = checked.is_ok();
            self.candidate.health.checked(checked);
            if is_ready {
                return std::future::pending().await;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn check(&self) -> Result<(), Stall> {
        // After a promotion, the source may be gone for good.
        if self.spec.promotion.is_some() {
            return Ok(());
        }
        let source = self.source.client().await?;
        let copies = Copies::new(self.candidate);
        for stream in self.select_streams(source, &copies).await? {
            self.copy_of(source, &stream, &copies)
                .await?
                .check()
                .await
                .map_err(|error| self.problem(&stream, &error))?;
        }
        Ok(())
    }

    /// Keeps one copy running for each selected stream. A failure here stops none of them.
    async fn supervise(&self, copies: &Copies) -> Infallible {
        loop {
            match self.reconcile(copies).await {
                Ok(()) => self.candidate.health.clear(Part::Streams),
                Err(stall) => self.candidate.health.stall(Part::Streams, &stall),
            }
            sleep(if copies.lock().running.is_empty() { RETRY_INTERVAL } else { LIST_EVERY }).await;
        }
    }

    async fn reconcile(&self, copies: &Copies) -> Result<(), Stall> {
        if self.spec.promotion.as_ref().is_some_and(|promotion| promotion.forced) || self.is_promoted().await {
            return Ok(());
        }
        let source = self.source.client().await?;
        let listed_ms = wall_ms();
        let selected = self.select_streams(source, copies).await?;
        let mut new = Vec::new();
        for stream in &selected {
            if !copies.has(stream) {
                new.push((stream.clone(), Arc::new(self.copy_of(source, stream, copies).await?)));
            }
        }
        // All at once: a report about some of the streams would be taken for one about all.
        let mut copies = copies.lock();
        copies.listed_ms = listed_ms;
        copies.running.retain(|stream, _| selected.contains(stream));
        copies.running.extend(new.into_iter().map(|(stream, copy)| (stream, Running::start(copy))));
        Ok(())
    }

    /// Whether a promotion is over: none of its streams is a mirror in that term any more.
    async fn is_promoted(&self) -> bool {
        let Some(promotion) = &self.spec.promotion else { return false };
        for (local, term) in &promotion.terms {
            let Ok(found) = self.own_site(local).find().await else {
                return false;
            };
            if found.and_then(|stream| stream.mirror).is_some_and(|mirror| mirror.term == *term) {
                return false;
            }
        }
        true
    }

    /// The names at the source.
    async fn select_streams(&self, source: &Client, copies: &Copies) -> Result<BTreeSet<String>, Stall> {
        if let Some(promotion) = &self.spec.promotion {
            return Ok(promotion.terms.keys().filter_map(|local| self.spec.source_name(local)).collect());
        }
        let mut selected: BTreeSet<String> = self.spec.names().cloned().collect();
        if self.spec.has_pattern() {
            let listed = source.list_streams().await.map_err(|error| Stall::caused_by("at the source", &error))?;
            for stream in listed.into_iter().map(|stream| stream.name).filter(|name| self.spec.reads(name)) {
                if copies.has(&stream) || self.is_original(source, &stream).await? {
                    selected.insert(stream);
                }
            }
        }
        if selected.len() > MIRROR_STREAMS_MAX {
            return Err(Stall(format!("it selects {} streams; the limit is {MIRROR_STREAMS_MAX}", selected.len())));
        }
        Ok(selected)
    }

    /// A pattern leaves out the source's managed error streams and lease streams, and its mirrors of streams here.
    async fn is_original(&self, source: &Client, stream: &str) -> Result<bool, Stall> {
        let found =
            Site::new(source, stream).on(Side::Source).find().await.map_err(|error| self.problem(stream, &error))?;
        let Some(found) = found.filter(|found| !found.is_managed) else { return Ok(false) };
        let Some(upstream) = found.mirror.and_then(|mirror| mirror.source) else { return Ok(true) };
        Ok(self.own_cluster().await? != Some(upstream.cluster.to_string()))
    }

    async fn own_cluster(&self) -> Result<Option<String>, Stall> {
        Ok(self.candidate.client.cluster_id(&self.candidate.resource.source).await?)
    }

    async fn copy_of(&self, source: &Client, stream: &str, copies: &Copies) -> Result<StreamCopy, Stall> {
        let local = self.spec.copy_name(stream);
        let applications = self.spec.kcl_applications.iter().filter(|(_, read)| *read == stream);
        let options = Options {
            kcl_applications: applications.map(|(application, _)| application.clone()).collect(),
            accepted_gaps_ms: self.spec.accepted_gaps_ms,
            promoted_term: self.spec.promotion.as_ref().map(|promotion| promotion.terms[&local]),
            fence_until_ms: self.spec.promotion.as_ref().map_or(0, |promotion| promotion.fence_until_ms),
            own_cluster: self.own_cluster().await?,
            memory: copies.memory.clone(),
        };
        Ok(StreamCopy::new(Site::new(source, stream), self.own_site(&local), options))
    }

    /// The copies are in the mirror's namespace.
    fn own_site(&self, local: &str) -> Site {
        let Candidate { client, resource, .. } = self.candidate;
        match resource.name.split_once('/') {
            Some((namespace, mirror)) => Site::new(client, &format!("{namespace}/{local}")).for_mirror(mirror),
            None => Site::new(client, local).for_mirror(&resource.name),
        }
    }

    fn problem(&self, stream: &str, error: &MirrorError) -> Stall {
        if !matches!(error, MirrorError::Gap { .. }) {
            return Stall(format!("stream {stream}: {error}"));
        }
        Stall(format!(
            "stream {stream}: {error}. To continue after this and every other gap so far, and give up those shards' earlier \
             records here: `braid mirror resolve {} --accept-gap`",
            self.candidate.resource.name
        ))
    }

    async fn report(
        &self,
        lease: &ShardLease,
        copies: &Copies,
        mut stored: MirrorProgress,
        mut succeeded: impl FnMut(),
    ) -> Result<(), Stall> {
        let Candidate { health, resource, .. } = self.candidate;
        let lag = LagGauge(gauge!("braid_mirror_lag_seconds", "name" => resource.name.clone()));
        let is_forced = self.spec.promotion.as_ref().is_some_and(|promotion| promotion.forced);
        loop {
            let (statuses, records, listed_ms) = copies.take_statuses();
            health.count(Counts { delivered: records, ..Counts::default() });
            match statuses.iter().find_map(|(stream, status)| Some(self.problem(stream, status.problem.as_ref()?))) {
                Some(stall) => health.stall(Part::Maintenance, &stall),
                None => health.clear(Part::Maintenance),
            }
            let progress = summarize(&statuses, listed_ms, records, &stored);
            let is_over = is_forced || self.is_promoted().await;
            let since_ms = if progress.complete_ms > 0 { progress.complete_ms } else { unix_ms(resource.created) };
            lag.0.set(if is_over { 0.0 } else { wall_ms().saturating_sub(since_ms) as f64 / 1e3 });
            if progress != stored {
                let metadata = Progress { mirror: Some(progress.clone()), ..Progress::default() };
                lease.commit(None, false, metadata.encode_to_vec().into()).await?;
                stored = progress;
            }
            succeeded();
            sleep(if is_over { 60 * LIST_EVERY } else { REPORT_EVERY }).await;
        }
    }
}

impl Job for MirrorRunner<'_> {
    async fn lead(
        &self,
        lease: &ShardLease,
        checkpoint: Progress,
        end: End<'_>,
        succeeded: impl FnMut() + Send,
    ) -> Result<(), Stall> {
        // Only the elected worker learns when these problems are over.
        let _problems = [Part::Maintenance, Part::Streams].map(|part| self.candidate.health.hold(part));
        let copies = Copies::new(self.candidate);
        tokio::select! {
            never = self.supervise(&copies) => match never {},
            failed = self.report(lease, &copies, checkpoint.mirror.unwrap_or_default(), succeeded) => failed,
            () = end => Ok(()),
        }
    }
}

impl Copies {
    fn new(candidate: &Candidate) -> Copies {
        Copies { selection: Mutex::default(), memory: Arc::new(candidate.context.worker.transfers.share()) }
    }

    /// Also returns the number of records that were copied since the last call, and when the streams were listed.
    fn take_statuses(&self) -> (BTreeMap<String, Status>, u64, u64) {
        let mut statuses = BTreeMap::new();
        let mut records = 0;
        let mut selection = self.lock();
        for (stream, running) in &mut selection.running {
            let status = running.copy.status();
            records += status.records - std::mem::replace(&mut running.counted, status.records);
            statuses.insert(stream.clone(), status);
        }
        (statuses, records, selection.listed_ms)
    }

    fn has(&self, stream: &str) -> bool {
        self.lock().running.contains_key(stream)
    }

    fn lock(&self) -> MutexGuard<'_, Selection> {
        self.selection.lock().expect("no panic while locked")
    }
}

impl Running {
    fn start(copy: Arc<StreamCopy>) -> Running {
        let running = copy.clone();
        Running { copy, task: tokio::spawn(async move { running.run().await }), counted: 0 }
    }
}

/// While the source has not responded about a stream, what an earlier worker has stored is the best that is known.
fn summarize(
    statuses: &BTreeMap<String, Status>,
    listed_ms: u64,
    new_records: u64,
    stored: &MirrorProgress,
) -> MirrorProgress {
    let mut progress = MirrorProgress { records: stored.records + new_records, ..stored.clone() };
    let following = statuses.iter().filter(|(_, status)| !status.is_promoted);
    let Some((slowest, status)) = following.min_by_key(|(_, status)| status.complete_ms) else { return progress };
    progress.slowest = slowest.clone();
    if let Some(complete_ms) = status.complete_ms {
        progress.listed_ms = listed_ms;
        progress.streams = statuses.len() as u32;
        progress.complete_ms = complete_ms;
        let mut readers = statuses.iter().flat_map(|(stream, status)| {
            status.readers_ahead.iter().map(move |reader| format!("{reader} of stream {stream}"))
        });
        progress.readers_ahead = readers.by_ref().take(READERS_AHEAD_MAX).collect();
        let unnamed = readers.count();
        if unnamed > 0 {
            progress.readers_ahead.push(format!("{unnamed} more of the consumers"));
        }
    }
    progress
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Drop for LagGauge {
    fn drop(&mut self) {
        self.0.set(f64::NAN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complete_ms(streams: &[Option<u64>], stored_ms: u64) -> u64 {
        let status = |(nth, complete_ms): (usize, &Option<u64>)| {
            let mut status = Status::default();
            status.complete_ms = *complete_ms;
            (nth.to_string(), status)
        };
        let stored = MirrorProgress { complete_ms: stored_ms, ..MirrorProgress::default() };
        summarize(&streams.iter().enumerate().map(status).collect(), 0, 0, &stored).complete_ms
    }

    #[test]
    fn a_mirror_is_as_complete_as_its_slowest_stream() {
        assert_eq!(complete_ms(&[Some(9), Some(7)], 5), 7);
    }

    #[test]
    fn a_silent_source_advances_nothing() {
        assert_eq!(complete_ms(&[Some(9), None], 5), 5);
        assert_eq!(complete_ms(&[], 5), 5);
    }

    #[test]
    fn readers_beyond_the_limit_are_counted() {
        let last_entry = |streams: usize| {
            let mut status = Status::default();
            status.complete_ms = Some(1);
            status.readers_ahead = vec!["consumer group billing".into()];
            let statuses = (0..streams).map(|nth| (format!("{nth:02}"), status.clone())).collect();
            summarize(&statuses, 0, 0, &MirrorProgress::default()).readers_ahead.pop().unwrap()
        };
        assert_eq!(last_entry(20), "consumer group billing of stream 19");
        assert_eq!(last_entry(30), "10 more of the consumers");
    }
}
