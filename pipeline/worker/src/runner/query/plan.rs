//! Turns a query's spec into the SQL that DuckDB runs.
//!
//! Invariant: the user's text stays one `SELECT` that `statement` has checked, and errors have positions in that text.

use std::collections::BTreeSet;
use std::ops::Range;

use braid_duckdb::{Analytics, Error, Rewrite, STEP_MACRO, Session, identifier, subquery};
use braid_pipeline::Query;
use braid_schema::Schema;
use serde_json::Value;

use super::columns::{Columns, WINDOW_COLUMNS};
use super::history::SESSION_COLUMN;
use super::lookback::{self, EMIT_COLUMN};
use super::reach::{self, duration_text};
use super::statement::{self, Functions, Reads, Refused, descendants};
use super::{bounds, joins};
use crate::stall::Stall;

/// A record's position in its batch. Columns whose names begin so are not written.
pub const ROW_COLUMN: &str = "braid:row";

const NULL_BOUNDS_WARNING: &str = "the SQL's window_start and window_end are null in a row that an outer join makes \
    without a record: to have them filled in, give each expression that uses them a new name with AS";

const NULL_SESSION_WARNING: &str = "the SQL's window_start and window_end are null in a row that an outer join makes \
    without a record: fill them in, as with min(window_start) OVER ()";

/// What one run of the SQL sees.
#[derive(Copy, Clone, PartialEq, Eq)]
pub enum Scope {
    Batch,
    Window,
    Lookback,
    /// Several of them. The SQL sees each alone.
    Sessions,
}

pub struct Plan {
    pub scope: Scope,
    pub sql: String,
    pub rewrite: Rewrite,
    pub has_step: bool,
    /// Whether the SQL falls back on the macros of the window's columns.
    pub fills_bounds: bool,
    /// Why the results may be wrong, whatever the records are.
    pub warnings: BTreeSet<String>,
    /// Whether its rows come in no defined order.
    pub needs_sort: bool,
    /// Whether each row has its record's position, because a join changes their order.
    pub keeps_order: bool,
    /// The streams and then the reference tables, as the SQL spells them.
    pub tables: Vec<String>,
    key_column: String,
}

impl Scope {
    fn new(spec: &Query) -> Scope {
        match &spec.window {
            None => Scope::Batch,
            Some(window) if window.lookback => Scope::Lookback,
            Some(window) if window.session.is_some() => Scope::Sessions,
            Some(_) => Scope::Window,
        }
    }
}

