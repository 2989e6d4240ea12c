//! Reads the database's catalog: its settings, the source's tables and their publication. Each problem comes with its fix.

use braid_pipeline::{Column, Selection, TableDefinition, TableName};
use postgres_protocol::escape::{escape_identifier, escape_literal};
use serde::Deserialize;

use super::connection::Connection;
use super::pgoutput;
use crate::stall::Stall;

/// The first with `wal_status`, and with publications of partitioned tables.
const VERSION_MIN: u32 = 130_000;
/// The first that refuses updates if the replica identity has a generated column which is not published.
const STRICT_IDENTITY_VERSION: u32 = 180_000;
/// Each event repeats its columns' defaults.
const DEFAULT_BYTES_MAX: usize = 256;

/// The name of a prepared statement.
const ONE_TABLE: &str = "one_table";

const SERVER: &str = "
    SELECT current_setting('server_version_num')::int AS version, current_setting('wal_level') AS wal_level,
        current_setting('server_encoding') AS encoding,
        pg_is_in_recovery() AS is_standby, quote_ident(current_user) AS user, quote_ident(current_database()) AS database,
        has_database_privilege(current_database(), 'CREATE') AS may_create,
        EXISTS (SELECT FROM pg_roles WHERE rolname = current_user AND (rolsuper OR rolreplication)
            OR rolname = 'rds_replication' AND pg_has_role(oid, 'USAGE')) AS may_replicate";

/// The type of a column in a copy, given `atttypid`, `atttypmod` and the row of `pg_type`. Types of extensions and users become
/// text, since the copy's database may lack them. So do the names of catalog objects, such as `regclass`.
const COPY_TYPE: &str = r#"CASE
    WHEN atttypid < 10000 AND format_type(atttypid, atttypmod) !~ '"|^reg' THEN format_type(atttypid, atttypmod)
    WHEN typbasetype BETWEEN 1 AND 10000 AND format_type(typbasetype, typtypmod) !~ '"|^reg' THEN format_type(typbasetype, typtypmod)
    ELSE 'text' END"#;

