//! Merges the delivery's small files, size-tiered, so that a row is rewritten only a logarithmic number of times.
//!
//! Invariant: a compaction changes no row. It commits only if its inputs are still in the table, and no delete file of another writer
//! can apply to them: that would not apply to the merged file, and its rows would return.

use std::collections::BTreeMap;
use std::sync::Arc;

use braid_env::time::wall_ms;
use iceberg::spec::{ManifestContentType, ManifestEntry, Struct};
use indexmap::IndexMap;

use super::catalog::Table;
use super::merge::merge;
use super::positions::Positions;
use super::snapshot::Removed;
use super::storage::{DATA, Entries, FileName, Purpose};
use super::{COMMIT_ATTEMPTS_MAX, IcebergSink, contended, statistics};
use crate::sinks::files::store::concurrently;
use crate::stall::Stall;

/// A merged file has at most this part of the worker's memory, which holds its inputs too.
const MEMORY_PER_FILE_BYTE: u64 = 16;
const FILE_BYTES_MAX: u64 = 128 << 20;
const INPUTS_MIN: usize = 8;
/// Each input's footer is in memory.
const INPUTS_MAX: usize = 256;
/// So that a compaction has visible results soon.
const MERGES_MAX: usize = 256;
/// A partition without a new file for this long is merged as far as possible.
const SETTLED_MS: i64 = 30 * 60_000;

pub struct Compactor {
    sink: Arc<IcebergSink>,
    file_bytes: u64,
    /// By manifest. Those never change, so each is read once.
    small_files: BTreeMap<String, Vec<SmallFile>>,
}

#[derive(Clone)]
struct SmallFile {
    manifest: String,
    path: String,
    bytes: u64,
    rows: u64,
    sequence_number: i64,
    snapshot_id: i64,
    group: Group,
}

/// What the inputs of a merge must share.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Group {
    schema_id: i32,
    spec_id: i32,
    partition: Struct,
}

impl Compactor {
    pub fn new(sink: Arc<IcebergSink>) -> Compactor {
        let file_bytes = FILE_BYTES_MAX.min(sink.context.worker.capacity().memory_bytes / MEMORY_PER_FILE_BYTE);
        Compactor { sink, file_bytes, small_files: BTreeMap::new() }
    }

    pub async fn run(&mut self, table: &Table) -> Result<(), Stall> {
        let sink = self.sink.clone();
        let number = table.positions.compactions + 1;
        let mut merged = Vec::new();
        for inputs in plan(table, self.candidates(table).await?, self.file_bytes) {
            merged.push((self.merge(table, number, &inputs).await?, inputs));
        }
        for _ in 0..COMMIT_ATTEMPTS_MAX {
            let _turn = sink.committing.lock().await;
            let current = if merged.is_empty() { None } else { sink.load().await? };
            let Some(current) = current.filter(|current| current.positions.compactions + 1 == number) else {
                return Ok(());
            };
            let live = BTreeMap::from_iter(
                self.candidates(&current).await?.into_iter().map(|file| (file.path, file.manifest)),
            );
            merged.retain(|(_, inputs)| inputs.iter().all(|input| live.contains_key(&input.path)));
            let removed = Removed::from_iter(
                merged
                    .iter()
                    .flat_map(|(_, inputs)| inputs)
                    .map(|input| (live[&input.path].clone(), input.path.clone())),
            );
            if !removed.is_empty() {
                let added = merged.iter().map(|(output, _)| output.clone()).collect();
                let positions = Positions { compactions: number, ..current.positions.clone() };
                sink.commit_snapshot(&current, positions.to_properties(&sink.context), added, &removed, None).await?;
            }
        }
        Err(contended())
    }

