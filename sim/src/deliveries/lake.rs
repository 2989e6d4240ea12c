//! Another engine's view of the Iceberg table: it reads the table, appends to it, and rolls it back.
//!
//! It shares no code with the sink, only the iceberg crate.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;

use braid_env::bucket::{Bucket, IfExists};
use braid_env::random;
use braid_env::time::{self, Instant, wall_ms};
use bytes::Bytes;
use iceberg::io::FileIO;
use iceberg::spec::{
    DataContentType, DataFileBuilder, DataFileFormat, FormatVersion, MAIN_BRANCH, Manifest, ManifestFile, ManifestList,
    ManifestListWriter, ManifestWriterBuilder, Operation, Snapshot, SnapshotReference, SnapshotRetention, Struct,
    Summary, TableMetadata,
};
use parquet::data_type::Int64Type;
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::file::writer::SerializedFileWriter;
use parquet::record::Field;
use parquet::schema::parser::parse_message_type;

use super::transform::Stamp;
use super::{Site, sleep_within};

/// The foreign writer's rows have ids from here on.
pub(super) const FOREIGN_IDS: u64 = 1_000_000;
const URL: &str = "s3://lake/";
const VERSIONS: &str = "data-0/metadata/v";
const SCRATCH: &str = "memory:/scratch";

pub(super) type Fallible<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// The table at one moment.
pub(super) struct Lake {
    pub objects: BTreeMap<String, Bytes>,
    version: u64,
    pub metadata: TableMetadata,
}

/// Returns the id of each row that it has tried to append, and whether that was acknowledged.
pub(super) async fn append_until(site: Arc<Site>, until: Instant) -> BTreeMap<u64, bool> {
    let mut rng = site.rng("foreign writer");
    let mut rows = BTreeMap::new();
    // Its first snapshot keeps all later ones from expiring.
    sleep_within(rng.within(0..=12_000), until).await;
    while site.plan.has_foreign_writer && sleep_within(rng.within(200..=4_000), until).await {
        let Ok(Some(lake)) = Lake::load(&site) else { continue };
        let id = FOREIGN_IDS + rows.len() as u64;
        let is_acknowledged = matches!(time::timeout_at(until, lake.append(&site, id)).await, Ok(Ok(())));
        if is_acknowledged {
            site.note("foreign writer appends");
        }
        rows.insert(id, is_acknowledged);
    }
    rows
}

/// The rows of a Parquet file. A missing column counts as 0.
pub(super) fn read_parquet(file: Bytes) -> Fallible<Vec<Stamp>> {
    let mut stamps = Vec::new();
    for row in SerializedFileReader::new(file)?.get_row_iter(None)? {
        let row = row?;
        let number = |name: &str| match row.get_column_iter().find(|(column, _)| *column == name) {
            Some((_, Field::Long(number))) => number.cast_unsigned(),
            _ => 0,
        };
        let (output, pass) = (number("output") as u32, number("pass") as u32);
        stamps.push(Stamp { id: number("id"), output, pass, replay: number("replay") });
    }
    Ok(stamps)
}

impl Lake {
    /// `None` if the table does not exist.
    pub fn load(site: &Site) -> Fallible<Option<Lake>> {
        let objects = site.storage.bucket.objects();
        let number = |key: &String| key.strip_prefix(VERSIONS)?.strip_suffix(".metadata.json")?.parse::<u64>().ok();
        let Some(version) = objects.keys().filter_map(number).max() else { return Ok(None) };
        let metadata = serde_json::from_slice(&objects[&format!("{VERSIONS}{version}.metadata.json")])?;
        Ok(Some(Lake { objects, version, metadata }))
    }

    /// Of the current snapshot.
    pub fn rows(&self) -> Fallible<Vec<Stamp>> {
        let mut rows = Vec::new();
        for manifest in self.current_manifests()? {
            for path in self.live_files(&manifest)? {
                rows.extend(read_parquet(self.read(&path)?.clone())?);
            }
        }
        Ok(rows)
    }

    /// The keys of all files that a snapshot needs. Fails if one is missing.
    pub fn needed_keys(&self) -> Fallible<BTreeSet<String>> {
        let mut paths = BTreeSet::new();
        for snapshot in self.metadata.snapshots() {
            paths.insert(snapshot.manifest_list().to_owned());
            for manifest in self.manifests(snapshot)? {
                if paths.insert(manifest.manifest_path.clone()) {
                    paths.extend(self.live_files(&manifest)?);
                }
            }
        }
        paths.iter().map(|path| self.read(path).map(|_| key(path).to_owned())).collect()
    }

    /// Makes an older snapshot the current one. Fails if that has expired, or if the table has changed.
    pub async fn roll_back(&self, site: &Site, snapshot_id: i64) -> Fallible<()> {
        let reference = SnapshotReference::new(snapshot_id, SnapshotRetention::branch(None, None, None));
        let update = self.metadata.clone().into_builder(None).set_ref(MAIN_BRANCH, reference)?;
        self.commit(site, &update.build()?.metadata).await
    }

