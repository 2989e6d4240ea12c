//! In each pass of a delivery, each record is published once, or is in the error stream once, or is filtered. A replay publishes
//! each failure once, or fails it again. Backups, error files and the totals agree with that.
//!
//! Three things weaken this, as the manual says:
//! - A reset ends its pass anywhere, so an earlier pass has each record at most once.
//! - After an operator has abandoned a batch, its rows may be published twice.
//! - Retention may remove records before they are delivered. The totals must then count them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use braid_pipeline::{Counts, Failure};

use super::Violation;
use crate::deliveries::outcome::{Failed, Lease, Ledger, Published};
use crate::deliveries::transform::outputs;
use crate::deliveries::{DeliveryPlan, Target};

pub const NAME: &str = "deliveries";
pub const PROMISE: &str = "a delivery publishes or fails each record exactly once in each pass, and counts it";

/// A few show the pattern.
const KEPT: usize = 10;

/// What has happened to one output of one record: in one pass, or in all replays.
#[derive(Clone, Copy, Default, Debug)]
struct Fate {
    published: u64,
    failed: u64,
}

/// The pass, or `None` for the replays; the record's id; the output.
type FateKey = (Option<u32>, u64, u32);

struct Audit<'a> {
    plan: &'a DeliveryPlan,
    ledger: &'a Ledger,
    published: &'a Published,
    fates: BTreeMap<FateKey, Fate>,
    pass: u32,
    may_repeat: bool,
    wrong: Vec<Violation>,
}

pub fn violation(what: impl Display) -> Violation {
    Violation::new(NAME, what)
}

/// Call it when the workers have caught up.
pub fn check(plan: &DeliveryPlan, ledger: &Ledger, published: &Published) -> Vec<Violation> {
    let mut fates: BTreeMap<FateKey, Fate> = BTreeMap::new();
    for row in &published.rows {
        fates.entry(((row.replay == 0).then_some(row.pass), row.id, row.output)).or_default().published += 1;
    }
    for failed in &ledger.failures {
        failed_outputs(plan, failed)
            .for_each(|output| fates.entry((failed.pass, failed.id, output)).or_default().failed += 1);
    }
    let may_repeat = ledger.spec.resolutions.is_some_and(|resolutions| resolutions.abandon_batch_version > 0);
    let mut audit = Audit { plan, ledger, published, fates, pass: ledger.spec.pass(), may_repeat, wrong: Vec::new() };
    audit.nothing_twice();
    audit.nothing_lost();
    audit.replays();
    audit.failures();
    audit.backup();
    audit.error_files();
    audit.totals();
    if plan.target == Target::Table {
        audit.order();
        audit.claims();
    }
    audit.wrong.truncate(KEPT);
    audit.wrong
}

/// `attempts` says by id whether the foreign writer's append was acknowledged.
pub fn check_foreign_rows(attempts: &BTreeMap<u64, bool>, published: &Published) -> Option<Violation> {
    let count = |id: u64| published.foreign_rows.iter().filter(|row| **row == id).count();
    let (id, _) =
        attempts.iter().find(|(id, is_acknowledged)| !(usize::from(**is_acknowledged)..=1).contains(&count(**id)))?;
    Some(violation(format!("the table has the foreign writer's row {id} {} times", count(*id))))
}

/// The failure of a whole record covers all its outputs.
fn failed_outputs(plan: &DeliveryPlan, failed: &Failed) -> std::ops::Range<u32> {
    failed.failure.output.map_or(0..outputs(plan, failed.id).max(1), |output| output..output + 1)
}

