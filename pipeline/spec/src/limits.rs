//! The limits and defaults of specs. Most are those of Firehose and Lambda.

use braid_stream::limits::{HOUR_MS, KIB, MIB};

pub const INTERVAL_MS_DEFAULT: u64 = 10_000;
pub const INTERVAL_MS_MAX: u64 = 900_000;
pub const BATCH_BYTES_DEFAULT: u64 = 5 * MIB;
/// Query engines prefer large files.
pub const FILE_BYTES_DEFAULT: u64 = 64 * MIB;
pub const BATCH_BYTES_MIN: u64 = KIB;
pub const BATCH_BYTES_MAX: u64 = 128 * MIB;
pub const RETRY_MS_MAX: u64 = 2 * HOUR_MS;
pub const URL_BYTES_MAX: usize = 1_000;
pub const JQ_BYTES_MAX: usize = 5_120;
pub const DELIMITER_BYTES_MAX: usize = 64;
pub const FUNCTION_NAME_CHARS_MAX: usize = 64;
/// PostgreSQL would cut a longer name without an error.
pub const IDENTIFIER_BYTES_MAX: usize = 63;
pub const INDEX_CHARS_MAX: usize = 80;
pub const EXTENSION_CHARS_MAX: usize = 128;
pub const ATTRIBUTES_MAX: usize = 50;
pub const KEY_MAPPINGS_MAX: usize = 1_000;
pub const MAPPED_KEY_BYTES_MAX: usize = 1_024;

pub const TRANSFORM_RETRIES_DEFAULT: u32 = 3;
pub const TRANSFORM_RETRIES_MAX: u32 = 300;
pub const TRANSFORM_BYTES_DEFAULT: u64 = MIB;
pub const TRANSFORM_BYTES_MAX: u64 = 3 * MIB;
pub const TRANSFORM_TIMEOUT_MS_MAX: u64 = 300_000;

pub const TIMEOUT_MS_DEFAULT: u64 = 60_000;
pub const TIMEOUT_MS_MAX: u64 = 900_000;
/// Of an event, and of a handler's response.
pub const PAYLOAD_BYTES_MAX: u64 = 6 * MIB;
pub const EVENT_RECORDS_DEFAULT: u32 = 100;
pub const EVENT_RECORDS_MAX: u32 = 10_000;
pub const WINDOW_MS_MAX: u64 = 300_000;
pub const FILTERS_MAX: usize = 5;
pub const FILTER_BYTES_MAX: usize = 4_096;
/// Of objects in a filter, and of arrays that a filter looks into.
pub const FILTER_DEPTH_MAX: usize = 16;
pub const PARALLELISM_MAX: u32 = 10;
pub const RETRIES_MAX: u32 = 10_000;
pub const AGE_MS_MAX: u64 = 168 * HOUR_MS;

pub const SQL_BYTES_MAX: usize = 16 << 10;
/// Of a query's windows, their hop and its idle time.
pub const QUERY_WINDOW_MS_MIN: u64 = 1_000;
pub const QUERY_WINDOW_MS_MAX: u64 = 168 * HOUR_MS;
/// A longer session may be cut.
pub const SESSION_MS_DEFAULT: u64 = HOUR_MS;
/// The windows that one record is in. The SQL reads it once for each.
pub const HOPS_MAX: u64 = 60;
/// Covers the time between a record's arrival and its commit, also during a change of leader.
pub const LATE_MS_DEFAULT: u64 = 5_000;
pub const IDLE_MS_DEFAULT: u64 = 60_000;
/// How far a record's event time may be ahead of its arrival. A record stays in memory until its window ends.
pub const EARLY_MS_MAX: u64 = 300_000;
/// The shards that a query reads or holds records of. Their positions must fit into one commit.
pub const QUERY_SHARDS_MAX: usize = 128;
/// The same with a second stream or a reference table, which take room in that commit.
pub const JOIN_SHARDS_MAX: usize = 64;
/// The results that a query writes in one step: those of one large window, or of several small ones.
pub const RESULT_ROWS_MAX: usize = 500_000;

/// The source records of a delivery's batch, if they are compressed. The worker holds them unpacked.
pub const PACKED_BATCH_BYTES_MAX: u64 = 2 << 20;
/// The reference tables of a query. It asks for each before a step.
pub const REFERENCES_MAX: usize = 8;

/// The charts of a dashboard. Each runs once a second.
pub const CHARTS_MAX: usize = 24;
pub const CHART_SQL_BYTES_MAX: usize = 16 << 10;
pub const TITLE_BYTES_MAX: usize = 200;
/// The longest retention.
pub const DASHBOARD_RANGE_S_MAX: u64 = 365 * 86_400;

/// The fields of an upsert's key: PostgreSQL's limit for an index.
pub const KEY_FIELDS_MAX: usize = 32;
pub const PARTITION_FIELDS_MAX: usize = 10;
/// Longer than most queries take. Every commit rewrites the list of all snapshots.
pub const KEEP_SNAPSHOTS_MS_DEFAULT: u64 = HOUR_MS;
pub const KEEP_SNAPSHOTS_MS_MAX: u64 = 720 * HOUR_MS;
/// The tables of a source. Their progress must fit into one commit.
pub const SOURCE_TABLES_MAX: usize = 100;
/// The same for a source that tracks its tables. Their progress must fit into the resource's state.
pub const TRACKED_TABLES_MAX: usize = 500;
/// A source's excluded tables, and its excluded columns.
pub const EXCLUSIONS_MAX: usize = 500;
/// PostgreSQL's default for `max_wal_size`, so a slot that holds more makes the WAL grow.
pub const WARN_WAL_BYTES_DEFAULT: u64 = 1 << 30;

/// The addresses of another cluster.
pub const ENDPOINTS_MAX: usize = 16;
/// The PEM of another cluster's CA: two certificates during a rotation, with room to spare.
pub const CA_BYTES_MAX: usize = 16 << 10;
/// The value of the header `braid-origin`, which each record carries.
pub const ORIGIN_BYTES_MAX: usize = 128;
/// A lower limit would make a single small record wait for seconds.
pub const BANDWIDTH_BYTES_PER_S_MIN: u64 = 1 << 10;
/// The readers of a stream expect its records soon.
pub const REMOTE_INTERVAL_MS_DEFAULT: u64 = 250;
/// The streams of one mirror. A promotion lists them all in the spec.
pub const MIRROR_STREAMS_MAX: usize = 500;
/// The KCL applications of one mirror. Each is scanned every second.
pub const KCL_APPLICATIONS_MAX: usize = 100;
/// The listed shards of a Kinesis stream. Their positions fit into a resource's shared state.
pub const KINESIS_SHARDS_MAX: usize = 1_000;
