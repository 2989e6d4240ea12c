//! Writes and commits a snapshot that adds files, and may remove some. It also merges the delivery's small manifests.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use braid_env::time::wall_ms;
use iceberg::spec::{MAIN_BRANCH, ManifestContentType, ManifestFile, ManifestStatus, Operation, Snapshot, Summary};

use super::IcebergSink;
use super::catalog::Table;
use super::compaction::take_tier;
use super::positions::OLDEST_ARRIVAL;
use super::storage::{Entries, FileName, METADATA, Purpose};
use crate::stall::Stall;

/// In the summary of the delivery's snapshots, with its uid.
pub const WRITER: &str = "braid.delivery";
/// Beside [`WRITER`]: the delivery's retention, for other deliveries that expire its snapshots.
pub const KEEP_MS: &str = "braid.keep-snapshots-ms";
/// A compaction rewrites each manifest that has one of its files.
const MANIFEST_BYTES_MAX: u64 = 1 << 20;

/// The paths of a manifest and of a file in it.
pub type Removed = BTreeSet<(String, String)>;

impl IcebergSink {
    /// Does nothing if the table has changed since `base`.
    pub(super) async fn commit_snapshot(
        &self,
        base: &Table,
        mut properties: HashMap<String, String>,
        mut contents: Vec<Entries>,
        removed: &Removed,
        oldest_arrival_ms: Option<u64>,
    ) -> Result<(), Stall> {
        let mut manifests = self.storage.manifests(base.metadata.current_snapshot()).await?;
        manifests.retain(|manifest| manifest.has_added_files() || manifest.has_existing_files());
        let mut rewritten = small_manifests(base, &manifests);
        rewritten.extend(removed.iter().map(|(manifest, _)| manifest.clone()));
        let (old, kept): (Vec<_>, Vec<_>) =
            manifests.into_iter().partition(|manifest| rewritten.contains(&manifest.manifest_path));
        let mut found = 0;
        for manifest in old {
            let mut content = self.storage.entries(&manifest).await?;
            for entry in &mut content.entries {
                if removed.contains(&(manifest.manifest_path.clone(), entry.file_path().to_owned())) {
                    (entry.status, found) = (ManifestStatus::Deleted, found + 1);
                }
            }
            contents.push(content);
        }
        if found != removed.len() {
            return Err(Stall("a manifest does not list each merged file once".into()));
        }

        let sequence_number = base.metadata.next_sequence_number();
        let name = FileName::new(base, Purpose::Snapshot(sequence_number));
        let mut summary =
            self.summary(base, &contents, if removed.is_empty() { Operation::Append } else { Operation::Replace });
        summary.additional_properties.extend(oldest_arrival_ms.map(|ms| (OLDEST_ARRIVAL.into(), ms.to_string())));
        let snapshot = Snapshot::builder()
            .with_snapshot_id((braid_env::random::u64() >> 1).cast_signed())
            .with_parent_snapshot_id(base.metadata.current_snapshot_id())
            .with_sequence_number(sequence_number)
            .with_timestamp_ms(wall_ms().cast_signed().max(base.metadata.last_updated_ms()))
            .with_schema_id(base.metadata.current_schema_id())
            .with_manifest_list(name.path(base, METADATA))
            .with_summary(summary)
            .build();
        let mut manifests = Vec::new();
        for content in combine(contents)? {
            manifests.push(
                self.storage.write_manifest(name.path(base, METADATA), Some(snapshot.snapshot_id()), content).await?,
            );
        }
        self.storage.write_manifest_list(&snapshot, [manifests, kept].concat()).await?;
        properties.extend(self.settings.confirm_partitions(&base.metadata));
        let update = base.update().set_branch_snapshot(snapshot, MAIN_BRANCH)?.set_properties(properties)?;
        self.catalog.commit(base, update.build()?).await
    }

    /// Engines answer `count(*)` from the totals, so one that the parent lacks stays unknown.
    fn summary(&self, base: &Table, contents: &[Entries], operation: Operation) -> Summary {
        let measure = |status| {
            let entries = contents.iter().flat_map(|content| &content.entries).filter(|entry| entry.status == status);
            entries.fold([0; 3], |[files, records, bytes], entry| {
                [files + 1, records + entry.record_count(), bytes + entry.file_size_in_bytes()]
            })
        };
        let (added, removed) = (measure(ManifestStatus::Added), measure(ManifestStatus::Deleted));
        let before = |key: &str| {
            base.metadata
                .current_snapshot()
                .map_or(Some(0), |parent| parent.summary().additional_properties.get(key)?.parse::<u64>().ok())
        };
        let mut numbers = Vec::from(
            ["total-delete-files", "total-position-deletes", "total-equality-deletes"]
                .map(|key| (key.to_owned(), before(key))),
        );
        for (index, (unit, verb)) in
            [("data-files", "deleted"), ("records", "deleted"), ("files-size", "removed")].into_iter().enumerate()
        {
            let total = before(&format!("total-{unit}"))
                .and_then(|total| total.checked_add(added[index])?.checked_sub(removed[index]));
            numbers.extend(
                [
                    ("total", total),
                    ("added", Some(added[index])),
                    (verb, Some(removed[index]).filter(|count| *count > 0)),
                ]
                .map(|(word, number)| (format!("{word}-{unit}"), number)),
            );
        }
        let mut additional_properties =
            HashMap::from_iter(numbers.into_iter().filter_map(|(key, number)| Some((key, number?.to_string()))));
        additional_properties.insert(WRITER.into(), self.context.uid.clone());
        additional_properties.insert(KEEP_MS.into(), self.keep_snapshots_ms.to_string());
        Summary { operation, additional_properties }
    }
}

fn small_manifests(table: &Table, manifests: &[ManifestFile]) -> BTreeSet<String> {
    let is_own = |manifest: &&ManifestFile| {
        manifest.content == ManifestContentType::Data && FileName::parse(table, &manifest.manifest_path).is_some()
    };
    let own = manifests
        .iter()
        .filter(is_own)
        .filter(|manifest| manifest.partition_spec_id == table.metadata.default_partition_spec_id());
    let chosen = take_tier(
        &mut Vec::from_iter(own),
        |manifest| manifest.manifest_length.cast_unsigned(),
        MANIFEST_BYTES_MAX,
        false,
    );
    chosen.into_iter().map(|manifest| manifest.manifest_path.clone()).collect()
}

/// A manifest has one partition spec, with one type for each field. Widening a column can change that type.
fn combine(contents: Vec<Entries>) -> Result<Vec<Entries>, Stall> {
    let mut combined = BTreeMap::<_, Entries>::new();
    for Entries { schema, spec, entries } in contents {
        let key = (spec.spec_id(), spec.partition_type(&schema)?.to_string());
        let manifest =
            combined.entry(key).or_insert_with(|| Entries { schema: schema.clone(), spec, entries: Vec::new() });
        manifest.entries.extend(entries);
        if schema.schema_id() > manifest.schema.schema_id() {
            manifest.schema = schema;
        }
    }
    Ok(combined.into_values().collect())
}
