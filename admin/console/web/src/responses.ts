// Generated from admin/console/src/api: REFRESH_DOCS=1 ./scripts/test -p braid-console

export type Ack = { shard: number, sequence_number: string, };

export type Advice = "split" | "one_key" | "not_needed" | "unknown";

export type AlertPart = { alert: { condition: string, firing: number, keys: number,
/**
 * The records and windows that it has ignored, because it had too many keys.
 */
untracked: number, }, };

export type BusyShard = { id: number, rates: Rates, hottest_key: HotKey | null, };

/**
 * What a page needs to know about a failure. Only `UnknownOutcome` leaves open whether a change was made.
 */
export type Cause = "invalid" | "unauthenticated" | "denied" | "not_found" | "refused" | "unavailable" | "unknown_outcome" | "internal";

export type ChartData = { "state": "loading", read: number, total: number, } | { "state": "ready", now_ms: number, age_ms: number, result: SqlRows, streams: Array<SqlReport>, newest_ms: { [key in string]: number }, } | { "state": "failed", problem: Problem, };

export type ChartHeight = "short" | "medium" | "tall";

export type ChartKind = "line" | "bar" | "number" | "table";

/**
 * A chart's share of a row.
 */
export type ChartWidth = "quarter" | "third" | "half" | "full";

/**
 * Clients that keep disconnecting each other, because they have one client id.
 */
export type ClientIdConflict = { client_id: string,
/**
 * In the last minute.
 */
takeovers: number,
/**
 * Each is `THING at ADDRESS`.
 */
rivals: Array<string>, };

export type Cluster = { links: Array<Link>, cluster_id: string, version: string, answered_by: number, streams: number, open_shards: number, shards: number, nodes: Array<ClusterNode>, groups: Array<RaftGroup>, };

export type ClusterNode = { node: number, zone: string, client_address: string, peer_address: string, live: boolean, live_to_peers: boolean, ready: boolean, standing: string, version: string | null, groups: Array<number>, groups_led: Array<number>,
/**
 * As text: it is beyond what JSON's readers keep exactly.
 */
incarnation: string, uptime_ms: number | null, disk_used_bytes: number | null, disk_free_bytes: number | null, warnings: Array<string>, };

export type Columns = {
/**
 * Names and types.
 */
columns: Array<[string, string]>, schema_version: number | null, };

export type Consumer = { consumer: string, kind: ConsumerKind, shards: number, members?: Array<string>, } & Partial<Lag>;

export type ConsumerDetails = { by_shard: Array<ShardLag>, missing_shards: number, consumer: string, kind: ConsumerKind, shards: number, members?: Array<string>, } & Partial<Lag>;

/**
 * As in `braid consumer list`, where a consumer group is a `program`.
 */
export type ConsumerKind = "group" | "registered" | "program" | "unnamed" | "unknown";

export type Consumers = { consumers: Array<Consumer>, missing_shards: number, };

export type Contents = { records: number, bytes: number, oldest_ms: number | null, missing_shards: number, };

/**
 * Numbers of records.
 */
export type Counts = { delivered: number,
/**
 * Written to the error stream.
 */
failed: number,
/**
 * Left out by a filter or a function.
 */
filtered: number,
/**
 * Removed by retention before they were delivered.
 */
expired: number, };

/**
 * How many of the shards that may hold matches were read.
 */
export type Coverage = { read: number, of: number, };

export type Dashboard = {
/**
 * The version of this JSON.
 */
braid_dashboard: number,
/**
 * The charts see the records that arrived in this many seconds before the range's end.
 */
range_s: number,
/**
 * The range's end, in ms since the epoch. The default is now.
 */
until_ms?: number,
/**
 * The text that each `$name` in the SQL stands for, until a viewer enters another.
 */
variables?: { [key in string]: string }, charts: Array<SavedChart>, };

export type Devices = { things: Array<Thing>, has_more: boolean, rules: Array<Rule>, gateways: Array<Gateway>, jobs: Array<JobSummary>, };

/**
 * The doctor's result. It serializes as `braid doctor -o json` prints it.
 */
export type Diagnosis = {
/**
 * No finding is more than a note.
 */
well: boolean,
/**
 * How many nodes of a healthy cluster may fail at once.
 */
nodes_that_may_fail: number,
/**
 * The most urgent first.
 */
findings: Array<Finding>, };

