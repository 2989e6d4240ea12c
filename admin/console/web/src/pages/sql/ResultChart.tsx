// Draws the chart of a result. Screen readers skip a drawing if a table has the same values.

import { useEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { dateTime, visible } from "../../format";
import { theme } from "../../ui/Chart";
import { COLORS, type Chart, type Series } from "./chart";

type Of<Kind> = { chart: Extract<Chart, { kind: Kind }> };

const HEIGHT = 260;
const digits = new Intl.NumberFormat("en-US", { maximumFractionDigits: 2, maximumSignificantDigits: 4 });
const exact = new Intl.NumberFormat("en-US", { maximumFractionDigits: 2 });
const format = (value: number | null | undefined) =>
  typeof value === "number" ? (Math.abs(value) < 100 ? digits : exact).format(value) : "–";

export function numberLabel(text: string | null | undefined): string {
  if (!text) return "–";
  if (!Number.isFinite(Number(text))) return text;
  // As text, it keeps the digits that a double lacks.
  return (Math.abs(Number(text)) < 100 ? digits : exact).format(text as `${number}`);
}

/** Series may have their points at different times, so this is the last value up to the index. */
const lastLabel = ({ texts }: Series, index: number): string =>
  numberLabel(texts.findLast((text, at) => at <= index && text));

/** A live chart has its title elsewhere, and shows its newest values. */
export function ResultChart({ chart, isLive = false }: { chart: Chart; isLive?: boolean }) {
  const [hovered, setHovered] = useState<number | null>(null);
  const point = chart.kind === "lines" && hovered !== null ? chart.points[hovered] : undefined;
  const isTime = chart.kind === "lines" && chart.isTime;
  return (
    <figure class="chart panel result-chart">
      <figcaption>
        {!isLive && <strong>{visible(chart.title)}</strong>}
        {point !== undefined && <span class="muted">{isTime ? dateTime(point * 1000) : format(point)}</span>}
        {chart.series.map((line, index) => (
          <span key={line.name}>
            <i class={`swatch ${COLORS[index]}`} /> {visible(line.name)}{" "}
            {chart.kind === "lines" && (isLive || hovered !== null) && <b>{lastLabel(line, hovered ?? Infinity)}</b>}
          </span>
        ))}
      </figcaption>
      {chart.kind === "bars" ? <Bars chart={chart} isLive={isLive} /> : <Lines chart={chart} onHover={setHovered} />}
      {chart.note && <small class="muted">{visible(chart.note)}</small>}
    </figure>
  );
}

function Bars({ chart: { labels, series }, isLive }: Of<"bars"> & { isLive: boolean }) {
  const all = series.flatMap(({ values }) => values.map((value) => value ?? 0));
  const [low, high] = [Math.min(0, ...all), Math.max(0, ...all)];
  const share = (length: number) => `${(100 * length) / (high - low || 1)}%`;
  return (
    <div class="bars" aria-hidden={!isLive}>
      {labels.map((label, row) =>
        series.map((bars, index) => {
          const value = bars.values[row] ?? 0;
          return (
            <div key={`${row} ${bars.name}`} class={index === 0 ? "first" : ""}>
              <span>{index === 0 && visible(label)}</span>
              <span>
                <i
                  class={COLORS[index]}
                  style={{ marginLeft: share(Math.min(value, 0) - low), width: share(Math.abs(value)) }}
                />
              </span>
              <span class="number">{numberLabel(bars.texts[row])}</span>
            </div>
          );
        }),
      )}
    </div>
  );
}

function Lines({ chart, onHover }: Of<"lines"> & { onHover: (index: number | null) => void }) {
  const host = useRef<HTMLDivElement>(null);
  const drawn = useRef<uPlot | null>(null);
  const [isTime, count] = [chart.isTime, chart.series.length];
  useEffect(() => {
    const element = host.current;
    if (!element) return;
    const { axis, grid, swatch } = theme(element);
    const options: uPlot.Options = {
      width: element.clientWidth,
      height: HEIGHT,
      padding: [10, 32, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false }, points: { show: false } },
      hooks: { setCursor: [(plot) => onHover(plot.cursor.idx ?? null)] },
      scales: { x: { time: isTime, range: (_, min, max) => (min < max ? [min, max] : [min - 60, max + 60]) } },
      axes: [
        { ...axis, size: 28, space: 110, grid: { show: false }, ...(isTime && { values: timeLabels }) },
        { ...axis, size: axisWidth, grid: { stroke: grid, width: 1 } },
      ],
      tzDate: (seconds) => uPlot.tzDate(new Date(seconds * 1000), "Etc/UTC"),
      series: [
        {},
        ...Array.from({ length: count }, (_, line) => ({
          stroke: swatch(line),
          width: 1.5,
          spanGaps: true,
          points: { fill: swatch(line) },
        })),
      ],
    };
    const plot = (drawn.current = new uPlot(options, [[]], element));
    const resize = new ResizeObserver(() => plot.setSize({ width: element.clientWidth, height: HEIGHT }));
    resize.observe(element);
    return () => {
      resize.disconnect();
      plot.destroy();
    };
  }, [isTime, count, onHover]);
  useEffect(() => drawn.current?.setData([chart.points, ...chart.series.map(({ values }) => values)]), [chart]);
  return <div ref={host} class="plot" aria-hidden="true" />;
}

const axisWidth = (_plot: uPlot, labels: (string | null)[] | null): number =>
  24 + 8 * Math.max(3, ...(labels ?? []).map((label) => label?.length ?? 0));

/** The part of `2026-01-31T12:00:00.000Z` in which the ticks differ. */
function timeLabels(_plot: uPlot, ticks: number[], _axis: number, _space: number, stepS: number): string[] {
  const [start, end] = stepS >= 86_400 ? [0, 10] : stepS >= 60 ? [5, 16] : stepS >= 1 ? [11, 19] : [11, 23];
  return ticks.map((seconds) => new Date(seconds * 1000).toISOString().slice(start, end).replace("T", " "));
}
