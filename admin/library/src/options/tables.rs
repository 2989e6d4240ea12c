//! The flags for upserts and for creating a table, and what they take from the source that writes the stream.

use braid_client::{Client, Reason};
use braid_pipeline::{
    Column, Delivery, Destination, Source, SourceState, Spec, TableDefinition, TableDefinitions, TableName, harm,
};
use braid_schema::Schema;

use super::destination::{iceberg, postgres};
use super::{OptionsError, refuse, set};

#[derive(clap::Args)]
#[command(next_help_heading = "PostgreSQL and OpenSearch")]
pub struct TableFlags {
    /// Keep only the newest record of each key, and apply a source's changes; for OpenSearch, the key is the document id
    #[arg(long, visible_alias = "document-id", value_name = "FIELDS", value_delimiter = ',')]
    upsert: Option<Vec<String>>,
    /// With --upsert in PostgreSQL: a key's newest record is the one with the highest number or time in this column [default: the last to arrive]
    #[arg(long, value_name = "COLUMN", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    version_column: Option<String>,
    /// Keep only the rows with the highest --version-column of all keys, such as those of a query's last window
    #[arg(long)]
    delete_older: bool,
    /// With --upsert or Iceberg: take only the changes of this table [default for --upsert: the source's only table, or the one of the same name]
    #[arg(long, value_name = "SCHEMA.TABLE")]
    source_table: Option<String>,
    /// Create PostgreSQL's table if it is missing [default: the columns of the source's table, or of the stream's schema]
    #[arg(long, value_name = "COLUMNS", value_parser = Schema::parse, require_equals = true)]
    create_table: Option<Option<Schema>>,
    /// For a database copy: drop a column or a table when the source does [default: keep it]
    #[arg(long)]
    drops: bool,
}

impl TableFlags {
    pub fn apply(&self, spec: &mut Delivery) -> Result<(), OptionsError> {
        if let Some(key) = &self.upsert {
            spec.upsert.get_or_insert_default().key = key.iter().map(|field| field.trim().to_owned()).collect();
        }
        if let Some(upsert) = &mut spec.upsert {
            set(&mut upsert.version_column, &self.version_column);
            upsert.delete_older |= self.delete_older;
        } else {
            let given = [("version-column", self.version_column.is_some()), ("delete-older", self.delete_older)];
            refuse(&given, "a delivery with --upsert")?;
        }
        if iceberg(spec).is_some() {
            set(&mut spec.source_table, &self.source_table);
        } else if let Some(upsert) = &mut spec.upsert {
            set(&mut upsert.source_table, &self.source_table);
        } else {
            refuse(&[("source-table", self.source_table.is_some())], "a delivery with --upsert, or to Iceberg")?;
        }
        match &mut spec.copy {
            Some(copy) => copy.drops |= self.drops,
            None => refuse(&[("drops", self.drops)], "a database copy")?,
        }
        match (postgres(spec), &self.create_table) {
            (Some(table), Some(Some(schema))) => table.create_table = columns(schema),
            (Some(table), Some(None)) if !table.column.is_empty() => {
                table.create_table = vec![Column { name: table.column.clone(), data_type: "jsonb".into() }];
            }
            (Some(_), _) => {}
            (None, given) => refuse(&[("create-table", given.is_some())], "postgres:// destinations")?,
        }
        Ok(())
    }

