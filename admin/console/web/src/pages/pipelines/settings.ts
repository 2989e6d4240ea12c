// The common settings of deliveries, triggers and queries, by the names of their flags, and a spec's settings in words.

import type { Pipeline } from "../../api";
import { bytes, dateTime, duration, visible } from "../../format";

export type Values = Record<string, string>;

export interface Setting {
  flag: string;
  label: string;
  placeholder?: string;
  /** The first is the default. */
  options?: Values;
  kind?: "code" | "secret" | "stream";
  required?: boolean;
  /** It can't be changed after creation. */
  isFixed?: boolean;
  applies?: (values: Values) => boolean;
}

const goesTo = (schemes: RegExp) => (values: Values) => schemes.test(values.to ?? "");
const hasWindow = ({ tumble, lookback, window, sql = "" }: Values) =>
  Boolean(tumble || lookback || window) || /\b(ROWTIME|SELECT STREAM)\b/.test(sql);

const SOURCE: Setting[] = [
  { flag: "stream", label: "Source stream", kind: "stream", required: true, isFixed: true },
  { flag: "from", label: "Start at", options: { "trim-horizon": "Oldest", latest: "Now" }, isFixed: true },
];
const VERSION: Setting = { flag: "schema-version", label: "Schema version", placeholder: "a number, latest or none" };

export const SETTINGS: Record<string, Setting[] | undefined> = {
  query: [
    ...SOURCE,
    { flag: "sql", label: "SQL", kind: "code", required: true, placeholder: "SELECT * FROM sensors WHERE temp > 30" },
    {
      flag: "into",
      label: "Output stream",
      kind: "stream",
      required: true,
      isFixed: true,
      placeholder: "new or existing",
    },
    {
      flag: "tumble",
      label: "Tumbling windows",
      placeholder: "none, or 1m",
      isFixed: true,
      applies: ({ lookback }) => !lookback,
    },
    {
      flag: "lookback",
      label: "Lookback",
      placeholder: "none, or 10m",
      isFixed: true,
      applies: ({ tumble }) => !tumble,
    },
    { flag: "time-field", label: "Time field", placeholder: "the arrival", isFixed: true, applies: hasWindow },
    { flag: "time-zone", label: "Time zone", placeholder: "UTC", isFixed: true, applies: hasWindow },
    { flag: "late", label: "Wait for late records", placeholder: "5s", applies: hasWindow },
    { flag: "key", label: "Key column", placeholder: "none" },
    { flag: "schema", label: "Types", placeholder: "declared or inferred" },
    VERSION,
  ],
  trigger: [
    { flag: "stream", label: "Source stream", kind: "stream", required: true },
    { flag: "from", label: "Start at", options: { latest: "Now", "trim-horizon": "Oldest" } },
    {
      flag: "function",
      label: "Function",
      placeholder: "notify",
      applies: ({ webhook }) => !webhook,
    },
    { flag: "webhook", label: "Webhook", placeholder: "https://", applies: (values) => !values.function },
    { flag: "token", label: "Bearer token", kind: "secret", applies: ({ webhook }) => Boolean(webhook) },
    {
      flag: "filter",
      label: "Filter pattern",
      kind: "code",
      placeholder: 'none, or {"temp": [{"numeric": [">", 30]}]}',
    },
  ],
  delivery: [
    ...SOURCE,
    { flag: "to", label: "Destination", required: true, placeholder: "file://, s3://, postgres://, https://" },
    {
      flag: "format",
      label: "Format",
      options: { jsonl: "JSON lines", parquet: "Parquet", lines: "Lines", raw: "Raw" },
      applies: goesTo(/^(file|s3):/),
    },
    {
      flag: "schema",
      label: "Types",
      placeholder: "declared or inferred",
      applies: ({ format, schema }) => format === "parquet" || Boolean(schema),
    },
    { flag: "s3-endpoint", label: "S3 endpoint", applies: goesTo(/^s3:/) },
    { flag: "s3-region", label: "S3 region", applies: goesTo(/^s3:/) },
    { flag: "s3-key", label: "S3 key (ID:SECRET)", kind: "secret", applies: goesTo(/^s3:/) },
    { flag: "table", label: "Table", required: true, applies: goesTo(/^postgres/) },
    { flag: "user", label: "User", applies: goesTo(/^opensearch/) },
    { flag: "password", label: "Password", kind: "secret", applies: goesTo(/^(postgres|opensearch)/) },
    { flag: "token", label: "Access key", kind: "secret", applies: goesTo(/^http/) },
    { flag: "every", label: "Write every", placeholder: "the default, or 10s" },
    VERSION,
    { flag: "jq", label: "jq program", kind: "code", placeholder: "none, or select(.temp > 30)" },
  ],
};

