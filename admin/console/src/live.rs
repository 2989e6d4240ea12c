//! Keeps charts current. Those that read the same tables form a *board*, which all viewers of these charts share.
//!
//! Invariant: a viewer gets a board's results only in a request in which the cluster has let that viewer read all its tables.
//! A board reads with the key of a viewer who has just asked, and does nothing while nobody asks.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use braid_client::Client;
use braid_env::time::{from_unix_ms, wall_ms};
use braid_pipeline::{Chart, ChartKind, Dashboard};
use braid_sql::{
    Access, Error, Limits, Live, LiveQuery, LiveResult, Progress, Relation, Report, Rows, Source, Statement,
};
use futures_util::future::{join_all, try_join_all};
use serde::Serialize;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use ts_rs::TS;

use crate::api::sql;
use crate::error::{ApiError, Cause};

/// It has its own read rate in each shard, so dashboards take nothing from consumers.
const READER: &str = "braid-dashboard";
/// Each has a DuckDB process with the limits of the SQL page.
const BOARDS_MAX: usize = 12;
const TICK_MS: u64 = 1_000;
/// How long a request waits for a slow board.
const WAIT: Duration = Duration::from_millis(1_500);
/// A board outlives a look at another tab. If room is short, it only outlives its viewers' pause between requests.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const EVICTABLE_AFTER: Duration = Duration::from_secs(3);
/// After a failure that would come again, such as too much data.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
const SQL_TIME_MAX: Duration = Duration::from_secs(10);
const ROWS_MAX: usize = 200;
const PARSED_MAX: usize = 1_000;

#[derive(Default)]
pub struct Boards {
    boards: Mutex<BTreeMap<Key, Board>>,
    /// The tables of each SQL text. The lock also keeps it to one parser at a time.
    parsed: tokio::sync::Mutex<HashMap<String, Result<Vec<String>, ApiError>>>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    range: Duration,
    until_ms: Option<u64>,
    relations: Vec<Relation>,
    queries: Vec<LiveQuery>,
}

/// Its task ends when all clones are gone.
#[derive(Clone)]
struct Board {
    requests: mpsc::Sender<Client>,
    frames: watch::Receiver<Frame>,
    progress: Arc<Progress>,
    used: Instant,
}

/// The outcome of one refresh.
#[derive(Default)]
struct Frame {
    begun_ms: u64,
    results: Option<Result<Vec<LiveResult>, ApiError>>,
    newest_ms: BTreeMap<String, u64>,
}

#[derive(Clone, Serialize, TS)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum ChartData {
    Loading {
        read: u64,
        total: u64,
    },
    /// `now_ms` is by the console's clock, because a browser's may be wrong. `newest_ms` has each stream's last arrival.
    Ready {
        now_ms: u64,
        age_ms: u64,
        result: Rows,
        streams: Vec<Report>,
        newest_ms: BTreeMap<String, u64>,
    },
    Failed {
        problem: ApiError,
    },
}

impl Boards {
    /// Waits for the next refresh. Returns something for each chart.
    pub async fn view(&self, client: &Client, shown: &Dashboard) -> Vec<ChartData> {
        let (mut groups, mut data) = (BTreeMap::<_, Vec<(LiveQuery, usize)>>::new(), BTreeMap::new());
        for (index, Chart { sql, kind, series, .. }) in shown.charts.iter().enumerate() {
            let series = series.clone().unwrap_or_default();
            let query = LiveQuery { sql: sql.clone(), thins: *kind == ChartKind::Line, rows_max: ROWS_MAX, series };
            match self.tables(sql).await {
                Ok(tables) => groups.entry(tables).or_default().push((query, index)),
                Err(problem) => drop(data.insert(index, ChartData::Failed { problem })),
            }
        }
        let views = groups.into_iter().map(|(tables, mut group)| async move {
            group.sort();
            let (queries, indexes): (Vec<_>, Vec<_>) = group.into_iter().unzip();
            let viewed = self.view_board(client, shown, tables, queries).await;
            let viewed = viewed.unwrap_or_else(|problem| vec![ChartData::Failed { problem }; indexes.len()]);
            indexes.into_iter().zip(viewed)
        });
        data.extend(join_all(Vec::from_iter(views)).await.into_iter().flatten());
        data.into_values().collect()
    }

    async fn tables(&self, text: &str) -> Result<Vec<String>, ApiError> {
        let mut parsed = self.parsed.lock().await;
        if !parsed.contains_key(text) {
            let tables = match Statement::prepare(text, limits(), Access::Sandbox).await {
                Err(error @ Error::Query(_)) => Err(error.into()),
                prepared => Ok(prepared?.streams().to_vec()),
            };
            if parsed.len() == PARSED_MAX {
                parsed.clear();
            }
            parsed.insert(text.into(), tables);
        }
        parsed[text].clone()
    }

