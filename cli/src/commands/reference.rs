//! `braid reference`: small tables that SQL joins with streams.

use std::collections::BTreeMap;
use std::io::BufReader;
use std::path::PathBuf;

use braid_admin::text::counted;
use braid_client::{Client, Reason};
use braid_pipeline::harm::{Harm, TableChange};
use braid_pipeline::{Query, Spec};
use braid_schema::json::{members, string};
use braid_schema::text::TextTally;
use braid_schema::{Proposal, REFERENCE_BYTES_MAX, ReferenceTable, Scalar, Schema, Type};
use serde_json::json;

use super::documents;
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::input::{Keys, TextOptions};
use crate::output::{Format, print_result, print_warning};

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
    /// List the tables
    List,
    /// Delete a table that no query reads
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
    /// A text that stands for null, such as NA; repeat it for several
    #[arg(long = "null", value_name = "TEXT", allow_hyphen_values = true)]
    nulls: Vec<String>,
    /// Store it even if it drops a column that a query names
    #[arg(long)]
    force: bool,
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let client = endpoints.connect().await?;
    match command {
        Command::Set(set) => set.run(&client, format).await,
        Command::List => documents::list(&client.references(), "table", format).await,
        Command::Delete { name } => {
            let change = TableChange { name: &name, old: None, new: None, has_namesake_stream: false };
            check(&client, &change, false, format).await?;
            documents::delete(&client.references().refuse_harm(true), "reference table", &name, format).await
        }
    }
}

impl Set {
    async fn run(self, client: &Client, format: Format) -> Result<(), Failure> {
        let name = &self.name;
        let (objects, is_csv) = self.read()?;
        let old = client.references().get(name).await?;
        let old_columns = old.as_ref().map(|old| ReferenceTable::decode_schema(&old.body).unwrap_or_default());
        let (table, body) = self
            .table(&objects, is_csv, old_columns.clone().unwrap_or_default())
            .map_err(|reason| Failure::usage(format!("{}: {reason}", self.file.display())))?;
        let has_namesake_stream = old.is_none() && client.list_shards(name).await.is_ok();
        let change = TableChange { name, old: old_columns, new: Some(table.schema.clone()), has_namesake_stream };
        check(client, &change, self.force, format).await?;
        for column in self.numbers_as_text(&table) {
            let advice = "correct its values, or give --null or --schema";
            print_warning(
                &format!("{column:?} is text, so that '9' > '10', but looks like numbers or times: {advice}"),
                format,
            );
        }
        let version = documents::replace(&client.references().refuse_harm(!self.force), name, old, body).await?;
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
        let file = BufReader::new(documents::open(&self.file).map_err(failed)?);
        let (options, text) =
            TextOptions::for_table(file, self.encoding, self.delimiter, self.skip_lines).map_err(failed)?;
        let mut objects = Vec::new();
        let mut bytes = 0;
        options.read(text, &Keys::Position, &mut |item| {
            bytes += item.data.len();
            if bytes > REFERENCE_BYTES_MAX {
                return Err(Failure::usage(format!(
                    "a reference table has at most {} MiB as JSON",
                    REFERENCE_BYTES_MAX >> 20
                )));
            }
            objects.push(self.with_nulls(&String::from_utf8_lossy(&item.data)));
            Ok(())
        })?;
        Ok((objects, options.is_csv()))
    }

    fn with_nulls(&self, object: &str) -> String {
        let member = |(name, value): (_, &str)| {
            let text = string(value).unwrap_or(value.into());
            format!("{}:{}", json!(name), if self.nulls.iter().any(|null| *null == text) { "null" } else { value })
        };
        members(object).map_or_else(
            |_| object.into(),
            |all| format!("{{{}}}", Vec::from_iter(all.into_iter().map(member)).join(",")),
        )
    }

    /// Also finds those with units and separators, as spreadsheets save them.
    fn numbers_as_text(&self, table: &ReferenceTable) -> Vec<String> {
        let is_given = |name: &str| self.schema.as_ref().is_some_and(|given| given.position(name).is_some());
        let texts = table
            .schema
            .fields
            .iter()
            .filter(|field| field.data_type == Type::Scalar(Scalar::String) && !is_given(&field.name));
        let mut tallies = BTreeMap::from_iter(texts.map(|field| (field.name.clone(), TextTally::default())));
        for (name, value) in table.lines.lines().flat_map(|line| members(line).unwrap_or_default()) {
            if let Some((tally, text)) = tallies.get_mut(&*name).zip(string(value)) {
                tally.add_text(&text.replace(|mark| ",'$€£%()−".contains(mark), ""));
            }
        }
        tallies.retain(|_, tally| tally.warning(&[]).is_some());
        tallies.into_keys().collect()
    }

    /// A column keeps its type, so that queries keep working. Also returns the stored form.
    fn table(&self, objects: &[String], is_csv: bool, before: Schema) -> Result<(ReferenceTable, Vec<u8>), String> {
        let mut proposal = Proposal::default();
        let given = self.schema.clone().unwrap_or_default();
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
        let body = table.map_err(|reason| format!("{reason}; --schema gives another type"))?.encode();
        // Decoding applies the reader's limit.
        Ok((ReferenceTable::decode(&body)?, body))
    }
}

/// Words the first harm that the caller can see. The node checks again, with all queries, unless it is of 0.2.0.
async fn check(client: &Client, change: &TableChange<'_>, force: bool, format: Format) -> Result<(), Failure> {
    for harm in change.harms(&visible_queries(client, change.name, format).await?) {
        let refusal = Failure::new(Exit::Refused, harm.to_string());
        match harm {
            Harm::ColumnInUse { .. } if force => {}
            Harm::ColumnInUse { .. } => {
                return Err(refusal.hint("Update the query first. With --force, it may read nulls there."));
            }
            _ => return Err(refusal),
        }
    }
    Ok(())
}

/// Returns the names and the specs of the queries. Warns if the caller can't see all of them.
async fn visible_queries(client: &Client, table: &str, format: Format) -> Result<Vec<(String, Query)>, Failure> {
    let (listed, mut is_partial) = match client.resources(Query::KIND).list().await {
        Err(error) if error.reason() == Some(Reason::PermissionDenied) => (Vec::new(), true),
        listed => (listed?, false),
    };
    let mut queries = Vec::new();
    for query in listed {
        match Query::from_bytes(&query.spec) {
            Ok(spec) if !query.spec.is_empty() => queries.push((query.name, spec)),
            _ => is_partial = true,
        }
    }
    if is_partial {
        let warning =
            format!("some queries can't be examined, and nodes of 0.2.0 don't check whether they read {table}");
        print_warning(&warning, format);
    }
    Ok(queries)
}