/// `wanted` is the publication's name.
///
/// A table that is created as a partition gets its row type and its parent in one transaction, and has its first file.
/// The query must lock no table. So it avoids `pg_partition_tree`, and where it can, `pg_publication_tables`.
const TABLES: &str = r#"
    SELECT c.oid::bigint, nspname AS schema, relname AS table, format('%I.%I', nspname, relname) AS sql_name,
        relkind = 'p' AS is_partitioned, relreplident = 'd' AS has_default_identity, relnatts AS attribute_count,
        relreplident = 'i' AS has_index_identity,
        relkind IN ('r', 'p') AND NOT relispartition AND nspname !~ '^(pg_.*|information_schema|braid)$'
            AND relname NOT IN ('braid_positions', 'braid_versions')
            AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e')) AS is_ordinary,
        pg_has_role(relowner, 'USAGE') AS is_owned, row_security_active(c.oid) AS hides_rows,
        has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(n.oid, 'USAGE') AS may_select,
        members.*, identity.key, coalesce(publication.puballtables, false) AS publishes_all,
        coalesce((SELECT oid::bigint FROM pg_constraint WHERE conrelid = c.oid AND contype = 'p' AND NOT condeferrable), 0)
            AS primary_key_oid,
        (SELECT min(oid::regclass::text) FROM pg_class AS leaf
            WHERE oid = ANY (tree.oids) AND relkind = 'r' AND relreplident <> 'f'
                AND (relreplident = 'n' OR oid <> c.oid AND NOT identity.key <@ IDENTITY_OF_LEAF)
        ) AS without_identity,
        (SELECT min(oid::regclass::text) FROM pg_class JOIN pg_attribute ON attrelid = oid
            WHERE relreplident = 'f' AND relkind = 'r' AND NOT attisdropped AND attgenerated::text NOT IN ('', published.generated)
                AND oid = ANY (tree.oids)
        ) AS with_generated_identity,
        ARRAY(SELECT json_build_object('number', attnum, 'name', attname, 'type_oid', atttypid::bigint, 'type_name', COPY_TYPE,
                'default', (SELECT left(array_to_string(attmissingval, ''), DEFAULT_BYTES_MAX + 1) FROM pg_attribute
                    WHERE attrelid = ANY (tree.oids) AND attname = a.attname AND atthasmissing LIMIT 1))
            FROM pg_attribute AS a JOIN pg_type ON pg_type.oid = atttypid
            WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated::text IN ('', published.generated)
            ORDER BY attnum) AS attributes,
        (SELECT coalesce(string_agg(xmin::text, ' ' ORDER BY attnum), '') FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0)
            AS attribute_versions,
        ARRAY(SELECT to_json(part) FROM (
            SELECT oid::bigint, 0 AS "column", coalesce(i.xmin::text, '') AS label, relfilenode::bigint AS file,
                    relfilenode <> oid OR NOT EXISTS (SELECT FROM pg_type AS t WHERE t.oid = reltype AND t.xmin = i.xmin) AS brings_rows
                FROM pg_class LEFT JOIN pg_inherits AS i ON inhrelid = oid AND relispartition
                WHERE oid = ANY (tree.oids) AND relkind = 'r'
            UNION ALL (TYPE_PARTS)
            ORDER BY 1, 2) AS part) AS parts,
        coalesce(member.oid::bigint, 0) AS membership_oid,
        CASE WHEN coalesce(to_json(member) ->> 'prqual', to_json(member) ->> 'prattrs') IS NOT NULL THEN false
            WHEN NOT relispartition AND (member.oid IS NOT NULL OR publication.puballtables) THEN relkind = 'r' OR publication.pubviaroot
            ELSE (nspname, relname) IN (SELECT schemaname, tablename FROM pg_publication_tables WHERE pubname = (TABLE wanted))
        END AS is_published
    FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
        CROSS JOIN LATERAL (WITH RECURSIVE found (oid) AS (
                SELECT c.oid UNION ALL SELECT inhrelid FROM found JOIN pg_inherits ON inhparent = found.oid WHERE c.relkind = 'p')
            SELECT array_agg(oid) AS oids FROM found) AS tree
        CROSS JOIN LATERAL (SELECT IDENTITY_OF_ROOT AS key OFFSET 0) AS identity
        CROSS JOIN LATERAL (
            SELECT min(oid::regclass::text) FILTER (WHERE relkind NOT IN ('r', 'p') OR relpersistence <> 'p') AS unlogged,
                bool_and(relreplident = 'f' OR relkind <> 'r') AS has_only_full_identities
            FROM pg_class WHERE oid = ANY (tree.oids)) AS members
        LEFT JOIN pg_publication AS publication ON pubname = (TABLE wanted)
        CROSS JOIN LATERAL (SELECT coalesce(to_json(publication) ->> 'pubgencols', '') AS generated) AS published
        LEFT JOIN pg_publication_rel AS member ON prrelid = c.oid AND prpubid = publication.oid"#;

/// The names of the columns that identify a row of `CLASS`, which is a row of `pg_class`.
const IDENTITY: &str =
    "ARRAY(SELECT attname FROM pg_index, unnest(indkey) WITH ORDINALITY AS part (number, nth), pg_attribute
    WHERE indrelid = CLASS.oid AND attrelid = CLASS.oid AND attnum = number AND nth <= indnkeyatts AND indimmediate
        AND CASE CLASS.relreplident WHEN 'i' THEN indisreplident ELSE indisprimary END
    ORDER BY nth)";

/// The enums' labels and the composite types that the columns of `c` have, at any depth.
const TYPE_PARTS: &str = "
    WITH RECURSIVE used (number, type) AS (
        SELECT attnum, atttypid FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND atttypid > 10000
        UNION SELECT number, inside FROM used JOIN pg_type ON pg_type.oid = type,
            unnest(typelem || (typbasetype || ARRAY(SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0))) AS inside
            WHERE inside > 10000)
    SELECT pg_enum.oid::bigint, number, enumlabel::text, 0, false FROM used JOIN pg_enum ON enumtypid = type
    UNION ALL SELECT typrelid::bigint, number,
            ARRAY(SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0 ORDER BY attnum)::text, 0, false
        FROM used JOIN pg_type ON pg_type.oid = type WHERE typrelid <> 0";

#[derive(Deserialize)]
pub struct Server {
    pub version: u32,
    pub encoding: String,
    wal_level: String,
    is_standby: bool,
    user: String,
    database: String,
    may_create: bool,
    may_replicate: bool,
}

