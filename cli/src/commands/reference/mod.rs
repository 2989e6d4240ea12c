//! `braid reference`: small tables that SQL joins with streams.

mod columns;

use std::io::BufReader;
use std::path::PathBuf;

use braid_admin::text::counted;
use braid_client::{Client, Reason};
use braid_pipeline::harm::{Harm, TableChange};
use braid_pipeline::{Query, Spec};
use braid_schema::json::{members, string};
use braid_schema::{Proposal, REFERENCE_BYTES_MAX, ReferenceTable, Schema};
use serde_json::json;

use super::documents;
use crate::connect::Endpoints;
use crate::exit::{Exit, Failure};
use crate::input::{Keys, Notation, TextOptions, Typing};
use crate::output::{Format, print_result, print_warning};
use columns::{Columns, Retyped};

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
    Set(Box<Set>),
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
    #[command(flatten)]
    notation: Notation,
    /// Store it even if it drops a column that a query names, or turns that column into text
    #[arg(long)]
    force: bool,
}

/// A file's rows, as JSON objects.
#[derive(Default)]
struct Rows {
    objects: Vec<String>,
    /// For messages: `line 17`.
    labels: Vec<String>,
    /// Of CSV, whose values are all texts.
    delimiter: Option<u8>,
}

pub async fn run(command: Command, endpoints: &Endpoints, format: Format) -> Result<(), Failure> {
    let client = endpoints.connect().await?;
    match command {
        Command::Set(set) => set.run(&client, format).await,
        Command::List => documents::list(&client.references(), "table", format).await,
        Command::Delete { name } => {
            let change = TableChange { name: &name, old: None, new: None, has_namesake_stream: false };
            check(&change, &visible_queries(&client, &name, format).await?, false)?;
            documents::delete(&client.references().refuse_harm(true), "reference table", &name, format).await
        }
    }
}

impl Set {
    async fn run(self, client: &Client, format: Format) -> Result<(), Failure> {
        let name = &self.name;
        let rows = self.read()?;
        let old = client.references().get(name).await?;
        let old_columns = old.as_ref().map(|old| ReferenceTable::decode_schema(&old.body).unwrap_or_default());
        let columns = self.columns(&rows, &old_columns.clone().unwrap_or_default());
        let columns = columns.map_err(|reason| self.unusable(&reason))?;
        let (table, body) = self.table(&rows, &columns.schema)?;
        let has_namesake_stream = old.is_none() && client.list_shards(name).await.is_ok();
        let change = TableChange { name, old: old_columns, new: Some(table.schema.clone()), has_namesake_stream };
        let queries = visible_queries(client, name, format).await?;
        check(&change, &queries, self.force)?;
        if !self.force {
            columns.retyped.iter().try_for_each(|retyped| check_retyped(&change, retyped, &queries))?;
        }
        self.warn(&columns, &table, format);
        let count = rows.objects.len();
        let version = documents::replace(&client.references().refuse_harm(!self.force), name, old, body).await?;
        let line =
            format!("Stored version {version} of {name}, with {}: {}", counted(count as u64, "row"), table.schema);
        Ok(print_result(
            format,
            &line,
            json!({ "name": name, "version": version, "rows": count, "columns": table.schema.to_string() }),
        )?)
    }

