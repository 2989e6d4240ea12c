// One chart's current data, as a line, bars, numbers or a table.

import { useMemo } from "preact/hooks";
import type { ChartData, ChartKind, SavedChart, SqlRows } from "../../api";
import { duration, number, visible } from "../../format";
import { Failed } from "../../ui/Loaded";
import { Notice } from "../../ui/Page";
import { chartOf } from "../sql/chart";
import { Refusal, ResultTable, Warnings } from "../sql/Result";
import { numberLabel, ResultChart } from "../sql/ResultChart";
import { dashboardOf, OLD_MS, useLive } from "./live";

export const NEEDS: Record<ChartKind, string> = {
  line: "A line needs a time or a number first, and then numbers. Other columns name the series.",
  bar: "Bars need a label first, and then numbers. Each label may occur once in a series.",
  number: "Numbers need one row. Each column is shown.",
  table: "A table shows the first 200 rows.",
};

export function LiveChart({ chart, rangeS }: { chart: SavedChart; rangeS: number }) {
  const { data, problem } = useLive(dashboardOf([chart], rangeS));
  return problem ? <Failed problem={problem} /> : <ChartBody kind={chart.kind} data={data?.[0]} />;
}

export function ChartBody({ kind, data }: { kind: ChartKind; data?: ChartData }) {
  if (data?.state === "failed") return <Refusal problem={data.problem} />;
  if (data?.state !== "ready") {
    return (
      <p class="loading">
        {data?.total ? `Reading ${number(data.read)} of ${number(data.total)} records…` : "Loading…"}
      </p>
    );
  }
  return (
    <>
      <Drawing kind={kind} result={data.result} />
      {data.age_ms > OLD_MS && <small class="warn">This is {duration(data.age_ms)} old.</small>}
      <Warnings streams={data.streams} />
    </>
  );
}

function Drawing({ kind, result }: { kind: ChartKind; result: SqlRows }) {
  const chart = useMemo(() => (kind === "line" || kind === "bar" ? chartOf(result, kind) : undefined), [kind, result]);
  const [first] = result.rows;
  if (!first) return <p class="muted">No rows in this time range.</p>;
  if (chart) return <ResultChart chart={chart} isLive />;
  if (kind === "number" && result.rows.length === 1) {
    return (
      <dl class="numbers">
        {result.columns.map(({ name, is_number }, index) => (
          <div key={name}>
            <dt>{visible(name)}</dt>
            <dd>{is_number ? numberLabel(first[index]) : visible(first[index] ?? "–")}</dd>
          </div>
        ))}
      </dl>
    );
  }
  return (
    <>
      {kind !== "table" && <Notice tone="warn">{NEEDS[kind]}</Notice>}
      <ResultTable columns={result.columns} rows={result.rows} />
      {result.has_more && <small class="muted">These are the first {result.rows.length} rows.</small>}
    </>
  );
}
