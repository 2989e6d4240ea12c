//! `braid schema`: declares what a stream's records are.

use std::io::Read;
use std::path::PathBuf;

use braid_admin::resources::spec_json;
use braid_admin::schemas::{self, Preview, Version};
use braid_admin::text::counted;
use braid_client::{Client, Record};
use braid_pipeline::harm::{self, Harm};
use braid_schema::{Declaration, Doubt, Envelope, Format as RecordFormat, Proposal, Schema};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde::de::DeserializeOwned;
use serde_json::json;

use super::documents::{self, read_text};
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::input::parse_delimiter;
use crate::output::terminal::escaped;
use crate::output::{Format, note, print_json, print_line, print_result, print_warning};
use crate::units::tag::parse_tag;

/// With comments, which are not stored.
const DESCRIPTOR_BYTES_MAX: u64 = 16 << 20;

/// Declare the format and the types of a stream's records
#[derive(clap::Subcommand)]
pub enum Command {
    /// Store a new version, if it is compatible and stored records fit it
    ///
    /// SQL, the console, and new queries and deliveries use it. Nodes still take any bytes. What the flags don't
    /// give stays as it is, unless the format changes (docs/use/schemas.md).
    ///
    /// Examples:
    ///   braid schema set calls --format csv 'seconds bigint, phone string'
    ///   braid schema set orders 'total decimal(10,2), placed timestamp' \
    ///     --time-zone Europe/Berlin --time-format 'placed=%d.%m.%Y %H:%M'
    ///   braid schema set trips --descriptor trips.pb --message city.Trip
    ///   braid schema set sensors --file sensors.json --dry-run
    #[command(verbatim_doc_comment)]
    Set(Box<Set>),
    /// Print a schema for the stored records, to edit and give to `set --file`
    Infer {
        /// The stream
        stream: String,
    },
    /// Print a stream's schema
    Show {
        /// The stream
        stream: String,
        /// An earlier version; the last 20 are kept
        #[arg(long, value_name = "N")]
        version: Option<u64>,
    },
    /// List the streams that have one
    List,
    /// Delete all versions; queries and deliveries keep their copies
    Delete {
        /// The stream
        stream: String,
    },
}

#[derive(clap::Args)]
pub struct Set {
    /// The stream
    stream: String,
    /// Names and types, such as 'id bigint, price decimal(10,2)'
    columns: Option<String>,
    /// Start from this file, as `infer` and `show` print it; - is standard input
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    /// What a record is [default: as before, or json]
    #[arg(long, value_parser = named::<RecordFormat>(&["json", "csv", "text", "protobuf"]))]
    format: Option<RecordFormat>,
    /// What is around it
    #[arg(long, value_parser = named::<Envelope>(&["gzip", "cloudwatch-logs"]))]
    envelope: Option<Envelope>,
    /// For csv: the character between values, or tab [default: a comma]
    #[arg(long, value_name = "CHARACTER", value_parser = parse_delimiter)]
    delimiter: Option<u8>,
    /// A text that stands for null, such as NA; repeat it for several
    #[arg(long = "null", value_name = "TEXT", allow_hyphen_values = true)]
    nulls: Vec<String>,
    /// The zone of times without an offset [default: UTC]
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// A column's epoch-s, epoch-ms, epoch-us, epoch-ns, or strptime pattern; repeat it for several
    #[arg(long, value_name = "COLUMN=FORMAT", value_parser = parse_tag)]
    time_format: Vec<(String, String)>,
    /// For Protobuf: the file of protoc --include_imports --descriptor_set_out
    #[arg(long, value_name = "FILE")]
    descriptor: Option<PathBuf>,
    /// Its message, if it has several
    #[arg(long, value_name = "NAME", requires = "descriptor")]
    message: Option<String>,
    /// Only check it, and show some rows
    #[arg(long)]
    dry_run: bool,
    /// Store it even if it is not compatible, or stored records don't fit
    #[arg(long, conflicts_with = "dry_run")]
    force: bool,
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let client = endpoints.connect().await?;
    match command {
        Command::Set(set) => set.run(&client, format).await,
        Command::Infer { stream } => {
            let records = schemas::sample(&client, &stream).await?;
            if records.is_empty() {
                return Err(Failure::failed(format!("stream {stream} has no records to infer a schema from")));
            }
            let proposed = Proposal::for_records(&Vec::from_iter(records.iter().map(|record| &record.data[..])))
                .map_err(Failure::failed)?;
            report(&stream, &Preview::new(&schemas::decoder(&proposed)?, &records), format);
            warn_of_ambiguities(&proposed, &records, format);
            print(&proposed, format)
        }
        Command::Show { stream, version } => {
            client.list_shards(&stream).await?;
            let found = schemas::fetch(&client, &stream, version.map_or(Version::Latest, Version::Number))
                .await?
                .unwrap_or_default();
            note(format, &format!("Version {} of the schema of {stream}:", found.version));
            print(&found.parse().map_err(braid_admin::Error::from)?, format)
        }
        Command::List => documents::list(&client.schemas(), "stream", format).await,
        Command::Delete { stream } => documents::delete(&client.schemas(), "schema of", &stream, format).await,
    }
}

