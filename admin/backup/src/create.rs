//! Makes a backup.
//!
//! The catalog and the groups change one after the other: a split, for example, is first decided in the catalog and then
//! carried out by groups. So a backup may contain groups that are *ahead* of the catalog by steps of a change that is
//! under way, because the new cluster repeats these steps. It may not contain groups that know of a change that the
//! catalog does not. [`Cut::take`] finds such a moment without stopping anybody.
//!
//! Consumers' positions must not be ahead of the records, or of the results that they wrote. So the groups with keyed state are cut
//! first. If there are several, they are cut again for their records, and a restore ignores keyed commands between their two cuts.
//!
//! Records that are trimmed or evicted after the cut may leave the log before it is copied, and the cut's state still expects them
//! there. So if a log's copy lacks any records, another round continues it up to a later cut.

use std::collections::BTreeMap;
use std::time::Duration;

use braid_client::{CatalogCopy, Client, GroupId, LogPosition};
use braid_env::time::{self, Instant};
use braid_log::Entry;
use braid_probe::{Bug, Mark, planted, reachable};
use braid_stream::Catalog;
use braid_stream::tier::Tier;
use bytes::Bytes;
use futures_util::future::try_join_all;

use crate::BackupError;
use crate::history::Earlier;
use crate::objects::{GroupObjects, LostObject, Needed, tier_of, with_names};
use crate::store::{Backup, GroupCopy, LogPart, Place, Start, Store, Writer, name_of};
use crate::verify::has_compacted_records;

/// A log is copied to files of about this size, in bytes, each collected in memory. Retention frees whole files.
pub(crate) const FILE_BYTES: u64 = 64 << 20;

/// How long to look for a moment at which the catalog does not change.
const CUT_WITHIN: Duration = Duration::from_secs(60);

const LOOK_AGAIN: Duration = Duration::from_millis(50);

const ROUNDS_MAX: usize = 10;

/// A backup that was made.
pub struct Created {
    pub backup: Backup,
    /// Bytes copied from the cluster. The rest was in the directory already.
    pub copied_bytes: u64,
    /// The objects that the cluster has lost, wholly or in part. The backup lacks those records too.
    pub lost: Vec<LostObject>,
}

/// Copies the cluster's streams to `store`. Then deletes all backups there but the newest `keep`, if given.
/// `progress` is told of each group that is copied: its number in the order, how many there are, and the bytes copied
/// so far.
pub async fn create(
    client: &Client,
    store: Store,
    keep: Option<usize>,
    mut progress: impl FnMut(usize, usize, u64),
) -> Result<Created, BackupError> {
    let writer = store.write().await?;
    let last = writer.last().await?;
    // A clock that was set back must not hide the last backup.
    let taken_ms = last.as_ref().map_or(0, |last| last.taken_ms + 1).max(time::wall_ms());
    let name = name_of(taken_ms);
    let mut cut = Cut::take(client).await?;
    if let Some(last) = &last {
        cut.check_continues(client, writer.store(), last).await?;
    }
    let mut copies = BTreeMap::from_iter(last.into_iter().flat_map(|last| last.groups).map(|copy| (copy.group, copy)));
    let mut lost = Vec::new();
    for round in 1.. {
        let mut overtaken = None;
        lost.clear();
        for (nth, (&group, end)) in cut.ends.iter().enumerate() {
            progress(nth + 1, cut.ends.len(), writer.written_bytes());
            let objects = GroupObjects::new(client, &cut.catalog.cluster_id, group)?;
            let copy = Copy { client, writer: &writer, backup: &name, group, end, objects, is_first_round: round == 1 };
            match copy.run(copies.entry(group.0).or_insert_with(|| GroupCopy::new(group.0))).await? {
                Some(lost_here) => lost.extend(lost_here),
                None => overtaken = Some(group),
            }
        }
        let Some(group) = overtaken else { break };
        if round == ROUNDS_MAX {
            let why = format!("Raft group {group} deleted old log entries before they were copied: try again");
            return Err(BackupError::Refused(why));
        }
        let before = std::mem::replace(&mut cut, Cut::take(client).await?);
        if before.catalog.cluster_id != cut.catalog.cluster_id {
            return Err(BackupError::Refused("another cluster has taken over these endpoints: try again".into()));
        }
    }
    let groups = cut.ends.keys().filter_map(|group| copies.remove(&group.0)).collect();
    let lost = with_names(lost, &cut.catalog.state)?;
    let catalog = writer.whole(format!("{name}-catalog"), vec![cut.catalog.state]).await?;
    let backup = writer.complete(Backup::new(cut.catalog.cluster_id, taken_ms, catalog, groups)).await?;
    // An older backup may have the last copy of what this one lacks.
    let may_prune = lost.iter().all(|lost| lost.is_accepted);
    if may_prune && let Some(keep) = keep {
        writer.keep(&backup, keep).await?;
    }
    Ok(Created { backup, copied_bytes: writer.written_bytes(), lost })
}

