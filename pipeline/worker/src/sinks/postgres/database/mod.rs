//! A database copy: each table of a source goes to the table of its name, which follows the source's migrations (ADR 43).
//!
//! A table's events come through all shards, in any order. Three rules make the order irrelevant:
//!
//! 1. The highest *generation* wins. Its first event empties the table, or begins a reload beside it. Lower ones are passed over.
//! 2. The definition with the highest number wins. An older event's values go to the columns of their ids.
//! 3. A key's events are in one shard, so they are in order.
//!
//! | | |
//! |---|---|
//! | `events`, `rows` | from records to statements |
//! | `layout`, `widening`, `tables` | from definitions to tables |
//! | `state` | what is stored about each table |
//!
//! Invariant: a delivery has one such transaction at a time. A table that can't follow stops alone, and its state says why.

mod events;
mod layout;
mod rows;
mod state;
mod tables;
mod widening;

use std::collections::BTreeMap;
use std::sync::Arc;

use braid_env::time::wall_ms;
use braid_pipeline::TableName;
use braid_pipeline::change::Phase;
use braid_runner::sinks::source_in_events;
use braid_stream::limits::RETENTION_MS_MIN;
use futures_util::future::join_all;
use tokio_postgres::Error;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::{ToSql, Type};

use self::events::{Action, Cell, Event, Sorted};
use self::rows::Statement;
use self::state::{Beginning, States};
pub use self::state::{NamedState, TableState, delivery_key, select_states};
use self::tables::{Editor, TableError, blames_table};
use super::copy::isolate;
use super::locks::lock_key;
use super::pool::Session;
use crate::batch::Row;
use crate::context::Context;
use crate::sinks::Prepared;
use crate::stall::Stall;

/// Of the tables that a copy keeps for itself.
pub const SCHEMA: &str = "braid";
/// Like PostgreSQL's own subscribers, a copy fires no triggers and checks no foreign keys, if its user may choose that.
/// A frozen worker holds up all shards, so it gets less time than they wait for the lock.
const SETTINGS: &str = "
    DO $$ BEGIN PERFORM set_config('session_replication_role', 'replica', true);
        EXCEPTION WHEN insufficient_privilege THEN NULL; END $$;
    SET LOCAL idle_in_transaction_session_timeout = '25s'; SET LOCAL jit = off";
/// Of the given tables, the key columns that take different texts as equal, such as `Ann` and `ann`.
const NONDETERMINISTIC_KEYS: &str = "
    SELECT name, attname::text FROM unnest($1) AS name
        JOIN pg_constraint ON conrelid = to_regclass(name) AND contype = 'p'
        JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
        JOIN pg_collation ON pg_collation.oid = attcollation
    WHERE NOT collisdeterministic";
const UNIDENTIFIED: &str = "the source could not tell the columns of a change";
const OUTDATED: &str = "the source sends changes without a snapshot";
const HOLE: &str = "records have expired, or were lost, before the copy read them";

pub struct DatabaseCopy {
    context: Context,
    states: States,
    drops: bool,
}

/// One table's part of a batch.
struct Write {
    table: TableName,
    statements: Vec<Statement>,
    /// The changes that they apply.
    changes: u64,
}

impl DatabaseCopy {
    pub fn new(context: &Context, spec: &braid_pipeline::DatabaseCopy) -> DatabaseCopy {
        let source = source_in_events(spec);
        let states = States { delivery: delivery_key(&context.uid, context.pass), source };
        DatabaseCopy { context: context.clone(), states, drops: spec.drops }
    }

    /// Creates the schema and the table of states, unless they exist. Returns the session if it has not ended it.
    pub async fn provision(session: Session) -> Result<Option<Session>, Stall> {
        let find = "SELECT to_regnamespace($1) IS NOT NULL, to_regclass($1 || '.tables') IS NOT NULL";
        let found = session.query(find, &[SCHEMA]).await?.remove(0);
        let create = match (found.get(0), found.get(1)) {
            (false, _) => format!("CREATE SCHEMA IF NOT EXISTS {SCHEMA}"),
            (true, false) => format!("CREATE TABLE IF NOT EXISTS {SCHEMA}.tables ({})", state::COLUMNS),
            (true, true) => return Ok(Some(session)),
        };
        let statements = format!("SELECT pg_advisory_xact_lock({}); {create}; COMMIT", lock_key(SCHEMA));
        let advise = |stall| Stall(format!("{stall}. A copy needs CREATE on the database, for: {create}"));
        session.end(&statements).await.map(|()| None).map_err(advise)
    }

