//! A result for display: its first rows, or those that a line chart needs.

use braid_duckdb::{Error, Session, subquery};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use ts_rs::TS;

/// About two for each pixel of a chart's width.
const POINTS_MAX: usize = 2_000;
/// As many as a chart has colors.
const SERIES_MAX: usize = 12;

/// Some rows of a result, with each value as DuckDB prints it.
#[derive(Clone, Debug, Serialize, TS)]
#[ts(rename = "SqlRows")]
pub struct Rows {
    pub columns: Vec<Column>,
    pub rows: Vec<Vec<Option<String>>>,
    pub has_more: bool,
    /// The whole result, if these are its points.
    pub whole: Option<Whole>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, TS)]
#[ts(rename = "SqlWhole")]
pub struct Whole {
    pub rows: u64,
    pub series: u64,
    /// Each series has kept only its extremes in each span of the axis that is this wide.
    pub span: Option<f64>,
}

#[derive(Clone, Debug, Serialize, TS)]
#[ts(rename = "SqlColumn")]
pub struct Column {
    pub name: String,
    pub sql_type: String,
    pub is_number: bool,
    /// A chart draws it. The other columns after the first name the series.
    pub is_value: bool,
}

#[derive(Deserialize)]
struct Row {
    cells: Vec<Option<String>>,
    whole: Option<Whole>,
}

pub async fn describe(session: &mut Session, query: &str) -> Result<Vec<Column>, Error> {
    Ok(session.rows(&format!("DESCRIBE FROM {}", subquery(query))).await?.iter().map(Column::new).collect())
}

/// With `thins`, a result with an axis and numbers gives its points instead of its first rows.
pub async fn select(session: &mut Session, query: &str, rows_max: usize, thins: bool) -> Result<Rows, Error> {
    select_series(session, query, rows_max, thins, &[]).await
}

/// Like [`select`], but the columns in `series` count as names even if they hold numbers.
pub async fn select_series(
    session: &mut Session,
    query: &str,
    rows_max: usize,
    thins: bool,
    series: &[String],
) -> Result<Rows, Error> {
    let mut columns = describe(session, query).await?;
    mark_series(&mut columns, series);
    let names = Vec::from_iter((0..columns.len()).map(|index| format!("c{index}")));
    let table = format!("{} braid_result({})", subquery(query), names.join(", "));
    let cells = format!("[{}::VARCHAR] AS cells", names.join("::VARCHAR, "));
    let (script, rows_max) = match points(&columns, &table, &cells).filter(|_| thins) {
        Some(script) => (script, usize::MAX),
        None => (format!("SELECT {cells} FROM {table} LIMIT {}", rows_max + 1), rows_max),
    };
    let rows =
        serde_json::Deserializer::from_slice(&session.run(&script).await?).into_iter().collect::<Result<Vec<Row>, _>>();
    let rows = rows.map_err(|error| Error::Io(error.into()))?;
    let (has_more, whole) = (rows.len() > rows_max, rows.first().and_then(|row| row.whole));
    Ok(Rows { columns, rows: rows.into_iter().take(rows_max).map(|row| row.cells).collect(), has_more, whole })
}

/// An id also names a series, unless a chart would have no other values.
fn mark_series(columns: &mut [Column], series: &[String]) {
    for column in columns.iter_mut() {
        column.is_value &= !series.iter().any(|name| name.eq_ignore_ascii_case(&column.name));
    }
    if columns.iter().skip(1).any(|column| column.is_value && !column.is_id()) {
        for column in columns {
            column.is_value &= !column.is_id();
        }
    }
}

/// Min-max decimation: each series keeps its ends, and the lowest and highest row of each span of the axis, so no spike is
/// lost. A span's width is a power of two, so that a moving range keeps its points.
fn points(columns: &[Column], table: &str, cells: &str) -> Option<String> {
    let axis = match columns.first()? {
        column if column.is_time() => "epoch(c0)",
        column if column.is_number => "c0::DOUBLE",
        _ => return None,
    };
    let others = |is_value| (1..columns.len()).filter(move |index| columns[*index].is_value == is_value);
    let extremes = others(true).take(SERIES_MAX).map(|index| format!("arg_min(n, c{index}), arg_max(n, c{index})"));
    let extremes = Some(Vec::from_iter(extremes)).filter(|extremes| !extremes.is_empty())?;
    let labels = String::from_iter(others(false).map(|index| format!("c{index}, "))) + "0";
    let (spans, extremes) = (POINTS_MAX / 2 / extremes.len(), extremes.join(", "));
    Some(format!(
        "WITH braid_all AS MATERIALIZED (SELECT *, {axis} AS x, hash({labels}) AS s, row_number() OVER () AS n FROM {table} WHERE isfinite(x)), \
         series AS MATERIALIZED (SELECT s, any_value(row({labels})) AS label, count(*) AS size, min(x) AS low, max(x) AS high, \
           [arg_min(n, x), arg_max(n, x), max(n)] AS ends FROM braid_all GROUP BY s), \
         shown AS MATERIALIZED (FROM series ORDER BY label LIMIT {SERIES_MAX}), \
         scale AS (SELECT CASE WHEN sum(size) > {POINTS_MAX} THEN pow(2, ceil(log2(greatest((max(high) - min(low)) * count(*) / {spans}, 1e-9)))) END AS width FROM shown), \
         picks AS (SELECT unnest([{extremes}]) AS n FROM braid_all SEMI JOIN shown USING (s), scale GROUP BY s, coalesce(floor(x / width), n) \
           UNION ALL SELECT unnest(ends) FROM shown) \
         SELECT {cells}, (SELECT json_object('rows', sum(size)::BIGINT, 'series', count(*), 'span', (FROM scale)) FROM series) AS whole \
         FROM braid_all SEMI JOIN picks USING (n) ORDER BY x, n"
    ))
}

impl Column {
    fn new(described: &Value) -> Column {
        let text = |field: &str| described[field].as_str().unwrap_or_default().to_owned();
        let sql_type = text("column_type");
        let is_number = sql_type.ends_with("INT")
            || matches!(sql_type.as_str(), "INTEGER" | "UINTEGER" | "FLOAT" | "DOUBLE")
            || sql_type.starts_with("DECIMAL") && sql_type.ends_with(')');
        Column { name: text("column_name"), sql_type, is_number, is_value: is_number }
    }

    fn is_id(&self) -> bool {
        let lowercase = self.name.to_ascii_lowercase();
        let is_named_id = lowercase == "id" || lowercase.ends_with("_id") || self.name.ends_with("Id");
        is_named_id && self.sql_type.contains("INT")
    }

    fn is_time(&self) -> bool {
        self.sql_type == "DATE" || self.sql_type.starts_with("TIMESTAMP") && !self.sql_type.ends_with(']')
    }
}
