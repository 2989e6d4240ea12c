//! Reads the database's catalog: its settings, the source's tables and their publication. Each problem comes with its fix.

use braid_pipeline::{Column, TableDefinition, TableName};
use postgres_protocol::escape::{escape_identifier, escape_literal};
use serde::Deserialize;

use super::connection::Connection;
use super::pgoutput;
use crate::stall::Stall;

/// The first with `wal_status`, and with publications of partitioned tables.
const VERSION_MIN: u32 = 130_000;
/// The first that refuses updates if the replica identity has a generated column which is not published.
const STRICT_IDENTITY_VERSION: u32 = 180_000;

const SERVER: &str = "
    SELECT current_setting('server_version_num')::int AS version, current_setting('wal_level') AS wal_level,
        pg_is_in_recovery() AS is_standby, quote_ident(current_user) AS user, quote_ident(current_database()) AS database,
        has_database_privilege(current_database(), 'CREATE') AS may_create,
        EXISTS (SELECT FROM pg_roles WHERE rolname = current_user AND (rolsuper OR rolreplication)
            OR rolname = 'rds_replication' AND pg_has_role(oid, 'USAGE')) AS may_replicate";

/// Types of extensions and users become text in a copy, whose database may lack them.
const TABLES: &str = r#"
    SELECT c.oid::bigint, nspname AS schema, relname AS table, format('%I.%I', nspname, relname) AS sql_name,
        relkind = 'p' AS is_partitioned, relkind IN ('r', 'p') AND relpersistence = 'p' AS is_logged,
        pg_has_role(relowner, 'USAGE') AS is_owned, row_security_active(c.oid) AS hides_rows,
        has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(n.oid, 'USAGE') AS may_select,
        (SELECT min(oid::regclass::text) FROM pg_class
            WHERE relreplident = 'n' AND relkind = 'r' AND oid = ANY (tree.oids)
        ) AS without_identity,
        (SELECT min(oid::regclass::text) FROM pg_class JOIN pg_attribute ON attrelid = oid
            WHERE relreplident = 'f' AND relkind = 'r' AND NOT attisdropped AND attgenerated::text NOT IN ('', published.generated)
                AND oid = ANY (tree.oids)
        ) AS with_generated_identity,
        ARRAY(SELECT attname FROM pg_index, unnest(indkey) WITH ORDINALITY AS part (number, nth), pg_attribute
            WHERE indrelid = c.oid AND attrelid = c.oid AND attnum = number AND nth <= indnkeyatts AND indimmediate
                AND CASE c.relreplident WHEN 'i' THEN indisreplident ELSE indisprimary END
            ORDER BY nth) AS key,
        ARRAY(SELECT json_build_array(attname, atttypid::bigint, CASE
                WHEN atttypid < 10000 AND format_type(atttypid, atttypmod) !~ '"' THEN format_type(atttypid, atttypmod)
                WHEN typbasetype BETWEEN 20 AND 10000 THEN format_type(typbasetype, typtypmod) ELSE 'text' END)
            FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
            WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated::text IN ('', published.generated)
            ORDER BY attnum) AS columns,
        coalesce(member.oid::bigint, 0) AS membership_oid,
        (nspname, relname) IN (SELECT schemaname, tablename FROM pg_publication_tables WHERE pubname = (TABLE wanted))
            AND coalesce(to_json(member) ->> 'prqual', to_json(member) ->> 'prattrs') IS NULL AS is_published
    FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
        CROSS JOIN LATERAL (SELECT c.oid || ARRAY(SELECT relid::oid FROM pg_partition_tree(c.oid)) AS oids) AS tree
        CROSS JOIN (SELECT coalesce(min(to_json(p) ->> 'pubgencols'), '') AS generated
            FROM pg_publication AS p WHERE pubname = (TABLE wanted)) AS published
        LEFT JOIN pg_publication_rel AS member
            ON prrelid = c.oid AND prpubid = (SELECT oid FROM pg_publication WHERE pubname = (TABLE wanted))"#;