    pub async fn resolve(&self, spec: &mut Delivery, client: &Client) -> Result<(), OptionsError> {
        let needs_columns =
            self.create_table == Some(None) && postgres(spec).is_some_and(|table| table.column.is_empty());
        let is_affected = needs_columns || self.upsert.is_some() || self.source_table.is_some();
        let may_loop = postgres(spec).is_some();
        let tables = if may_loop || spec.upsert.is_some() || self.source_table.is_some() {
            source_tables(client, spec).await?
        } else {
            TableDefinitions::new()
        };
        let definition = if is_affected { choose_table(spec, tables)? } else { None };
        let definition = definition.filter(|definition| !definition.key.is_empty());
        let is_transformed = !spec.jq.is_empty() || spec.transform.is_some();
        if let Some(TableDefinition { key, .. }) = definition.as_ref().filter(|_| !is_transformed)
            && (key.len() != spec.upsert_key().len() || !key.iter().all(|column| spec.upsert_key().contains(column)))
        {
            return Err(OptionsError::invalid(format!(
                "--upsert: the source's changes are keyed by {}",
                key.join(",")
            )));
        }
        if needs_columns {
            let declared =
                spec.declared.as_ref().and_then(|declared| Schema::parse(&declared.parse().ok()?.columns).ok());
            let found = definition.map(|definition| definition.columns).or(declared.as_ref().map(columns));
            let unknown = || OptionsError::Invalid {
                message: "--create-table: the columns are unknown".into(),
                hint: Some(
                    "They come from the stream's schema, or with --upsert from a source that has run. \
                     Or give them: --create-table='id bigint, name string'",
                ),
            };
            postgres(spec).expect("checked above").create_table = found.ok_or_else(unknown)?;
        }
        Ok(())
    }
}

fn columns(schema: &Schema) -> Vec<Column> {
    let column = |field: &braid_schema::Field| Column {
        name: field.name.clone(),
        data_type: braid_schema::postgres::type_name(&field.data_type),
    };
    schema.fields.iter().map(column).collect()
}

/// The tables whose changes go to the stream, as far as the caller may know. A definition is empty until a worker has read it.
/// Fails if the destination is one of them, because nodes of 0.2.0 don't check that.
async fn source_tables(client: &Client, delivery: &Delivery) -> Result<TableDefinitions, OptionsError> {
    let sources = match crate::resources::list(client, Source::KIND).await {
        Err(error) if error.reason() == Some(Reason::PermissionDenied) => Vec::new(),
        listed => listed.map_err(crate::Error::from)?,
    };
    let mut tables = TableDefinitions::new();
    for source in sources.iter().filter(|source| source.source == delivery.stream) {
        let mut known = SourceState::decode(&source.state).unwrap_or_default().definitions;
        let spec = Source::from_bytes(&source.spec).map_err(crate::Error::from)?;
        if let Some(harm) = harm::of_delivery(delivery, &source.name, &spec) {
            let flag = if delivery.copy.is_some() { "to" } else { "table" };
            return Err(OptionsError::invalid(format!("--{flag}: {harm}")));
        }
        // A pattern also matches tables that no worker has seen yet.
        let selection = spec.selection();
        for name in selection.names().chain(delivery.chosen_table()) {
            known.entry(name.to_string()).or_default();
        }
        known.retain(|name, _| TableName::parse(name).is_ok_and(|name| selection.has(&name)));
        tables.extend(known);
    }
    Ok(tables)
}

/// Sets `source_table`, so that another table's deletes never reach the destination.
fn choose_table(spec: &mut Delivery, mut tables: TableDefinitions) -> Result<Option<TableDefinition>, OptionsError> {
    let choose_one = |tables: TableDefinitions| {
        let names = Vec::from_iter(tables.into_keys());
        OptionsError::invalid(format!("--source-table: choose one of {}", names.join(", ")))
    };
    if tables.is_empty() {
        return Ok(None);
    }
    let Some(upsert) = &mut spec.upsert else {
        let is_unknown = spec.chosen_table().is_some_and(|name| !tables.contains_key(&name.to_string()));
        return if is_unknown { Err(choose_one(tables)) } else { Ok(None) };
    };
    let target = match &spec.destination {
        Some(Destination::Postgres(postgres)) => &postgres.table,
        Some(Destination::OpenSearch(search)) => &search.index,
        _ => return Ok(None),
    };
    let given = TableName::parse(&upsert.source_table).ok();
    let matches =
        |name: &TableName| given.as_ref().map_or(tables.len() == 1 || name.table == *target, |given| given == name);
    let [name] = &Vec::from_iter(tables.keys().flat_map(|name| TableName::parse(name)).filter(matches))[..] else {
        return Err(choose_one(tables));
    };
    upsert.source_table = name.to_string();
    Ok(tables.remove(&upsert.source_table))
}