export type Failure = {
/**
 * `rawData` is only the start of the record.
 */
truncated: boolean,
/**
 * The uid of the resource. Triggers may share a dead-letter stream.
 */
resource: string,
/**
 * The batch in which it failed.
 */
batch: string,
/**
 * The step that failed, such as `format-conversion-failed`.
 */
errorOutputType: string, errorCode: string, errorMessage: string, attemptsMade: number,
/**
 * In ms since the epoch.
 */
arrivalTimestamp: number, attemptEndingTimestamp: number, shardId: string, sequenceNumber: string,
/**
 * Its index in an aggregate or in a record that was split.
 */
subSequenceNumber: number,
/**
 * If jq made several outputs of the record: the index of the one that failed.
 */
output?: number | null, partitionKey: string,
/**
 * Base64. `None` if it is too large for the error stream: then a replay reads it from the source.
 */
rawData: string | null, };

export type Failures = { failures: Array<Failure>, has_more: boolean, };

/**
 * Something that an operator should know.
 */
export type Finding = { urgency: Urgency,
/**
 * What is wrong, with the values.
 */
what: string,
/**
 * What it means for records.
 */
means: string,
/**
 * What fixes it, in this order.
 */
mend: Array<Step>, };

export type Firing = { keys: Array<FiringKey>, total: number, };

export type FiringKey = { key: string, since_ms: number,
/**
 * As text: a browser would round a large number.
 */
value: string, };

export type Gateway = { host: string, mqtt_port: number, connections: number, fights: Array<ClientIdConflict>, expires_s: number, };

export type HotKey = { key: string, percent: number, error_percent: number, };

/**
 * How many of a job's things are in each state.
 */
export type JobProgress = { waiting: number, queued: number, in_progress: number, succeeded: number, failed: number, rejected: number, timed_out: number, canceled: number, removed: number, };

export type JobStatus = "in_progress" | "completed" | "canceled" | "aborted";

/**
 * What the `braid` command and the console show of a job.
 */
export type JobSummary = { name: string, status: JobStatus, continuous: boolean, created_ms: number, progress: JobProgress, problem: string | null, };

/**
 * What the `braid` command and the console show.
 */
export type KclApplication = { workers: Array<string>, leases: Array<LeaseSummary>, };

export type Lag = { silent_ms: number | null, behind_ms: number, unread_records: number, unread_bytes: number, lost_in_ms: number | null, lost_records: number, };

export type LastFailure = { message: string, at_ms: number, };

export type LeaseSummary = { shard: string, worker: string | null, checkpoint: string, checkpoint_arrival_ms: number | null, };

export type Link = { from: number, to: number, state: string, };

export type Load = { totals: Rates,
/**
 * Busiest first, without idle ones.
 */
shards: Array<BusyShard>,
/**
 * Further shards have load, and `totals` leaves them out.
 */
truncated: boolean,
/**
 * Shards whose leader did not respond.
 */
missing: Array<number>, };

export type Pipeline = { advice: string | null, kind: string, name: string, state: "running" | "starting" | "waiting" | "denied" | "no_worker" | "pausing" | "paused" | "hidden", reason: string | null, waiting_since_ms: number | null, stream: string, error_stream: string, consumer_group: string, spec: Record<string, unknown> | null, schema: string | null, secrets: Array<string>, workers: Array<Worker>, uid: string, arn: string, owner: string, version: number, created_ms: number, updated_ms: number, tags: { [key in string]: string }, } & Partial<Progress> & Partial<QueryResults> & Partial<Slot> & Partial<AlertPart>;

export type Pipelines = { pipelines: Array<Pipeline>,
/**
 * The user may not list these.
 */
denied_kinds: Array<string>, };

export type Preview = { rows: Array<string>, failures: Array<string>, warnings: Array<string>, };

/**
 * A failed request. It is the body of the response.
 */
export type Problem = { cause: Cause, message: string, };

/**
 * Each is null if it could not be fetched.
 */
export type Progress = { lag: Reader | null, totals: Counts | null, replayed: Counts | null, };

export type QueryResults = { results: number, watermark_ms: number | null, complete: boolean, warnings: Array<string>, };

export type RaftGroup = { group: number,
/**
 * 0: none.
 */
leader_node: number, term: number, replicas: Array<Replica>, lag: number | null, last_log_index: number, committed_index: number, applied_index: number, durable_index: number, purged_index: number, shards: number, log_bytes: number, stopped_reason: string, damaged_reason: string, };

/**
 * Per second, over the last minute.
 */
export type Rates = { records_in: number, bytes_in: number, records_out: number, bytes_out: number, throttled_writes: number, throttled_reads: number,
/**
 * Of the busiest shard.
 */
write_percent: number, };

/**
 * A reader of a stream.
 */
