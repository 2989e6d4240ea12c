// A query's result: what was left out, a chart if the columns allow one, and the rows.

import { useMemo } from "preact/hooks";
import type { ChartKind, Problem, SqlResult } from "../../api";
import { download, toCsv } from "../../files";
import { counted, number, visible } from "../../format";
import { links } from "../../router";
import { Failed } from "../../ui/Loaded";
import { Notice, Panel } from "../../ui/Page";
import { paged } from "../../ui/Table";
import { chartOf } from "./chart";
import { ResultChart } from "./ResultChart";
import { breach, withUnit, type Marks } from "./values";

const PAGE_ROWS = 100;

export function Result({ result, onLive }: { result: SqlResult; onLive: (kind: ChartKind) => void }) {
  const { columns, rows, has_more, streams, elapsed_ms } = result;
  const chart = useMemo(() => chartOf(result.points ?? result), [result]);
  const [shown, pager] = paged(rows, PAGE_ROWS);
  const records = streams.reduce((sum, stream) => sum + stream.records, 0);
  const summary = `${counted(rows.length, "row")} from ${counted(records, "record")} in ${number(elapsed_ms / 1000)} s`;
  const kind =
    rows.length === 1 && columns.every(({ is_number }) => is_number)
      ? "number"
      : !chart
        ? "table"
        : chart.kind === "bars"
          ? "bar"
          : "line";
  const actions = (
    <>
      <span class="muted">{summary}</span>
      <button onClick={() => download("result.csv", toCsv(result))}>Download CSV</button>
      <button onClick={() => onLive(kind)}>Live chart</button>
    </>
  );
  return (
    <>
      <Warnings streams={streams} />
      {has_more && (
        <Notice tone="warn">These are the first {number(rows.length)} rows. “braid sql” returns all.</Notice>
      )}
      {chart && <ResultChart chart={chart} />}
      <Panel title="Result" aside={actions}>
        <ResultTable columns={columns} rows={shown} />
        {pager}
      </Panel>
    </>
  );
}

export function Warnings({ streams }: Pick<SqlResult, "streams">) {
  return (
    <>
      {streams.flatMap(({ stream, warnings }) =>
        warnings.map(({ message, example }) => (
          <Notice key={message} tone="warn">
            {visible(message)}. {example && <a href={links.records(stream, { from: example })}>Show one</a>}
          </Notice>
        )),
      )}
    </>
  );
}

export function ResultTable({ columns, rows, marks = {} }: Pick<SqlResult, "columns" | "rows"> & { marks?: Marks }) {
  const align = (index: number) => (columns[index]?.is_number ? "number" : "");
  return (
    <div class="table" role="group" aria-label="Rows" tabIndex={0}>
      <table class="result">
        <thead>
          <tr>
            {columns.map(({ name, sql_type }, index) => (
              <th key={name} class={align(index)} title={visible(sql_type)}>
                {visible(name)}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row, position) => (
            <tr key={position}>
              {row.map((cell, index) => (
                <td key={index} class={align(index)}>
                  <Cell text={cell} marks={columns[index]?.is_value ? marks : {}} />
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

function Cell({ text, marks }: { text: string | null; marks: Marks }) {
  if (text === null) return <i class="muted">NULL</i>;
  const label = withUnit(visible(text), marks);
  const beyond = breach(text, marks);
  return beyond ? (
    <b class="bad" title={beyond}>
      {label}
    </b>
  ) : (
    <>{label}</>
  );
}

/** DuckDB's messages have several lines. */
export function Refusal({ problem }: { problem: Problem }) {
  if (problem.cause !== "invalid") return <Failed problem={problem} />;
  return (
    <Notice tone="bad">
      <samp>{visible(problem.message, "\n")}</samp>
    </Notice>
  );
}