impl Set {
    async fn run(&self, client: &Client, format: Format) -> Result<(), Failure> {
        let stream = &self.stream;
        let stored = client.schemas().get(stream).await?;
        let version = stored.as_ref().map_or(0, |stored| stored.version);
        let revision = stored.as_ref().map_or(0, |stored| stored.revision);
        let old = stored.map(|stored| Declaration::parse(&stored.body)).transpose().map_err(Failure::failed)?;
        let new = self.declaration(old.as_ref())?;
        let harm = old.as_ref().and_then(|old| harm::of_schema_change(version, old, &new));
        let conflicts = if let Some(Harm::IncompatibleSchema { conflicts, .. }) = &harm { &conflicts[..] } else { &[] };
        let records = schemas::sample(client, stream)
            .await
            .or_else(|error| if self.force { Ok(Vec::new()) } else { Err(error) })?;
        let preview = Preview::new(&schemas::decoder(&new)?, &records);
        report(stream, &preview, format);
        warn_of_ambiguities(&new, &records, format);
        let is_same = old.as_ref() == Some(&new);
        if self.dry_run {
            let rows = Vec::from_iter(preview.examples.iter().map(|row| escaped(row))).join("\n");
            print_result(format, &rows, json!({ "stream": stream, "conflicts": conflicts, "preview": preview }))?;
        }
        // What the stored version can't read either is no reason to refuse.
        let expected = old
            .map(|old| schemas::decoder(&old))
            .transpose()?
            .map_or(preview.rows, |old| Preview::new(&old, &records).fitting);
        let refusal = match &harm {
            Some(harm) => Some(harm.to_string()),
            None => (preview.fitting < expected).then(|| "stored records don't fit the schema".to_owned()),
        };
        if let Some(refusal) = refusal
            && !self.force
        {
            return Err(Failure::new(Exit::Refused, refusal).hint("Nothing was stored. --force stores it anyway."));
        }
        if self.dry_run {
            return Ok(());
        }
        client.schemas().refuse_harm(!self.force).put(stream, revision, new.to_json().into()).await?;
        let version = version + u64::from(!is_same);
        let line = format!(
            "{} version {version} of the schema of {stream}.",
            if is_same { "Nothing to change in" } else { "Stored" }
        );
        print_result(
            format,
            &line,
            json!({ "stream": stream, "version": version, "conflicts": conflicts, "preview": preview }),
        )?;
        name_other_readers(client, stream, &new, format).await;
        Ok(())
    }