/** The console previews and edits these. It only creates triggers. */
export const isEditable = (kind: string): boolean => kind === "delivery" || kind === "query";

/** A spec's values that are set, by their paths. */
function flatten(value: unknown, path = ""): [string, unknown][] {
  if (value === null || value === false || value === "" || (Array.isArray(value) && value.length === 0)) return [];
  if (typeof value !== "object" || Array.isArray(value)) return [[path, value]];
  return Object.entries(value).flatMap(([name, field]) => flatten(field, path ? `${path}.${name}` : name));
}

/** Exact, and as the flags take it. */
function exactDuration(ms: number): string {
  const [unit, size] = Object.entries({ d: 86_400_000, h: 3_600_000, m: 60_000, s: 1000 }).find(
    ([, size]) => ms % size === 0,
  ) ?? ["ms", 1];
  return ms === 0 ? duration(0) : `${ms / size}${unit}`;
}

function valueText([path, value]: [string, unknown]): string {
  if (typeof value !== "number") return String(value);
  if (/^(start|end)_ms$/.test(path)) return value === 0 ? "the oldest record" : dateTime(value);
  return path.endsWith("_ms") ? exactDuration(value) : path.endsWith("_bytes") ? bytes(value) : String(value);
}

/** The stored settings, for the form. */
export function valuesOf({ spec }: Pipeline): Values {
  const all = new Map(flatten(spec).map((entry) => [entry[0].replace(/^destination\.\w+\./, "to."), valueText(entry)]));
  const paths = {
    sql: "sql",
    key: "key_column",
    late: "window.late_ms",
    window: "window.size_ms",
    jq: "jq",
    every: "interval_ms",
    to: "to.url",
    format: "to.format",
    table: "to.table",
    user: "to.user",
    schema: all.has("to.format") ? "to.schema" : "schema",
    "s3-endpoint": "to.endpoint",
    "s3-region": "to.region",
    "schema-version": "declared.version",
  };
  const values = Object.fromEntries(Object.entries(paths).map(([flag, path]) => [flag, all.get(path) ?? ""]));
  return all.has("to.index") ? { ...values, to: `opensearch+${values.to}/${all.get("to.index")}` } : values;
}

const LABELS: Values = {
  start: "From",
  end: "Until",
  jq: "jq program",
  interval: "Writes every",
  "declared version": "Schema version",
  by: "Key fields",
  "window hop": "Window every",
  "window late": "Waits for late records",
  "window idle": "Waits for a silent shard",
};

/** The same for reading, without what the page shows elsewhere. */
export function described({ spec }: Pipeline): [string, string][] {
  const isShown = ([path]: [string, unknown]) =>
    !/^(stream$|sql$|when$|output_stream$|replay_|annotations|resolutions)|declaration$/.test(path);
  return flatten(spec)
    .filter(isShown)
    .map((entry) => {
      const words = entry[0]
        .replace(/^(destination|handler)\.|_ms$/g, "")
        .replace(/[._]/g, " ")
        .replace(/\burl\b/, "URL");
      return [
        visible(LABELS[words] ?? words.charAt(0).toUpperCase() + words.slice(1)),
        visible(valueText(entry), "\n"),
      ];
    });
}