impl Audit<'_> {
    fn require(&mut self, holds: bool, otherwise: impl FnOnce() -> String) {
        if !holds {
            self.wrong.push(violation(otherwise()));
        }
    }

    fn fate(&self, pass: Option<u32>, id: u64, output: u32) -> Fate {
        self.fates.get(&(pass, id, output)).copied().unwrap_or_default()
    }

    /// Whether the current pass has neither published nor failed any output of the record.
    fn is_missing(&self, id: u64) -> bool {
        self.fates.range((Some(self.pass), id, 0)..=(Some(self.pass), id, u32::MAX)).next().is_none()
    }

    fn has_expired(&self, id: u64) -> bool {
        !self.ledger.arrivals_ms.contains_key(&id) && self.plan.retention_ms.is_some()
    }

    fn nothing_twice(&mut self) {
        for ((pass, id, output), fate) in self.fates.clone() {
            let exists = self.ledger.puts.contains_key(&id) && output < outputs(self.plan, id);
            let is_due = pass != Some(self.pass) || self.ledger.is_due(id);
            self.require(exists && is_due, || {
                format!("output {output} of record {id} is not due in pass {pass:?}: {fate:?}")
            });
            let is_once = fate.published + fate.failed == 1 || (self.may_repeat && fate.failed <= 1);
            self.require(pass.is_none() || is_once, || {
                format!("output {output} of record {id} in pass {pass:?}: {fate:?}")
            });
        }
    }

    fn nothing_lost(&mut self) {
        let ledger = self.ledger;
        for (&id, put) in ledger.puts.iter().filter(|(id, _)| ledger.is_due(**id)) {
            for output in 0..outputs(self.plan, id) {
                let is_found = self.fates.contains_key(&(Some(self.pass), id, output)) || self.has_expired(id);
                self.require(is_found, || {
                    format!("output {output} of record {id}, {put:?}, is neither published nor failed")
                });
            }
        }
    }

    fn replays(&mut self) {
        let mut requested: BTreeMap<(u64, u32), u64> = BTreeMap::new();
        for failed in self.ledger.failures.iter().filter(|failed| failed.arrival_ms <= self.ledger.spec.replay_until_ms)
        {
            failed_outputs(self.plan, failed)
                .for_each(|output| *requested.entry((failed.id, output)).or_default() += 1);
        }
        let replayed = self.fates.keys().filter(|(pass, ..)| pass.is_none()).map(|(_, id, output)| (*id, *output));
        for (id, output) in BTreeSet::from_iter(replayed.chain(requested.keys().copied())) {
            let (fate, due) = (self.fate(None, id, output), requested.get(&(id, output)).copied().unwrap_or(0));
            let in_passes: u64 = (0..=self.pass).map(|pass| self.fate(Some(pass), id, output).failed).sum();
            // Failures of one record from several passes may merge in a replay, but one of them must remain.
            let fewest = if in_passes > 1 { (due + 1).saturating_sub(in_passes).max(due.min(1)) } else { due };
            let most = if self.may_repeat && due > 0 { u64::MAX } else { due };
            let holds = (fewest..=most).contains(&(fate.published + fate.failed));
            self.require(holds, || {
                format!("{due} failures of output {output} of record {id} were to be replayed: {fate:?}")
            });
        }
    }

    /// An unavailable destination fails a record only if the spec allows that, and not before its time.
    fn failures(&mut self) {
        for Failed { id, failure, .. } in &self.ledger.failures {
            let waited_ms = failure.attempt_ending_timestamp.saturating_sub(failure.arrival_timestamp);
            // The record's arrival is by the cluster's clock.
            let has_waited = self.plan.retry_ms.is_some_and(|retry_ms| waited_ms + 200 >= retry_ms);
            let holds = failure.error_code != "DestinationUnavailable" || has_waited;
            self.require(holds, || format!("record {id} was given up after {waited_ms} ms"));
        }
    }

    fn backup(&mut self) {
        let ledger = self.ledger;
        let copies = count(self.published.backup.iter().copied());
        for (&(pass, id), &copies) in &copies {
            self.require(copies == 1 || self.may_repeat, || {
                format!("the backup of pass {pass} has record {id} {copies} times")
            });
        }
        for &id in ledger.puts.keys().filter(|id| self.plan.has_backup && ledger.is_due(**id)) {
            // A record may fail in one attempt, and expire before the next.
            let is_excused = self.has_expired(id) && self.fate(Some(self.pass), id, 0).published == 0;
            self.require(copies.contains_key(&(self.pass, id)) || is_excused, || {
                format!("the backup lacks record {id}")
            });
        }
    }

    fn error_files(&mut self) {
        let name = |failure: &Failure| {
            let Failure { batch, sequence_number, sub_sequence_number, output, .. } = failure;
            format!("{sequence_number}/{sub_sequence_number}/{output:?} of batch {batch}")
        };
        let mut lines = count(self.published.error_lines.iter().map(name));
        for failed in self.ledger.failures.iter().filter(|_| self.plan.has_error_files) {
            let copies = lines.remove(&name(&failed.failure)).unwrap_or(0);
            let fewest = u64::from(failed.pass.is_none_or(|pass| pass == self.pass));
            let holds = copies >= fewest && (copies <= 1 || self.may_repeat);
            self.require(holds, || {
                format!("the error files have the failure of {} {copies} times", name(&failed.failure))
            });
        }
        self.require(lines.is_empty(), || format!("the error stream lacks failures of the error files: {lines:?}"));
    }

    fn totals(&mut self) {
        let ledger = self.ledger;
        for (&shard, lease) in &ledger.leases {
            let counts = lease.progress.counts.unwrap_or_default();
            let ids = ledger.puts.iter().filter(|(id, put)| put.shard == shard && ledger.is_due(**id));
            let ids = Vec::from_iter(ids.map(|(id, _)| *id));
            let expected = Counts { expired: counts.expired, ..self.expected_counts(&ids) };
            self.require(counts == expected, || format!("shard {shard} counts {counts:?}, and has {expected:?}"));
            let expired = self.expected_expired(&ids, lease);
            self.require(expired.contains(&counts.expired), || {
                format!("shard {shard} counts {counts:?}, and {expired:?} expired")
            });
        }
        let counts = ledger.replay_lease.as_ref().and_then(|lease| lease.progress.counts).unwrap_or_default();
        let rows = self.published.rows.iter().filter(|row| row.replay > 0).count() as u64;
        let failed = ledger.failures.iter().filter(|failed| failed.pass.is_none()).count() as u64;
        let expected =
            Counts { delivered: if self.may_repeat { counts.delivered } else { rows }, failed, ..Counts::default() };
        self.require(counts == expected, || format!("the replays count {counts:?}, and have {expected:?}"));
    }

    /// Of the current pass over these records, apart from the expired ones.
    fn expected_counts(&self, ids: &[u64]) -> Counts {
        let mut counts = Counts::default();
        for &id in ids {
            let fates = (0..outputs(self.plan, id)).map(|output| self.fate(Some(self.pass), id, output));
            counts.delivered += fates.filter(|fate| fate.published > 0 && fate.failed == 0).count() as u64;
            counts.filtered += u64::from(outputs(self.plan, id) == 0);
        }
        let failures =
            self.ledger.failures.iter().filter(|failed| failed.pass == Some(self.pass) && ids.contains(&failed.id));
        Counts { failed: failures.count() as u64, ..counts }
    }

    /// A worker can't count what expired before the shard's first batch, or after its position. It also counts a record that has
    /// failed in one attempt, and expired before the next.
    fn expected_expired(&self, ids: &[u64], lease: &Lease) -> std::ops::RangeInclusive<u64> {
        let is_passed = |id: &&u64| lease.is_finished || Some(self.ledger.puts[*id].offset) <= lease.position;
        let seen = ids.iter().skip_while(|id| !self.ledger.transformed.contains(id)).filter(is_passed);
        let fewest = seen.filter(|id| self.has_expired(**id) && self.is_missing(**id)).count();
        let most = ids
            .iter()
            .filter(|id| self.has_expired(**id) && self.fate(Some(self.pass), **id, 0).published == 0)
            .count();
        fewest as u64..=most as u64
    }

    /// A database gets the records of a key in their order, also across splits and merges.
    fn order(&mut self) {
        let mut newest = BTreeMap::new();
        for row in self.published.rows.iter().filter(|row| row.replay == 0) {
            let key = self.ledger.puts.get(&row.id).map(|put| put.key);
            let before = newest.insert((row.pass, key), row.id).unwrap_or(0);
            self.require(before <= row.id, || {
                format!("{row:?} is committed after record {before}, which has the same key")
            });
        }
    }

    /// The progress says what the database has, which is how a worker notices that a database has lost rows.
    fn claims(&mut self) {
        for (&shard, lease) in &self.ledger.leases {
            let prefix = braid_runner::batch::BatchId::shard_prefix(false, self.pass, shard);
            let stored =
                self.published.positions.iter().find(|(name, _)| name.starts_with(&prefix)).map(|(_, last)| *last);
            let claimed = lease.progress.loaded.map(|loaded| loaded.last_offset);
            self.require(claimed == stored, || {
                format!("shard {shard} claims offset {claimed:?}, and the table has {stored:?}")
            });
        }
    }
}

fn count<T: Ord>(items: impl Iterator<Item = T>) -> BTreeMap<T, u64> {
    let mut counts = BTreeMap::new();
    items.for_each(|item| *counts.entry(item).or_default() += 1);
    counts
}
