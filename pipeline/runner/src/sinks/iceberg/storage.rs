//! A table's files: their names, and the formats of its manifests.
//!
//! Invariant: whatever the metadata says, the worker touches nothing outside of the delivery's URL, which policies have allowed.

use std::fmt;
use std::sync::Arc;

use braid_pipeline::Files;
use bytes::Bytes;
use iceberg::io::FileIO;
use iceberg::spec::{
    FormatVersion, Manifest, ManifestEntry, ManifestFile, ManifestList, ManifestListWriter, ManifestStatus,
    ManifestWriterBuilder, PartitionSpec, SchemaRef, Snapshot,
};
use percent_encoding::percent_decode_str;
use url::Url;

use super::catalog::Table;
use crate::context::Context;
use crate::sinks::files::store::{IfExists, Location, Store};
use crate::stall::Stall;

pub const DATA: &str = "data";
pub const METADATA: &str = "metadata";
/// Where the library writes a manifest, in a file system of its own in memory.
const SCRATCH: &str = "memory:/manifest";

#[derive(Clone)]
pub struct Storage {
    pub store: Arc<Store>,
    /// The delivery's URL as Iceberg spells it: not percent-encoded, and without a final slash.
    pub location: String,
    /// Of a new table within that URL, with a slash after each part. Empty unless the delivery has several tables.
    pub folder: String,
}

/// `braid_WRITER_PURPOSE_SCHEMA_NONCE.EXTENSION`. A stored format.
pub struct FileName {
    pub purpose: Purpose,
    pub schema_id: i32,
}

/// The one commit that may add a file to the table. Once that is past, a file that no snapshot has is garbage.
#[derive(Clone, PartialEq, Debug)]
pub enum Purpose {
    Batch {
        pass: u32,
        id: String,
    },
    /// The snapshot with this sequence number.
    Snapshot(i64),
    /// The delivery's compaction with this number.
    Compaction(u64),
}

/// The content of a manifest.
#[derive(Clone)]
pub struct Entries {
    pub schema: SchemaRef,
    pub spec: PartitionSpec,
    pub entries: Vec<ManifestEntry>,
}

impl Storage {
    pub fn open(context: &Context, spec: &Files) -> Result<Storage, Stall> {
        let location = Location { url: spec.url.clone(), endpoint: spec.endpoint.clone(), region: spec.region.clone() };
        let store = context.worker.open_store(&location, &context.secrets)?;
        let url = Url::parse(&spec.url).expect("the store has parsed it");
        Ok(Storage {
            store: Arc::new(store),
            location: percent_decode_str(url.as_str().trim_end_matches('/')).decode_utf8_lossy().into(),
            folder: String::new(),
        })
    }

    /// Where a new table is created, unless its catalog chooses.
    pub fn table_location(&self) -> String {
        format!("{}/{}", self.location, self.folder).trim_end_matches('/').to_owned()
    }

    /// Uses the permissions that loading a table does not need.
    pub async fn check(&self, uid: &str) -> Result<(), Stall> {
        let key = format!("_braid/{uid}-check");
        self.store.put_atomically(&key, Bytes::new(), IfExists::Replace).await?;
        self.store.delete(&key).await
    }