    async fn append(&self, site: &Site, id: u64) -> Fallible<()> {
        let metadata = &self.metadata;
        let path = |name: &str| format!("{}/{name}", metadata.location());
        let snapshot = Snapshot::builder()
            .with_snapshot_id((random::u64() >> 1).cast_signed())
            .with_parent_snapshot_id(metadata.current_snapshot_id())
            .with_sequence_number(metadata.next_sequence_number())
            .with_timestamp_ms(wall_ms().cast_signed().max(metadata.last_updated_ms()))
            .with_manifest_list(path(&format!("metadata/foreign-{id}-list.avro")))
            .with_summary(Summary { operation: Operation::Append, additional_properties: Default::default() })
            .build();
        let (data_path, data) = (path(&format!("data/foreign-{id}.parquet")), write_parquet(id)?);
        let (mut manifest, entries) = self.write_manifest(&snapshot, &data_path, data.len() as u64).await?;
        manifest.manifest_path = path(&format!("metadata/foreign-{id}.avro"));
        let list = self.write_list(&snapshot, manifest.clone()).await?;
        for (path, content) in
            [(&*data_path, data), (&manifest.manifest_path, entries), (snapshot.manifest_list(), list)]
        {
            site.storage.bucket.put(key(path), vec![content], IfExists::Replace).await?;
        }
        let update = metadata.clone().into_builder(None).set_branch_snapshot(snapshot, MAIN_BRANCH)?;
        self.commit(site, &update.build()?.metadata).await
    }

    async fn write_manifest(&self, snapshot: &Snapshot, path: &str, bytes: u64) -> Fallible<(ManifestFile, Bytes)> {
        let spec = (**self.metadata.default_partition_spec()).clone();
        let file = DataFileBuilder::default()
            .content(DataContentType::Data)
            .file_path(path.to_owned())
            .file_format(DataFileFormat::Parquet)
            .partition(Struct::from_iter(spec.fields().iter().map(|_| None)))
            .partition_spec_id(spec.spec_id())
            .record_count(1)
            .file_size_in_bytes(bytes)
            .build()?;
        let memory = FileIO::new_with_memory();
        let schema = self.metadata.current_schema().clone();
        let writer =
            ManifestWriterBuilder::new(memory.new_output(SCRATCH)?, Some(snapshot.snapshot_id()), schema, spec);
        let mut writer = writer.build_v2_data();
        writer.add_file(file, -1)?;
        let manifest = writer.write_manifest_file().await?;
        Ok((manifest, memory.new_input(SCRATCH)?.read().await?))
    }

    async fn write_list(&self, snapshot: &Snapshot, added: ManifestFile) -> Fallible<Bytes> {
        let memory = FileIO::new_with_memory();
        let output = memory.new_output(SCRATCH)?.writer().await?;
        let parent = snapshot.parent_snapshot_id();
        let mut writer = ManifestListWriter::v2(output, snapshot.snapshot_id(), parent, snapshot.sequence_number());
        writer.add_manifests(self.current_manifests()?.into_iter().chain([added]))?;
        writer.close().await?;
        Ok(memory.new_input(SCRATCH)?.read().await?)
    }

    async fn commit(&self, site: &Site, metadata: &TableMetadata) -> Fallible<()> {
        let key = format!("{VERSIONS}{}.metadata.json", self.version + 1);
        let json = serde_json::to_vec(metadata)?;
        Ok(site.storage.bucket.put(&key, vec![json.into()], IfExists::Fail).await?)
    }

    fn current_manifests(&self) -> Fallible<Vec<ManifestFile>> {
        self.metadata.current_snapshot().map_or(Ok(Vec::new()), |snapshot| self.manifests(snapshot))
    }

    fn manifests(&self, snapshot: &Snapshot) -> Fallible<Vec<ManifestFile>> {
        let list = ManifestList::parse_with_version(self.read(snapshot.manifest_list())?, FormatVersion::V2)?;
        Ok(list.consume_entries().into_iter().collect())
    }

    fn live_files(&self, manifest: &ManifestFile) -> Fallible<Vec<String>> {
        let manifest = Manifest::parse_avro(self.read(&manifest.manifest_path)?)?;
        let live = manifest.entries().iter().filter(|entry| entry.is_alive());
        Ok(live.map(|entry| entry.file_path().to_owned()).collect())
    }

    fn read(&self, path: &str) -> Fallible<&Bytes> {
        self.objects.get(key(path)).ok_or_else(|| format!("a snapshot needs {path}, which is missing").into())
    }
}

fn key(path: &str) -> &str {
    path.trim_start_matches(URL)
}

fn write_parquet(id: u64) -> Fallible<Bytes> {
    let schema = parse_message_type("message table { optional int64 id = 1; }")?;
    let mut file = SerializedFileWriter::new(Vec::new(), Arc::new(schema), Arc::default())?;
    let mut group = file.next_row_group()?;
    let mut column = group.next_column()?.expect("the schema has one");
    column.typed::<Int64Type>().write_batch(&[id.cast_signed()], Some(&[1]), None)?;
    column.close()?;
    group.close()?;
    Ok(file.into_inner()?.into())
}