#[derive(Clone, Default, Deserialize)]
pub struct Table {
    pub oid: u32,
    schema: String,
    table: String,
    pub sql_name: String,
    pub is_partitioned: bool,
    /// A pattern can match it: it is no partition, and belongs to no extension, nor to PostgreSQL or Braid.
    pub is_ordinary: bool,
    has_default_identity: bool,
    has_index_identity: bool,
    pub has_only_full_identities: bool,
    /// The table or partition whose changes the WAL lacks.
    unlogged: Option<String>,
    is_owned: bool,
    hides_rows: bool,
    may_select: bool,
    /// Of the constraint, which outlives a `REINDEX CONCURRENTLY`. 0 if there is none, or it is deferrable.
    pub primary_key_oid: u32,
    /// The publication is `FOR ALL TABLES`.
    publishes_all: bool,
    /// The table or partition whose replica identity is NOTHING, or lacks a column of the key.
    without_identity: Option<String>,
    /// The one whose replica identity is FULL, with a generated column that the publication omits.
    with_generated_identity: Option<String>,
    /// In the order of its index.
    pub key: Vec<String>,
    /// The columns that are published.
    pub attributes: Vec<Attribute>,
    /// The highest number of a column, even of a dropped one.
    pub attribute_count: u32,
    /// The transactions that have last altered each column.
    pub attribute_versions: String,
    pub parts: Vec<Part>,
    pub membership_oid: u32,
    /// With all rows and columns, and under its own name.
    pub is_published: bool,
}

#[derive(Clone, Default, Deserialize)]
pub struct Attribute {
    pub number: u32,
    pub name: String,
    pub type_oid: u32,
    /// The type for a copy.
    pub type_name: String,
    /// The beginning of its value in the rows that are older than it.
    pub default: Option<String>,
}

/// What a table's rows depend on, beside its columns: a file of the table or of a partition, a label of an enum, or a
/// composite type.
#[derive(Clone, Deserialize)]
pub struct Part {
    pub oid: u32,
    /// The number of a type's column.
    pub column: u32,
    /// Changes whenever the part changes rows. For a partition, it is the transaction that has attached it.
    pub label: String,
    pub file: u32,
    /// A partition may have had rows when it was attached.
    pub brings_rows: bool,
}

#[derive(Default, Deserialize)]
pub struct Publication {
    /// 0 if there is none.
    pub oid: u32,
    /// Changes with each of its options, but not with its tables.
    pub xmin: u32,
    pub has_all_operations: bool,
}

impl Server {
    pub async fn read(connection: &mut Connection) -> Result<Server, Stall> {
        Ok(connection.select(SERVER).await?.pop().ok_or(pgoutput::Malformed)?)
    }

    pub fn problems(&self, creates_publication: bool) -> Vec<String> {
        let Server { user, database, wal_level, .. } = self;
        found([
            (self.version < VERSION_MIN, "a source needs PostgreSQL 13 or later".into()),
            (self.is_standby, "the server is a standby: a source reads from the primary".into()),
            (
                wal_level != "logical",
                format!("wal_level is {wal_level}: run `ALTER SYSTEM SET wal_level = logical`, and restart the server"),
            ),
            (!self.may_replicate, format!("the user may not replicate: `ALTER ROLE {user} REPLICATION`")),
            (
                creates_publication && !self.may_create,
                format!("the user may not create a publication: `GRANT CREATE ON DATABASE {database} TO {user}`"),
            ),
        ])
    }
}

impl Table {
    /// Those that the spec's patterns match, and all of the publication.
    pub async fn read(
        connection: &mut Connection,
        publication: &str,
        selection: &Selection,
    ) -> Result<Vec<Table>, Stall> {
        let mut conditions = vec!["member.oid IS NOT NULL".to_owned()];
        let pair = |name: TableName| format!("({}, {})", escape_literal(&name.schema), escape_literal(&name.table));
        let names = Vec::from_iter(selection.names().map(pair));
        if !names.is_empty() {
            conditions.push(format!("(nspname, relname) IN (VALUES {})", names.join(", ")));
        }
        for pattern in selection.patterns().iter().filter(|pattern| pattern.name().is_none()) {
            let [schema, table] = pattern.to_like().map(|like| escape_literal(&like));
            let is_table = "relkind IN ('r', 'p') AND NOT relispartition AND nspname !~ '^pg_'";
            conditions.push(format!("{is_table} AND nspname LIKE {schema} AND relname LIKE {table}"));
        }
        connection.select(&Table::query(publication, &conditions.join(" OR "))).await
    }

