//! DataFormatConversionConfiguration: JSON to Parquet. There is no Glue, so workers infer the schema.

use braid_pipeline::{Compression, Delivery, Files, Format, KeyRenaming, limits};
use braid_stream::limits::MIB;
use serde_json::{Value, json};

use super::annotations::DESTINATION;
use crate::aws::wire::fault::Fault;
use crate::aws::wire::members::{Member, consume, word};

pub const MEMBER: &str = "DataFormatConversionConfiguration";
const INPUT: &str = "InputFormatConfiguration";

const COMPRESSIONS: &[(&str, Compression)] = &[
    ("SNAPPY", Compression::Snappy),
    ("GZIP", Compression::Gzip),
    ("ZSTD", Compression::Zstd),
    ("UNCOMPRESSED", Compression::None),
];

/// Applies the deserializer. Returns Parquet's compression after a request; `None`: records are not converted.
pub fn merge(spec: &mut Delivery, config: &Member, files: &mut Files) -> Result<Option<Compression>, Fault> {
    let conversion = config.get(MEMBER);
    if !conversion.is_present() {
        return Ok(current(files));
    }
    let schema = DESTINATION.keep(spec, &conversion, "SchemaConfiguration");
    for name in ["RoleARN", "CatalogId", "DatabaseName", "TableName", "Region", "VersionId"] {
        schema.get(name).text(1..=1024)?;
    }
    let input = DESTINATION.keep(spec, &conversion, INPUT);
    // A conversion that is running keeps the case of its columns, unless the request says otherwise.
    let lowercase = current(files).is_none() || files.key_renaming.as_ref().is_some_and(|renaming| renaming.lowercase);
    if input.is_present() {
        files.key_renaming = read_input(&input, lowercase)?;
    } else if current(files).is_none() {
        files.key_renaming = stored_renaming(spec);
    }
    let serializer = conversion.get("OutputFormatConfiguration").get("Serializer");
    let given = read_serializer(&DESTINATION.keep(spec, &serializer, "ParquetSerDe"))?;
    if conversion.get("Enabled").flag()? == Some(false) {
        // Terraform removes its block with this, and expects the description to lose it.
        for name in ["SchemaConfiguration", INPUT] {
            DESTINATION.set(spec, name, &conversion.json()[name]);
        }
        DESTINATION.set(spec, "ParquetSerDe", &serializer.json()["ParquetSerDe"]);
        files.key_renaming = None;
        return Ok(None);
    }
    let stored = DESTINATION.get(spec, "ParquetSerDe");
    let stored = COMPRESSIONS.iter().find(|(word, _)| stored["Compression"] == *word).map(|(_, stored)| *stored);
    Ok(given.or(current(files)).or(stored).or(Some(Compression::Snappy)))
}

/// `lowercase` is the default of CaseInsensitive. `None` if no key is renamed, because older workers refuse the setting.
fn read_input(input: &Member, lowercase: bool) -> Result<Option<KeyRenaming>, Fault> {
    let deserializer = input.get("Deserializer");
    deserializer.get("HiveJsonSerDe").get("TimestampFormats").only(json!([]))?;
    let open_x = deserializer.get("OpenXJsonSerDe");
    let mut renaming = KeyRenaming {
        lowercase: open_x.get("CaseInsensitive").flag()?.unwrap_or(lowercase && open_x.is_present()),
        dots_to_underscores: open_x.get("ConvertDotsInJsonKeysToUnderscores").flag()?.unwrap_or(false),
        ..KeyRenaming::default()
    };
    for (column, key) in open_x.get("ColumnToJsonKeyMappings").map(0..=limits::KEY_MAPPINGS_MAX)? {
        renaming.mappings.insert(column.to_owned(), key.required_text(1..=1024)?.to_owned());
    }
    Ok((renaming != KeyRenaming::default()).then_some(renaming))
}

/// What the last request's deserializer means in Firehose.
fn stored_renaming(spec: &Delivery) -> Option<KeyRenaming> {
    consume(&DESTINATION.get(spec, INPUT), |input| read_input(input, true)).ok().flatten()
}

/// As the last request spelled it, unless the conversion renames keys in another way.
fn describe_input(spec: &Delivery, files: &Files) -> Value {
    if current(files).is_none() || stored_renaming(spec) == files.key_renaming {
        return DESTINATION.get(spec, INPUT);
    }
    let KeyRenaming { lowercase, dots_to_underscores, mappings } = files.key_renaming.clone().unwrap_or_default();
    json!({"Deserializer": {"OpenXJsonSerDe": {
        "CaseInsensitive": lowercase,
        "ConvertDotsInJsonKeysToUnderscores": dots_to_underscores,
        "ColumnToJsonKeyMappings": mappings,
    }}})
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
        INPUT: describe_input(spec, files),
        "OutputFormatConfiguration": parquet.map(|parquet| json!({"Serializer": {"ParquetSerDe": parquet}})),
    })
}

fn current(files: &Files) -> Option<Compression> {
    (files.format() == Format::Parquet).then(|| files.compression.map_or(Compression::Snappy, |_| files.compression()))
}
