//! DataFormatConversionConfiguration: JSON to Parquet. There is no Glue, so workers infer the schema.

use braid_pipeline::{Compression, Delivery, Files, Format};
use braid_stream::limits::MIB;
use serde_json::{Value, json};

use super::annotations::DESTINATION;
use crate::aws::wire::fault::Fault;
use crate::aws::wire::members::{Member, word};

pub const MEMBER: &str = "DataFormatConversionConfiguration";

const COMPRESSIONS: &[(&str, Compression)] = &[
    ("SNAPPY", Compression::Snappy),
    ("GZIP", Compression::Gzip),
    ("ZSTD", Compression::Zstd),
    ("UNCOMPRESSED", Compression::None),
];

/// Parquet's compression after a request; `None`: records are not converted.
pub fn merge(spec: &mut Delivery, config: &Member, files: &Files) -> Result<Option<Compression>, Fault> {
    let conversion = config.get(MEMBER);
    if !conversion.is_present() {
        return Ok(current(files));
    }
    let schema = DESTINATION.keep(spec, &conversion, "SchemaConfiguration");
    for name in ["RoleARN", "CatalogId", "DatabaseName", "TableName", "Region", "VersionId"] {
        schema.get(name).text(1..=1024)?;
    }
    read_deserializer(&DESTINATION.keep(spec, &conversion, "InputFormatConfiguration").get("Deserializer"))?;
    let serializer = conversion.get("OutputFormatConfiguration").get("Serializer");
    let given = read_serializer(&DESTINATION.keep(spec, &serializer, "ParquetSerDe"))?;
    if conversion.get("Enabled").flag()? == Some(false) {
        // Terraform removes its block with this, and expects the description to lose it.
        for name in ["SchemaConfiguration", "InputFormatConfiguration"] {
            DESTINATION.set(spec, name, &conversion.json()[name]);
        }
        DESTINATION.set(spec, "ParquetSerDe", &serializer.json()["ParquetSerDe"]);
        return Ok(None);
    }
    let stored = DESTINATION.get(spec, "ParquetSerDe");
    let stored = COMPRESSIONS.iter().find(|(word, _)| stored["Compression"] == *word).map(|(_, stored)| *stored);
    Ok(given.or(current(files)).or(stored).or(Some(Compression::Snappy)))
}

/// Columns are named exactly like the keys, so the options that rename or reinterpret must be off.
fn read_deserializer(deserializer: &Member) -> Result<(), Fault> {
    let open_x = deserializer.get("OpenXJsonSerDe");
    open_x.get("CaseInsensitive").only(false)?;
    open_x.get("ConvertDotsInJsonKeysToUnderscores").only(false)?;
    open_x.get("ColumnToJsonKeyMappings").only(json!({}))?;
    deserializer.get("HiveJsonSerDe").get("TimestampFormats").only(json!([]))
}

/// The layout of a file can't be tuned. Terraform always sends Firehose's defaults, which count as no choice.
fn read_serializer(parquet: &Member) -> Result<Option<Compression>, Fault> {
    parquet.get("BlockSizeBytes").only(256 * MIB)?;
    parquet.get("PageSizeBytes").only(MIB)?;
    parquet.get("EnableDictionaryCompression").only(false)?;
    parquet.get("MaxPaddingBytes").only(0)?;
    parquet.get("WriterVersion").only("V1")?;
    parquet.get("Compression").choice(COMPRESSIONS)
}

pub fn describe(spec: &Delivery, files: &Files) -> Value {
    let mut parquet = DESTINATION.get(spec, "ParquetSerDe").as_object().cloned();
    if let Some(compression) = current(files) {
        parquet.get_or_insert_default().insert("Compression".into(), word(COMPRESSIONS, compression).into());
    }
    json!({
        "Enabled": current(files).is_some(),
        "SchemaConfiguration": DESTINATION.get(spec, "SchemaConfiguration"),
        "InputFormatConfiguration": DESTINATION.get(spec, "InputFormatConfiguration"),
        "OutputFormatConfiguration": parquet.map(|parquet| json!({"Serializer": {"ParquetSerDe": parquet}})),
    })
}

fn current(files: &Files) -> Option<Compression> {
    (files.format() == Format::Parquet).then(|| files.compression.map_or(Compression::Snappy, |_| files.compression()))
}