    /// The replication stream describes each table on every connection, and again after each vacuum.
    pub async fn prepare_read_one(connection: &mut Connection, publication: &str) -> Result<(), Stall> {
        connection.prepare(ONE_TABLE, &Table::query(publication, "c.oid = $1::oid")).await
    }

    pub async fn read_one(connection: &mut Connection, oid: u32) -> Result<Option<Table>, Stall> {
        Ok(connection.select_prepared(ONE_TABLE, oid).await?.pop())
    }

    fn query(publication: &str, filter: &str) -> String {
        let tables = TABLES
            .replace("COPY_TYPE", COPY_TYPE)
            .replace("TYPE_PARTS", TYPE_PARTS)
            .replace("IDENTITY_OF_ROOT", &IDENTITY.replace("CLASS", "c"))
            .replace("IDENTITY_OF_LEAF", &IDENTITY.replace("CLASS", "leaf"))
            .replace("DEFAULT_BYTES_MAX", &DEFAULT_BYTES_MAX.to_string());
        let wanted = escape_literal(publication);
        format!("WITH wanted AS (SELECT {wanted}::name) {tables} WHERE {filter} ORDER BY 2, 3")
    }

    pub fn name(&self) -> TableName {
        TableName { schema: self.schema.clone(), table: self.table.clone() }
    }

    /// `None` if it is dropped or not published.
    pub fn attribute(&self, number: u32) -> Option<&Attribute> {
        let index = self.attributes.binary_search_by_key(&number, |attribute| attribute.number).ok()?;
        Some(&self.attributes[index])
    }

    /// In the order of its index.
    pub fn key_ids(&self) -> Vec<u32> {
        let number = |name: &String| Some(self.attributes.iter().find(|attribute| attribute.name == *name)?.number);
        self.key.iter().filter_map(number).collect()
    }

    pub fn is_keyed_by_primary_key(&self) -> bool {
        self.primary_key_oid != 0 && !self.has_index_identity
    }

    /// Without one, the database refuses to update or delete rows while the table is published.
    pub fn has_replica_identity(&self) -> bool {
        let is_full = self.has_only_full_identities && !self.has_default_identity;
        self.without_identity.is_none() && (!self.key.is_empty() || is_full)
    }

    pub fn unlogged_problem(&self) -> Option<String> {
        let name = self.unlogged.as_ref()?;
        Some(format!("{name} is a view, or an unlogged or foreign table, so the WAL lacks its changes"))
    }

    pub fn is_named(&self, name: &TableName) -> bool {
        (&self.schema, &self.table) == (&name.schema, &name.table)
    }

    /// For `FROM`. Changes of a table's heirs don't come under its name, so their rows must not either.
    pub fn without_heirs(&self) -> String {
        format!("{}{}", if self.is_partitioned { "" } else { "ONLY " }, self.sql_name)
    }

    pub fn columns(&self) -> Vec<pgoutput::Column> {
        let column = |attribute: &Attribute| pgoutput::Column {
            name: attribute.name.clone(),
            type_oid: attribute.type_oid,
            is_key: self.key.contains(&attribute.name),
            type_name: attribute.type_name.clone(),
            id: attribute.number,
            default: attribute.short_default(),
            ..pgoutput::Column::default()
        };
        self.attributes.iter().map(column).collect()
    }

    /// `excluded` has the numbers of the columns to leave out.
    pub fn definition(&self, excluded: &[u32]) -> TableDefinition {
        let included = self.attributes.iter().filter(|attribute| !excluded.contains(&attribute.number));
        let columns = included.cloned().map(|Attribute { name, type_name, .. }| Column { name, data_type: type_name });
        TableDefinition { columns: columns.collect(), key: self.key.clone() }
    }

