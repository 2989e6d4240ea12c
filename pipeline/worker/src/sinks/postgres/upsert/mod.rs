//! Applies changes by key. The table `braid_versions` has each key's newest version, also after its row is deleted.
//!
//! Invariant: a delivery has one such transaction at a time, so a version that it has read stays current. Locks on rows would not
//! do: a truncation concerns all shards, and two shards may have the same key.

mod key;
mod line;
mod order;
mod register;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;
use tokio_postgres::Error;
use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::types::{ToSql, Type};

use self::line::Line;
use self::register::{Register, Statement, Write};
use super::STEP;
use super::copy::{blames_line, isolate, reject};
use super::locks::{hash, lock_key};
use super::pool::Session;
use super::sink::PostgresSink;
use super::table::{Table, quote};
use crate::batch::{Rejection, Row};
use crate::change::Operation;
use crate::stall::Stall;

/// A stored format. A key is a JSON array; the empty one has the version of the last truncation.
pub const VERSION_COLUMNS: &str =
    r#"delivery text, key text, version text COLLATE "C" NOT NULL, older_columns text, PRIMARY KEY (delivery, key)"#;
/// A frozen worker holds up all shards, so it gets less time than they wait for the lock. JIT costs more than these statements.
const SETTINGS: &str = "SET LOCAL idle_in_transaction_session_timeout = '25s'; SET LOCAL jit = off";
/// Such a column takes different texts as equal, such as `Ann` and `ann`.
const NONDETERMINISTIC_COLUMNS: &str = "
    SELECT attname::text FROM pg_attribute JOIN pg_collation ON oid = attcollation
    WHERE attrelid = to_regclass($1) AND NOT collisdeterministic";
const MISSING_ROW: &str = "the change lacks an unchanged large value, and the table has no row to keep it from";

pub struct Upserter<'a> {
    sink: &'a PostgresSink,
    session: &'a Session,
    table: &'a Arc<Table>,
    /// The indexes of the key's columns.
    key: Vec<usize>,
    version_column: Option<usize>,
    versions: String,
    /// The SQL literal of its rows in `versions`.
    delivery: String,
}

enum Refusal {
    Server(Box<DbError>),
    MissingRow,
}

pub fn versions_table(schema: &str) -> String {
    format!("{}.braid_versions", quote(schema))
}

