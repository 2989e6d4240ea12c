// The console's JSON API (admin/console/src/api): its types, and how to call it.

export type Cause =
  "invalid" | "unauthenticated" | "denied" | "not_found" | "refused" | "unavailable" | "unknown_outcome" | "internal";

export interface Problem {
  cause: Cause;
  message: string;
}

export interface Session {
  key_id: string | null;
  command_flags: string[];
}

export interface ClusterNode {
  node: number;
  zone: string;
  client_address: string;
  live: boolean;
  live_to_peers: boolean;
  ready: boolean;
  standing: string;
  version: string | null;
  groups: number[];
  uptime_ms: number | null;
  disk_used_bytes: number | null;
  disk_free_bytes: number | null;
}

export interface RaftGroup {
  group: number;
  /** 0: none. */
  leader_node: number;
  term: number;
  shards: number;
  log_bytes: number;
  replicas: { node: number; lag: number | null; voter: boolean }[];
}

export interface Cluster {
  cluster_id: string;
  streams: number;
  open_shards: number;
  nodes: ClusterNode[];
  groups: RaftGroup[];
  links: { from: number; to: number; state: string }[];
}

export interface Finding {
  urgency: "now" | "soon" | "note";
  what: string;
  means: string;
  mend: { say: string; command: string | null }[];
}

export interface Diagnosis {
  well: boolean;
  nodes_that_may_fail: number;
  findings: Finding[];
}

export interface StopCheck {
  node: number | null;
  zone: string | null;
  safe: boolean;
  reasons: string[];
}

export interface StreamSummary {
  name: string;
  status: string;
  on_demand: boolean;
  open_shards: number;
  retention_ms: number;
  tags: Record<string, string>;
}

export interface Stream extends StreamSummary {
  arn: string | null;
  created_ms: number;
  shards: number;
  encrypted: boolean;
  write_bytes_per_s: number;
  write_records_per_s: number;
  autoscale: [number, number] | null;
  scaling: { target: number; steps: number; steps_left: number } | null;
}

export interface Contents {
  records: number;
  bytes: number;
  oldest_ms: number | null;
  missing_shards: number;
}

/** `start` and `end` are fractions of the whole hash range. */
export interface Shard {
  id: number;
  start: number;
  end: number;
  created_s: number;
  closed_s?: number;
  parents: number[];
}

/** Per second, over the last minute. */
export interface Rates {
  records_in: number;
  bytes_in: number;
  records_out: number;
  bytes_out: number;
  throttled_writes: number;
  throttled_reads: number;
  write_percent: number;
}

export interface HotKey {
  key: string;
  percent: number;
  error_percent: number;
}

export interface Load {
  totals: Rates;
  shards: { id: number; rates: Rates; hottest_key: HotKey | null }[];
  truncated: boolean;
  missing: number[];
}

export interface ShardDetails {
  first_key: string;
  last_key: string;
  middle_key: string;
  leader: number | null;
  rates: Rates;
  hot_keys: HotKey[];
  advice: "split" | "one_key" | "not_needed" | "unknown";
  split_at: string | null;
  larger_half_percent: number;
}

export interface Row {
  /** The sequence number, and `.INDEX` inside an aggregate. */
  id: string;
  shard: number;
  offset: string;
  arrival_ms: number;
  key: string;
  bytes: number;
  /** Base64. */
  data: string;
}

export interface Batch {
  records: Row[];
  cursor: string[];
  shards: { read: number; of: number };
}

export interface Lag {
  unread_records: number;
  behind_ms: number;
  lost_in_ms: number | null;
  lost_records: number;
}

/** Without shards, its lag is not measured. */
export interface Consumer extends Partial<Lag> {
  consumer: string;
  kind: "group" | "registered" | "program" | "unnamed" | "unknown";
  shards: number;
  silent_ms?: number | null;
  members?: string[];
}

export interface ConsumerDetails extends Consumer {
  by_shard: (Lag & { id: number; member: string | null })[];
  missing_shards: number;
}

export interface KclApplication {
  workers: string[];
  leases: { shard: string; worker: string | null; checkpoint: string; checkpoint_arrival_ms: number | null }[];
}

export interface Thing {
  name: string;
  revoked: boolean;
  certificate_id: string | null;
  policy: string | null;
  attributes: Record<string, string>;
  created_ms: number;
  last_seen_ms: number | null;
}

export interface ThingDetails extends Thing {
  /** Its state, as JSON text. */
  shadow: string | null;
}

export interface Devices {
  things: Thing[];
  has_more: boolean;
  rules: { name: string; sql: string; actions: string[] }[];
  gateways: {
    host: string;
    mqtt_port: number;
    connections: number;
    fights: { client_id: string; takeovers: number; rivals: string[] }[];
  }[];
}

export interface Counts {
  delivered: number;
  failed: number;
  filtered: number;
  expired: number;
}

