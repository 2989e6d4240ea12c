// Draws the chart of a result. The table below has the same values, so screen readers skip the drawing.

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

function valueLabel({ values, texts }: Series, index: number): string {
  const text = texts[index];
  return text && /^-?\d+$/.test(text) ? exact.format(BigInt(text)) : format(values[index]);
}

export function ResultChart({ chart }: { chart: Chart }) {
  const [hovered, setHovered] = useState<number | null>(null);
  const point = chart.kind === "lines" && hovered !== null ? chart.points[hovered] : undefined;
  const isTime = chart.kind === "lines" && chart.isTime;
  return (
    <figure class="chart panel result-chart">
      <figcaption>
        <strong>{visible(chart.title)}</strong>
        {point !== undefined && <span class="muted">{isTime ? dateTime(point * 1000) : format(point)}</span>}
        {chart.series.map((line, index) => (
          <span key={line.name}>
            <i class={`swatch ${COLORS[index]}`} /> {visible(line.name)}{" "}
            {hovered !== null && <b>{valueLabel(line, hovered)}</b>}
          </span>
        ))}
      </figcaption>
      {chart.kind === "bars" ? <Bars chart={chart} /> : <Lines chart={chart} onHover={setHovered} />}
      {chart.note && <small class="muted">{visible(chart.note)}</small>}
    </figure>
  );
}

function Bars({ chart: { labels, series } }: Of<"bars">) {
  const all = series.flatMap(({ values }) => values.map((value) => value ?? 0));
  const [low, high] = [Math.min(0, ...all), Math.max(0, ...all)];
  const share = (length: number) => `${(100 * length) / (high - low || 1)}%`;
  return (
    <div class="bars" aria-hidden="true">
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
              <span class="number">{valueLabel(bars, row)}</span>
            </div>
          );
        }),
      )}
    </div>
  );
}

function Lines({ chart, onHover }: Of<"lines"> & { onHover: (index: number | null) => void }) {
  const host = useRef<HTMLDivElement>(null);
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
      scales: { x: { time: chart.isTime, range: (_, min, max) => (min < max ? [min, max] : [min - 60, max + 60]) } },
      axes: [
        { ...axis, size: 28, space: 110, grid: { show: false }, ...(chart.isTime && { values: timeLabels }) },
        { ...axis, size: 72, grid: { stroke: grid, width: 1 } },
      ],
      tzDate: (seconds) => uPlot.tzDate(new Date(seconds * 1000), "Etc/UTC"),
      series: [
        {},
        ...chart.series.map((_, line) => ({
          stroke: swatch(line),
          width: 2,
          spanGaps: true,
          points: { fill: swatch(line) },
        })),
      ],
    };
    const plot = new uPlot(options, [chart.points, ...chart.series.map(({ values }) => values)], element);
    const resize = new ResizeObserver(() => plot.setSize({ width: element.clientWidth, height: HEIGHT }));
    resize.observe(element);
    return () => {
      resize.disconnect();
      plot.destroy();
    };
  }, [chart, onHover]);
  return <div ref={host} class="plot" aria-hidden="true" />;
}

/** The part of `2026-01-31T12:00:00.000Z` in which the ticks differ. */
function timeLabels(_plot: uPlot, ticks: number[], _axis: number, _space: number, stepS: number): string[] {
  const [start, end] = stepS >= 86_400 ? [0, 10] : stepS >= 60 ? [5, 16] : stepS >= 1 ? [11, 19] : [11, 23];
  return ticks.map((seconds) => new Date(seconds * 1000).toISOString().slice(start, end).replace("T", " "));
}