    /// The transaction gets all rows but those that are rejected or filtered.
    pub async fn write(&self, session: &Session, rows: &[Row]) -> Result<Prepared, Stall> {
        let source = self.states.source.clone();
        let all = rows.to_vec();
        let Sorted { tables, rejected } = self.context.worker.compute(move || events::sort(&source, &all)).await;
        self.lock(session).await?;
        let names = Vec::from_iter(tables.keys().map(TableName::to_string));
        let mut states = self.states.load(session, Some(&names)).await?;
        for ((table, events), name) in tables.iter().zip(names) {
            let editor = Editor::new(self, session, table);
            let mut state = match states.remove(&name) {
                Some(state) => state,
                None => editor.inherit().await?,
            };
            follow(&editor, session, &mut state, events).await?;
            states.insert(name, state);
        }
        check_collations(session, &mut states).await?;
        let plan = |table: &TableName, inserts| {
            let editor = Editor::new(self, session, table);
            let name = table.to_string();
            Write::new(&editor, table, &states[&name], &tables[table], inserts)
        };
        let writes = Vec::from_iter(tables.keys().filter_map(|table| plan(table, true)));
        let mut applied: u64 = writes.iter().map(|write| write.changes).sum();
        let refused = isolate(session, &writes, |writes| execute(session, writes)).await?;
        let retries = Vec::from_iter(refused.into_iter().filter_map(|(write, _)| plan(&write.table, false)));
        for (write, reason) in isolate(session, &retries, |writes| execute(session, writes)).await? {
            states.get_mut(&write.table.to_string()).expect("it was inserted above").problem = Some(reason);
            applied -= write.changes;
        }
        self.states.store(session, &states).await?;
        Ok(Prepared { filtered: (rows.len() - rejected.len()) as u64 - applied, rejected, transaction: None })
    }

    /// Stops the tables whose generations began before a hole in a shard, which ends at this time. No record of a young
    /// generation can have expired, and its own records may be the first after the hole.
    pub async fn stop_before(&self, session: &Session, arrival_ms: u64) -> Result<(), Stall> {
        self.lock(session).await?;
        let mut states = self.states.load(session, None).await?;
        let end_ms = arrival_ms.min(wall_ms() - RETENTION_MS_MIN);
        states.retain(|_, state| state.generation / 1000 <= end_ms);
        states.values_mut().for_each(|state| _ = state.problem.get_or_insert_with(|| HOLE.into()));
        self.states.store(session, &states).await
    }

    pub async fn states(&self, session: &Session) -> Result<BTreeMap<String, TableState>, Stall> {
        self.states.load(session, None).await
    }

    /// Settles what a table has [awaited](TableState::awaits_barrier). `awaited` is its state before all shards caught up. Returns
    /// `false` if it takes another transaction.
    pub async fn conclude(&self, session: &Session, name: &str, awaited: &TableState) -> Result<bool, Stall> {
        self.lock(session).await?;
        let mut states = self.states.load(session, Some(&[name.to_owned()])).await?;
        let is_due = |state: &&mut TableState| state.generation == awaited.generation && state.awaits_barrier();
        let Some(state) = states.get_mut(name).filter(is_due) else { return Ok(true) };
        let mut is_done = true;
        if state.beginning == Beginning::Awaited {
            state.beginning = Beginning::Missed;
        } else if awaited.is_loaded {
            let table = TableName::parse(name)?;
            let editor = Editor::new(self, session, &table);
            let mut next = state.clone();
            let merge = async { editor.merge(&mut next).await.map(|is_merged| is_done = is_merged) };
            match attempt(session, merge).await? {
                None => *state = next,
                problem => state.problem = problem,
            }
        }
        self.states.store(session, &states).await.map(|()| is_done)
    }

    async fn lock(&self, session: &Session) -> Result<(), Stall> {
        session.execute(&format!("{SETTINGS}; SELECT pg_advisory_xact_lock({})", lock_key(&self.context.uid))).await
    }
}

/// Applies rules 1 and 2: brings the state and the table up to the newest of these events.
async fn follow(editor: &Editor<'_>, session: &Session, state: &mut TableState, events: &[Event]) -> Result<(), Stall> {
    let generation = events.iter().map(|event| event.table.generation).fold(state.generation, u64::max);
    if generation > state.generation {
        let TableState { live, staged, is_inherited, .. } = std::mem::take(state);
        *state = TableState { generation, live, staged, is_inherited, ..TableState::default() };
    }
    let has_target = state.number > 0;
    let described = note(state, events);
    let is_gone = state.is_dropped && editor.drops();
    let drops = is_gone && state.live.is_some();
    let described = described.filter(|_| state.problem.is_none() && !is_gone);
    let target = state.staged.as_ref().or(state.live.as_ref()).filter(|_| has_target);
    if drops || described.is_some_and(|event| target.is_none_or(|target| !target.has_columns_of(&event.table.layout))) {
        let mut next = state.clone();
        let edit = async {
            match described {
                Some(event) if has_target => editor.migrate_target(&mut next, &event.table.layout).await,
                Some(event) => editor.begin_generation(&mut next, &event.table).await,
                None => editor.drop_table(&mut next).await,
            }
        };
        match attempt(session, edit).await? {
            None => *state = next,
            problem => state.problem = problem,
        }
    }
    if let Some(target) = state.staged.as_ref().or(state.live.as_ref()).filter(|_| state.problem.is_none()) {
        let mut versions = Vec::from_iter(current(state, events).map(|event| &event.table));
        versions.dedup_by(|left, right| Arc::ptr_eq(left, right));
        versions.retain(|version| version.phase != Phase::Dropped);
        state.problem = versions.iter().find_map(|version| target.conflict_with(&version.layout));
    }
    Ok(())
}