    /// Once a table without a replica identity is published, the database refuses its updates. So this comes first.
    /// `publication` is empty if the worker manages it.
    pub fn problems(&self, Server { user, version, .. }: &Server, publication: &str) -> Vec<String> {
        let (name, schema) = (&self.sql_name, escape_identifier(&self.schema));
        if let Some(problem) = self.unlogged_problem() {
            return vec![problem];
        }
        let has_key =
            !self.key.is_empty() && self.columns().iter().filter(|column| column.is_key).count() == self.key.len();
        let part = self.without_identity.as_deref().unwrap_or_default();
        let full = self.with_generated_identity.as_deref().unwrap_or_default();
        let key_fix = if self.primary_key_oid == 0 { "ADD PRIMARY KEY (…)" } else { "REPLICA IDENTITY DEFAULT" };
        let part_fix = if self.is_partitioned { "FULL" } else { "DEFAULT" };
        found([
            (
                !has_key,
                format!(
                    "{name} needs a primary key, not deferrable or computed, as its replica identity: `ALTER TABLE {name} {key_fix}`"
                ),
            ),
            (
                !part.is_empty(),
                format!("{part} has no replica identity: `ALTER TABLE {part} REPLICA IDENTITY {part_fix}`"),
            ),
            (
                !full.is_empty() && *version >= STRICT_IDENTITY_VERSION,
                format!(
                    "{full} has a generated column, so its updates would fail: `ALTER TABLE {full} REPLICA IDENTITY DEFAULT`"
                ),
            ),
            (
                !self.may_select,
                format!(
                    "the user may not read {name}: `GRANT USAGE ON SCHEMA {schema} TO {user}; GRANT SELECT ON {name} TO {user}`"
                ),
            ),
            (self.hides_rows, format!("{name} has row-level security: `ALTER ROLE {user} BYPASSRLS`")),
            (
                !self.is_published && publication.is_empty() && !self.is_owned,
                format!(
                    "only its owner may publish {name}: `ALTER TABLE {name} OWNER TO {user}`, or create the source with --publication"
                ),
            ),
            (
                !self.is_published && !publication.is_empty(),
                format!(
                    "the publication must have all rows and columns of {name}: {}",
                    self.publication_fix(publication)
                ),
            ),
        ])
    }

    fn publication_fix(&self, publication: &str) -> String {
        let alter = format!("ALTER PUBLICATION {}", escape_identifier(publication));
        let add = (!self.publishes_all).then(|| format!("{alter} ADD TABLE {}", self.sql_name));
        let via_root = self.is_partitioned.then(|| format!("{alter} SET (publish_via_partition_root)"));
        let then = if self.is_partitioned { ", and if that changes the option, reload the source" } else { "" };
        format!("`{}`{then}", Vec::from_iter(add.into_iter().chain(via_root)).join("; "))
    }
}

impl Attribute {
    pub fn has_long_default(&self) -> bool {
        self.default.as_ref().is_some_and(|default| default.len() > DEFAULT_BYTES_MAX)
    }

    pub fn short_default(&self) -> Option<String> {
        if self.has_long_default() { None } else { self.default.clone() }
    }
}

/// Gives the columns of a change the names of their types.
pub async fn name_types(connection: &mut Connection, columns: &mut [pgoutput::Column]) -> Result<(), Stall> {
    let oids = Vec::from_iter(columns.iter().map(|column| column.type_oid));
    let modifiers = Vec::from_iter(columns.iter().map(|column| column.type_modifier));
    let select = format!(
        "SELECT {COPY_TYPE} FROM unnest(ARRAY{oids:?}::oid[], ARRAY{modifiers:?}::int[]) WITH ORDINALITY AS given (atttypid, atttypmod)
         LEFT JOIN pg_type ON pg_type.oid = atttypid ORDER BY ordinality"
    );
    for (column, name) in columns.iter_mut().zip(connection.query(&select).await?.concat()) {
        column.type_name = name;
    }
    Ok(())
}

impl Publication {
    pub async fn read(connection: &mut Connection, name: &str) -> Result<Publication, Stall> {
        let select = "SELECT oid::bigint, xmin::text::bigint,
            pubinsert AND pubupdate AND pubdelete AND pubtruncate AS has_all_operations FROM pg_publication";
        Ok(connection
            .select(&format!("{select} WHERE pubname = {}", escape_literal(name)))
            .await?
            .pop()
            .unwrap_or_default())
    }
}

fn found<const N: usize>(checks: [(bool, String); N]) -> Vec<String> {
    checks.into_iter().filter_map(|(is_wrong, problem)| is_wrong.then_some(problem)).collect()
}
