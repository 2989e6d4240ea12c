//! Runs the same queries again and again over a time range that moves with the clock, or has a fixed end.
//!
//! ```text
//!  new records ─▶ scan ─▶ lines ─┬▶ a table in DuckDB ─▶ a view of the range ─▶ each query
//!                                └▶ segments: the table is built again from these, when a type changes or one expires
//! ```
//! Invariant: a record is fetched once. A query's failure ends DuckDB, but costs the other queries only time.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use braid_duckdb::{Access, Limits, Query, Session, create_view, identifier, subquery};
use braid_env::time::unix_ms;

use crate::projection::Projection;
use crate::relation::{self, Relation};
use crate::scan::{Cursor, Progress, Scan, Source};
use crate::spool::{Attribute, Contents, Field};
use crate::statement::{explain, start};
use crate::table::{Report, Table};
use crate::{Error, Rows, pitfalls, rows};

/// A range has this many segments, so up to one more is kept than it needs.
const SEGMENTS: u32 = 4;
const SEGMENT_MIN: Duration = Duration::from_secs(15);
/// A query that has failed on a value runs again after this long, or when a type changes.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LiveQuery {
    pub sql: String,
    /// See [`Statement::points`](crate::Statement::points).
    pub thins: bool,
    pub rows_max: usize,
    /// Columns that name series although they hold numbers.
    pub series: Vec<String>,
}

/// A query's rows, and what the segments of its streams hold. Or why it fails.
pub type LiveResult = Result<(Rows, Vec<Report>), String>;

/// Dropping it ends its DuckDB process and removes its files.
pub struct Live {
    session: Session,
    range: Duration,
    queries: Vec<Running>,
    projection: Arc<Projection>,
    streams: Vec<Followed>,
    /// Each with the revision that the session has.
    references: BTreeMap<String, u64>,
}

struct Running {
    wanted: LiveQuery,
    parsed: Query,
    projection: Projection,
    /// With the time of the next attempt, if time can help.
    failure: Option<(String, Option<Instant>)>,
}

struct Followed {
    /// Without files.
    table: Table,
    directory: PathBuf,
    cursor: Cursor,
    segments: VecDeque<Segment>,
    /// Whether the session's table has the segments' rows.
    is_loaded: bool,
}

struct Segment {
    path: PathBuf,
    bytes: u64,
    begun: SystemTime,
    newest_ms: u64,
    contents: Contents,
}

impl Live {
    /// Each query must read exactly these relations.
    pub async fn start(
        queries: &[LiveQuery],
        relations: &[Relation],
        range: Duration,
        limits: Limits,
        result_bytes_max: u64,
    ) -> Result<Live, Error> {
        let mut session = start(limits, Access::Sandbox).await?;
        let (mut streams, mut references) = (Vec::new(), BTreeMap::new());
        for relation in relations {
            match relation {
                Relation::Reference(name) => drop(references.insert(name.clone(), 0)),
                Relation::Stream(name) => {
                    streams.push(Followed::new(name, session.directory().join(format!("stream-{}", streams.len())))?)
                }
            }
        }
        let (names, mut running) =
            (Vec::from_iter(streams.iter().map(|stream| stream.table.stream.clone())), Vec::new());
        for wanted in queries.iter().cloned() {
            let parsed = session.parse(&wanted.sql).await?;
            let projection = Projection::new(&parsed.tree, &names);
            if projection.joins_streams_naturally {
                return Err(Error::Query(
                    "a live chart can't have a NATURAL JOIN of streams: list the columns with USING".into(),
                ));
            }
            running.push(Running { wanted, parsed, projection, failure: None });
        }
        let trees = running.iter().map(|query| query.parsed.tree.clone()).chain(["_arrival".into()]).collect();
        session.limit_output(result_bytes_max);
        Ok(Live {
            session,
            range,
            queries: running,
            projection: Projection::new(&trees, &[]).into(),
            streams,
            references,
        })
    }

