// Chooses a chart for a result. The first column is the axis, and the numbers after it are the values.

import type { SqlResult } from "../../api";
import { number } from "../../format";

export interface Series {
  name: string;
  /** One for each label or point. */
  values: (number | null)[];
  /** The same as DuckDB prints them. A number can't hold every 64-bit integer. */
  texts: Cell[];
}

export type Chart = { title: string; series: Series[]; note: string } & (
  { kind: "bars"; labels: string[] } | { kind: "lines"; isTime: boolean; points: number[] }
);

/** Classes of the stylesheet. There are at most this many series. */
export const COLORS = ["blue", "teal", "red", "amber", "purple", "gray"];
const BARS_MAX = 30;

type Row = SqlResult["rows"][number];
type Cell = Row[number] | undefined;

/** Lines over times or numbers, bars over anything else. Undefined unless each row has its own place in the chart. */
export function chartOf({ columns, rows, has_more }: SqlResult): Chart | undefined {
  const [axis] = columns;
  const numbers = columns.flatMap(({ name, is_number }, index) => (is_number && index > 0 ? [{ name, index }] : []));
  if (!axis || !numbers[0] || rows.length === 0) return undefined;
  const isTime = /^(DATE|TIMESTAMP[\w ]*)$/.test(axis.sql_type);
  const title = `${numbers.map(({ name }) => name).join(", ")} by ${axis.name}`;
  // With three columns, the one that is not a number names the series.
  const group = columns.length === 3 && numbers.length === 1 ? 3 - numbers[0].index : undefined;
  const cells = (row: Row) =>
    numbers.map(({ name, index }) => [group ? (row[group] ?? "NULL") : name, row[index]] as const);
  const limit = has_more ? [`only the first ${number(rows.length)} rows`] : [];

  if (!isTime && !axis.is_number) {
    const table = tabulate(rows, (row) => row[0] ?? "NULL", cells);
    if (!table) return undefined;
    const labels = table.places.slice(0, BARS_MAX);
    const cut = labels.length < table.places.length ? [`the first ${BARS_MAX} of ${table.places.length} bars`] : [];
    return { kind: "bars", title, labels, ...table.select(labels, [...limit, ...cut]) };
  }
  const place = (row: Row) => (isTime ? seconds(row[0]) : finite(row[0]));
  const placed = rows.filter((row) => place(row) !== null);
  const table = tabulate(placed, (row) => place(row) ?? 0, cells);
  if (!table || placed.length === 0) return undefined;
  const points = table.places.sort((left, right) => left - right);
  const cut = placed.length < rows.length ? [`the rows with a finite ${axis.name}`] : [];
  return { kind: "lines", title, isTime, points, ...table.select(points, [...limit, ...cut]) };
}

function tabulate<Place>(rows: Row[], placeOf: (row: Row) => Place, cells: (row: Row) => (readonly [string, Cell])[]) {
  const all = new Map<string, Map<Place, Cell>>();
  for (const row of rows) {
    for (const [name, value] of cells(row)) {
      const values = all.get(name) ?? new Map<Place, Cell>();
      if (values.has(placeOf(row))) return undefined;
      all.set(name, values.set(placeOf(row), value));
    }
  }
  const select = (places: Place[], cut: string[]) => {
    const series = [...all]
      .slice(0, COLORS.length)
      .map(([name, values]) => ({ name, texts: places.map((place) => values.get(place)) }))
      .map(({ name, texts }) => ({ name, texts, values: texts.map(finite) }));
    const cuts = series.length < all.size ? [...cut, `the first ${series.length} of ${all.size} series`] : cut;
    return { series, note: cuts.length > 0 ? `The chart shows ${cuts.join(" and ")}.` : "" };
  };
  return { places: [...new Set(rows.map(placeOf))], select };
}

function finite(text: string | null | undefined): number | null {
  return text && Number.isFinite(Number(text)) ? Number(text) : null;
}

/** DuckDB prints `2026-01-31` or `2026-01-31 12:00:00.5+00`. Its time zone is UTC. */
function seconds(text: string | null | undefined): number | null {
  const [, date, time = "00:00"] = /^(\d{4}-\d\d-\d\d)(?: ([\d:.]+)(?:\+00)?)?$/.exec(text ?? "") ?? [];
  return date ? Date.parse(`${date}T${time}Z`) / 1000 : null;
}
