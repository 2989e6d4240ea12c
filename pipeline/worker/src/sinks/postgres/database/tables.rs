//! Creates, adopts, migrates and reloads one table of a copy, within a transaction that has the delivery's lock.
//!
//! Invariant: the delivery changes only a table that it has created, or has found empty, or that an earlier copy of a source of
//! the same name has left.

use std::collections::BTreeMap;

use braid_pipeline::change::Phase;
use braid_pipeline::{Source, TableName};
use tokio_postgres::Error;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::events::TableVersion;
use super::layout::{Column, Layout, Migration};
use super::rows::{assigned, join, on_conflict};
use super::state::{States, TableState};
use super::{DatabaseCopy, SCHEMA};
use crate::sinks::postgres::locks::hash;
use crate::sinks::postgres::pool::{LOCK_TIMEOUT, Session};
use crate::sinks::postgres::table::quote;
use crate::sinks::requests::excerpt;
use crate::stall::Stall;

/// Each column's name, its type without a length, and whether it is in the primary key.
const COLUMNS: &str = "
    SELECT attname::text, format_type(atttypid, -1), attnum = ANY (SELECT unnest(conkey) FROM pg_constraint WHERE conrelid = attrelid AND contype = 'p')
    FROM pg_attribute WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped ORDER BY attnum";
const HAS_TRIGGERS: &str = "SELECT 1 FROM pg_class WHERE oid = to_regclass($1) AND relhastriggers";
const HAS_INHERITANCE: &str = "
    SELECT 1 FROM pg_inherits JOIN pg_class ON oid = inhrelid WHERE to_regclass($1) IN (inhrelid, inhparent) AND NOT relispartition";
/// No update can set such a column.
const ALWAYS_GENERATED: &str =
    "SELECT attname::text FROM pg_attribute WHERE attrelid = to_regclass($1) AND attidentity = 'a'";
/// New readers of a table wait behind a statement that waits for its lock. Autovacuum gives way after a second.
const EXCLUSIVE_LOCK_TIMEOUT: &str = "1500ms";
const PRIMARY_KEY: &str = "SELECT conname::text FROM pg_constraint WHERE conrelid = to_regclass($1) AND contype = 'p'";
const IS_SOURCE: &str = "SELECT 1 FROM pg_replication_slots WHERE slot_name = $1 AND database = current_database()";

/// Why a table's statements have not run.
pub enum TableError {
    /// The table stops until it is reloaded. The other tables go on.
    Stopped(String),
    Stalled(Stall),
}

pub struct Editor<'a> {
    copy: &'a DatabaseCopy,
    session: &'a Session,
    name: &'a TableName,
    /// Quoted, with their schemas.
    pub live: String,
    pub staged: String,
}

impl From<Stall> for TableError {
    fn from(stall: Stall) -> TableError {
        TableError::Stalled(stall)
    }
}

/// The server's message, if the table's columns, constraints or values have caused the error. Without its detail, which quotes rows.
pub fn blames_table(error: &Error) -> Option<String> {
    let error = error.as_db_error().filter(|error| *error.code() != SqlState::INSUFFICIENT_PRIVILEGE)?;
    let classes = ["0A", "21", "22", "23", "2B", "3F", "42", "54", "P0"];
    let fix = match *error.code() {
        SqlState::FEATURE_NOT_SUPPORTED | SqlState::DEPENDENT_OBJECTS_STILL_EXIST => {
            "drop what depends on the copy's table"
        }
        _ => "change the copy's table",
    };
    classes
        .iter()
        .any(|class| error.code().code().starts_with(class))
        .then(|| format!("{fix}: {}", excerpt(error.message())))
}