export type Reader = { consumer: string, kind: "registered" | "program" | "unnamed" | "unknown", shards: number, silent_ms: number | null, behind_ms: number, unread_records: number, unread_bytes: number, lost_in_ms: number | null, lost_records: number, };

export type RecordField = { path: Array<string>,
/**
 * A string's start, or that of other JSON.
 */
text: string, is_number: boolean, };

export type RecordHeader = { name: string,
/**
 * Base64.
 */
value: string, };

export type Replayed = { failures: number, };

export type Replica = { node: number, zone: string, lag: number | null, voter: boolean, };

/**
 * About one of several streams: all of `T`, or the error.
 */
export type Report<T> = { error?: Problem, } & Partial<T>;

/**
 * A record for the browser.
 */
export type Row = {
/**
 * The sequence number, and `.INDEX` inside an aggregate.
 */
id: string, shard: number,
/**
 * A string, as JavaScript's numbers have only 53 bits.
 */
offset: string, arrival_ms: number, key: string, bytes: number,
/**
 * Base64. In a list, only the start.
 */
data: string,
/**
 * In a list: those of its first row that matches, and how many rows it has.
 */
fields: Array<RecordField>, rows: number,
/**
 * Empty in a list.
 */
headers: Array<RecordHeader>, producer_time_ms: number | null, };

export type Rule = { name: string, sql: string, actions: Array<string>, };

export type SavedChart = { title: string, kind: ChartKind, sql: string, unit?: string,
/**
 * A lower value is marked.
 */
threshold_low?: number,
/**
 * A higher value is marked.
 */
threshold_high?: number,
/**
 * A longer silence breaks a line. The default follows from the line's usual interval.
 */
gap_s?: number,
/**
 * Columns that name the series although they hold numbers.
 */
series?: Array<string>, width?: ChartWidth, height?: ChartHeight, };

export type ScalePlan = { splits: number, merges: number, };

export type Scaling = { target: number, steps: number, steps_left: number, };

export type SearchPage = { records: Array<Row>, cursor: Array<string>, has_more: boolean,
/**
 * The number of records that were compared with the filter.
 */
examined: number,
/**
 * The arrival of the last of them.
 */
reached_ms: number | null,
/**
 * Whether the search has met records whose loss is accepted.
 */
has_gap: boolean, shards: Coverage, };

export type Session = { key_id: string | null, command_flags: Array<string>, };

export type Shard = { id: number,
/**
 * As a fraction of the whole hash range, like `end`.
 */
start: number, end: number, created_s: number, closed_s?: number, parents: Array<number>, };

export type ShardDetails = { first_key: string, last_key: string, middle_key: string, leader: number | null, rates: Rates, hot_keys: Array<HotKey>, advice: Advice, split_at: string | null, larger_half_percent: number, };

export type ShardLag = { id: number, member: string | null, silent_ms: number | null, behind_ms: number, unread_records: number, unread_bytes: number, lost_in_ms: number | null, lost_records: number, };

/**
 * A source's replication slot.
 */
export type Slot = { slot: string, confirmed_lsn: string, retained_wal_bytes: number,
/**
 * The number of tables whose snapshot is not complete.
 */
snapshots_left: number, };

export type SqlColumn = { name: string, sql_type: string, is_number: boolean,
/**
 * A chart draws it. The other columns after the first name the series.
 */
is_value: boolean, };

/**
 * What a query has read from one stream.
 */
export type SqlReport = { stream: string,
/**
 * In the time range. Each record of an aggregate counts.
 */
records: number, warnings: Array<SqlWarning>, };

export type SqlResult = {
/**
 * For a chart, if `rows` are only the first.
 */
points: SqlRows | null, streams: Array<SqlReport>, elapsed_ms: number, columns: Array<SqlColumn>, rows: Array<Array<string | null>>, has_more: boolean,
/**
 * The whole result, if these are its points.
 */
whole: SqlWhole | null, };

/**
 * Some rows of a result, with each value as DuckDB prints it.
 */
export type SqlRows = { columns: Array<SqlColumn>, rows: Array<Array<string | null>>, has_more: boolean,
/**
 * The whole result, if these are its points.
 */
whole: SqlWhole | null, };

/**
 * Records that are not in the table as they are in the stream, or that the query probably misreads.
 */
export type SqlWarning = {
/**
 * `not_json`, `mismatch`, `non_finite`, `rounded`, `renamed`, `expired`, `text_order`, `tied_order` or `natural_join`.
 */
kind: string, records: number,
/**
 * Unless it is about whole records.
 */
column: string | null,
/**
 * The sequence number of one of the records.
 */
example: string | null, message: string, };