    /// The store's key for a path of the metadata. Writers differ in its scheme: `s3a://`, `file:/`, or none.
    pub fn key<'a>(&self, path: &'a str) -> Result<&'a str, Stall> {
        fn without_scheme(path: &str) -> &str {
            path.split_once(":/").map_or(path, |(_, rest)| rest).trim_start_matches('/')
        }
        let key = without_scheme(path)
            .strip_prefix(without_scheme(&self.location))
            .filter(|key| key.is_empty() || key.starts_with('/'));
        key.map(|key| key.trim_matches('/'))
            .ok_or_else(|| Stall(format!("the table uses {path}, which is not within the delivery's URL")))
    }

    pub async fn read(&self, path: &str) -> Result<Bytes, Stall> {
        self.store.get(self.key(path)?).await?.ok_or_else(|| Stall(format!("the table's file {path} is missing")))
    }

    pub async fn write(&self, path: &str, data: Bytes) -> Result<(), Stall> {
        self.store.put_atomically(self.key(path)?, data, IfExists::Replace).await.map(drop)
    }

    pub async fn manifests(&self, snapshot: Option<&Arc<Snapshot>>) -> Result<Vec<ManifestFile>, Stall> {
        let Some(snapshot) = snapshot else { return Ok(Vec::new()) };
        Ok(ManifestList::parse_with_version(&self.read(snapshot.manifest_list()).await?, FormatVersion::V2)?
            .consume_entries()
            .into_iter()
            .collect())
    }

    /// The live entries, with what they inherit from the manifest list.
    pub async fn entries(&self, manifest: &ManifestFile) -> Result<Entries, Stall> {
        let mut content = Entries::parse(&self.read(&manifest.manifest_path).await?)?;
        content.entries.retain(ManifestEntry::is_alive);
        for entry in &mut content.entries {
            entry.snapshot_id.get_or_insert(manifest.added_snapshot_id);
            let sequence_number = *entry.sequence_number.get_or_insert(manifest.sequence_number);
            entry.file_sequence_number.get_or_insert(if entry.status == ManifestStatus::Added {
                manifest.sequence_number
            } else {
                sequence_number
            });
            entry.status = ManifestStatus::Existing;
        }
        Ok(content)
    }

    pub async fn write_manifest(
        &self,
        path: String,
        snapshot_id: Option<i64>,
        content: Entries,
    ) -> Result<ManifestFile, Stall> {
        let memory = FileIO::new_with_memory();
        let mut writer =
            ManifestWriterBuilder::new(memory.new_output(SCRATCH)?, snapshot_id, content.schema, content.spec)
                .build_v2_data();
        for ManifestEntry { status, snapshot_id, sequence_number, file_sequence_number, data_file } in content.entries {
            // Without one, an added file inherits the snapshot's.
            let sequence_number = sequence_number.unwrap_or(-1);
            match status {
                ManifestStatus::Added => writer.add_file(data_file, sequence_number)?,
                ManifestStatus::Deleted => writer.add_delete_file(data_file, sequence_number, file_sequence_number)?,
                ManifestStatus::Existing => writer.add_existing_file(
                    data_file,
                    snapshot_id.expect("inherited"),
                    sequence_number,
                    file_sequence_number,
                )?,
            }
        }
        let manifest = writer.write_manifest_file().await?;
        self.write(&path, memory.new_input(SCRATCH)?.read().await?).await?;
        Ok(ManifestFile { manifest_path: path, ..manifest })
    }

    pub async fn write_manifest_list(&self, snapshot: &Snapshot, manifests: Vec<ManifestFile>) -> Result<(), Stall> {
        let memory = FileIO::new_with_memory();
        let output = memory.new_output(SCRATCH)?.writer().await?;
        let mut writer = ManifestListWriter::v2(
            output,
            snapshot.snapshot_id(),
            snapshot.parent_snapshot_id(),
            snapshot.sequence_number(),
        );
        writer.add_manifests(manifests.into_iter())?;
        writer.close().await?;
        self.write(snapshot.manifest_list(), memory.new_input(SCRATCH)?.read().await?).await
    }
}

impl Entries {
    /// For files that were written with the table's current schema and partitions.
    pub fn new(Table { metadata, .. }: &Table, entries: Vec<ManifestEntry>) -> Entries {
        let spec = (**metadata.default_partition_spec()).clone();
        Entries { schema: metadata.current_schema().clone(), spec, entries }
    }

    pub fn parse(avro: &[u8]) -> Result<Entries, Stall> {
        let (entries, metadata) = Manifest::parse_avro(avro)?.into_parts();
        Ok(Entries {
            schema: metadata.schema,
            spec: metadata.partition_spec,
            entries: entries.into_iter().map(Arc::unwrap_or_clone).collect(),
        })
    }
}

impl FileName {
    pub fn new(table: &Table, purpose: Purpose) -> FileName {
        FileName { purpose, schema_id: table.metadata.current_schema_id() }
    }

    /// How the names of the delivery's files begin.
    pub fn prefix(table: &Table) -> String {
        format!("braid_{:016x}_", table.writer_id)
    }

    /// A path that was never used.
    pub fn path(&self, table: &Table, directory: &str) -> String {
        let extension = if directory == DATA { "parquet" } else { "avro" };
        format!(
            "{}/{}{}_{}_{:016x}.{extension}",
            table.directory(directory),
            FileName::prefix(table),
            self.purpose,
            self.schema_id,
            braid_env::random::u64()
        )
    }

    /// `None` for another writer's file.
    pub fn parse(table: &Table, path: &str) -> Option<FileName> {
        let mut parts = base_name(path).strip_prefix(&FileName::prefix(table))?.split('_');
        let purpose = match parts.next()?.split_once('-')? {
            ("snapshot", number) => Purpose::Snapshot(number.parse().ok()?),
            ("compaction", number) => Purpose::Compaction(number.parse().ok()?),
            (pass, id) => Purpose::Batch { pass: pass.parse().ok()?, id: id.to_owned() },
        };
        Some(FileName { purpose, schema_id: parts.next()?.parse().ok()? })
    }
}

pub fn base_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

impl fmt::Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Purpose::Batch { pass, id } => write!(f, "{pass}-{id}"),
            Purpose::Snapshot(number) => write!(f, "snapshot-{number}"),
            Purpose::Compaction(number) => write!(f, "compaction-{number}"),
        }
    }
}
