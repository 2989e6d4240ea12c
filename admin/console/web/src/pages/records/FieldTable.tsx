// Records with a column for each field. A click on a field's name charts it.

import { useMemo, useRef, useState } from "preact/hooks";
import type { Columns, RecordField, Row, SavedChart } from "../../api";
import { counted, timestamp, visible } from "../../format";
import { preview } from "../../payload";
import { ON_CHANGE, usePoll } from "../../poll";
import { param, withParams } from "../../router";
import { quoted } from "../../syntax";
import { ChartDialog } from "../dashboards/ChartDialog";
import { dashboardOf, DEFAULT_RANGE_S } from "../dashboards/live";

const COLUMNS_MAX = 32;
const RANGES_S = [DEFAULT_RANGE_S, 3_600, 86_400, 604_800, 31_536_000];
/** With more partition keys, they are probably not devices. */
const KEYS_MAX = 12;

const idOf = ({ path }: RecordField): string => JSON.stringify(path);

export function FieldTable({ rows }: { rows: Row[] }) {
  const [charted, setCharted] = useState<{ field: RecordField; rows: Row[] }>();
  // Columns stay where they are while a tail runs.
  const known = useRef(new Map<string, RecordField>()).current;
  for (const field of rows.flatMap(({ fields }) => fields)) {
    if (known.has(idOf(field)) ? field.is_number : known.size < COLUMNS_MAX) known.set(idOf(field), field);
  }
  const ids = [...known.keys()].join("\n");
  return (
    <>
      <div class="table" role="group" aria-label="Records" tabIndex={0}>
        <table class="fields">
          <thead>
            <tr>
              <th>Arrived (UTC)</th>
              {[...known].map(([id, field]) => (
                <th key={id} class={field.is_number ? "number" : ""}>
                  <button class="link" title="Chart this field" onClick={() => setCharted({ field, rows })}>
                    {visible(field.path.join(".")) || "(no name)"}
                  </button>
                </th>
              ))}
              <th>Partition key</th>
            </tr>
          </thead>
          <tbody>
            {rows.map((row) => (
              <FieldRow key={row.id} row={row} ids={ids} />
            ))}
          </tbody>
        </table>
      </div>
      {known.size === COLUMNS_MAX && <p class="muted">These are the first {COLUMNS_MAX} fields.</p>}
      {charted && <FieldChart {...charted} onClose={() => setCharted(undefined)} />}
    </>
  );
}

function FieldRow({ row, ids }: { row: Row; ids: string }) {
  return useMemo(() => {
    const byId = new Map(row.fields.map((field) => [idOf(field), field]));
    const cells = ids.split("\n").map((id) => byId.get(id));
    return (
      <tr>
        <td>
          <a href={withParams({ record: row.id })}>{timestamp(row.arrival_ms)}</a>
          {row.rows > 1 && <span class="muted"> 1 of {counted(row.rows, "row")}</span>}
        </td>
        {cells.some(Boolean) ? (
          cells.map((field, index) => (
            <td key={index} class={field?.is_number ? "number" : ""}>
              {visible(field?.text ?? "")}
            </td>
          ))
        ) : (
          <td colSpan={cells.length} class="muted">
            {preview(row.data, row.bytes)}
          </td>
        )}
        <td>{visible(row.key)}</td>
      </tr>
    );
  }, [row, ids]);
}

function FieldChart({ field, rows, onClose }: { field: RecordField; rows: Row[]; onClose: () => void }) {
  const { data, problem } = usePoll("stream/columns", { stream: param("stream") }, ON_CHANGE);
  if (!data && !problem) return null;
  const ageS = (Date.now() - Math.min(...rows.map((row) => row.arrival_ms))) / 1000;
  const shown = dashboardOf(
    [],
    RANGES_S.find((range) => range > ageS),
  );
  return <ChartDialog chart={chartFor(field, rows, data)} {...{ shown, onClose }} />;
}

function chartFor({ path, is_number }: RecordField, rows: Row[], known?: Columns): SavedChart {
  const title = path.join(".");
  const column = path.map(quoted).join(".");
  const stream = quoted(param("stream"));
  if (!is_number) {
    return {
      title,
      kind: "bar",
      sql: `SELECT ${column}, count(*) AS records\nFROM ${stream}\nGROUP BY 1 ORDER BY 2 DESC, 1`,
    };
  }
  // The records' own time, because an import arrives all at once.
  const time = known?.columns.find(([name, type]) => name !== title && /^(timestamp|date)/.test(type));
  const keys = new Set(rows.map(({ key }) => key)).size;
  const series = keys > 1 && keys <= Math.min(KEYS_MAX, rows.length / 2) ? "_key, " : "";
  return {
    title,
    kind: "line",
    sql: `SELECT ${time ? quoted(time[0]) : "_arrival"}, ${series}${column}\nFROM ${stream}`,
  };
}