export type SqlWhole = { rows: number, series: number,
/**
 * Each series has kept only its extremes in each span of the axis that is this wide.
 */
span: number | null, };

/**
 * One step of a fix.
 */
export type Step = { say: string,
/**
 * For a shell.
 */
command: string | null, };

export type StopCheck = { node: number | null, zone: string | null, safe: boolean, reasons: Array<string>, };

export type StoredDashboard = { revision: number, dashboard: Dashboard, };

export type StoredSchema = { version: number, stored_ms: number,
/**
 * Names and types.
 */
columns: Array<[string, string]>,
/**
 * A stream's whole declaration, as JSON text.
 */
declaration: string | null, };

export type Stream = { arn: string | null, created_ms: number, shards: number, encrypted: boolean, deletion_protection: boolean, write_bytes_per_s: number, write_records_per_s: number, autoscale: [number, number] | null, scaling: Scaling | null, local_retention_ms: number | null, storage: StreamStorage | null, name: string, status: string, on_demand: boolean, open_shards: number, retention_ms: number, tags: { [key in string]: string }, };

/**
 * A stream's bytes on the nodes' disks and in the object store.
 */
export type StreamStorage = { stream: string, local_bytes: number, tiered_bytes: number, stored_bytes: number, objects: number, upload_lag_ms: number, complete: boolean, };

export type StreamSummary = { name: string, status: string, on_demand: boolean, open_shards: number, retention_ms: number, tags: { [key in string]: string }, };

export type Tail = {
/**
 * Oldest first.
 */
records: Array<Row>, cursor: Array<string>,
/**
 * The records since the last poll that were not examined, or that match and did not fit.
 */
skipped: number, shards: Coverage, };

/**
 * What the `braid` command and the console show of a thing.
 */
export type Thing = { name: string, revoked: boolean, certificate_id: string | null, policy: string | null, attributes: { [key in string]: string }, created_ms: number, last_seen_ms: number | null, };

export type ThingDetails = {
/**
 * Its state, as JSON text: a browser would round its large numbers.
 */
shadow: string | null, name: string, revoked: boolean, certificate_id: string | null, policy: string | null, attributes: { [key in string]: string }, created_ms: number, last_seen_ms: number | null, };

export type Totals = { totals: Rates,
/**
 * Some shards are left out.
 */
partial: boolean, };

export type Urgency = "now" | "soon" | "note";

export type Worker = { name: string, version: number, shards: number, ready: boolean, waiting: string | null, };

/** What a GET of each path returns. */
export interface Reads {
  "session": Session;
  "cluster": Cluster;
  "cluster/doctor": Diagnosis;
  "cluster/stop-checks": Array<StopCheck>;
  "streams": Array<StreamSummary>;
  "streams/loads": { [key in string]: Report<Totals> };
  "streams/contents": { [key in string]: Report<Contents> };
  "stream/columns": Columns;
  "stream": Stream;
  "stream/contents": Contents;
  "shards": Array<Shard>;
  "shards/load": Load;
  "shards/scale-plan": ScalePlan;
  "shard": ShardDetails;
  "record": Row;
  "schemas": Array<string>;
  "schema": StoredSchema;
  "references": Array<string>;
  "reference": StoredSchema;
  "dashboards": Array<string>;
  "dashboard": StoredDashboard;
  "consumers": { [key in string]: Report<Consumers> };
  "consumer": ConsumerDetails;
  "devices": Devices;
  "device": ThingDetails;
  "kcl": KclApplication;
  "pipelines": Pipelines;
  "pipeline": Pipeline;
  "pipeline/failures": Failures;
  "pipeline/last-failure": LastFailure | null;
  "alert/firing": Firing;
}

/** What a POST to each path returns. */
export interface Results {
  "stream/create": null;
  "stream/delete": null;
  "stream/retention": null;
  "shards/scale": null;
  "shards/split": null;
  "shards/merge": null;
  "records/search": SearchPage;
  "records/tail": Tail;
  "record/put": Ack;
  "sql": SqlResult;
  "dashboard/change": null;
  "dashboard/data": Array<ChartData>;
  "consumer/reset": null;
  "device/create": [[string, string], [string, string], [string, string]];
  "device/update": null;
  "device/revoke": null;
  "kcl/reset": null;
  "pipeline/preview": Preview;
  "pipeline/save": Array<string>;
  "pipeline/pause": null;
  "pipeline/resume": null;
  "pipeline/replay": Replayed;
}
