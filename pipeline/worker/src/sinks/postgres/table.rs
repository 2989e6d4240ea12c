//! The destination's columns. Each transaction reads them under a lock that keeps `ALTER TABLE` out until it ends.

use std::collections::BTreeMap;

use braid_pipeline::Postgres;

use super::pool::Session;
use super::value::Kind;
use crate::stall::Stall;

const RELATION: &str = "
    SELECT nspname::text, relhastriggers FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
    WHERE pg_class.oid = to_regclass($1)";

/// Follows each column's type through domains and arrays to its base type.
const COLUMNS: &str = "
    WITH RECURSIVE resolved AS (
        SELECT attnum, attname, atttypid AS type, atttypmod AS modifier, false AS is_array, 0 AS depth,
            atthasdef OR attidentity <> '' OR typdefault IS NOT NULL AS has_default,
            attgenerated <> '' OR attidentity = 'a' AS is_generated, attgenerated <> '' AS is_computed,
            pg_get_serial_sequence($1, attname) IS NOT NULL AS is_serial, format_type(atttypid, -1) AS type_name
        FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
        WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped
      UNION ALL
        SELECT attnum, attname, CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, greatest(modifier, typtypmod),
            is_array OR typtype <> 'd', depth + 1, has_default, is_generated, is_computed, is_serial, type_name
        FROM resolved JOIN pg_type ON pg_type.oid = type WHERE typtype = 'd' OR typcategory = 'A'
    )
    SELECT DISTINCT ON (attnum) attname::text, type, modifier, is_array, has_default, is_generated,
        is_computed, is_serial, type_name, format_type(type, -1) AS base_type_name
    FROM resolved ORDER BY attnum, depth DESC";

pub struct Table {
    pub schema: String,
    /// Quoted, with its schema.
    pub name: String,
    /// Foreign keys count too.
    pub has_triggers: bool,
    pub columns: Vec<Column>,
    /// The index of the column that takes the whole record.
    pub record_column: Option<usize>,
    indexes: BTreeMap<String, usize>,
}

pub struct Column {
    pub name: String,
    /// Of an array: its elements' kind.
    pub kind: Kind,
    pub is_array: bool,
    pub has_default: bool,
    pub is_generated: bool,
    /// Generated from other columns, as opposed to an identity.
    pub is_computed: bool,
    /// Its default comes from its own sequence.
    pub is_serial: bool,
    /// Without a length or precision: a cast would cut a value to those, where an assignment fails.
    pub type_name: String,
    /// The type beneath its domains and arrays.
    pub base_type_name: String,
}

impl Table {
    pub async fn lock(session: &Session, spec: &Postgres) -> Result<Table, Stall> {
        let (table, given, relation) = (quote(&spec.table), given_name(spec), relation(session, spec).await?);
        let schema: String = relation.get(0);
        let name = format!("{}.{table}", quote(&schema));
        session.execute(&format!("LOCK TABLE ONLY {name} IN ROW EXCLUSIVE MODE")).await?;
        let columns: Vec<Column> = session.query(COLUMNS, &[&name]).await?.iter().map(Column::from_row).collect();
        let indexes = columns.iter().map(|column| column.name.clone()).zip(0..).collect();
        let mut table = Table { schema, name, has_triggers: relation.get(1), columns, record_column: None, indexes };
        if !spec.column.is_empty() {
            let index = table.find(&spec.column).filter(|index| !table.columns[*index].is_generated);
            let missing = || Stall(format!("the table {given} has no writable column {:?}", spec.column));
            table.record_column = Some(index.ok_or_else(missing)?);
        }
        Ok(table)
    }

    /// Waits for no lock on the table.
    pub async fn schema(session: &Session, spec: &Postgres) -> Result<String, Stall> {
        Ok(relation(session, spec).await?.get(0))
    }

    /// A user who may only insert can't tell a table whose rows were deleted, or a partitioned one, from one with rows.
    pub async fn may_have_rows(&self, session: &Session) -> Result<bool, Stall> {
        let select = "SELECT has_table_privilege(oid, 'SELECT'), relkind <> 'r' OR pg_relation_size(oid) > 0
            FROM pg_class WHERE oid = to_regclass($1)";
        match session.query(select, &[&self.name]).await?.pop() {
            Some(table) if !table.get::<_, bool>(0) => Ok(table.get(1)),
            _ => Ok(!session.query(&format!("SELECT 1 FROM {} LIMIT 1", self.name), &[]).await?.is_empty()),
        }
    }

    /// The column of this name, or else the one that `CREATE TABLE` makes of the name without quotes.
    pub fn find(&self, name: &str) -> Option<usize> {
        self.indexes.get(name).or_else(|| self.indexes.get(&name.to_ascii_lowercase())).copied()
    }
}

impl Column {
    pub fn is_citext(&self) -> bool {
        self.base_type_name.rsplit('.').next() == Some("citext")
    }

    /// Whether equal values can differ as text, as 1.0 and 1.00 do.
    pub fn has_spellings(&self) -> bool {
        self.is_citext()
            || matches!(self.base_type_name.as_str(), "numeric" | "jsonb" | "interval" | "numrange" | "nummultirange")
    }

    fn from_row(row: &tokio_postgres::Row) -> Column {
        Column {
            name: row.get("attname"),
            kind: Kind::new(row.get("type"), row.get("modifier")),
            is_array: row.get("is_array"),
            has_default: row.get("has_default"),
            is_generated: row.get("is_generated"),
            is_computed: row.get("is_computed"),
            is_serial: row.get("is_serial"),
            type_name: row.get("type_name"),
            base_type_name: row.get("base_type_name"),
        }
    }
}

pub fn quote(identifier: &str) -> String {
    format!("\"{}\"", identifier.replace('"', "\"\""))
}

pub fn given_name(spec: &Postgres) -> String {
    let table = quote(&spec.table);
    if spec.schema.is_empty() { table } else { format!("{}.{table}", quote(&spec.schema)) }
}

async fn relation(session: &Session, spec: &Postgres) -> Result<tokio_postgres::Row, Stall> {
    let given = given_name(spec);
    session.query(RELATION, &[&given]).await?.pop().ok_or_else(|| missing(&given, spec))
}

fn missing(table: &str, spec: &Postgres) -> Stall {
    let columns =
        if spec.column.is_empty() { "FIELD TYPE, …".into() } else { format!("{} jsonb", quote(&spec.column)) };
    Stall(format!("the table {table} does not exist. Create it: CREATE TABLE {table} ({columns})"))
}
