//! The flags of an output of files: a destination, the backup, or the error files.

use braid_pipeline::prefix::Prefix;
use braid_pipeline::{Compression, Files, Format};
use clap::builder::{PossibleValuesParser, TypedValueParser};

use super::{OptionsError, parse, refuse, set};

/// No format of the spec: Parquet files with a table's metadata.
const ICEBERG: i32 = -1;
const FORMATS: [(&str, i32); 5] = [
    ("jsonl", Format::Jsonl as i32),
    ("parquet", Format::Parquet as i32),
    ("iceberg", ICEBERG),
    ("lines", Format::Lines as i32),
    ("raw", Format::Raw as i32),
];
const COMPRESSIONS: [(&str, Compression); 4] = [
    ("none", Compression::None),
    ("gzip", Compression::Gzip),
    ("zstd", Compression::Zstd),
    ("snappy", Compression::Snappy),
];

#[derive(clap::Args)]
#[command(next_help_heading = "Files and S3")]
pub struct FileFlags {
    /// jsonl, parquet and iceberg need JSON; lines ends any record with a newline; raw adds nothing [default: jsonl]
    #[arg(long, value_parser = one_of(&FORMATS))]
    format: Option<i32>,
    /// How to compress [default: snappy for Parquet, otherwise none]
    #[arg(long, value_parser = one_of(&COMPRESSIONS))]
    compression: Option<i32>,
    /// The path below the URL, with Firehose's expressions [default: !{timestamp:yyyy/MM/dd/HH}/]
    #[arg(long)]
    prefix: Option<String>,
    /// Short for --prefix 'FIELD=!{field:FIELD}/'; repeat it for nested folders. For Iceberg also day(FIELD) or bucket(N, FIELD)
    #[arg(long, value_name = "FIELD", conflicts_with = "prefix")]
    partition_by: Option<Vec<String>>,
    /// Also store the fields of --partition-by in Parquet's files; pandas and pyarrow then need partitioning=None
    #[arg(long)]
    keep_partition_columns: bool,
    /// Let the slashes in the value of a !{partitionKeyFrom…} make folders, as the Firehose API does
    #[arg(long)]
    keep_slashes: bool,
    /// The time zone of timestamps in paths, such as Europe/Paris [default: UTC]
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// The end of file names [default: by format and compression]
    #[arg(long)]
    extension: Option<String>,
    /// Parquet's columns, such as 'id bigint, page string' [default: inferred]
    #[arg(long, value_name = "COLUMNS")]
    schema: Option<String>,
    /// Leave the delivery's name, its version and the time out of file names
    #[arg(long)]
    short_names: bool,
}

impl FileFlags {
    pub fn apply(&self, files: Option<&mut Files>) -> Result<(), OptionsError> {
        let Some(files) = files else {
            let given = [
                ("format", self.format.is_some()),
                ("compression", self.compression.is_some()),
                ("prefix", self.prefix.is_some()),
                ("partition-by", self.partition_by.is_some()),
                ("keep-partition-columns", self.keep_partition_columns),
                ("keep-slashes", self.keep_slashes),
                ("time-zone", self.time_zone.is_some()),
                ("extension", self.extension.is_some()),
                ("schema", self.schema.is_some()),
                ("short-names", self.short_names),
            ];
            return refuse(&given, "file:// and s3:// destinations");
        };
        let was_parquet = files.format() == Format::Parquet;
        match self.format {
            Some(ICEBERG) => {
                files.format = Format::Parquet.into();
                files.iceberg.get_or_insert_default();
            }
            Some(format) => {
                files.format = format;
                files.iceberg = None;
            }
            None => {}
        }
        set(&mut files.compression, &self.compression);
        set(&mut files.prefix, &self.prefix);
        if let Some(lists) = &self.partition_by {
            let fields = lists.iter().flat_map(|list| split_fields(list));
            match &mut files.iceberg {
                Some(table) => table.partition_by = fields.map(str::to_owned).collect(),
                None => files.prefix = Some(fields.map(folder).collect::<Result<_, _>>()?),
            }
        }
        set(&mut files.time_zone, &self.time_zone);
        set(&mut files.extension, &self.extension);
        set(&mut files.schema, &self.schema);
        files.short_names |= self.short_names;
        // The spec's check reports a malformed prefix.
        let Ok(prefix) = Prefix::parse(files.prefix(), "") else { return Ok(()) };
        files.keep_slashes = self.keep_slashes || (files.keep_slashes && prefix.uses_partition_keys());
        self.apply_columns(files, &prefix, was_parquet)
    }

    /// A delivery that writes Parquet already keeps its choice: some readers refuse a mix of both kinds of file. And
    /// only a delivery that has partition columns omits them, because older workers refuse that setting.
    fn apply_columns(&self, files: &mut Files, prefix: &Prefix, was_parquet: bool) -> Result<(), OptionsError> {
        if files.format() != Format::Parquet {
            files.omit_partition_columns = false;
            files.key_renaming = None;
        } else if prefix.partition_columns().next().is_some() {
            let omits = files.omit_partition_columns || !was_parquet;
            files.omit_partition_columns = omits && !self.keep_partition_columns;
            return Ok(());
        }
        refuse(&[("keep-partition-columns", self.keep_partition_columns)], "--format parquet with --partition-by")
    }
}

/// For `--unset keep-partition-columns`. Returns whether the files are Parquet.
pub fn omit_partition_columns(files: &mut Files) -> bool {
    files.omit_partition_columns = files.format() == Format::Parquet;
    files.omit_partition_columns
}

/// Applies `--STEM-to` and `--STEM-option`. An option is one of [`FileFlags`] without its dashes.
pub fn apply_copy(
    stem: &str,
    copy: &mut Option<Files>,
    url: &Option<String>,
    options: &[String],
) -> Result<(), OptionsError> {
    if let Some(url) = url {
        copy.get_or_insert_with(|| Files { format: Format::Lines.into(), ..Default::default() }).url = url.clone();
    }
    if copy.is_none() && !options.is_empty() {
        return Err(OptionsError::invalid(format!("--{stem}-option needs --{stem}-to")));
    }
    let flags: FileFlags =
        parse(options).map_err(|error| OptionsError::invalid(format!("--{stem}-option: {error}")))?;
    flags.apply(copy.as_mut())
}

/// Parses the name of an enum's variant to its number.
pub fn one_of<E>(variants: &'static [(&'static str, E)]) -> impl TypedValueParser<Value = i32>
where
    E: Copy + Into<i32> + Sync,
{
    PossibleValuesParser::new(variants.iter().map(|(name, _)| name))
        .map(|given| variants.iter().find(|(name, _)| *name == given).expect("a possible value").1.into())
}

/// Splits at the commas outside of parentheses.
fn split_fields(list: &str) -> impl Iterator<Item = &str> {
    let mut is_in_call = false;
    let separates = move |character| {
        is_in_call = character == '(' || (is_in_call && character != ')');
        character == ',' && !is_in_call
    };
    list.split(separates).map(str::trim)
}

fn folder(field: &str) -> Result<String, OptionsError> {
    if field.is_empty() || field.contains(['{', '}', '/', '=']) {
        return Err(OptionsError::invalid(format!(
            "--partition-by: {field:?} is not a field's name; for expressions, use --prefix"
        )));
    }
    Ok(format!("{field}=!{{field:{field}}}/"))
}