impl<'a> Upserter<'a> {
    pub fn new(sink: &'a PostgresSink, session: &'a Session, table: &'a Arc<Table>) -> Result<Upserter<'a>, Stall> {
        let key = sink.upsert.key.iter().map(|name| find_column(table, "upsert", name)).collect::<Result<_, _>>()?;
        let version_column = find_version_column(table, &sink.upsert.version_column)?;
        let delivery = format!("'{}.{:08x}'", sink.context.uid, hash(&sink.spec.table) as u32);
        Ok(Upserter { sink, session, table, key, version_column, versions: versions_table(&table.schema), delivery })
    }

    /// Writes no row, which finds a missing privilege or unique index.
    pub async fn check(&self) -> Result<(), Stall> {
        for column in self.session.query(NONDETERMINISTIC_COLUMNS, &[&self.table.name]).await? {
            if let Some(index) = self.table.find(column.get(0)).filter(|index| self.key.contains(index)) {
                let name = self.name(index);
                return Err(Stall(format!(
                    "--upsert: {name} has a nondeterministic collation: use another, or citext"
                )));
            }
        }
        let writable = (0..self.table.columns.len()).filter(|index| !self.table.columns[*index].is_generated);
        let write = Write { statement: Statement::Upsert, given: self.key.clone(), assigned: writable.collect() };
        let result = self.session.call(async { Ok(self.execute(&write, &[]).await) }).await?;
        if result.as_ref().is_err_and(|error| error.code() == Some(&SqlState::INVALID_COLUMN_REFERENCE)) {
            return Err(Stall(format!(
                "--upsert needs a unique key: ALTER TABLE {} ADD UNIQUE ({})",
                self.table.name,
                self.names(&self.key)
            )));
        }
        self.session.call(async { result.and(self.store(&BTreeMap::new()).await) }).await
    }

    /// Returns the rows that can't be applied. The transaction has all others.
    pub async fn write(&self, rows: &[Row]) -> Result<Vec<Rejection>, Stall> {
        let (table, key, rows) = (self.table.clone(), self.key.clone(), rows.to_vec());
        let version_column = self.version_column;
        let (mut lines, mut rejected) = (Vec::new(), Vec::new());
        for encoded in self
            .sink
            .context
            .worker
            .compute(move || Vec::from_iter(rows.iter().map(|row| Line::new(&table, &key, version_column, row))))
            .await
        {
            match encoded {
                Ok(line) => lines.push(line),
                Err(rejection) => rejected.push(*rejection),
            }
        }
        self.session
            .execute(&format!("{SETTINGS}; SELECT pg_advisory_xact_lock({})", lock_key(&self.delivery)))
            .await?;
        rejected.extend(if self.sink.upsert.delete_older {
            self.replace_older(lines).await?
        } else {
            let truncations = lines.iter().filter(|line| line.operation == Operation::Truncate);
            let version = truncations.map(|line| line.version.clone()).max().unwrap_or_default();
            self.truncate_and_apply(&version, lines).await?
        });
        Ok(rejected)
    }

    /// Keeps the rows of the highest order of which the table takes any. So a refused row deletes nothing.
    async fn replace_older(&self, mut lines: Vec<Line>) -> Result<Vec<Rejection>, Stall> {
        let mut rejected = Vec::new();
        self.session.execute("SAVEPOINT newest").await?;
        while let Some(order) = lines.iter().map(|line| line.order.clone()).max() {
            let newest = Vec::from_iter(lines.extract_if(.., |line| line.order == order));
            let count = newest.len();
            let refused = self.truncate_and_apply(&order, newest).await?;
            let took_any = refused.len() < count;
            rejected.extend(refused);
            if took_any {
                break;
            }
            self.session.execute("ROLLBACK TO newest").await?;
        }
        self.session.execute("RELEASE newest").await.map(|()| rejected)
    }

    async fn truncate_and_apply(&self, version: &str, mut lines: Vec<Line>) -> Result<Vec<Rejection>, Stall> {
        let truncated = self.truncate(version).await?;
        lines.retain(|line| line.version > truncated);
        let refused = isolate(self.session, &lines, |lines| self.try_apply(lines)).await?;
        let rejection = |(Line { row, .. }, refusal): (&Line, Refusal)| match refusal {
            Refusal::Server(error) => reject(row, &error),
            Refusal::MissingRow => row.reject(STEP, "Postgres.MissingRow", MISSING_ROW),
        };
        Ok(refused.into_iter().map(rejection).collect())
    }

    /// Deletes the rows that are older than `version`: other shards may have brought newer ones already. Returns the version of
    /// the newest truncation.
    async fn truncate(&self, version: &str) -> Result<String, Stall> {
        let Upserter { session, versions, delivery, .. } = self;
        let own = format!("FROM {versions} AS stored WHERE stored.delivery = {delivery}");
        let stored: String = session
            .query(&format!("SELECT version {own} AND key = '[]'"), &[])
            .await?
            .pop()
            .map_or_else(String::new, |row| row.get(0));
        if version <= stored.as_str() {
            return Ok(stored);
        }
        let spellings = self.key_spellings(|index| format!("target.{}", self.name(index)));
        let is_absent = |key: &String| format!("NOT EXISTS (SELECT 1 {own} AND stored.key = {key})");
        let has_no_version = Vec::from_iter(spellings.iter().map(is_absent)).join(" AND ");
        let statements = format!(
            "DELETE {own} AND version < '{version}';
             DELETE FROM {} AS target WHERE {has_no_version};
             INSERT INTO {versions} VALUES ({delivery}, '[]', '{version}')",
            self.table.name
        );
        session.execute_long(&statements).await.map(|()| version.to_owned())
    }

    async fn try_apply(&self, lines: &[Line]) -> Result<Option<Refusal>, Error> {
        let blames = |error: &&DbError| match *error.code() {
            // From a trigger; and from equal keys that have two spellings, such as arrays of intervals.
            SqlState::RAISE_EXCEPTION | SqlState::CARDINALITY_VIOLATION => true,
            // From the input function of a type such as tsvector.
            SqlState::SYNTAX_ERROR => error.position().is_none() && error.where_().is_none(),
            _ => blames_line(error),
        };
        self.apply(lines).await.or_else(|error| {
            error.as_db_error().filter(blames).map(|error| Some(Refusal::Server(error.clone().into()))).ok_or(error)
        })
    }

    async fn apply(&self, lines: &[Line]) -> Result<Option<Refusal>, Error> {
        let spellings = self.key_spellings(|index| self.value(index));
        let select = format!(
            "SELECT {}, version, older_columns FROM {} LEFT JOIN LATERAL ({}) AS stored ON true ORDER BY ordinality",
            spellings[0],
            unnest(&self.key),
            self.select_version(&spellings)
        );
        let mut registers = BTreeMap::new();
        for (stored, line) in self.query(&select, arrays(&self.key, &Vec::from_iter(lines))).await?.iter().zip(lines) {
            let text = |index: usize| stored.get::<_, Option<&str>>(index).unwrap_or_default();
            let load = || Register {
                version: text(1).into(),
                older_columns: serde_json::from_str(text(2)).unwrap_or_default(),
                writes: Vec::new(),
            };
            registers.entry(text(0).to_owned()).or_insert_with(load).apply(self.table, &self.key, line);
        }
        registers.retain(|_, register| !register.writes.is_empty());
        // A statement may change a row only once, so each key's second write goes into a second round.
        let mut rounds: BTreeMap<(usize, &Write), Vec<&Line>> = BTreeMap::new();
        for register in registers.values() {
            register
                .writes
                .iter()
                .enumerate()
                .for_each(|(round, (write, line))| rounds.entry((round, write)).or_default().push(line));
        }
        for ((_, write), mut lines) in rounds {
            lines.sort_by_key(|line| &line.version);
            if self.execute(write, &lines).await? < lines.len() && write.statement == Statement::Update {
                return Ok(Some(Refusal::MissingRow));
            }
        }
        self.store(&registers).await.map(|()| None)
    }

    /// For an update, returns the number of rows that it has found.
    async fn execute(&self, Write { statement, given, assigned }: &Write, lines: &[&Line]) -> Result<usize, Error> {
        let mut sent = given.clone();
        if let Some(column) = self.version_column
            && !sent.contains(&column)
        {
            sent.push(column);
        }
        let table = &self.table.name;
        let input = unnest(&sent);
        let matches = join(&self.key, " AND ", |index| format!("target.{} = {}", self.name(index), self.value(index)));
        let assignments = join(assigned, ", ", |index| match statement {
            Statement::Upsert => format!("{0} = excluded.{0}", self.name(index)),
            _ if given.contains(&index) => format!("{} = {}", self.name(index), self.value(index)),
            _ => format!("{} = DEFAULT", self.name(index)),
        });
        let sql = match statement {
            Statement::Delete => {
                let is_due = self.is_not_newer_than(|index| self.value(index));
                format!("DELETE FROM {table} AS target USING {input} WHERE {matches} AND {is_due}")
            }
            Statement::Update if assigned.is_empty() => {
                format!("SELECT 1 FROM {table} AS target, {input} WHERE {matches}")
            }
            Statement::Update => {
                format!("UPDATE {table} AS target SET {assignments} FROM {input} WHERE {matches} RETURNING 1")
            }
            Statement::Upsert => {
                let is_due = self.is_not_newer_than(|index| format!("excluded.{}", self.name(index)));
                let update = format!("UPDATE SET {assignments} WHERE {is_due}");
                let action = if assigned.is_empty() { "NOTHING" } else { update.as_str() };
                let (names, values, key) =
                    (self.names(given), join(given, ", ", |index| self.value(index)), self.names(&self.key));
                format!(
                    "INSERT INTO {table} AS target ({names}) OVERRIDING SYSTEM VALUE SELECT {values} FROM {input} ON CONFLICT ({key}) DO {action}"
                )
            }
        };
        Ok(self.query(&sql, arrays(&sent, lines)).await?.len())
    }

    /// The condition on the row `target` under which a change applies. It protects the rows that the table had before this
    /// delivery, which `braid_versions` does not know.
    fn is_not_newer_than(&self, value: impl Fn(usize) -> String) -> String {
        match self.version_column {
            Some(index) => format!("(target.{} > {}) IS NOT TRUE", self.name(index), value(index)),
            None => "true".into(),
        }
    }

    async fn store(&self, registers: &BTreeMap<String, Register<'_>>) -> Result<(), Error> {
        let Upserter { versions, delivery, .. } = self;
        let upsert = format!(
            "INSERT INTO {versions} SELECT {delivery}, * FROM unnest($1, $2, $3)
             ON CONFLICT (delivery, key) DO UPDATE SET version = excluded.version, older_columns = excluded.older_columns"
        );
        let to_json = |Register { older_columns, .. }: &Register| {
            (!older_columns.is_empty()).then(|| json!(older_columns).to_string())
        };
        let older = Vec::from_iter(registers.values().map(to_json));
        let (keys, newest) = registers.iter().map(|(key, register)| (Some(&**key), Some(&*register.version))).unzip();
        self.query(&upsert, vec![keys, newest, older.iter().map(Option::as_deref).collect()]).await.map(drop)
    }

    async fn query(&self, statement: &str, arrays: Vec<Vec<Option<&str>>>) -> Result<Vec<tokio_postgres::Row>, Error> {
        let typed = Vec::from_iter(arrays.iter().map(|array| (array as &(dyn ToSql + Sync), Type::TEXT_ARRAY)));
        self.session.client().query_typed(statement, &typed).await
    }

    /// The query for the newest row in `versions` with one of these keys.
    fn select_version(&self, spellings: &[String]) -> String {
        let Upserter { versions, delivery, .. } = self;
        // The limit keeps the planner from scanning all versions, as it would by the statistics of a new table.
        let select =
            |key: &String| format!("(SELECT * FROM {versions} WHERE delivery = {delivery} AND key = {key} LIMIT 1)");
        let union = Vec::from_iter(spellings.iter().map(select)).join(" UNION ALL ");
        if spellings.len() == 1 { union } else { format!("{union} ORDER BY version DESC LIMIT 1") }
    }

    fn key_spellings(&self, value: impl Fn(usize) -> String) -> Vec<String> {
        key::spellings(&Vec::from_iter(self.key.iter().map(|index| (&self.table.columns[*index], value(*index)))))
    }

    fn value(&self, column: usize) -> String {
        format!("input.c{column}::{}", self.table.columns[column].type_name)
    }

    fn name(&self, column: usize) -> String {
        quote(&self.table.columns[column].name)
    }

    fn names(&self, columns: &[usize]) -> String {
        join(columns, ", ", |index| self.name(index))
    }
}

fn find_column(table: &Table, flag: &str, name: &str) -> Result<usize, Stall> {
    table.find(name).ok_or_else(|| Stall(format!("--{flag}: the table {} has no column {name:?}", table.name)))
}

fn find_version_column(table: &Table, name: &str) -> Result<Option<usize>, Stall> {
    if name.is_empty() {
        return Ok(None);
    }
    let index = find_column(table, "version-column", name)?;
    let column = &table.columns[index];
    if !order::can_order(column) {
        let found = &column.type_name;
        return Err(Stall(format!("--version-column: {name:?} must be a number, date or timestamp, not {found}")));
    }
    Ok(Some(index))
}

/// The table `input`, made of the parameters that [`arrays`] returns.
fn unnest(columns: &[usize]) -> String {
    let parameters = Vec::from_iter((1..=columns.len()).map(|number| format!("${number}"))).join(", ");
    format!("unnest({parameters}) WITH ORDINALITY AS input ({})", join(columns, ", ", |index| format!("c{index}")))
}

fn arrays<'a>(columns: &[usize], lines: &[&'a Line]) -> Vec<Vec<Option<&'a str>>> {
    columns.iter().map(|column| lines.iter().map(|line| line.text(*column)).collect()).collect()
}

fn join(columns: &[usize], separator: &str, text: impl Fn(usize) -> String) -> String {
    Vec::from_iter(columns.iter().copied().map(text)).join(separator)
}