impl Plan {
    /// `known` has the given columns of each table. Also returns what it reads of each stream.
    pub async fn new(spec: &Query, known: &[Schema], session: &mut Session) -> Result<(Plan, Vec<Reads>), Stall> {
        let scope = Scope::new(spec);
        let time_field = spec.window.as_ref().map_or("", |window| &window.time_field);
        let analytics = analyze(spec)?;
        let (mut rewrite, Analytics { is_stream, step_ms, .. }) = (analytics.rewrite.clone(), &analytics);
        let mut query = parse(session, &rewrite).await?;
        let functions = session.run(statement::LIST_FUNCTIONS).await.map_err(|error| Stall(error.to_string()))?;
        let functions: Functions = serde_json::from_slice(&functions)
            .map_err(|error| Stall::caused_by("DuckDB's list of functions", &error))?;
        let located = |Refused { message, offset }| match offset.and_then(|offset| rewrite.position(offset)) {
            Some(position) => Stall(format!("{message} ({position})")),
            None => Stall(message),
        };
        let tables = statement::check(&query, &functions, spec).map_err(located)?;
        let streams = &tables[..tables.len() - spec.references.len()];
        let mut ordered_by = None;
        if scope == Scope::Batch && !spec.references.is_empty() {
            lookback::check_batch_joins(&query.tree, streams).map_err(located)?;
            ordered_by = lookback::outer_stream(&query.tree, &streams[0]);
        }
        check_windows(spec, &analytics, &query.tree)?;
        let mut warnings = BTreeSet::new();
        if scope == Scope::Lookback {
            let item = lookback::emit_item(&query.tree, streams, time_field, &functions).map_err(located)?;
            warnings = reach::check(session, &query.tree, streams, spec, &functions).await.map_err(located)?;
            if let Some(item) = item {
                rewrite.select_first(&query.text, &item);
                query = parse(session, &rewrite).await?;
            }
        }
        let mut modifiers = query.tree["modifiers"].as_array().into_iter().flatten();
        let is_ordered = scope == Scope::Window && modifiers.any(|modifier| modifier["type"] == "ORDER_MODIFIER");
        let (needs_sort, has_step) = (scope != Scope::Batch && !is_ordered, step_ms.is_some());
        let mut reads = reads(&query.tree, &tables, streams, known, &functions);
        reads.iter_mut().for_each(|reads| reads.has_rowtime = *is_stream || has_step);
        let has_null_bounds = bounds::may_be_null(&query.tree, &streams[0]);
        let fills_bounds =
            has_null_bounds && scope == Scope::Window && bounds::fill_nulls(&query, &streams[0], &mut rewrite);
        if fills_bounds {
            query = parse(session, &rewrite).await?;
        } else if has_null_bounds && scope == Scope::Window {
            warnings.insert(NULL_BOUNDS_WARNING.to_owned());
        } else if has_null_bounds && scope == Scope::Sessions {
            warnings.insert(NULL_SESSION_WARNING.to_owned());
        }
        if let Some(table) = &ordered_by {
            rewrite.select_first(&query.text, &format!("{}.{}", identifier(table), identifier(ROW_COLUMN)));
            query = parse(session, &rewrite).await?;
        }
        Ok((
            Plan {
                scope,
                sql: query.text,
                rewrite,
                has_step,
                fills_bounds,
                warnings,
                needs_sort,
                keeps_order: ordered_by.is_some(),
                tables,
                key_column: spec.key_column.clone(),
            },
            reads,
        ))
    }

    /// The column that orders the results. No field can have its name.
    pub fn hidden_column(&self) -> Option<&'static str> {
        match self.scope {
            Scope::Batch if self.keeps_order => Some(ROW_COLUMN),
            Scope::Batch | Scope::Window => None,
            Scope::Lookback => Some(EMIT_COLUMN),
            Scope::Sessions => Some(SESSION_COLUMN),
        }
    }

    /// The window's columns that the SQL names, as further items of a select list.
    pub fn bounds(&self, columns: &Columns, window_ms: &Range<i64>) -> String {
        let bounds = match self.scope {
            _ if self.keeps_order => return format!(", row_number() OVER () AS {}", identifier(ROW_COLUMN)),
            Scope::Sessions => [2, 3].map(|index| format!("{}[{index}] * 1000", identifier(SESSION_COLUMN))),
            _ => [window_ms.start, window_ms.end].map(|ms| (ms * 1_000).to_string()),
        };
        let named = WINDOW_COLUMNS.into_iter().zip(bounds).filter(|(name, _)| columns.has(name));
        named.map(|(name, micros)| format!(", make_timestamptz({micros}) AS {name}")).collect()
    }

    /// The statements that define the macros which the SQL uses.
    pub fn macros(&self, columns: &Columns, window_ms: &Range<i64>) -> String {
        let time = |ms: i64| format!("make_timestamptz({})", ms * 1_000);
        let mut macros = Vec::new();
        if self.has_step {
            macros.push((STEP_MACRO.to_owned(), time(window_ms.start)));
        }
        if self.fills_bounds {
            for (column, ms) in WINDOW_COLUMNS.into_iter().zip([window_ms.start, window_ms.end]) {
                let value = if columns.has_older_joins() { "NULL".to_owned() } else { time(ms) };
                macros.push((bounds::macro_name(column), value));
            }
        }
        macros.into_iter().map(|(name, value)| format!("CREATE OR REPLACE MACRO {name} AS {value};\n")).collect()
    }

    /// A table expression with the SQL's result and the hidden column.
    pub fn result(&self) -> String {
        let (query, table, session) = (subquery(&self.sql), identifier(&self.tables[0]), identifier(SESSION_COLUMN));
        if self.scope != Scope::Sessions {
            return query;
        }
        format!(
            "(WITH braid_rows AS MATERIALIZED (FROM {table}) \
             FROM (SELECT DISTINCT {session}[1] AS {session} FROM braid_rows) braid_sessions, LATERAL (\
             WITH {table} AS (SELECT * EXCLUDE ({session}) FROM braid_rows WHERE braid_rows.{session}[1] = braid_sessions.{session}) \
             FROM {query}))"
        )
    }

    /// A `SELECT` for the [`ResultRow`](super::engine::ResultRow)s that are due in this span.
    pub fn select(&self, Range { start, end }: &Range<i64>) -> String {
        let key = match self.key_column.as_str() {
            "" => "NULL".to_owned(),
            name => format!("braid_result.{}::VARCHAR", identifier(name)),
        };
        let rest = format!("{key} AS key FROM {} braid_result", self.result());
        let Some(hidden) = self.hidden_column().map(identifier) else {
            return format!("SELECT to_json(braid_result)::VARCHAR AS row, {rest}");
        };
        // A `*` repeats the position, under a numbered name.
        let written = if self.keeps_order {
            format!("lambda name: NOT starts_with(name, '{ROW_COLUMN}')")
        } else {
            format!("* EXCLUDE ({hidden})")
        };
        let row = format!("to_json(struct_pack(*COLUMNS({written})))::VARCHAR AS row");
        if self.scope != Scope::Lookback {
            return format!("SELECT {hidden} AS rank, {row}, {rest}");
        }
        let micros = format!("epoch_us({hidden}::TIMESTAMPTZ)");
        format!(
            "SELECT {micros} AS rank, {row}, {rest} WHERE {micros} >= {} AND {micros} < {}",
            start * 1_000,
            end * 1_000
        )
    }
}