export interface Pipeline {
  /** Only a query has these three. */
  results?: number;
  warnings?: string[];
  watermark_ms?: number | null;
  kind: string;
  name: string;
  state: "running" | "starting" | "waiting" | "denied" | "no_worker" | "pausing" | "paused" | "hidden";
  reason: string | null;
  advice: string | null;
  waiting_since_ms: number | null;
  stream: string;
  error_stream: string;
  spec: Record<string, unknown> | null;
  workers: { name: string; shards: number }[];
  lag?: Lag | null;
  totals?: Counts | null;
  replayed?: Counts | null;
}

export interface Failure {
  errorCode: string;
  errorMessage: string;
  attemptsMade: number;
  attemptEndingTimestamp: number;
  sequenceNumber: string;
  partitionKey: string;
  rawData: string | null;
  truncated?: boolean;
}

/** About one of several streams: all of `T`, or the error. */
type Report<T> = Partial<T> & { error?: Problem };

/** What a GET of each path returns. */
export interface Reads {
  session: Session;
  cluster: Cluster;
  "cluster/doctor": Diagnosis;
  "cluster/stop-checks": StopCheck[];
  streams: StreamSummary[];
  "streams/loads": Record<string, Report<{ totals: Rates; partial: boolean }>>;
  stream: Stream;
  "stream/contents": Contents;
  shards: Shard[];
  "shards/load": Load;
  "shards/scale-plan": { splits: number; merges: number };
  shard: ShardDetails;
  record: Row;
  consumers: Record<string, Report<{ consumers: Consumer[]; missing_shards: number }>>;
  consumer: ConsumerDetails;
  kcl: KclApplication;
  devices: Devices;
  device: ThingDetails;
  pipelines: { pipelines: Pipeline[]; denied_kinds: string[] };
  pipeline: Pipeline;
  "pipeline/last-failure": { message: string; at_ms: number } | null;
  "pipeline/failures": { failures: Failure[]; has_more: boolean };
}

export interface SqlResult {
  columns: { name: string; sql_type: string; is_number: boolean }[];
  /** Each value as DuckDB prints it. */
  rows: (string | null)[][];
  has_more: boolean;
  streams: { stream: string; records: number; warnings: { message: string; example: string | null }[] }[];
  elapsed_ms: number;
}

/** What a POST returns, where that is not null. */
interface Results {
  "records/search": Batch & { has_more: boolean; examined: number; reached_ms: number | null };
  "records/tail": Batch & { skipped: number };
  sql: SqlResult;
  "record/put": { shard: number; sequence_number: string };
  "pipeline/replay": { failures: number };
}

export type Params = Record<string, string | number | undefined>;

/** Longer than the slowest response: the doctor's, when nodes are silent. */
const TIMEOUT_MS = 45_000;

export class ApiError extends Error implements Problem {
  constructor(
    override readonly cause: Cause,
    message: string,
  ) {
    super(message);
  }
}

/** `changed`: this tab has changed something. `signed-out`: the cluster wants a key. */
export const events = new EventTarget();

export function withQuery(path: string, params: Params = {}): string {
  const given = Object.entries(params).filter(([, value]) => value !== undefined && value !== "");
  const query = new URLSearchParams(given.map(([name, value]) => [name, String(value)])).toString();
  return query ? `${path}?${query}` : path;
}

export function get<T>(pathAndQuery: string, signal: AbortSignal): Promise<T> {
  return call(pathAndQuery, { signal }, new ApiError("unavailable", "the console does not respond"));
}

/** A POST that only reads. */
export function read<P extends keyof Results>(path: P, body: object, signal: AbortSignal): Promise<Results[P]> {
  return call(path, { ...posting(body), signal }, new ApiError("unavailable", "the console does not respond"));
}

export async function change<P extends string>(path: P, body: object) {
  const lost = new ApiError("unknown_outcome", "it may or may not have been done: the console does not respond");
  const result = await call<P extends keyof Results ? Results[P] : null>(path, posting(body), lost);
  events.dispatchEvent(new Event("changed"));
  return result;
}

export function toProblem(error: unknown): Problem {
  return error instanceof ApiError ? error : { cause: "internal", message: String(error) };
}

/** Asking again can't help, and the audit log would list each denial. */
export function isFinal({ cause }: Problem): boolean {
  return cause === "denied" || cause === "invalid" || cause === "unauthenticated";
}

function posting(body: object): RequestInit {
  return { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) };
}

async function call<T>(path: string, init: RequestInit, noResponse: ApiError): Promise<T> {
  const signal = AbortSignal.any([AbortSignal.timeout(TIMEOUT_MS), ...(init.signal ? [init.signal] : [])]);
  let response: Response, body: unknown;
  try {
    response = await fetch(`/api/${path}`, { ...init, signal });
    body = await response.json();
  } catch {
    throw noResponse;
  }
  if (response.ok) return body as T;
  const { cause, message } = body as Problem;
  if (cause === "unauthenticated") events.dispatchEvent(new Event("signed-out"));
  throw new ApiError(cause, message);
}