/// A moment of the whole cluster.
struct Cut {
    catalog: CatalogCopy,
    /// Where each group's log ends.
    ends: BTreeMap<GroupId, End>,
}

struct End {
    index: u64,
    /// Where its keyed state ends.
    keyed_index: u64,
    /// The device store needed the log from here on at that point.
    store_floor: Option<u64>,
    tier: Tier,
}

impl Cut {
    /// Reads the catalog, then the end of each log. If the catalog has not changed in the meantime, no group knows more
    /// than it.
    async fn take(client: &Client) -> Result<Cut, BackupError> {
        let read = || async { Ok(client.read_catalog().await?) };
        let (catalog, ends) =
            while_unchanged(read, |it| it.revision, |catalog| find_ends(client, catalog.clone())).await?;
        Ok(Cut { catalog, ends })
    }

    /// Refuses to continue the backup of another cluster, or of another history of this one.
    async fn check_continues(&self, client: &Client, store: &Store, last: &Backup) -> Result<(), BackupError> {
        if last.cluster != self.catalog.cluster_id {
            return Err(BackupError::Refused(format!(
                "{} has backups of cluster {}, and this is cluster {}: use another directory",
                store.root().display(),
                last.cluster,
                self.catalog.cluster_id
            )));
        }
        for copy in &last.groups {
            let Some(end) = self.ends.get(&GroupId(copy.group)) else { continue };
            let earlier = Earlier { client, store, cluster: &last.cluster, copy };
            earlier.check(end.index, &end.tier).await?;
        }
        Ok(())
    }
}

async fn find_ends(client: &Client, catalog: CatalogCopy) -> Result<BTreeMap<GroupId, End>, BackupError> {
    let end = |group: GroupId| async move {
        let log = client.read_log_end(group).await?;
        let index = log.committed.index;
        Ok::<_, BackupError>((
            group,
            End { index, keyed_index: index, store_floor: log.store_floor, tier: tier_of(&log)? },
        ))
    };
    // In a newer version's catalog, any group may have keyed state.
    let keyed = Catalog::decode(&catalog.state).map(|decoded| decoded.keyed_groups());
    let (mut first, mut second) = (catalog.groups.clone(), catalog.groups);
    first.retain(|group| keyed.as_ref().map_or(true, |keyed| keyed.contains(group)));
    second.retain(|group| first != [*group]);
    let mut ends = BTreeMap::from_iter(try_join_all(first.into_iter().map(end)).await?);
    for (group, end) in try_join_all(second.into_iter().map(end)).await? {
        let &End { keyed_index, store_floor, .. } = ends.get(&group).unwrap_or(&end);
        ends.insert(group, End { keyed_index, store_floor, ..end });
    }
    Ok(ends)
}

/// Reads the catalog and runs `between`, again and again, until the catalog's revision is still the same afterwards.
async fn while_unchanged<Catalog, T, Read, Between>(
    read: impl Fn() -> Read,
    revision: impl Fn(&Catalog) -> u64,
    between: impl Fn(&Catalog) -> Between,
) -> Result<(Catalog, T), BackupError>
where
    Read: Future<Output = Result<Catalog, BackupError>>,
    Between: Future<Output = Result<T, BackupError>>,
{
    let until = Instant::now() + CUT_WITHIN;
    loop {
        let catalog = read().await?;
        let (before, found) = (revision(&catalog), between(&catalog).await?);
        if planted(Bug::CatalogReadOnce) || read().await.map(|now| revision(&now))? == before {
            return Ok((catalog, found));
        }
        reachable!(Mark::CutRepeated);
        if Instant::now() >= until {
            let why = "the cluster's streams changed all the time for a minute; nothing was copied: try again";
            return Err(BackupError::Refused(why.into()));
        }
        time::sleep(LOOK_AGAIN).await;
    }
}

/// Copies one group's log up to `end`.
struct Copy<'a> {
    client: &'a Client,
    writer: &'a Writer,
    /// The new backup's name.
    backup: &'a str,
    group: GroupId,
    end: &'a End,
    objects: GroupObjects<'a>,
    is_first_round: bool,
}

