//! Records: search, tail, one in full, and a test record.

use axum::extract::State;
use braid_client::{Position, PutRecord, SequenceNumber};
use braid_env::time::from_unix_ms;
use braid_stream::limits::TIME_MS_MAX;
use serde::{Deserialize, Serialize};
use ts_rs::TS;

use super::extract::{Query, User};
use super::{App, Json, Reply};
use crate::error::{ApiError, Cause};
use crate::records::{self, Cursor, Filter, Mark, Page, Row, Source, Tail};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Search {
    stream: String,
    shard: Option<u32>,
    filter: Filter,
    from: Start,
    cursor: Cursor,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Start {
    Oldest,
    TimeMs(u64),
    Sequence(String),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Poll {
    stream: String,
    shard: Option<u32>,
    filter: Filter,
    /// `None` in the first poll.
    cursor: Option<Cursor>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OneRecord {
    stream: String,
    id: Mark,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Put {
    stream: String,
    key: String,
    data: String,
}

#[derive(Serialize, TS)]
pub struct Ack {
    shard: u32,
    sequence_number: String,
}

pub async fn search(State(app): App, User(client): User, Json(request): Json<Search>) -> Reply<Page> {
    let Search { stream, shard, filter, from, cursor } = request;
    let from = match from {
        Start::Oldest => Position::TrimHorizon,
        Start::TimeMs(ms) => Position::AtTimestamp(from_unix_ms(ms.min(TIME_MS_MAX))),
        Start::Sequence(number) => Position::AtSequence(SequenceNumber::parse(&number).map_err(ApiError::invalid)?),
    };
    let _permit = app.reads.acquire().await.expect("never closed");
    let source = Source::select(client, stream, shard, filter, from).await?;
    records::search(&source, from, cursor).await.map(Json)
}

pub async fn tail(State(app): App, User(client): User, Json(request): Json<Poll>) -> Reply<Tail> {
    let Poll { stream, shard, filter, cursor } = request;
    let _permit = app.reads.acquire().await.expect("never closed");
    let source = Source::select(client, stream, shard, filter, Position::Latest).await?;
    records::tail(&source, cursor).await.map(Json)
}

pub async fn get(State(app): App, User(client): User, Query(OneRecord { stream, id }): Query<OneRecord>) -> Reply<Row> {
    let _permit = app.reads.acquire().await.expect("never closed");
    let source = Source::select(client, stream, Some(id.shard().0), Filter::default(), Position::TrimHorizon).await?;
    let missing = || ApiError::new(Cause::NotFound, "there is no such record; retention may have removed it");
    source.record(id).await?.map(|record| Json(Row::in_full(&record))).ok_or_else(missing)
}

pub async fn put(User(client): User, Json(Put { stream, key, data }): Json<Put>) -> Reply<Ack> {
    let ack = client.append(&stream, vec![PutRecord::new(key, data)], None).await?.pop();
    let ack =
        ack.ok_or_else(|| ApiError::new(Cause::UnknownOutcome, "the node did not say where it put the record"))?;
    Ok(Json(Ack { shard: ack.shard.0, sequence_number: ack.sequence_number.to_string() }))
}