impl<'a> Editor<'a> {
    pub fn new(copy: &'a DatabaseCopy, session: &'a Session, name: &'a TableName) -> Editor<'a> {
        let live = format!("{}.{}", quote(&name.schema), quote(&name.table));
        Editor { copy, session, name, live, staged: staged_name(&copy.states, name) }
    }

    /// The first state of a table. It takes over the table of an earlier copy.
    pub async fn inherit(&self) -> Result<TableState, Stall> {
        let mut state = TableState::default();
        for (owner, mut former) in self.copy.states.owners(self.session, self.name).await? {
            if owner.source == self.copy.states.source {
                state.live = former.live.take();
                state.is_inherited = true;
                former.staged = None;
                former.problem = Some("another delivery of this source has taken it over".into());
                self.session.execute(&format!("DROP TABLE IF EXISTS {}", staged_name(&owner, self.name))).await?;
                owner.store(self.session, &BTreeMap::from([(self.name.to_string(), former)])).await?;
            }
        }
        Ok(state)
    }

    /// Makes an empty table for a new generation's rows.
    pub async fn begin_generation(&self, state: &mut TableState, version: &TableVersion) -> Result<(), TableError> {
        let wanted = &version.layout;
        self.discard_staged(state).await?;
        let exists = self.has_rows("SELECT 1 WHERE to_regclass($1) IS NOT NULL", &self.live).await?;
        match state.live.clone() {
            Some(live) if exists && version.phase == Phase::Truncated && !state.is_inherited => {
                self.empty().await?;
                state.live = Some(self.align(&live, wanted, false).await?.layout);
            }
            Some(_) if exists => state.staged = Some(self.create(&self.staged, wanted).await?),
            _ => {
                self.check_destination(wanted).await?;
                state.live = Some(if exists { self.adopt(wanted).await? } else { self.create_live(wanted).await? });
                state.is_inherited = false;
            }
        }
        Ok(())
    }

    /// Follows a migration within a generation, in the table that takes its rows.
    pub async fn migrate_target(&self, state: &mut TableState, wanted: &Layout) -> Result<(), TableError> {
        match (&mut state.staged, &mut state.live) {
            (Some(staged), _) => *staged = self.migrate(&self.staged, staged, wanted).await?,
            (None, Some(live)) => *live = self.migrate(&self.live, live, wanted).await?,
            (None, None) => {}
        }
        Ok(())
    }

    async fn migrate(&self, table: &str, layout: &Layout, wanted: &Layout) -> Result<Layout, TableError> {
        let migration = layout.migrate(wanted, self.copy.drops);
        match migration.conflict {
            Some(conflict) => Err(TableError::Stopped(conflict)),
            None => Ok(self.alter(table, migration).await?.layout),
        }
    }

    /// Replaces the live rows with the staged ones. Returns `false` after only a migration, which should commit first: it keeps
    /// readers out.
    pub async fn merge(&self, state: &mut TableState) -> Result<bool, TableError> {
        let (Some(live), Some(staged)) = (&state.live, &state.staged) else { return Ok(true) };
        let wanted = Layout { columns: staged.current().cloned().collect(), ..staged.clone() };
        let Migration { layout, actions, conflict } = self.align(live, &wanted, state.is_inherited).await?;
        if actions.is_empty() || conflict.is_some() {
            self.run(&self.merge_statements(&layout, &wanted)).await?;
            self.discard_staged(state).await?;
            state.is_inherited = false;
        }
        state.live = Some(layout);
        Ok(state.staged.is_none())
    }

    /// Whether a table goes when the source's does.
    pub fn drops(&self) -> bool {
        self.copy.drops
    }

    pub async fn drop_table(&self, state: &mut TableState) -> Result<(), TableError> {
        self.discard_staged(state).await?;
        state.live = None;
        self.run_exclusively(&format!("DROP TABLE IF EXISTS {}", self.live)).await
    }

    async fn discard_staged(&self, state: &mut TableState) -> Result<(), TableError> {
        if state.staged.take().is_some() {
            self.run(&format!("DROP TABLE IF EXISTS {}", self.staged)).await?;
        }
        Ok(())
    }

    /// Gives the live table the columns of a new generation. It gives up its rows for that only if an operator has asked for one.
    async fn align(&self, live: &Layout, wanted: &Layout, is_requested: bool) -> Result<Migration, TableError> {
        let is_same_source = live.source == wanted.source;
        let is_requested = is_requested || !is_same_source || live.reload != wanted.reload;
        let is_same_table = is_same_source && live.system_id == wanted.system_id && live.oid == wanted.oid;
        let live = if is_same_table { live.clone() } else { live.rebind(wanted) };
        let mut migration = live.migrate(wanted, self.copy.drops);
        migration.layout.reload = wanted.reload;
        match &migration.conflict {
            Some(conflict) if !is_requested => return Err(TableError::Stopped(conflict.clone())),
            Some(_) => {
                self.empty().await?;
                for row in self.session.query(PRIMARY_KEY, &[&self.live]).await? {
                    migration.actions.insert(0, format!("DROP CONSTRAINT {}", quote(row.get(0))));
                }
            }
            None => {}
        }
        self.alter(&self.live, migration).await
    }

    async fn alter(&self, table: &str, mut migration: Migration) -> Result<Migration, TableError> {
        if !migration.actions.is_empty() {
            self.check_types(&migration.layout).await?;
            let statements = migration.actions.iter().map(|action| format!("ALTER TABLE {table} {action}"));
            self.run_exclusively(&Vec::from_iter(statements).join("; ")).await?;
            self.read_casts(table, &mut migration.layout).await?;
        }
        Ok(migration)
    }

    async fn check_destination(&self, wanted: &Layout) -> Result<(), TableError> {
        if self.has_rows(IS_SOURCE, &Source::slot_name(&wanted.source)).await? {
            return Err(Stall(
                "the destination is the source's own database: update the delivery with another --to".into(),
            )
            .into());
        }
        let schema = &self.name.schema;
        if schema == SCHEMA || schema == "information_schema" || schema.starts_with("pg_") {
            return Err(TableError::Stopped(format!("a copy does not write to the schema {schema}")));
        }
        Ok(())
    }

    async fn create_live(&self, wanted: &Layout) -> Result<Layout, TableError> {
        // `IF NOT EXISTS` would need the privilege to create it.
        if !self.has_rows("SELECT 1 FROM pg_namespace WHERE nspname = $1", &self.name.schema).await? {
            self.run(&format!("CREATE SCHEMA {}", quote(&self.name.schema))).await?;
        }
        self.create(&self.live, wanted).await
    }

    async fn create(&self, table: &str, wanted: &Layout) -> Result<Layout, TableError> {
        self.check_types(wanted).await?;
        self.run(&format!("CREATE TABLE {table} {}", wanted.to_sql())).await?;
        let mut layout = wanted.clone();
        self.read_casts(table, &mut layout).await.map(|()| layout)
    }

    /// Takes a table that a user has created, as with `pg_dump --schema-only`. Its columns keep their types.
    async fn adopt(&self, wanted: &Layout) -> Result<Layout, TableError> {
        let stop = |reason: &str| Err(TableError::Stopped(reason.into()));
        if let Some((owner, _)) = self.copy.states.owners(self.session, self.name).await?.first() {
            return stop(&format!("a copy of source {} has this table: drop it", owner.source));
        }
        if !self.session.query(&format!("SELECT 1 FROM {} LIMIT 1", self.live), &[]).await?.is_empty() {
            return stop("the destination has this table already, with rows: drop or empty it");
        }
        let fires_triggers =
            !self.has_rows("SELECT 1 WHERE current_setting($1) = 'replica'", "session_replication_role").await?;
        if fires_triggers && self.has_rows(HAS_TRIGGERS, &self.live).await? {
            return stop("it has triggers or foreign keys: drop them, or let the user SET session_replication_role");
        }
        if self.has_rows(HAS_INHERITANCE, &self.live).await? {
            return stop("it has a parent or a child by INHERITS: drop it, or use ALTER TABLE … NO INHERIT");
        }
        for row in self.session.query(ALWAYS_GENERATED, &[&self.live]).await? {
            let column = quote(row.get(0));
            self.run_exclusively(&format!("ALTER TABLE {} ALTER {column} SET GENERATED BY DEFAULT", self.live)).await?;
        }
        let mut found = Layout { columns: Vec::new(), key: Vec::new(), ..wanted.clone() };
        for row in self.session.query(COLUMNS, &[&self.live]).await? {
            let namesake = wanted.columns.iter().find(|column| column.name == row.get::<_, &str>(0));
            let column = namesake.cloned().unwrap_or_else(|| Column::foreign(row.get(0)));
            if row.get(2) {
                found.key.push(column.id);
            }
            found.columns.push(Column { cast: row.get(1), ..column });
        }
        if wanted.conflict_with(&found).is_some() {
            return stop(&format!(
                "the destination has this table already, without the primary key ({})",
                wanted.key_names()
            ));
        }
        self.migrate(&self.live, &found, wanted).await
    }

    /// TRUNCATE is refused while a foreign key refers to the table.
    async fn empty(&self) -> Result<(), TableError> {
        let verb = if self.has_rows(HAS_TRIGGERS, &self.live).await? { "DELETE FROM" } else { "TRUNCATE" };
        self.run_exclusively(&format!("{verb} {}", self.live)).await
    }

    /// Rows that are equal already stay as they are.
    fn merge_statements(&self, live: &Layout, staged: &Layout) -> String {
        let value = |column: &Column| {
            let is_same_type = staged.column(column.id).is_some_and(|other| other.cast == column.cast);
            let cast = if is_same_type { String::new() } else { format!("::text::{}", column.cast) };
            format!("staged.{}{cast}", quote(&column.name))
        };
        let columns = Vec::from_iter(live.current());
        let key = Vec::from_iter(live.current().filter(|column| live.key.contains(&column.id)));
        let matches = join(&key, " AND ", |column| format!("target.{} = {}", quote(&column.name), value(column)));
        let assigned = assigned(live, &columns);
        let text = |table: &str| {
            format!("ROW({})::text", join(&assigned, ", ", |column| format!("{table}.{}", quote(&column.name))))
        };
        let differs = if assigned.is_empty() {
            String::new()
        } else {
            format!("WHERE {} <> {}", text("target"), text("excluded"))
        };
        let table = &self.live;
        let input = format!("{} AS staged", self.staged);
        let names = join(&columns, ", ", |column| quote(&column.name));
        let values = join(&columns, ", ", value);
        format!(
            "SET LOCAL extra_float_digits = 3; ANALYZE {};
             DELETE FROM {table} AS target WHERE NOT EXISTS (SELECT FROM {input} WHERE {matches});
             INSERT INTO {table} AS target ({names}) OVERRIDING SYSTEM VALUE SELECT {values} FROM {input} {} {differs}",
            self.staged,
            on_conflict(live, &columns)
        )
    }

    /// The names of types come from the stream. The server parses each as a type, before it goes into a statement.
    async fn check_types(&self, layout: &Layout) -> Result<(), TableError> {
        let types = Vec::from_iter(layout.current().map(|column| &column.source_type));
        let select = "SELECT count(name::regtype) FROM unnest($1) AS name";
        self.call(async { self.session.client().query_typed(select, &[(&types, Type::TEXT_ARRAY)]).await.map(drop) })
            .await
    }

    async fn read_casts(&self, table: &str, layout: &mut Layout) -> Result<(), TableError> {
        for row in self.session.query(COLUMNS, &[table]).await? {
            let namesakes = layout.columns.iter_mut().filter(|column| column.name == row.get::<_, &str>(0));
            namesakes.for_each(|column| column.cast = row.get(1));
        }
        Ok(())
    }

    async fn has_rows(&self, select: &str, parameter: &str) -> Result<bool, Stall> {
        Ok(!self.session.query(select, &[parameter]).await?.is_empty())
    }

    /// These statements take as long as the table is large.
    async fn run(&self, statements: &str) -> Result<(), TableError> {
        self.call(self.session.client().batch_execute(statements)).await
    }

    /// For statements that keep a table's readers out.
    async fn run_exclusively(&self, statements: &str) -> Result<(), TableError> {
        let limit = |timeout: &str| format!("SET LOCAL lock_timeout = '{timeout}'");
        self.run(&format!("{}; {statements}; {}", limit(EXCLUSIVE_LOCK_TIMEOUT), limit(LOCK_TIMEOUT))).await
    }

    async fn call(&self, call: impl Future<Output = Result<(), Error>>) -> Result<(), TableError> {
        let judged = async {
            match call.await {
                Ok(()) => Ok(Ok(())),
                Err(error) => self.judge(&error).map(Err).ok_or(error),
            }
        };
        self.session.call_long(judged).await?
    }

    /// `None` if the error has nothing to do with this table.
    fn judge(&self, error: &Error) -> Option<TableError> {
        let name = self.name;
        let cause = error.as_db_error()?;
        let reason = match *cause.code() {
            SqlState::LOCK_NOT_AVAILABLE => format!("all tables wait until no transaction in the copy uses {name}"),
            SqlState::INSUFFICIENT_PRIVILEGE => format!(
                "the copy's user must own {name}, and have CREATE on its schema and the database: {}",
                excerpt(cause.message())
            ),
            _ => return blames_table(error).map(TableError::Stopped),
        };
        Some(Stall(reason).into())
    }
}

fn staged_name(states: &States, name: &TableName) -> String {
    format!("{SCHEMA}.staged_{:016x}", hash(&format!("{} {name}", states.delivery)))
}