    /// The small files of the current snapshot that may be merged.
    async fn candidates(&mut self, table: &Table) -> Result<Vec<SmallFile>, Stall> {
        let (mut known, mut last_delete) = (std::mem::take(&mut self.small_files), -1);
        for manifest in self.sink.storage.manifests(table.metadata.current_snapshot()).await? {
            let describe = |entry: ManifestEntry| {
                let schema_id = FileName::parse(table, entry.file_path())
                    .filter(|_| entry.file_size_in_bytes() < self.file_bytes / 2)?
                    .schema_id;
                Some(SmallFile {
                    manifest: manifest.manifest_path.clone(),
                    path: entry.file_path().into(),
                    bytes: entry.file_size_in_bytes(),
                    rows: entry.record_count(),
                    sequence_number: entry.sequence_number?,
                    snapshot_id: entry.snapshot_id?,
                    group: Group {
                        schema_id,
                        spec_id: manifest.partition_spec_id,
                        partition: entry.data_file.partition().clone(),
                    },
                })
            };
            let files = match (manifest.content, known.remove(&manifest.manifest_path)) {
                (ManifestContentType::Deletes, _) => {
                    last_delete = last_delete.max(manifest.sequence_number);
                    continue;
                }
                (_, Some(files)) => files,
                (_, None) => {
                    self.sink.storage.entries(&manifest).await?.entries.into_iter().filter_map(describe).collect()
                }
            };
            self.small_files.insert(manifest.manifest_path, files);
        }
        let is_mergeable = |file: &&SmallFile| {
            file.sequence_number > last_delete && table.metadata.schema_by_id(file.group.schema_id).is_some()
        };
        Ok(self.small_files.values().flatten().filter(is_mergeable).cloned().collect())
    }

    async fn merge(&self, table: &Table, number: u64, inputs: &[SmallFile]) -> Result<Entries, Stall> {
        let (IcebergSink { context, storage, settings, .. }, Group { schema_id, spec_id, partition }) =
            (&*self.sink, inputs[0].group.clone());
        let unknown = || Stall("the table's metadata lacks the schema or the partition spec of a file".into());
        let (schema, spec) = table
            .metadata
            .schema_by_id(schema_id)
            .zip(table.metadata.partition_spec_by_id(spec_id))
            .ok_or_else(unknown)?;
        let _memory = context.worker.capacity().compactions.acquire().await.expect("never closed");
        let read =
            |index: usize| async move { Ok((inputs[index].sequence_number, storage.read(&inputs[index].path).await?)) };
        let (mut files, compression) = (concurrently(0..inputs.len(), read).await?, settings.compression);
        files.sort_by_key(|(sequence_number, _)| *sequence_number);
        let file = context
            .worker
            .compute(move || merge(files.into_iter().map(|(_, file)| file).collect(), compression))
            .await?;
        let path = FileName { purpose: Purpose::Compaction(number), schema_id }.path(table, DATA);
        let entry = statistics::describe(&file, path, schema, partition)?;
        if entry.record_count() != inputs.iter().map(|input| input.rows).sum::<u64>() {
            return Err(Stall(format!("{} or a file beside it has other rows than its manifest says", inputs[0].path)));
        }
        storage.write(entry.file_path(), file).await?;
        Ok(Entries { schema: schema.clone(), spec: (**spec).clone(), entries: vec![entry] })
    }
}

/// The inputs of each merge.
fn plan(table: &Table, files: Vec<SmallFile>, file_bytes: u64) -> Vec<Vec<SmallFile>> {
    let mut groups = IndexMap::<_, Vec<_>>::new();
    let mut merges = Vec::new();
    files.into_iter().for_each(|file| groups.entry(file.group.clone()).or_default().push(file));
    let is_recent = |file: &SmallFile| {
        table
            .metadata
            .snapshot_by_id(file.snapshot_id)
            .is_some_and(|added| added.timestamp_ms() + SETTLED_MS > wall_ms().cast_signed())
    };
    for mut files in groups.into_values() {
        let is_settled = !files.iter().any(is_recent);
        let next = || {
            Some(take_tier(&mut files, |file| file.bytes, file_bytes, is_settled)).filter(|inputs| !inputs.is_empty())
        };
        merges.extend(std::iter::from_fn(next));
    }
    merges.sort_by_key(|inputs| std::cmp::Reverse(inputs.len()));
    merges.truncate(MERGES_MAX);
    merges
}

/// Removes the smallest items that are worth merging into at most `bytes_max`: several, of which none has more than a third of the
/// result. If no more will come, any two are.
pub fn take_tier<T>(items: &mut Vec<T>, bytes: impl Fn(&T) -> u64, bytes_max: u64, is_settled: bool) -> Vec<T> {
    items.sort_by_key(&bytes);
    let (mut total, mut chosen) = (0, 0);
    for (largest, count) in items.iter().map(bytes).zip(1..=INPUTS_MAX) {
        total += largest;
        let is_enough = count >= INPUTS_MIN || total > bytes_max / 2;
        if total <= bytes_max && count > 1 && (is_settled || (is_enough && 3 * largest <= total)) {
            chosen = count;
        }
    }
    items.drain(..chosen).collect()
}