#[derive(Deserialize)]
pub struct Server {
    pub version: u32,
    wal_level: String,
    is_standby: bool,
    user: String,
    database: String,
    may_create: bool,
    may_replicate: bool,
}

#[derive(Clone, Deserialize)]
pub struct Table {
    pub oid: u32,
    schema: String,
    table: String,
    pub sql_name: String,
    is_partitioned: bool,
    is_logged: bool,
    is_owned: bool,
    hides_rows: bool,
    may_select: bool,
    /// The table or partition whose replica identity is NOTHING.
    without_identity: Option<String>,
    /// The one whose replica identity is FULL, with a generated column that the publication omits.
    with_generated_identity: Option<String>,
    /// In the order of its index.
    pub key: Vec<String>,
    /// Name, type's oid, and the type for a copy.
    columns: Vec<(String, u32, String)>,
    pub membership_oid: u32,
    /// With all rows and columns, and under its own name.
    pub is_published: bool,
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
    /// Those of these names or oids that exist.
    pub async fn read(
        connection: &mut Connection,
        publication: &str,
        names: &[TableName],
        oids: &[u32],
    ) -> Result<Vec<Table>, Stall> {
        let pair = |name: &TableName| format!("({}, {})", escape_literal(&name.schema), escape_literal(&name.table));
        let (names, publication) = (Vec::from_iter(names.iter().map(pair)).join(", "), escape_literal(publication));
        let filter = format!("(nspname, relname) IN ({names}) OR c.oid = ANY (ARRAY{oids:?}::oid[])");
        connection.select(&format!("WITH wanted AS (SELECT {publication}::name) {TABLES} WHERE {filter}")).await
    }

    pub fn is_named(&self, name: &TableName) -> bool {
        (&self.schema, &self.table) == (&name.schema, &name.table)
    }

    /// For `FROM`. Changes of a table's heirs don't come under its name, so their rows must not either.
    pub fn without_heirs(&self) -> String {
        format!("{}{}", if self.is_partitioned { "" } else { "ONLY " }, self.sql_name)
    }

    pub fn columns(&self) -> Vec<pgoutput::Column> {
        let column = |(name, type_oid, _): &(String, u32, String)| pgoutput::Column {
            name: name.clone(),
            type_oid: *type_oid,
            is_key: self.key.contains(name),
        };
        self.columns.iter().map(column).collect()
    }

    pub fn definition(&self) -> TableDefinition {
        let columns = self.columns.iter().cloned().map(|(name, _, data_type)| Column { name, data_type });
        TableDefinition { columns: columns.collect(), key: self.key.clone() }
    }

    /// Once a table without a replica identity is published, the database refuses its updates. So this comes first.
    /// `publication` is empty if the worker manages it.
    pub fn problems(&self, Server { user, version, .. }: &Server, publication: &str) -> Vec<String> {
        let (name, schema) = (&self.sql_name, escape_identifier(&self.schema));
        if !self.is_logged {
            return vec![format!("{name} is a view, or an unlogged or foreign table, so the WAL lacks its changes")];
        }
        let has_key =
            !self.key.is_empty() && self.columns().iter().filter(|column| column.is_key).count() == self.key.len();
        let part = self.without_identity.as_deref().unwrap_or_default();
        let full = self.with_generated_identity.as_deref().unwrap_or_default();
        let alter = format!("ALTER PUBLICATION {}", escape_identifier(publication));
        let via_root =
            if self.is_partitioned { format!("; {alter} SET (publish_via_partition_root)") } else { String::new() };
        found([
            (
                !has_key,
                format!(
                    "{name} needs a primary key, not deferrable or computed, as its replica identity: `ALTER TABLE {name} ADD PRIMARY KEY (…)`"
                ),
            ),
            (
                !part.is_empty(),
                format!("{part} has no replica identity: `ALTER TABLE {part} REPLICA IDENTITY DEFAULT`"),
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
                    "the publication must have all rows and columns of {name}: `{alter} ADD TABLE {name}{via_root}`"
                ),
            ),
        ])
    }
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