    /// Reads what is new, and runs the queries. The range ends at the source's `until`, which must be the same each
    /// time. Not cancel-safe.
    pub async fn refresh(&mut self, mut source: Source, progress: &Arc<Progress>) -> Result<Vec<LiveResult>, Error> {
        let since = source.until.unwrap_or_else(SystemTime::now) - self.range;
        source.since = Some(since);
        self.streams.iter_mut().try_for_each(|stream| stream.expire(since))?;
        progress.restart(self.streams.iter().flat_map(|stream| &stream.segments).map(|segment| segment.bytes).sum());
        self.reopen().await?;
        for stream in &mut self.streams {
            let types = stream.table.select(&self.projection, &[]);
            let files = stream.read(&source, &self.projection, progress, self.range).await?;
            if types != stream.table.select(&self.projection, &[]) {
                stream.is_loaded = false;
                self.queries.iter_mut().for_each(|query| query.failure = None);
            } else if stream.is_loaded && !files.is_empty() {
                let rows = subquery(&stream.table.select(&self.projection, &files));
                self.session.run(&format!("INSERT INTO {} FROM {rows}", stream.stored_name())).await?;
            }
        }
        self.load(&source).await?;
        let mut results = Vec::new();
        for index in 0..self.queries.len() {
            results.push(self.run(index).await);
            if self.reopen().await? {
                self.load(&source).await?;
            }
        }
        Ok(results)
    }

    /// For each stream with a record before the range's end: when the newest arrived, in ms, rounded up to a second.
    pub fn newest_arrivals(&self) -> BTreeMap<String, u64> {
        let arrivals = self.streams.iter().map(|stream| (stream.table.stream.clone(), stream.cursor.newest_ms()));
        arrivals.filter(|(_, newest_ms)| *newest_ms > 0).collect()
    }

    /// Returns whether an error had ended DuckDB.
    async fn reopen(&mut self) -> Result<bool, Error> {
        if self.session.is_open() {
            return Ok(false);
        }
        self.streams.iter_mut().for_each(|stream| stream.is_loaded = false);
        self.references.values_mut().for_each(|revision| *revision = 0);
        Ok(self.session.restart().await.map(|()| true)?)
    }

    async fn load(&mut self, source: &Source) -> Result<(), Error> {
        for (name, revision) in &mut self.references {
            *revision = relation::load_reference(&mut self.session, &source.client, name, *revision).await?;
        }
        for stream in &mut self.streams {
            let (name, since_us) = (stream.stored_name(), source.since.map_or(0, unix_ms) * 1_000);
            if !std::mem::replace(&mut stream.is_loaded, true) {
                let files = Vec::from_iter(stream.segments.iter().map(|segment| segment.path.clone()));
                let rows = subquery(&stream.table.select(&self.projection, &files));
                self.session.run(&format!("DROP TABLE IF EXISTS {name};\nCREATE TABLE {name} AS FROM {rows}")).await?;
            }
            let rows = format!("FROM {name} WHERE _arrival >= make_timestamptz({since_us})");
            self.session.run(&create_view(&stream.table.stream, &rows)).await?;
        }
        Ok(())
    }

    async fn run(&mut self, index: usize) -> LiveResult {
        let Running { wanted, parsed, projection, failure } = &mut self.queries[index];
        if let Some((message, _)) =
            failure.as_ref().filter(|(_, retry)| retry.is_none_or(|retry| Instant::now() < retry))
        {
            return Err(message.clone());
        }
        let tables = Vec::from_iter(self.streams.iter().map(|stream| &stream.table));
        let selected =
            rows::select_series(&mut self.session, &parsed.text, wanted.rows_max, wanted.thins, &wanted.series);
        let rows = selected.await.map_err(|error| {
            let needs_types = matches!(&error, braid_duckdb::Error::Sql(error) if error.kind == "binder")
                && self.references.is_empty();
            let retry = (!needs_types).then(|| Instant::now() + RETRY_INTERVAL);
            failure.insert((explain(error, &parsed.text, &tables).to_string(), retry)).0.clone()
        })?;
        let report = |table: &Table| {
            let mut report = table.report();
            report.warnings.retain(|warning| warning.column.as_ref().is_none_or(|column| projection.includes(column)));
            report.warnings.extend(pitfalls::warnings(&parsed.tree, projection, table));
            report
        };
        Ok((rows, tables.into_iter().map(report).collect()))
    }
}