    async fn view_board(
        &self,
        client: &Client,
        shown: &Dashboard,
        tables: Vec<String>,
        queries: Vec<LiveQuery>,
    ) -> Result<Vec<ChartData>, ApiError> {
        let relations =
            try_join_all(Vec::from_iter(tables.iter().map(|name| Relation::authorize(client, name, READER)))).await?;
        let count = queries.len();
        let range = Duration::from_secs(shown.range_s);
        let mut board = self.board(Key { range, until_ms: shown.until_ms, relations, queries })?;
        board.frames.mark_unchanged();
        // If it is full, another viewer has asked already.
        let _ = board.requests.try_send(client.clone());
        let _ = timeout(WAIT, board.frames.changed()).await;
        let frame = board.frames.borrow();
        let Some(results) = frame.results.clone() else {
            return Ok(vec![ChartData::Loading { read: board.progress.read(), total: board.progress.total() }; count]);
        };
        let now_ms = wall_ms();
        let to_data = |result: LiveResult| match result {
            Ok((result, streams)) => {
                let age_ms = now_ms.saturating_sub(frame.begun_ms);
                ChartData::Ready { now_ms, age_ms, result, streams, newest_ms: frame.newest_ms.clone() }
            }
            Err(message) => ChartData::Failed { problem: ApiError::invalid(message) },
        };
        Ok(results?.into_iter().map(to_data).collect())
    }

    fn board(&self, key: Key) -> Result<Board, ApiError> {
        let mut boards = self.boards.lock().expect("nothing panics under this lock");
        boards.retain(|_, board| !board.requests.is_closed());
        if boards.len() >= BOARDS_MAX && !boards.contains_key(&key) {
            let idle = boards.iter().filter(|(_, board)| board.used.elapsed() > EVICTABLE_AFTER);
            let full = || {
                ApiError::new(
                    Cause::Refused,
                    format!("the console is running its maximum of {BOARDS_MAX} sets of charts"),
                )
            };
            let idlest = idle.min_by_key(|(_, board)| board.used).ok_or_else(full)?.0.clone();
            boards.remove(&idlest);
        }
        let board = boards.entry(key).or_insert_with_key(|key| Board::start(key.clone()));
        board.used = Instant::now();
        Ok(board.clone())
    }
}

impl Board {
    fn start(key: Key) -> Board {
        let ((requests, received), (sender, frames)) = (mpsc::channel(1), watch::channel(Frame::default()));
        let board = Board { requests, frames, progress: Arc::default(), used: Instant::now() };
        let progress = board.progress.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = serve(&key, received, &sender, &progress) => {}
                () = sender.closed() => {}
            }
        });
        board
    }
}

async fn serve(
    key: &Key,
    mut requests: mpsc::Receiver<Client>,
    frames: &watch::Sender<Frame>,
    progress: &Arc<Progress>,
) {
    let mut live = None;
    while let Ok(Some(client)) = timeout(IDLE_TIMEOUT, requests.recv()).await {
        let (begun_ms, begun, is_first) = (wall_ms(), Instant::now(), live.is_none());
        let results = async {
            if is_first {
                live =
                    Some(Live::start(&key.queries, &key.relations, key.range, limits(), sql::RESULT_BYTES_MAX).await?);
            }
            let source = Source { until: key.until_ms.map(from_unix_ms), ..sql::source(client, READER) };
            live.as_mut().expect("it has started").refresh(source, progress).await
        };
        let results = results.await;
        let pause = match &results {
            // A slow board leaves the others a third of its time.
            Ok(_) if !is_first => begun.elapsed().min(SQL_TIME_MAX) / 2,
            Ok(_) | Err(Error::Cluster(_)) => Duration::ZERO,
            Err(_) => RETRY_INTERVAL,
        };
        let results = results.map_err(|error| match error {
            // It may be about another viewer's key.
            Error::Cluster(error)
                if matches!(ApiError::from(error.clone()).cause(), Cause::Denied | Cause::Unauthenticated) =>
            {
                ApiError::new(Cause::Unavailable, "the cluster has refused a read")
            }
            error => error.into(),
        });
        let newest_ms = live.as_ref().map(Live::newest_arrivals).unwrap_or_default();
        frames.send_replace(Frame { begun_ms, results: Some(results), newest_ms });
        // On the second, so that a page's boards refresh together.
        sleep(pause.max(Duration::from_millis(
            (begun_ms - begun_ms % TICK_MS + TICK_MS + 1).saturating_sub(wall_ms()).min(TICK_MS),
        )))
        .await;
    }
}

fn limits() -> Limits {
    Limits { time: Some(SQL_TIME_MAX), ..sql::limits() }
}