/// What the SQL reads of each stream.
fn reads(tree: &Value, tables: &[String], streams: &[String], known: &[Schema], functions: &Functions) -> Vec<Reads> {
    let unassigned = joins::unassigned_names(tree, streams);
    let mistaken = bounds::used_as_fields(tree, functions);
    let of_stream = |stream: &String| {
        let mut neighbours = Vec::from_iter(tables.iter().map(String::as_str).zip(known));
        neighbours.retain(|(name, _)| name != stream);
        let reads = Reads::new(tree.clone(), stream.clone(), &neighbours);
        Reads { unassigned: unassigned.clone(), mistaken: mistaken.clone(), ..reads }
    };
    streams.iter().map(of_stream).collect()
}

/// The windows that SQL of Kinesis Analytics asks for must be those of the spec.
fn check_windows(spec: &Query, analytics: &Analytics, tree: &Value) -> Result<(), Stall> {
    let window = spec.window.clone().unwrap_or_default();
    let tumbles = !window.keeps_history() && window.hop_ms.unwrap_or(window.size_ms) == window.size_ms;
    if let Some(step_ms) = analytics.step_ms
        && !(tumbles && window.calendar.is_empty() && window.size_ms == step_ms)
    {
        return Err(Stall(format!("its STEP or FLOOR needs a query with --tumble {}", duration_text(step_ms))));
    }
    let slides = |node: &Value| node["start"] == "EXPR_PRECEDING_RANGE" && node["start_expr"]["class"] != "CONSTANT";
    if analytics.is_stream && !window.lookback && descendants(tree).into_iter().any(slides) {
        return Err(Stall("a sliding window needs a query with --lookback".into()));
    }
    Ok(())
}

pub fn analyze(spec: &Query) -> Result<Analytics, Stall> {
    let time_field = spec.window.as_ref().map_or("", |window| &window.time_field);
    Analytics::new(&spec.sql, time_field).map_err(|error| Stall(error.to_string()))
}

pub async fn parse(session: &mut Session, rewrite: &Rewrite) -> Result<braid_duckdb::Query, Stall> {
    session.parse(&rewrite.text()).await.map_err(|error| match error {
        Error::Sql(error) => Stall(error.locate_before(rewrite).to_string()),
        error => Stall(error.to_string()),
    })
}