    fn read(&self) -> Result<Rows, Failure> {
        let failed = |error| Failure::usage(format!("can't read {}: {error}", self.file.display()));
        let file = BufReader::new(documents::open(&self.file).map_err(failed)?);
        let (options, text) =
            TextOptions::for_table(file, self.encoding, self.delimiter, self.skip_lines).map_err(failed)?;
        if self.notation.decimal_mark().is_some() && !options.is_csv() {
            return Err(Failure::usage("--decimal-comma and --decimal-point apply only to CSV"));
        }
        let mut rows = Rows::default();
        let mut bytes = 0;
        let summary = options.read(text, &Keys::Position, &mut |item| {
            bytes += item.data.len();
            if bytes > REFERENCE_BYTES_MAX {
                return Err(Failure::usage(format!(
                    "a reference table has at most {} MiB as JSON",
                    REFERENCE_BYTES_MAX >> 20
                )));
            }
            rows.objects.push(self.with_nulls(&String::from_utf8_lossy(&item.data)));
            rows.labels.push(item.label);
            Ok(())
        })?;
        Ok(Rows { delimiter: summary.delimiter, ..rows })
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

    fn columns(&self, rows: &Rows, before: &Schema) -> Result<Columns, String> {
        if rows.objects.is_empty() {
            let schema = self.schema.clone().ok_or("it has no rows: for an empty table, give --schema")?;
            return Ok(Columns { schema, retyped: Vec::new(), warnings: Vec::new() });
        }
        let mut proposal = Proposal::with_decimal_mark(self.notation.decimal_mark());
        rows.objects.iter().try_for_each(|object| proposal.observe(object, rows.delimiter.is_some()))?;
        let columns = Columns::new(&proposal, &self.schema.clone().unwrap_or_default(), before)?;
        let mut names =
            rows.objects.iter().flat_map(|object| members(object).unwrap_or_default()).map(|(name, _)| name);
        // Data frames write their index without a name.
        match names.find(|name| !name.is_empty() && columns.schema.position(name).is_none()) {
            Some(name) => Err(format!("{name:.40?} can't be a column's name, or there are too many")),
            None => Ok(columns),
        }
    }

    /// Also returns the stored form.
    fn table(&self, rows: &Rows, schema: &Schema) -> Result<(ReferenceTable, Vec<u8>), Failure> {
        let unusable = |reason: String| self.unusable(&reason);
        let mut typing = Typing::new(schema, &[], &self.notation, rows.delimiter).map_err(unusable)?;
        let typed = typing.table(&rows.objects).map_err(|(index, refusal)| {
            let reason = format!("{}: {}", rows.labels[index], refusal.reason);
            self.unusable(&reason).hint(format!("{} --schema gives another type.", refusal.hint))
        })?;
        let body = ReferenceTable::new(schema.clone(), typed.iter().map(String::as_str)).map_err(unusable)?.encode();
        // Decoding applies the reader's limit.
        Ok((ReferenceTable::decode(&body).map_err(unusable)?, body))
    }

    fn unusable(&self, reason: &str) -> Failure {
        Failure::usage(format!("{}: {reason}", self.file.display()))
    }

    fn warn(&self, columns: &Columns, table: &ReferenceTable, format: Format) {
        for retyped in &columns.retyped {
            print_warning(&format!("{}: {} converts it", retyped.change(), retyped.converting_option()), format);
        }
        for warning in &columns.warnings {
            print_warning(warning, format);
        }
        for column in columns::numbers_as_text(table, &self.schema.clone().unwrap_or_default()) {
            let advice =
                "correct its values, or give --schema, --null, --time-format, --decimal-comma or --decimal-point";
            print_warning(
                &format!("{column:?} is text, so that '9' > '10', but looks like numbers or times: {advice}"),
                format,
            );
        }
    }
}

/// A query that compares or adds the column's values would fail with text, or order it otherwise.
fn check_retyped(change: &TableChange<'_>, retyped: &Retyped, queries: &[(String, Query)]) -> Result<(), Failure> {
    let mut remaining = change.old.clone().unwrap_or_default();
    remaining.fields.retain(|field| !field.name.eq_ignore_ascii_case(&retyped.name));
    let dropping =
        TableChange { name: change.name, old: change.old.clone(), new: Some(remaining), has_namesake_stream: false };
    match dropping.harms(queries).first() {
        Some(Harm::ColumnInUse { query, .. }) => {
            let hint = format!("--force stores it as text, and {} converts it.", retyped.converting_option());
            Err(Failure::new(Exit::Refused, format!("{}, but query {query} names it", retyped.change())).hint(hint))
        }
        _ => Ok(()),
    }
}

/// Words the first harm that the caller can see. The node checks again, with all queries, unless it is of 0.2.0.
fn check(change: &TableChange<'_>, queries: &[(String, Query)], force: bool) -> Result<(), Failure> {
    for harm in change.harms(queries) {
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
