//! What an operator does about lost objects: put them back from a backup, or accept their loss.
//!
//! Invariant: only bytes with the checksum of the object's row are uploaded. So any backup will do, also one of the cluster that this
//! one was restored from.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use braid_client::{Client, GroupId};
use braid_node::tier::ObjectStore;
use braid_node::tier::digest::Contents;
use braid_node::tier::loss::OBJECTS_PER_CALL;
use braid_stream::tier::loss::{LossKind, Losses};
use braid_stream::tier::{Object, Watermarks};
use braid_stream::{Catalog, StreamId, StreamName};
use bytes::Bytes;

use crate::BackupError;
use crate::objects::{Depth, GroupObjects, Inspected, LostObject, too_new};
use crate::store::{Part, Store};

/// The result of [`repair`].
#[derive(Default)]
pub struct Repaired {
    /// The keys of the objects that were put back.
    pub keys: Vec<String>,
    /// The objects that no backup has intact.
    pub lost: Vec<LostObject>,
}

/// One stream's objects in one Raft group.
struct Holding<'a> {
    objects: GroupObjects<'a>,
    stream: StreamId,
    name: StreamName,
}

/// Puts the lost objects of one stream, or of all, back into `bucket`, and withdraws the acceptance of losses that are over.
pub async fn repair(
    client: &Client,
    backups: &Store,
    bucket: &ObjectStore,
    only: Option<&str>,
    is_deep: bool,
) -> Result<Repaired, BackupError> {
    let copies = Copies::list(backups).await?;
    let mut repaired = Repaired::default();
    for holding in holdings(client, only).await? {
        bucket.check_marker(holding.objects.cluster).await?;
        // A manifest that is put back may list further lost objects.
        let (inspected, accepted) = loop {
            let (inspected, accepted) = holding.inspect(Depth::new(is_deep)).await?;
            let mut is_changed = false;
            for lost in inspected.iter().filter(|object| object.error.is_some()) {
                if let Some(bytes) = copies.read(holding.objects.group, &lost.file).await? {
                    holding.put_back(bucket, &lost.file, bytes).await?;
                    repaired.keys.push(holding.objects.key(lost.file.id));
                    is_changed = true;
                }
            }
            if !is_changed {
                break (inspected, accepted);
            }
        };
        let is_back = |object: &Inspected| object.error.is_none() && accepted.kind_of(object.file.id).is_some();
        for run in inspected.chunk_by(|older, newer| is_back(older) == is_back(newer)).filter(|run| is_back(&run[0])) {
            client.withdraw_loss(holding.objects.group, holding.stream.0, ids(run)).await?;
        }
        repaired.lost.extend(inspected.iter().filter_map(|object| holding.describe(object, &accepted)));
    }
    Ok(repaired)
}

/// The lost objects of one stream.
pub struct Damage<'a> {
    client: &'a Client,
    /// Those whose loss is not accepted yet.
    pub lost: Vec<LostObject>,
    calls: Vec<(GroupId, StreamId, RangeInclusive<u64>)>,
}

impl<'a> Damage<'a> {
    /// Checks each object's index or, if `is_deep`, all of its bytes. Changes nothing.
    pub async fn find(client: &'a Client, stream: &str, is_deep: bool) -> Result<Damage<'a>, BackupError> {
        let mut damage = Damage { client, lost: Vec::new(), calls: Vec::new() };
        for holding in holdings(client, Some(stream)).await? {
            let (inspected, accepted) = holding.inspect(Depth::new(is_deep)).await?;
            let is_whole = |object: &Inspected| object.loss == Some(LossKind::Whole);
            for run in inspected.chunk_by(|older, newer| is_whole(older) && is_whole(newer)) {
                let new = run.iter().filter_map(|object| holding.describe(object, &accepted));
                let new = Vec::from_iter(new.filter(|lost| !lost.is_accepted));
                if new.is_empty() {
                    continue;
                }
                damage.lost.extend(new);
                // Each call begins with the last object of the one before, so that the run becomes one loss.
                for start in (0..(run.len() - 1).max(1)).step_by(OBJECTS_PER_CALL - 1) {
                    let part = &run[start..run.len().min(start + OBJECTS_PER_CALL)];
                    damage.calls.push((holding.objects.group, holding.stream, ids(part)));
                }
            }
        }
        Ok(damage)
    }

    /// Makes readers skip the lost records. After an error, find the rest and accept it again.
    pub async fn accept(&self) -> Result<(), BackupError> {
        for (group, stream, objects) in &self.calls {
            self.client.accept_loss(*group, stream.0, objects.clone()).await?;
        }
        Ok(())
    }
}

/// Makes readers try all of a stream's objects again. Returns the number of accepted losses that it had.
pub async fn withdraw_losses(client: &Client, stream: &str) -> Result<u64, BackupError> {
    let mut count = 0;
    for Holding { objects, stream, .. } in holdings(client, Some(stream)).await? {
        for loss in objects.tier().await?.losses(stream).as_slice() {
            client.withdraw_loss(objects.group, stream.0, loss.first.0..=loss.last.0).await?;
            count += 1;
        }
    }
    Ok(count)
}

fn ids(run: &[Inspected]) -> RangeInclusive<u64> {
    run[0].ids.start().0..=run[run.len() - 1].ids.end().0
}

async fn holdings<'a>(client: &'a Client, only: Option<&str>) -> Result<Vec<Holding<'a>>, BackupError> {
    let copy = client.read_catalog().await?;
    let catalog = Catalog::decode(&copy.state).map_err(too_new)?;
    let is_wanted = |name: &StreamName| only.is_none_or(|only| only == name.to_string());
    if let Some(only) = only
        && !catalog.streams().any(|stream| is_wanted(&stream.name))
    {
        client.describe_stream(only).await?;
        return Err(BackupError::Refused(format!("stream {only:?} is new: try again")));
    }
    let mut holdings = Vec::new();
    for &group in &copy.groups {
        let objects = || GroupObjects::new(client, &copy.cluster_id, group);
        for &stream in objects()?.tier().await?.streams.keys() {
            if let Some(found) = catalog.stream_by_id(stream).filter(|found| is_wanted(&found.name)) {
                holdings.push(Holding { objects: objects()?, stream, name: found.name.clone() });
            }
        }
    }
    Ok(holdings)
}

