// Chooses a chart for a result. The first column is the axis, and the numbers after it are the values.

import type { SqlRows } from "../../api";
import { number } from "../../format";
import { gapsOf, silenceMax } from "./timeline";

export interface Series {
  name: string;
  /** One for each label or point. */
  values: (number | null)[];
  /** The same as DuckDB prints them. A number can't hold every 64-bit integer. */
  texts: Cell[];
  /** For a line over time: the longest silence that it bridges, and the pairs of points with a longer one. */
  silenceMax?: number;
  gaps?: [number, number][];
}

interface Drawn {
  title: string;
  series: Series[];
  note: string;
}

export type BarChart = Drawn & { kind: "bars"; labels: string[] };
export type LineChart = Drawn & { kind: "lines"; isTime: boolean; isInstant: boolean; points: number[] };
export type Chart = BarChart | LineChart;

/** The only type of time that a zone changes. */
export const INSTANT = "TIMESTAMP WITH TIME ZONE";

/** Classes of the stylesheet. There are at most this many series. Red comes last, because it marks thresholds. */
export const COLORS = [
  "blue",
  "teal",
  "purple",
  "amber",
  "pink",
  "green",
  "sky",
  "brown",
  "navy",
  "orange",
  "gray",
  "red",
];
const BARS_MAX = 30;

type Row = SqlRows["rows"][number];
type Cell = Row[number] | undefined;

/**
 * By default, lines over times or numbers, and bars over anything else. Undefined if the rows don't make such a chart.
 * `gapS` overrides the silence that a line bridges.
 */
export function chartOf(
  { columns, rows, has_more, whole }: SqlRows,
  wanted?: "line" | "bar",
  gapS?: number,
): Chart | undefined {
  const [axis, ...others] = columns.map((column, index) => ({ ...column, index }));
  const numbers = others.filter(({ is_value }) => is_value);
  const groups = others.filter(({ is_value }) => !is_value);
  if (!axis || !numbers[0] || rows.length === 0) return undefined;
  const isTime = /^(DATE|TIMESTAMP[\w ]*)$/.test(axis.sql_type);
  const title = `${numbers.map(({ name }) => name).join(", ")} by ${axis.name}`;
  // The columns that are not numbers name the series. Unless a chart is wanted, only a single one does.
  const naming = wanted || whole || groups.length === 1 ? groups : [];
  const cells = (row: Row) => {
    // In a legend, a bare number would look like a value.
    const labels = naming.map(({ name, index, is_number }) => (is_number ? `${name}=` : "") + (row[index] ?? "NULL"));
    const nameOf = (name: string) => (numbers.length > 1 || labels.length === 0 ? [...labels, name] : labels).join(" ");
    return numbers.map(({ name, index }) => [nameOf(name), row[index]] as const);
  };
  const limit = has_more ? [`only the first ${number(rows.length)} rows`] : [];
  if (whole && whole.series > COLORS.length) limit.push(`${COLORS.length} of ${number(whole.series)} groups`);
  if (whole && whole.rows > rows.length) limit.push(`the highs and lows of ${number(whole.rows)} rows`);

  if (wanted === "bar" || (!isTime && !(wanted === "line" ? axis.is_number : axis.is_value))) {
    const table = wanted !== "line" && tabulate(rows, (row) => row[0] ?? "NULL", cells);
    if (!table) return undefined;
    const labels = table.places.slice(0, BARS_MAX);
    const cut = labels.length < table.places.length ? [`the first ${BARS_MAX} of ${table.places.length} bars`] : [];
    return { kind: "bars", title, labels, ...table.select(labels, [...limit, ...cut]) };
  }
  const place = (row: Row) => (isTime ? seconds(row[0]) : finite(row[0]));
  const placed = rows.filter((row) => place(row) !== null);
  // Records that were put together have the same arrival time. Each gets a point of its own, too close to tell apart.
  const repeats = new Map<string, number>();
  const apart = (row: Row) => {
    const [at, key] = [place(row) ?? 0, `${place(row)} ${cells(row)[0]?.[0]}`];
    const earlier = repeats.get(key) ?? 0;
    repeats.set(key, earlier + 1);
    return at + earlier * Math.max(Math.abs(at), 1) * Number.EPSILON;
  };
  const table = tabulate(placed, apart, cells);
  if (!table || placed.length === 0) return undefined;
  const points = table.places.sort((left, right) => left - right);
  const cut = placed.length < rows.length ? [`the rows with a finite ${axis.name}`] : [];
  const { series, note } = table.select(points, [...limit, ...cut]);
  const lines = isTime ? series.map((line) => withGaps(line, points, whole?.span ?? 0, gapS)) : series;
  return { kind: "lines", title, isTime, isInstant: axis.sql_type === INSTANT, points, series: lines, note };
}

function withGaps(series: Series, points: number[], span: number, gapS?: number): Series {
  const times = points.filter((_, index) => series.values[index] !== null);
  const silence = silenceMax(times, span, gapS);
  return { ...series, silenceMax: silence, gaps: gapsOf(points, series.values, silence) };
}

function tabulate<Place>(rows: Row[], placeOf: (row: Row) => Place, cells: (row: Row) => (readonly [string, Cell])[]) {
  const all = new Map<string, Map<Place, Cell>>();
  const known = new Set<Place>();
  for (const row of rows) {
    const place = placeOf(row);
    known.add(place);
    for (const [name, value] of cells(row)) {
      const values = all.get(name) ?? new Map<Place, Cell>();
      if (values.has(place)) return undefined;
      all.set(name, values.set(place, value));
    }
  }
  const select = (places: Place[], cut: string[]) => {
    // By name, so that a series keeps its color.
    const series = [...all]
      .sort(([left], [right]) => (left < right ? -1 : 1))
      .slice(0, COLORS.length)
      .map(([name, values]) => ({ name, texts: places.map((place) => values.get(place)) }))
      .map(({ name, texts }) => ({ name, texts, values: texts.map(finite) }));
    const cuts = series.length < all.size ? [...cut, `the first ${series.length} of ${all.size} series`] : cut;
    return { series, note: cuts.length > 0 ? `The chart shows ${cuts.join(" and ")}.` : "" };
  };
  return { places: [...known], select };
}

function finite(text: string | null | undefined): number | null {
  return text && Number.isFinite(Number(text)) ? Number(text) : null;
}

/** DuckDB prints `2026-01-31` or `2026-01-31 12:00:00.5+00`. Its time zone is UTC. */
export function seconds(text: string | null | undefined): number | null {
  const [, date, time = "00:00"] = /^(\d{4}-\d\d-\d\d)(?: ([\d:.]+)(?:\+00)?)?$/.exec(text ?? "") ?? [];
  return date ? Date.parse(`${date}T${time}Z`) / 1000 : null;
}
