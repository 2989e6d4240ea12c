//! `braid reference`: small tables that SQL joins with streams.

use std::fs::File;
use std::io::BufReader;
use std::path::PathBuf;

use braid_admin::text::counted;
use braid_client::Client;
use braid_pipeline::Joins;
use braid_schema::{Proposal, REFERENCE_BYTES_MAX, ReferenceTable, Schema, json::members};
use serde_json::json;

use super::documents::{self, input_path};
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::input::{Keys, TextOptions};
use crate::output::{Format, print_result};

/// Store small tables that SQL and queries join with streams
#[derive(clap::Subcommand)]
pub enum Command {
    /// Store a table from a CSV or JSON file, or replace all its rows at once
    ///
    /// Running queries use the new rows from their next step on.
    ///
    /// Example:
    ///   braid reference set sites sites.csv
    ///   braid sql "FROM sensors JOIN sites USING (device)"
    #[command(verbatim_doc_comment)]
    Set(Set),
    /// List them
    List,
    /// Delete one that no query reads
    Delete {
        /// Its name
        name: String,
    },
}

#[derive(clap::Args)]
pub struct Set {
    /// Its name in SQL
    name: String,
    /// CSV with a header, or JSON objects; - is standard input
    file: PathBuf,
    /// The types of columns, such as 'id string' [default: as before, or those of their values]
    #[arg(long, value_parser = Schema::parse)]
    schema: Option<Schema>,
    /// The file's encoding, such as windows-1252 [default: UTF-8, or what a byte order mark says]
    #[arg(long, value_name = "NAME", value_parser = crate::input::parse_encoding)]
    encoding: Option<&'static braid_env::text::Encoding>,
    /// For CSV: the character between fields, or tab [default: the one in the header]
    #[arg(long, value_name = "CHARACTER", value_parser = crate::input::parse_delimiter)]
    delimiter: Option<u8>,
    /// For CSV: skip N lines above the header
    #[arg(long, value_name = "N")]
    skip_lines: Option<u64>,
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let client = endpoints.connect().await?;
    match command {
        Command::Set(set) => set.run(&client, format).await,
        Command::List => documents::list(&client.references(), "table", format).await,
        Command::Delete { name } => {
            for query in client.resources("query").list().await.unwrap_or_default() {
                if Joins::new(&query.kind, &query.spec).references.iter().any(|table| table.as_str() == name) {
                    return Err(Failure::new(
                        Exit::Refused,
                        format!("query {} reads {name}: change or delete it first", query.name),
                    ));
                }
            }
            documents::delete(&client.references(), "reference table", &name, format).await
        }
    }
}

impl Set {
    async fn run(self, client: &Client, format: Format) -> Result<(), Failure> {
        let (name, (objects, is_csv)) = (&self.name, self.read()?);
        let old = client.references().get(name).await?;
        if old.is_none() && client.list_shards(name).await.is_ok() {
            return Err(Failure::new(Exit::Refused, format!("in SQL, {name} means the stream: choose another name")));
        }
        let before = old.as_ref().and_then(|old| ReferenceTable::decode_schema(&old.body).ok()).unwrap_or_default();
        let table = self
            .table(&objects, is_csv, before)
            .map_err(|reason| Failure::usage(format!("{}: {reason}", self.file.display())))?;
        let version = documents::replace(&client.references(), name, old, table.encode()).await?;
        let line = format!(
            "Stored version {version} of {name}, with {}: {}",
            counted(objects.len() as u64, "row"),
            table.schema
        );
        Ok(print_result(
            format,
            &line,
            json!({ "name": name, "version": version, "rows": objects.len(), "columns": table.schema.to_string() }),
        )?)
    }

    /// The rows as JSON objects, and whether their values are the texts of CSV.
    fn read(&self) -> Result<(Vec<String>, bool), Failure> {
        let failed = |error| Failure::usage(format!("can't read {}: {error}", self.file.display()));
        let file = BufReader::new(File::open(input_path(&self.file)).map_err(failed)?);
        let (options, text) =
            TextOptions::for_table(file, self.encoding, self.delimiter, self.skip_lines).map_err(failed)?;
        let (mut objects, mut bytes) = (Vec::new(), 0);
        options.read(text, &Keys::Position, &mut |item| {
            bytes += item.data.len();
            if bytes > REFERENCE_BYTES_MAX {
                return Err(Failure::usage(format!(
                    "a reference table has at most {} MiB as JSON",
                    REFERENCE_BYTES_MAX >> 20
                )));
            }
            objects.push(String::from_utf8_lossy(&item.data).into_owned());
            Ok(())
        })?;
        Ok((objects, options.is_csv()))
    }

    /// A column keeps its type, so that queries keep working.
    fn table(&self, objects: &[String], is_csv: bool, before: Schema) -> Result<ReferenceTable, String> {
        let (mut proposal, given) = (Proposal::default(), self.schema.clone().unwrap_or_default());
        objects.iter().try_for_each(|object| proposal.observe(object, is_csv))?;
        let mut schema = if objects.is_empty() {
            self.schema.clone().ok_or("it has no rows: for an empty table, give --schema")?
        } else {
            proposal.schema()
        };
        if let Some(field) = given.fields.iter().find(|field| schema.position(&field.name).is_none()) {
            return Err(format!("it has no column {:?}", field.name));
        }
        for field in before.fields.into_iter().chain(given.fields) {
            if let Some(index) = schema.position(&field.name) {
                schema.fields[index].data_type = field.data_type;
            }
        }
        let mut names = objects.iter().flat_map(|object| members(object).unwrap_or_default()).map(|(name, _)| name);
        // Data frames write their index without a name.
        if let Some(name) = names.find(|name| !name.is_empty() && schema.position(name).is_none()) {
            return Err(format!("{name:.40?} can't be a column's name, or there are too many"));
        }
        let table = ReferenceTable::new(schema, objects.iter().map(String::as_str));
        // With the reader's limit.
        ReferenceTable::decode(&table.map_err(|reason| format!("{reason}; --schema gives another type"))?.encode())
    }
}