impl Holding<'_> {
    /// The evicted objects in order, and the accepted losses. Objects that expire meanwhile are left out.
    async fn inspect(&self, depth: Depth) -> Result<(Vec<Inspected>, Losses), BackupError> {
        let mut inspected = self.objects.inspect(&self.objects.tier().await?, self.stream, depth).await?;
        let tier = self.objects.tier().await?;
        let rows = tier.evicted_rows(self.stream);
        let oldest = rows.leading_manifest().map(|manifest| manifest.first).or(rows.objects.first().map(|row| row.id));
        inspected.retain(|object| oldest.is_some_and(|oldest| oldest <= *object.ids.end()));
        Ok((inspected, tier.losses(self.stream)))
    }

    /// `None` if the object is intact.
    fn describe(&self, object: &Inspected, accepted: &Losses) -> Option<LostObject> {
        let is_accepted = accepted.containing(*object.ids.start()).is_some_and(|loss| {
            let skips_enough = loss.kind == LossKind::Whole || object.loss == Some(LossKind::Partial);
            skips_enough && *object.ids.end() <= loss.last
        });
        let key = self.objects.key(object.file.id);
        Some(LostObject { stream: self.name.clone(), key, error: object.error.clone()?, is_local: false, is_accepted })
    }

    async fn put_back(&self, bucket: &ObjectStore, file: &Object, bytes: Bytes) -> Result<(), BackupError> {
        bucket.folder(self.objects.cluster, self.objects.group).upload(file, vec![bytes]).await?;
        match self.objects.read(*file, Depth::Records).await?.1 {
            Ok(_) => Ok(()),
            Err(error) => Err(BackupError::Refused(format!(
                "the nodes don't see the upload, so they use another object store: for them, {error}"
            ))),
        }
    }
}

/// The objects of all backups in a store, by Raft group and id.
struct Copies<'a> {
    store: &'a Store,
    parts: BTreeMap<(GroupId, u64), Vec<Part>>,
}

impl<'a> Copies<'a> {
    async fn list(store: &'a Store) -> Result<Copies<'a>, BackupError> {
        let names = store.names().await?;
        if names.is_empty() {
            // This fails, and says that there is no backup.
            store.open(None).await?;
        }
        let mut parts = BTreeMap::<_, Vec<Part>>::new();
        for name in names {
            let backup = match store.open(Some(&name)).await {
                Err(BackupError::Damaged { .. }) => continue,
                opened => opened?,
            };
            for copy in backup.groups {
                for (id, part) in copy.objects {
                    let known = parts.entry((GroupId(copy.group), id)).or_default();
                    if !known.contains(&part) {
                        known.push(part);
                    }
                }
            }
        }
        Ok(Copies { store, parts })
    }

    /// `None` if no backup has the object intact.
    async fn read(&self, group: GroupId, file: &Object) -> Result<Option<Bytes>, BackupError> {
        for part in self.parts.get(&(group, file.id.0)).into_iter().flatten() {
            match self.store.read(part).await {
                Ok(bytes) if Contents::verify(file, &bytes, &Watermarks::default()).is_ok() => return Ok(Some(bytes)),
                Ok(_) | Err(BackupError::Damaged { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }
}
