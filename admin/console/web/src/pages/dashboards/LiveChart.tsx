// One chart's current data, as a line, bars, numbers or a table.

import { useMemo } from "preact/hooks";
import type { ChartData, ChartKind, Dashboard, SavedChart, SqlRows } from "../../api";
import { duration, number, visible } from "../../format";
import { Failed } from "../../ui/Loaded";
import { Notice } from "../../ui/Page";
import { storedZone, zonedTime, type Zone } from "../../zone";
import { chartOf, INSTANT, seconds } from "../sql/chart";
import type { LinesProps } from "../sql/Lines";
import { Refusal, ResultTable, Warnings } from "../sql/Result";
import { CURRENT_S, ResultChart } from "../sql/ResultChart";
import type { Period } from "../sql/timeline";
import { breach, numberLabel } from "../sql/values";
import { isSettled, OLD_MS, useLive } from "./live";

export const NEEDS: Record<ChartKind, string> = {
  line: "A line needs a time or a number first, and then numbers. Other columns name the series.",
  bar: "Bars need a label first, and then numbers. Each label may occur once in a series.",
  number: "Numbers need one row. Each column is shown, and a time also as an age.",
  table: "A table shows the first 200 rows.",
};

type Ready = Extract<ChartData, { state: "ready" }>;

interface Props extends Pick<LinesProps, "zone" | "onZoom"> {
  chart: SavedChart;
  /** Has the range. */
  shown: Dashboard;
}

export function LiveChart({ chart, shown }: Pick<Props, "chart" | "shown">) {
  const { data, problem } = useLive({ ...shown, charts: [chart] });
  return problem ? (
    <Failed problem={problem} />
  ) : (
    <ChartBody {...{ chart, shown }} zone={storedZone()} data={data?.[0]} />
  );
}

export function ChartBody({ data, shown, ...props }: Props & { data?: ChartData }) {
  if (data?.state === "failed") return <Refusal problem={data.problem} />;
  if (data?.state !== "ready") {
    return (
      <p class="loading">
        {data?.total ? `Reading ${number(data.read)} of ${number(data.total)} records…` : "Loading…"}
      </p>
    );
  }
  const until = (shown.until_ms ?? data.now_ms) / 1000;
  const period = { from: until - shown.range_s, until, present: Math.min(until, data.now_ms / 1000) };
  const isOld = data.age_ms > OLD_MS && !isSettled(data, shown.until_ms);
  return (
    <>
      <Drawing {...props} period={period} result={data.result} />
      {isOld && <small class="warn">This is {duration(data.age_ms)} old.</small>}
      {props.chart.kind !== "line" && <Silences data={data} period={period} gapS={props.chart.gap_s} />}
      <Warnings streams={data.streams} />
    </>
  );
}

/** Only a line shows by itself that its records have stopped. */
function Silences({ data, period, gapS }: { data: Ready; period: Period; gapS?: number }) {
  // The usual interval is unknown here.
  const longS = gapS ?? (period.until - period.from) / 10;
  return (
    <>
      {Object.entries(data.newest_ms).map(([stream, ms = 0]) => {
        const ageS = period.present - ms / 1000;
        if (ms / 1000 < period.from)
          return (
            <small key={stream} class="warn">
              No record of {stream} in this range.
            </small>
          );
        if (ageS <= CURRENT_S) return null;
        return (
          <small key={stream} class={ageS > longS ? "warn" : "muted"}>
            The newest record of {stream} is {duration(ageS * 1000)} old.
          </small>
        );
      })}
    </>
  );
}

type DrawingProps = Omit<Props, "shown"> & { period: Period; result: SqlRows };

function Drawing(props: DrawingProps) {
  const { chart: saved, result, zone, period, onZoom } = props;
  const { kind, gap_s } = saved;
  const chart = useMemo(
    () => (kind === "line" || kind === "bar" ? chartOf(result, kind, gap_s) : undefined),
    [kind, result, gap_s],
  );
  if (result.rows.length === 0) return <p class="muted">No rows in this time range.</p>;
  if (chart) return <ResultChart {...{ chart, zone, period, onZoom }} marks={saved} />;
  if (kind === "number" && result.rows.length === 1) return <Numbers {...props} />;
  const rows = result.rows.map((row) => row.map((cell, index) => inZone(cell, result.columns[index]?.sql_type, zone)));
  return (
    <>
      {kind !== "table" && <Notice tone="warn">{NEEDS[kind]}</Notice>}
      <ResultTable columns={result.columns} rows={rows} marks={saved} />
      {result.has_more && <small class="muted">These are the first {result.rows.length} rows.</small>}
    </>
  );
}

function Numbers({ chart, result, zone, period }: DrawingProps) {
  const parts = ({ is_value, sql_type }: SqlRows["columns"][number], cell: string | null) => {
    if (is_value) return { text: numberLabel(cell, chart), beyond: breach(cell, chart) };
    const ageS = period.present - ((sql_type === INSTANT ? seconds(cell) : null) ?? NaN);
    if (ageS >= 0) return { text: `${duration(ageS * 1000)} old`, detail: inZone(cell, sql_type, zone) };
    return { text: visible(inZone(cell, sql_type, zone) ?? "–") };
  };
  return (
    <dl class="numbers">
      {result.columns.map((column, index) => {
        const { text, beyond, detail } = parts(column, result.rows[0]?.[index] ?? null);
        return (
          <div key={column.name}>
            <dt>{visible(column.name)}</dt>
            <dd class={beyond && "bad"}>{text}</dd>
            {(beyond ?? detail) && <dd class={beyond ? "detail bad" : "detail muted"}>{beyond ?? detail}</dd>}
          </div>
        );
      })}
    </dl>
  );
}

function inZone(cell: string | null, sqlType: string | undefined, zone: Zone): string | null {
  const time = sqlType === INSTANT ? seconds(cell) : null;
  return time === null ? cell : zonedTime(time * 1000, zone);
}