impl Followed {
    fn new(stream: &str, directory: PathBuf) -> Result<Followed, Error> {
        fs::create_dir(&directory)?;
        Ok(Followed {
            table: Table::new(stream),
            directory,
            cursor: Cursor::default(),
            segments: VecDeque::new(),
            is_loaded: false,
        })
    }

    /// No stream can have this name.
    fn stored_name(&self) -> String {
        identifier(&format!("stored:{}", self.table.stream))
    }

    fn expire(&mut self, since: SystemTime) -> Result<(), Error> {
        while self.segments.len() > 1 && self.segments[0].newest_ms < unix_ms(since) {
            fs::remove_file(self.segments.pop_front().expect("just checked").path)?;
            self.is_loaded = false;
        }
        Ok(())
    }

    /// Adds the new records to a segment. Returns files that hold just these, until the next read.
    async fn read(
        &mut self,
        source: &Source,
        projection: &Arc<Projection>,
        progress: &Arc<Progress>,
        range: Duration,
    ) -> Result<Vec<PathBuf>, Error> {
        let (stream, fresh) = (self.table.stream.clone(), self.directory.join("fresh"));
        let shards = source.client.list_shards(&stream).await?;
        let scan =
            Arc::new(Scan::plan(source, &stream, shards, &self.cursor, projection.clone(), progress.clone()).await?);
        if !scan.continues {
            fs::remove_dir_all(&self.directory)?;
            *self = Followed::new(&stream, self.directory.clone())?;
        } else if fresh.exists() {
            fs::remove_dir_all(&fresh)?;
        }
        let new = scan.clone().run(&fresh).await?;
        let has_rows = new.contents.rows > 0;
        if !scan.continues && !has_rows {
            self.table.contents = scan.sample().await?;
        }
        // If the rest fails, the next read starts over.
        self.cursor = Cursor::default();
        let segment = self.open_segment(SystemTime::now(), range);
        segment.append(&new.files, new.contents, scan.end.newest_ms())?;
        self.infer_types()?;
        self.cursor = scan.end.clone();
        Ok(if has_rows { new.files } else { Vec::new() })
    }

    /// The segment for the records that are read now.
    fn open_segment(&mut self, now: SystemTime, range: Duration) -> &mut Segment {
        let length = SEGMENT_MIN.max(range / SEGMENTS);
        if self.segments.back().is_none_or(|last| last.contents.records > 0 && last.begun + length < now) {
            self.segments.push_back(Segment {
                path: self.directory.join(format!("{}.json", unix_ms(now))),
                bytes: 0,
                begun: now,
                newest_ms: 0,
                contents: Contents::default(),
            });
        }
        self.segments.back_mut().expect("there is one")
    }

    /// Takes the types from the segments. A field without a value in them keeps its type, so that its charts don't fail.
    fn infer_types(&mut self) -> Result<(), Error> {
        let mut earlier = std::mem::take(&mut self.table.contents).without_counts();
        for segment in &self.segments {
            self.table.contents.merge(segment.contents.clone())?;
        }
        earlier.fields.retain(|name, _| !self.table.contents.fields.get(name).is_some_and(Field::has_values));
        if self.table.contents.records > 0 {
            // An expired field must not hide the metadata of the records that have come since.
            for attribute in Attribute::ALL.into_iter().filter(|attribute| attribute.yields_to_field()) {
                earlier.fields.retain(|name, _| !name.eq_ignore_ascii_case(attribute.definition().0));
            }
        }
        self.table.contents.merge(earlier)
    }
}