impl Copy<'_> {
    /// Continues an earlier copy, if the cluster still has what follows it. Returns the lost objects, or `None` if it needs a later cut.
    async fn run(&self, copy: &mut GroupCopy) -> Result<Option<Vec<Needed>>, BackupError> {
        let lacks_records = self.log(copy).await?;
        copy.keyed_end = Some(self.end.keyed_index).filter(|index| *index < self.end.index);
        let Some(lost) = self.objects.copy(&self.end.tier, self.writer, self.backup, copy).await? else {
            return Ok(None);
        };
        let reaches_cut = copy.last().is_some_and(|last| last.index >= self.end.index);
        Ok((reaches_cut && !lacks_records).then_some(lost))
    }

    /// Returns whether it has skipped records that the cluster's log no longer has.
    async fn log(&self, copy: &mut GroupCopy) -> Result<bool, BackupError> {
        let trimmed = self.client.read_log(self.group, 0..0, false).await?.trimmed.map(|last| last.index);
        let has_gap = trimmed > copy.last().map(|last| last.index);
        // Begin where the cluster's log begins now, if that saves a file.
        let saves_file = self.is_first_round && copy.logs.first().is_some_and(|log| trimmed >= Some(log.last.index));
        let start = if has_gap || saves_file { self.start().await? } else { None };
        let begins_later = start.is_some();
        if let Some(start) = start {
            copy.logs.retain(|log| log.last.index > start.last.index);
            copy.start = Some(start);
        }
        Ok(self.entries(copy).await? || begins_later)
    }

    /// The state where the cluster's log begins now. `None` if that is too late for the cut.
    async fn start(&self) -> Result<Option<Start>, BackupError> {
        let read = self.client.read_log(self.group, 0..0, true).await?;
        let &End { keyed_index, store_floor, .. } = self.end;
        let is_early =
            |last: &LogPosition| last.index <= keyed_index && store_floor.is_none_or(|floor| last.index < floor);
        let Some(last) = read.trimmed.filter(is_early) else { return Ok(None) };
        let name = format!("{}-group-{}-{:012}.state", self.backup, self.group, last.index);
        Ok(Some(Start { last: place(last), state: self.writer.whole(name, vec![read.state]).await? }))
    }

    /// Copies what follows the copy's end, as far as the cluster has it. Returns whether some records were compacted.
    async fn entries(&self, copy: &mut GroupCopy) -> Result<bool, BackupError> {
        let (mut next, mut is_compacted) = (copy.last().map_or(0, |last| last.index + 1), false);
        loop {
            let name = format!("{}-group-{}-{next:012}.log", self.backup, self.group);
            let (mut content, mut last, mut bytes) = (Vec::new(), None, 0);
            while next <= self.end.index && bytes < FILE_BYTES {
                let entries = self.client.read_log(self.group, next..self.end.index + 1, false).await?.entries;
                let Some(end) = checked(entries.clone(), next).map_err(BackupError::Refused)? else { break };
                is_compacted = is_compacted || has_compacted_records(entries.clone());
                bytes += entries.len() as u64;
                content.push(entries);
                (next, last) = (end.index + 1, Some(end));
            }
            let Some(last) = last else { return Ok(is_compacted) };
            copy.logs.push(LogPart { last, entries: self.writer.whole(name, content).await? });
        }
    }
}

/// The place of the last of these entries, the first of which must have the index `next`. `None` if there are none.
fn checked(mut entries: Bytes, mut next: u64) -> Result<Option<Place>, String> {
    let mut last = None;
    while !entries.is_empty() {
        let entry = Entry::decode_wire(&mut entries).map_err(|e| format!("the cluster sent a corrupt entry: {e}"))?;
        let id = entry.id();
        if id.index.0 != next {
            return Err(format!("the cluster sent entry {} instead of {next}", id.index));
        }
        next += 1;
        last = Some(Place { term: id.term.0, index: id.index.0 });
    }
    Ok(last)
}

fn place(it: LogPosition) -> Place {
    Place { term: it.term, index: it.index }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_ends_of_the_logs_are_read_again_if_the_catalog_has_changed_meanwhile() {
        let take = async |changes: u64| {
            let revision = Cell::new(0);
            let ends = |_: &u64| async {
                revision.set(changes.min(revision.get() + 1));
                Ok(revision.get())
            };
            while_unchanged(|| async { Ok(revision.get()) }, |it| *it, ends).await
        };
        assert_eq!(take(2).await.unwrap(), (2, 2), "the catalog knows every change that the logs have");
        assert!(matches!(take(u64::MAX).await, Err(BackupError::Refused(_))));
    }
}
