//! Creates the delivery's table, and the table of its keys' versions. Or the tables that a database copy keeps for itself.

use braid_pipeline::Column;

use super::database::DatabaseCopy;
use super::locks::{hash, lock_key};
use super::pool::Session;
use super::positions::Positions;
use super::sink::PostgresSink;
use super::table::{given_name, quote};
use super::upsert::{VERSION_COLUMNS, versions_table};
use crate::stall::Stall;

/// The schema that the table has or will have, whether the table exists, and whether the versions do.
const FIND: &str = "
    SELECT schema, to_regclass($1) IS NOT NULL, to_regclass(quote_ident(schema) || '.braid_versions') IS NOT NULL
    FROM coalesce(
        (SELECT nspname::text FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace WHERE pg_class.oid = to_regclass($1)),
        nullif($2, ''), current_schema(), 'public') AS schema";

impl PostgresSink {
    /// Begins a transaction in which both exist, as far as the spec asks for them.
    pub(super) async fn session(&self) -> Result<Session, Stall> {
        let creates = !self.spec.create_table.is_empty();
        let upserts = !self.upsert.key.is_empty();
        loop {
            let session = self.pool.begin().await?;
            if self.copy.is_some() {
                match DatabaseCopy::provision(session).await? {
                    Some(session) => return Ok(session),
                    None => continue,
                }
            }
            if !creates && !upserts {
                return Ok(session);
            }
            let found = session.query(FIND, &[&given_name(&self.spec), &self.spec.schema]).await?.remove(0);
            match (found.get(1), found.get(2)) {
                (false, _) if creates => self.create_table(session, found.get(0)).await?,
                (true, false) if upserts => create(session, &versions_table(found.get(0)), VERSION_COLUMNS).await?,
                _ => return Ok(session),
            }
        }
    }

    async fn create_table(&self, session: Session, schema: &str) -> Result<(), Stall> {
        let (name, positions) =
            (format!("{}.{}", quote(schema), quote(&self.spec.table)), Positions::new(schema, &self.context.uid));
        if !positions.exists(&session).await? {
            return positions.create(session, "COMMIT").await;
        }
        // If another worker is creating the table, this waits for it.
        let is_first = positions.register_table(&session, hash(&self.spec.table), self.context.pass).await?;
        let exists = "SELECT 1 FROM pg_tables WHERE schemaname = $1 AND tablename = $2";
        if !is_first && session.query(exists, &[schema, &self.spec.table]).await?.is_empty() {
            let advice =
                format!("to create and fill it again: braid delivery reset {} --to trim-horizon", self.context.name);
            return Err(Stall(format!("the table {name} was dropped or renamed; {advice}")));
        }
        let mut definitions = Vec::new();
        for Column { name, data_type } in &self.spec.create_table {
            session.query("SELECT $1::regtype::text", &[data_type]).await?;
            definitions.push(format!("{} {data_type}", quote(name)));
        }
        let key = Vec::from_iter(self.upsert.key.iter().map(|name| quote(name))).join(", ");
        definitions.extend((!key.is_empty()).then(|| format!("PRIMARY KEY ({key})")));
        create(session, &name, &definitions.join(", ")).await
    }
}

/// Without the lock, concurrent creations fail in spite of `IF NOT EXISTS`.
async fn create(session: Session, table: &str, columns: &str) -> Result<(), Stall> {
    let create = format!("CREATE TABLE IF NOT EXISTS {table} ({columns})");
    let statements = format!("SELECT pg_advisory_xact_lock({}); {create}; COMMIT", lock_key(table));
    session.end(&statements).await.map_err(|stall| Stall(format!("{stall}. The delivery needs this table: {create}")))
}
