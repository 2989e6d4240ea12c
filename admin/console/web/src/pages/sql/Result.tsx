// A query's result: what was left out, a chart if the columns allow one, and the rows.

import { useMemo } from "preact/hooks";
import type { SqlResult } from "../../api";
import { counted, number, visible } from "../../format";
import { links } from "../../router";
import { Notice, Panel } from "../../ui/Page";
import { paged } from "../../ui/Table";
import { chartOf } from "./chart";
import { ResultChart } from "./ResultChart";

const PAGE_ROWS = 100;

export function Result({ result }: { result: SqlResult }) {
  const { columns, rows, has_more, streams, elapsed_ms } = result;
  const chart = useMemo(() => chartOf(result), [result]);
  const [shown, pager] = paged(rows, PAGE_ROWS);
  const records = streams.reduce((sum, stream) => sum + stream.records, 0);
  const summary = `${counted(rows.length, "row")} from ${counted(records, "record")} in ${number(elapsed_ms / 1000)} s`;
  const align = (index: number) => (columns[index]?.is_number ? "number" : "");
  return (
    <>
      {streams.flatMap(({ stream, warnings }) =>
        warnings.map(({ message, example }) => (
          <Notice key={message} tone="warn">
            {visible(message)}. {example && <a href={links.records(stream, { from: example })}>Show one</a>}
          </Notice>
        )),
      )}
      {has_more && (
        <Notice tone="warn">These are the first {number(rows.length)} rows. “braid sql” returns all.</Notice>
      )}
      {chart && <ResultChart chart={chart} />}
      <Panel title="Result" aside={<span class="muted">{summary}</span>}>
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
              {shown.map((row, position) => (
                <tr key={position}>
                  {row.map((cell, index) => (
                    <td key={index} class={align(index)}>
                      {cell === null ? <i class="muted">NULL</i> : visible(cell)}
                    </td>
                  ))}
                </tr>
              ))}
            </tbody>
          </table>
        </div>
        {pager}
      </Panel>
    </>
  );
}