/// Stops the tables whose key has a nondeterministic collation. The delete of such a key's old spelling may come after the insert of
/// its new one, and would remove that row. A user may alter a table at any time, so each batch checks its own.
async fn check_collations(session: &Session, states: &mut BTreeMap<String, TableState>) -> Result<(), Stall> {
    let mut names: Vec<String> = Vec::new();
    for (name, state) in states.iter() {
        if state.live.is_some() && state.problem.is_none() {
            names.push(name.clone());
        }
    }
    let rows = session.call(session.client().query_typed(NONDETERMINISTIC_KEYS, &[(&names, Type::TEXT_ARRAY)])).await?;
    for row in rows {
        let name: &str = row.get(0);
        let column: &str = row.get(1);
        let state = states.get_mut(name).expect("the query returns only the given names");
        state.problem = Some(format!("its key {column:?} has a nondeterministic collation: use another, or citext"));
    }
    Ok(())
}

/// Notes what the events say about their generation. Returns the one with the newest columns, if no earlier batch had newer ones.
fn note<'a>(state: &mut TableState, events: &'a [Event]) -> Option<&'a Event> {
    let mut described = None;
    for event in events {
        let version = &event.table;
        if version.phase == Phase::Dropped {
            // It has no generation if the table had replaced another, and went before its snapshot.
            state.is_dropped |= event.number > state.generation;
        } else if version.generation < state.generation {
            if event.number > state.number.max(state.generation) {
                state.problem.get_or_insert_with(|| OUTDATED.into());
            }
        } else if version.layout.columns.is_empty() {
            state.problem.get_or_insert_with(|| UNIDENTIFIED.into());
        } else {
            state.is_loaded |= version.phase != Phase::Loading;
            if matches!(event.action, Action::Truncate) {
                state.beginning = Beginning::Seen;
            }
            if event.number > state.number {
                state.number = event.number;
                described = Some(event);
            }
        }
    }
    described
}

fn current<'a>(state: &TableState, events: &'a [Event]) -> impl Iterator<Item = &'a Event> + use<'a> {
    let generation = state.generation;
    events.iter().filter(move |event| event.table.generation == generation)
}

/// Runs a table's statements under a savepoint. Returns why the table stops, if it does.
async fn attempt(
    session: &Session,
    edit: impl Future<Output = Result<(), TableError>>,
) -> Result<Option<String>, Stall> {
    session.execute("SAVEPOINT edit").await?;
    match edit.await {
        Ok(()) => session.execute("RELEASE edit").await.map(|()| None),
        Err(TableError::Stopped(reason)) => {
            session.execute("ROLLBACK TO edit; RELEASE edit").await.map(|()| Some(reason))
        }
        Err(TableError::Stalled(stall)) => Err(stall),
    }
}

impl Write {
    /// `None` if the table takes no rows.
    fn new(
        editor: &Editor<'_>,
        name: &TableName,
        state: &TableState,
        events: &[Event],
        inserts: bool,
    ) -> Option<Write> {
        let (table, layout) = match (&state.problem, &state.staged, &state.live) {
            (None, Some(staged), _) => (&editor.staged, staged),
            (None, None, Some(live)) if !state.is_inherited => (&editor.live, live),
            _ => return None,
        };
        let changes = current(state, events).filter(|event| !matches!(event.action, Action::Announce)).count() as u64;
        Some(Write {
            table: name.clone(),
            statements: rows::statements(table, layout, current(state, events), inserts),
            changes,
        })
    }
}

/// Sends all statements without waiting for a response. Returns the server's message if a table is at fault.
async fn execute(session: &Session, writes: &[Write]) -> Result<Option<String>, Error> {
    let send = async |Statement { sql, arrays }: &Statement| {
        let texts = Vec::from_iter(arrays.iter().map(|cells| Vec::from_iter(cells.iter().map(Cell::text))));
        let typed = Vec::from_iter(texts.iter().map(|array| (array as &(dyn ToSql + Sync), Type::TEXT_ARRAY)));
        session.client().query_typed(sql, &typed).await
    };
    let mut calls = Vec::new();
    for statement in writes.iter().flat_map(|write| &write.statements) {
        calls.push(send(statement));
    }
    let is_cause = |error: &Error| error.code() != Some(&SqlState::IN_FAILED_SQL_TRANSACTION);
    match join_all(calls).await.into_iter().filter_map(Result::err).find(is_cause) {
        Some(error) => blames_table(&error).map(Some).ok_or(error),
        None => Ok(None),
    }
}