    fn declaration(&self, old: Option<&Declaration>) -> Result<Declaration, Failure> {
        let format = self.format.or(self.descriptor.as_ref().map(|_| RecordFormat::Protobuf));
        let mut new = match &self.file {
            Some(file) => serde_json::from_str(&read_text(file)?)
                .map_err(|error| Failure::usage(format!("{} is no valid schema in JSON: {error}", file.display())))?,
            None => old.filter(|old| format.is_none_or(|format| format == old.format)).cloned().unwrap_or_default(),
        };
        if let Some(path) = &self.descriptor {
            let (mut bytes, failed) =
                (Vec::new(), |reason| Failure::usage(format!("--descriptor {}: {reason}", path.display())));
            let read =
                std::fs::File::open(path).and_then(|file| file.take(DESCRIPTOR_BYTES_MAX).read_to_end(&mut bytes));
            read.map_err(|error| failed(error.to_string()))?;
            let derived = Declaration::for_protobuf(&bytes, self.message.as_deref().or(new.message.as_deref()))
                .map_err(failed)?;
            (new.columns, new.message, new.descriptor) = (derived.columns, derived.message, derived.descriptor);
        }
        new.format = format.unwrap_or(new.format);
        let columns =
            Schema::parse_optional(self.columns.as_ref().unwrap_or(&new.columns).trim()).map_err(Failure::usage)?;
        if new.format == RecordFormat::Protobuf && self.columns.is_some() && new.descriptor.is_some() {
            new = new.overlaid(&columns).map_err(Failure::usage)?;
        } else {
            new.columns = columns.to_string();
        }
        if self.file.is_none() {
            new = new.overlaid(&Schema::default()).map_err(Failure::usage)?;
        }
        (new.envelope, new.delimiter) =
            (self.envelope.or(new.envelope), self.delimiter.map(char::from).or(new.delimiter));
        new.time_zone = self.time_zone.clone().or(new.time_zone);
        new.time_formats.extend(self.time_format.iter().cloned());
        if !self.nulls.is_empty() {
            new.nulls.clone_from(&self.nulls);
        }
        Declaration::parse(new.to_json().as_bytes()).map_err(Failure::usage)
    }
}

fn report(stream: &str, preview: &Preview, format: Format) {
    if preview.rows > 0 {
        note(
            format,
            &format!("Of {} in the oldest and newest records, {} fit.", counted(preview.rows, "row"), preview.fitting),
        );
    }
    for (column, schemas::Problem { rows, reason, sequence_number }) in &preview.problems {
        let column = if column.is_empty() { String::new() } else { format!(", column {column:?}") };
        print_warning(&escaped(&format!("{}{column}: {reason}", counted(*rows, "row"))), format);
        note(format, &format!("  to see one: braid get {stream} -n 1 --from {sequence_number}"));
    }
    if !preview.empty_columns.is_empty() {
        print_warning(&format!("no row has a value for {}", preview.empty_columns.join(", ")), format);
    }
}

fn warn_of_ambiguities(declaration: &Declaration, records: &[Record], format: Format) {
    // The search fails only for a schema at the limit of its size, which must stay usable.
    for ambiguity in schemas::ambiguities(declaration, records).unwrap_or_default() {
        let advice = match ambiguity.doubt {
            Doubt::Point => "it is read as a fraction; for thousands, declare a string, or `put` with --decimal-comma",
            Doubt::Epoch => "it is read as seconds, unless you give --time-format",
        };
        print_warning(&escaped(&format!("{ambiguity}: {advice}")), format);
    }
}

/// As far as the caller may see them.
async fn name_other_readers(client: &Client, stream: &str, new: &Declaration, format: Format) {
    for kind in ["query", "alert", "delivery"] {
        for resource in client.resources(kind).list().await.unwrap_or_default() {
            let (spec, name) = (spec_json(&resource).unwrap_or_default(), &resource.name);
            if [&spec, &spec["joined"]]
                .iter()
                .any(|input| input["stream"] == stream && input["declared"]["declaration"] != new.to_json())
            {
                note(
                    format,
                    &format!(
                        "The {kind} {name} keeps its types until: braid {kind} update {name} --schema-version latest"
                    ),
                );
            }
        }
    }
}

fn print(declaration: &Declaration, format: Format) -> Result<(), Failure> {
    Ok(match format {
        Format::Json => print_json(&json!(declaration)),
        Format::Table => print_line(&serde_json::to_string_pretty(declaration).expect("all keys are strings")),
    }?)
}

fn named<T: DeserializeOwned + Clone + Send + Sync + 'static>(
    names: &'static [&'static str],
) -> impl TypedValueParser<Value = T> {
    PossibleValuesParser::new(names).try_map(|name| serde_json::from_value(name.into()))
}
