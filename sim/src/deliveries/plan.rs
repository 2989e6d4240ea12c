//! What a seed decides about its delivery, and the spec that follows from that.

use braid_pipeline::{Delivery, Destination, Files, Format, Iceberg, Postgres};
use serde::{Deserialize, Serialize};

use super::NAME;
use crate::rng::Rng;

const COLUMNS: &str = "id bigint, output bigint, pass bigint, replay bigint, part bigint";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    JsonFiles,
    ParquetFiles,
    Iceberg,
    /// The model of a database.
    Table,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DeliveryPlan {
    pub target: Target,
    pub workers: usize,
    pub shards: u32,
    pub interval_ms: u64,
    /// Files go to a directory that all workers share, instead of a bucket.
    pub is_directory: bool,
    /// The number of prefixes or partitions. Each attempt spreads its rows over them at random.
    pub partitions: u64,
    pub has_backup: bool,
    pub has_error_files: bool,
    pub has_foreign_writer: bool,
    pub aggregates: bool,
    pub rejected_per_mille: u64,
    /// The mean time between two faults of workers.
    pub strike_every_ms: u64,
    /// The delivery's `retry_ms`.
    pub retry_ms: Option<u64>,
    /// The source's retention during the faults, if records should expire before they are delivered.
    pub retention_ms: Option<u64>,
    pub resets: bool,
    /// A location that the delivery has left never comes back, so the operator abandons its batches.
    pub abandons: bool,
    /// The error stream's write limit during the faults. A low one makes a worker die while its failures are on their way.
    pub failures_per_s: Option<u64>,
}

impl DeliveryPlan {
    pub fn draw(rng: &mut Rng) -> DeliveryPlan {
        use Target::{Iceberg, JsonFiles, ParquetFiles, Table};
        let targets = [JsonFiles, JsonFiles, JsonFiles, ParquetFiles, Iceberg, Iceberg, Table, Table];
        let target = *rng.pick(&targets).expect("not empty");
        let expires = rng.chance(150);
        DeliveryPlan {
            target,
            workers: rng.within(2..=3) as usize,
            shards: rng.within(1..=3) as u32,
            interval_ms: if target == Iceberg { rng.within(1_000..=2_000) } else { rng.within(300..=1_000) },
            is_directory: target != Iceberg && rng.chance(400),
            partitions: if target == Iceberg { rng.within(1..=2) } else { *rng.pick(&[1, 3, 8]).expect("not empty") },
            has_backup: rng.chance(500),
            has_error_files: rng.chance(500),
            has_foreign_writer: target == Iceberg && rng.chance(600),
            aggregates: !expires && rng.chance(250),
            rejected_per_mille: *rng.pick(&[30, 150, 400]).expect("not empty"),
            strike_every_ms: rng.within(700..=3_000),
            retry_ms: rng.chance(300).then(|| rng.within(1_000..=3_000)),
            retention_ms: expires.then(|| rng.within(2_000..=5_000)),
            resets: !expires && rng.chance(350),
            abandons: !expires && rng.chance(250),
            failures_per_s: rng.chance(250).then(|| rng.within(1..=4)),
        }
    }

    pub(super) fn spec(&self) -> Delivery {
        let lines = |output, prefix: String| Files { format: Format::Lines.into(), ..self.files(output, prefix) };
        Delivery {
            stream: NAME.into(),
            start_ms: Some(0),
            destination: Some(self.destination()),
            interval_ms: Some(self.interval_ms),
            retry_ms: self.retry_ms,
            backup: self.has_backup.then(|| lines("backup", backup_prefix(0))),
            error_files: self.has_error_files.then(|| lines("errors", "!{firehose:error-output-type}/".into())),
            ..Delivery::default()
        }
    }

    /// The URL of a top-level folder, such as `data-0`.
    pub(super) fn url(&self, folder: &str) -> String {
        if self.is_directory { format!("file:///{folder}") } else { format!("s3://lake/{folder}") }
    }

    fn destination(&self) -> Destination {
        // With keys this long, a receipt of four files needs a manifest.
        let files = self.files("data", format!("{}/part=!{{field:part}}/", "long".repeat(50)));
        let parquet = Files { format: Format::Parquet.into(), ..files.clone() };
        match self.target {
            Target::JsonFiles => Destination::Files(files),
            Target::ParquetFiles => Destination::Files(parquet),
            Target::Iceberg => {
                let partition_by = Vec::from_iter((self.partitions > 1).then(|| "part".to_owned()));
                let table = Iceberg { partition_by, keep_snapshots_ms: Some(3_000), ..Iceberg::default() };
                Destination::Files(Files {
                    prefix: None,
                    schema: COLUMNS.into(),
                    iceberg: Some(table.into()),
                    ..parquet
                })
            }
            Target::Table => Destination::Postgres(Postgres {
                url: "postgres://model@database.invalid/shop".into(),
                table: NAME.into(),
                ..Postgres::default()
            }),
        }
    }

    fn files(&self, output: &str, prefix: String) -> Files {
        Files { url: self.url(&format!("{output}-0")), prefix: Some(prefix), ..Files::default() }
    }
}

/// A backup has the source's bytes, so only its key can name the pass.
pub(super) fn backup_prefix(pass: u32) -> String {
    format!("pass={pass}/")
}
