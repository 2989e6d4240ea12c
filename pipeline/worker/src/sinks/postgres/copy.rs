//! Copies lines into the table, and isolates those that the server refuses.
//!
//! One bad line fails a whole COPY, so each runs under a savepoint. The number of lines halves after a failure and
//! doubles after a success. A lone bad line among n thus costs O(log n) statements, and n bad lines cost about n.

use std::pin::pin;

use futures_util::SinkExt;
use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::{Client, Error, Statement};

use super::STEP;
use super::encode::Line;
use super::pool::Session;
use super::table::{Table, quote};
use crate::batch::{Rejection, Row};
use crate::sinks::requests::excerpt;
use crate::stall::Stall;

enum Load {
    Copy(Statement),
    /// Inserts `$1` rows of defaults. COPY needs at least one column.
    Defaults(Statement),
}

/// Returns the lines that the server refused. All others are in the transaction.
pub async fn write(session: &Session, table: &Table, lines: &[Line]) -> Result<Vec<Rejection>, Stall> {
    let mut rejected = Vec::new();
    let runs: Vec<&[Line]> = lines.chunk_by(|left, right| left.omitted == right.omitted).collect();
    for run in runs {
        let load = session.call(Load::new(session.client(), table, &run[0].omitted)).await?;
        let refused = isolate(session, run, |lines| load.run(session.client(), lines)).await?;
        rejected.extend(refused.into_iter().map(|(line, error)| reject(&line.row, &error)));
    }
    Ok(rejected)
}

/// Writes all lines in their order, except those for which `write` returns an error as a value.
pub async fn isolate<'a, L, E, F>(
    session: &Session,
    mut rest: &'a [L],
    write: impl Fn(&'a [L]) -> F,
) -> Result<Vec<(&'a L, E)>, Stall>
where
    F: Future<Output = Result<Option<E>, Error>>,
{
    let (mut refused, mut count) = (Vec::new(), rest.len());
    session.execute("SAVEPOINT lines").await?;
    while !rest.is_empty() {
        count = count.min(rest.len());
        let Some(error) = session.call(write(&rest[..count])).await? else {
            session.execute("RELEASE lines; SAVEPOINT lines").await?;
            (rest, count) = (&rest[count..], count * 2);
            continue;
        };
        session.execute("ROLLBACK TO lines").await?;
        if count == 1 {
            refused.push((&rest[0], error));
            rest = &rest[1..];
        }
        count = count.div_ceil(2);
    }
    session.execute("RELEASE lines").await?;
    Ok(refused)
}

/// Copies no line, which finds a missing privilege, a read-only server and row-level security.
pub async fn check(session: &Session, table: &Table) -> Result<(), Stall> {
    let generated: Vec<usize> = (0..table.columns.len()).filter(|index| table.columns[*index].is_generated).collect();
    let load = session.call(Load::new(session.client(), table, &generated)).await?;
    let refusal = session.call(load.run(session.client(), &[])).await?;
    refusal.map_or(Ok(()), |error| Err(Stall(format!("{} refuses COPY: {}", table.name, excerpt(error.message())))))
}

impl Load {
    async fn new(client: &Client, table: &Table, omitted: &[usize]) -> Result<Load, Error> {
        let columns: Vec<String> = (0..table.columns.len())
            .filter(|index| !omitted.contains(index))
            .map(|index| quote(&table.columns[index].name))
            .collect();
        if columns.is_empty() {
            let insert = format!("INSERT INTO {} SELECT FROM generate_series(1, $1::bigint)", table.name);
            return client.prepare(&insert).await.map(Load::Defaults);
        }
        client.prepare(&format!("COPY {} ({}) FROM STDIN", table.name, columns.join(", "))).await.map(Load::Copy)
    }

    /// Returns the server's error as a value if a line caused it.
    async fn run(&self, client: &Client, lines: &[Line]) -> Result<Option<DbError>, Error> {
        let result = match self {
            Load::Defaults(insert) => client.execute(insert, &[&(lines.len() as i64)]).await,
            Load::Copy(copy) => {
                let mut input = pin!(client.copy_in(copy).await?);
                for line in lines {
                    input.feed(line.text.clone()).await?;
                }
                input.finish().await
            }
        };
        let Err(error) = result else { return Ok(None) };
        error.as_db_error().filter(|error| blames_line(error)).cloned().map(Some).ok_or(error)
    }
}

pub fn blames_line(error: &DbError) -> bool {
    let mut context = error.where_().unwrap_or_default().lines();
    let names_line = |frame: &str| frame.starts_with("COPY ");
    match *error.code() {
        SqlState::SEQUENCE_GENERATOR_LIMIT_EXCEEDED => false,
        // A trigger that validates rows, as opposed to one that refuses the statement.
        SqlState::RAISE_EXCEPTION => context.any(names_line),
        // From the input function of a type such as tsvector. An error in a trigger has another context.
        SqlState::SYNTAX_ERROR => context.next().is_some_and(names_line),
        // Data exceptions, constraint violations, and limits such as the size of an index entry.
        _ => matches!(error.code().code().get(..2), Some("22" | "23" | "54")),
    }
}

/// Without the error's detail, which may quote other rows of the table.
pub fn reject(row: &Row, error: &DbError) -> Rejection {
    let context = error.where_().map(|context| format!(" ({context})")).unwrap_or_default();
    let message = excerpt(&format!("{}{context}", error.message()));
    row.reject(STEP, format!("Postgres.{}", error.code().code()), message)
}
