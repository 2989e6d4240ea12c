//! A channel's S3 Tables destination: an Iceberg table in the ordinary bucket that has the table bucket's name.

use braid_pipeline::{Compression, Delivery, Files, PartitionField, limits};

use super::spec::keep;
use crate::aws::deliveries::{iceberg_table, split_table};
use crate::aws::wire::fault::Fault;
use crate::aws::wire::members::{Member, word};
use crate::aws::wire::value::Structure;

pub const MEMBER: &str = "S3TablesDestinationConfiguration";
pub const LIST: &str = "S3TablesConfigurationList";
const BUCKET: &str = "TableBucketARN";
const COMPRESSIONS: &[(&str, Compression)] =
    &[("NONE", Compression::None), ("ZSTD", Compression::Zstd), ("SNAPPY", Compression::Snappy)];

pub fn read(spec: &mut Delivery, destination: &Member, records: &Member) -> Result<Files, Fault> {
    records.get("RecordFormatType").only("JSON")?;
    keep(spec, records, "GSRSchemaARN")?;
    let table = destination.get(LIST).required()?.list(1..=1)?.remove(0);
    keep(spec, &table, BUCKET)?;
    let (_, bucket) = table.get(BUCKET).required_text(1..=2048)?.rsplit_once('/').unwrap_or_default();
    let mut files = iceberg_table(&format!("s3://{bucket}"), [table.get("Namespace"), table.get("TableName")])?;
    files.compression = table.get("CompressionType").choice(COMPRESSIONS)?.map(Into::into);
    for field in table.get("PartitionSpec").get("PartitionFields").list(1..=limits::PARTITION_FIELDS_MAX)? {
        field.get("Transform").only("TIME_HOUR")?;
        let column = field.get("SourceName").required_text(1..=255)?;
        files.iceberg.get_or_insert_default().partition_by.push(format!("hour({column})"));
    }
    Ok(files)
}

/// The list of tables, if the channel writes one.
pub fn describe(spec: &Delivery) -> Option<Vec<Structure>> {
    let (files, table) = spec.iceberg()?;
    let [_, namespace, name] = split_table(files);
    let by_hour =
        |field: PartitionField| Structure::new().with("Transform", "TIME_HOUR").with("SourceName", field.column);
    let fields = Vec::from_iter(table.partition_by.iter().flat_map(|text| PartitionField::parse(text)).map(by_hour));
    let described = Structure::new()
        .with_some(BUCKET, spec.annotations.get(BUCKET).cloned())
        .with("Namespace", namespace)
        .with("TableName", name)
        .with_some("CompressionType", word(COMPRESSIONS, files.compression()))
        .with_some("PartitionSpec", (!fields.is_empty()).then(|| Structure::new().with("PartitionFields", fields)));
    Some(vec![described])
}
