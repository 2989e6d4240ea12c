// A trend as a line chart, or as a sparkline in a table.

import { useEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { clock } from "../format";
import type { Sample } from "../trend";

interface Props {
  title: string;
  /** One for each of a sample's values. The color is a class of the stylesheet. */
  lines: { name: string; color: "blue" | "teal" | "red" }[];
  samples: Sample[];
  format: (value: number) => string;
  /** The distances that the lines of the grid may have, ascending. By default they are decimal. */
  steps?: number[];
}

export const BYTE_STEPS = Array.from({ length: 44 }, (_, power) => 2 ** power);
export const SECOND_STEPS = [
  1, 2, 5, 15, 30, 60, 300, 900, 1_800, 3_600, 21_600, 86_400, 604_800, 8_640_000, 17_280_000,
];

const HEIGHT = 140;

/** The time axis is at least this long, so that the first samples don't fill it. */
const SPAN_S_MIN = 60;

export function Chart(props: Props) {
  const { title, lines, samples, format } = props;
  const host = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | null>(null);
  const initial = useRef(props);
  const [hovered, setHovered] = useState<number | null>(null);

  useEffect(() => {
    const element = host.current;
    if (!element) return;
    const created = new uPlot(options(initial.current, element, setHovered), [[]], element);
    const resize = new ResizeObserver(() => created.setSize({ width: element.clientWidth, height: HEIGHT }));
    resize.observe(element);
    plot.current = created;
    return () => {
      resize.disconnect();
      created.destroy();
    };
  }, []);

  useEffect(() => {
    const columns = initial.current.lines.map((_, line) => samples.map((sample) => sample.values[line] ?? null));
    plot.current?.setData([samples.map((sample) => sample.at / 1000), ...columns]);
  }, [samples]);

  const shown = samples.at(hovered ?? -1);
  return (
    <figure class="chart panel">
      <figcaption>
        <strong>{title}</strong>
        {hovered !== null && shown && <span class="muted">{clock(shown.at)}</span>}
        {lines.map(({ name, color }, line) => (
          <span key={name}>
            <i class={`swatch ${color}`} /> {name}{" "}
            <b>{shown?.values[line] === undefined ? "–" : format(shown.values[line])}</b>
          </span>
        ))}
        {hovered === null && samples[0] && <span class="muted">watched since {clock(samples[0].at)}</span>}
      </figcaption>
      <div ref={host} class="plot" aria-hidden="true" />
    </figure>
  );
}

function options(
  { lines, format, steps }: Props,
  host: HTMLElement,
  onHover: (index: number | null) => void,
): uPlot.Options {
  const { axis, grid, swatch } = theme(host);
  return {
    width: host.clientWidth,
    height: HEIGHT,
    padding: [10, 24, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, points: { show: false } },
    hooks: { setCursor: [(plot) => onHover(plot.cursor.idx ?? null)] },
    scales: {
      x: { range: ({ data: [times] }) => timeRange(times[0] ?? 0, times[times.length - 1] ?? 0) },
      y: { range: (_, __, max) => [0, Math.max(max * 1.15, 2)] },
    },
    axes: [
      { ...axis, size: 24, space: 90, grid: { show: false }, values: (_, ticks) => ticks.map((s) => clock(s * 1000)) },
      {
        ...axis,
        ...(steps && { incrs: steps }),
        size: 62,
        grid: { stroke: grid, width: 1 },
        values: (_, ticks) => ticks.map(format),
      },
    ],
    series: [
      {},
      ...lines.map((_, line) => ({
        stroke: swatch(line),
        width: 2,
        points: { show: (plot: uPlot) => plot.data[0].length === 1, fill: swatch(line) },
      })),
    ],
  };
}

/** A canvas knows no stylesheet. Reading the colors at each draw follows the theme. */
export function theme(host: HTMLElement) {
  const text = () => getComputedStyle(host).color;
  const grid = () => getComputedStyle(host).borderTopColor;
  const swatch = (line: number) => () =>
    getComputedStyle(host.parentElement?.querySelectorAll(".swatch")[line] ?? host).backgroundColor;
  const axis = { stroke: text, font: "11px system-ui, sans-serif", ticks: { show: false } };
  return { axis, grid, swatch };
}

function timeRange(first: number, last: number): uPlot.Range.MinMax {
  return [Math.min(first, last - SPAN_S_MIN), last];
}

/** The first value of the samples, from zero to its maximum. */
export function Sparkline({ samples }: { samples: Sample[] }) {
  const known = samples.flatMap(({ at, values: [value] }) => (value === undefined ? [] : [{ at, value }]));
  const [start, end] = [known[0]?.at ?? 0, known.at(-1)?.at ?? 0];
  const top = Math.max(1, ...known.map(({ value }) => value));
  const points = known.map(({ at, value }) => `${(60 * (at - start)) / (end - start || 1)},${17 - (16 * value) / top}`);
  return (
    <svg class="sparkline" width="60" height="18" aria-hidden="true">
      <polyline points={points.join(" ")} />
    </svg>
  );
}