impl Segment {
    fn append(&mut self, files: &[PathBuf], contents: Contents, newest_ms: u64) -> Result<(), Error> {
        let mut target = File::options().create(true).append(true).open(&self.path)?;
        for file in files {
            self.bytes += std::io::copy(&mut File::open(file)?, &mut target)?;
        }
        self.newest_ms = newest_ms;
        self.contents.merge(contents)
    }
}

#[cfg(test)]
mod tests {
    use braid_env::time::from_unix_ms;
    use braid_schema::shape::FieldBudget;

    use super::*;

    const RANGE: Duration = Duration::from_secs(60);

    /// The contents of records that have one field each.
    fn contents(name: &str, values: &[&str]) -> Contents {
        let mut contents = Contents::default();
        for value in values {
            contents.records += 1;
            let field: &mut Field = contents.fields.entry(name.to_owned()).or_default();
            field.key = Some(format!(".{name}"));
            if let Some(kind) = field.shape.observe(value, &mut FieldBudget::default()).unwrap() {
                field.kinds[kind as usize].records += 1;
            }
        }
        contents
    }

    /// Takes these records as a refresh does.
    fn take(stream: &mut Followed, now_ms: u64, records: Contents) {
        let now = from_unix_ms(now_ms);
        stream.expire(now - RANGE).unwrap();
        stream.open_segment(now, RANGE).append(&[], records, now_ms).unwrap();
        stream.infer_types().unwrap();
    }

    /// Takes these values of one field, and returns their column's type.
    fn refresh(stream: &mut Followed, now_ms: u64, values: &[&str]) -> String {
        take(stream, now_ms, contents("temp", values));
        stream.table.typed_columns().remove(0).2
    }

    #[test]
    fn expired_records_decide_a_type_only_until_the_field_has_new_values() {
        let directory = std::env::temp_dir().join(format!("braid-live-{}", std::process::id()));
        let mut stream = Followed::new("sensors", directory.clone()).unwrap();
        assert_eq!(refresh(&mut stream, 100_000, &[r#""n/a""#; 20]), "VARCHAR");
        assert_eq!(refresh(&mut stream, 120_000, &[]), "VARCHAR");
        assert_eq!(refresh(&mut stream, 170_000, &[]), "VARCHAR");
        assert_eq!(stream.table.report().records, 0);
        assert_eq!(refresh(&mut stream, 171_000, &["9", "35"]), "BIGINT");
        assert_eq!(stream.table.report().records, 2);
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn a_field_with_only_nulls_keeps_its_type_and_loses_its_mismatches() {
        let directory = std::env::temp_dir().join(format!("braid-live-nulls-{}", std::process::id()));
        let mut stream = Followed::new("sensors", directory.clone()).unwrap();
        assert_eq!(refresh(&mut stream, 100_000, &["9", "35", r#""n/a""#]), "BIGINT");
        assert_eq!(stream.table.report().warnings.len(), 1);
        assert_eq!(refresh(&mut stream, 120_000, &["null"]), "BIGINT");
        assert_eq!(refresh(&mut stream, 170_000, &["null"]), "BIGINT");
        assert!(stream.table.report().warnings.is_empty());
        fs::remove_dir_all(directory).unwrap();
    }

    #[test]
    fn an_expired_field_hides_the_metadata_only_until_other_records_come() {
        let directory = std::env::temp_dir().join(format!("braid-live-metadata-{}", std::process::id()));
        let mut stream = Followed::new("sensors", directory.clone()).unwrap();
        take(&mut stream, 100_000, contents("_producer_time", &["1"]));
        take(&mut stream, 120_000, Contents::default());
        take(&mut stream, 170_000, Contents::default());
        assert!(stream.table.contents.fields.contains_key("_producer_time"));
        take(&mut stream, 171_000, contents("temp", &["9"]));
        assert!(!stream.table.contents.fields.contains_key("_producer_time"));
        fs::remove_dir_all(directory).unwrap();
    }
}
