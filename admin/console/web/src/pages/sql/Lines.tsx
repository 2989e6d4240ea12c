// Draws lines on a canvas, with their gaps and thresholds.

import { useEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import { theme } from "../../ui/Chart";
import { wallClock, type Zone } from "../../zone";
import type { LineChart } from "./chart";
import { axisRange, followsArrival, type Period } from "./timeline";
import { thresholds, withUnit, type Marks } from "./values";

export interface LinesProps {
  chart: LineChart;
  marks: Marks;
  zone: Zone;
  period?: Period;
  onHover: (index: number | null) => void;
  /** The user has dragged across these times. */
  onZoom?: (from: number, until: number) => void;
}

/** A shorter drag is a click. */
const DRAG_PX_MIN = 8;

export function Lines(props: LinesProps) {
  const { chart, zone, period, marks } = props;
  const host = useRef<HTMLDivElement>(null);
  const drawn = useRef<uPlot | null>(null);
  // The plot outlives an update of its data, so it reads the newest props from here.
  const latest = useRef(props);
  latest.current = props;
  const zooms = Boolean(props.onZoom && period && chart.isTime && followsArrival(chart.points, period));
  const shape = JSON.stringify([chart.isTime, chart.series.length, zone, zooms]);
  useEffect(() => {
    const element = host.current;
    if (!element) return;
    const plot = new uPlot(options(element, latest, zooms), [[]], element);
    const resize = new ResizeObserver(() => plot.setSize({ width: element.clientWidth, height: element.clientHeight }));
    resize.observe(element);
    drawn.current = plot;
    return () => {
      resize.disconnect();
      plot.destroy();
    };
  }, [shape, zooms]);
  useEffect(() => {
    // Null would break a line wherever only another series has a point.
    const columns = chart.series.map(({ values }) => values.map((value) => value ?? undefined));
    drawn.current?.setData([chart.points, ...columns]);
  }, [shape, chart, period?.until, marks.unit, marks.threshold_low, marks.threshold_high]);
  return <div ref={host} class="plot" aria-hidden="true" />;
}

function options(host: HTMLElement, latest: { current: LinesProps }, zooms: boolean): uPlot.Options {
  const { axis, grid, swatch } = theme(host);
  const { chart, zone } = latest.current;
  const xRange = () => axisRange(latest.current.chart.points, chart.isTime ? latest.current.period : undefined);
  const yLabels = (_plot: uPlot, ticks: number[]) =>
    ticks.map((tick) => withUnit(tickFormat.format(tick), latest.current.marks));
  return {
    width: host.clientWidth,
    height: host.clientHeight,
    padding: [10, 32, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: zooms, y: false, setScale: false, dist: DRAG_PX_MIN }, points: { show: false } },
    hooks: {
      setCursor: [(plot) => latest.current.onHover(plot.cursor.idx ?? null)],
      setSelect: [(plot) => zoom(plot, latest.current)],
      drawAxes: [(plot) => drawThresholds(plot, latest.current.marks)],
    },
    scales: {
      x: { time: chart.isTime, range: xRange },
      y: { range: (_, min, max) => valueRange([min, max, ...thresholds(latest.current.marks)]) },
    },
    axes: [
      { ...axis, size: 28, space: 90, grid: { show: false }, ...(chart.isTime && { values: timeLabels(zone) }) },
      { ...axis, size: axisWidth, grid: { stroke: grid, width: 1 }, values: yLabels },
    ],
    ...(zone === "utc" && { tzDate: (seconds) => uPlot.tzDate(new Date(seconds * 1000), "Etc/UTC") }),
    series: [{}, ...chart.series.map((_, line) => ({ ...brokenLine(latest, line, swatch(line)), width: 1.5 }))],
  };
}

/** Each piece of a line ends in a dot, so that a lone reading shows. */
function brokenLine(latest: { current: LinesProps }, line: number, color: () => string): uPlot.Series {
  const gaps = () => latest.current.chart.series[line]?.gaps ?? [];
  const pixel = (plot: uPlot, index: number) => Math.round(plot.valToPos(plot.data[0][index] ?? 0, "x", true));
  const ends = () => {
    const values = latest.current.chart.series[line]?.values ?? [];
    const outer = [values.findIndex((value) => value !== null), values.findLastIndex((value) => value !== null)];
    return [...outer.filter((index) => index >= 0), ...gaps().flat()];
  };
  return {
    stroke: color,
    // A pixel beside each end stays, for the vertical line of a batch.
    gaps: (plot) => gaps().map(([last, next]) => [pixel(plot, last) + 1, pixel(plot, next) - 1]),
    points: { fill: color, size: 4, filter: (_plot, _series, showsAll) => (showsAll ? null : ends()) },
  };
}

function valueRange(values: (number | null)[]): uPlot.Range.MinMax {
  const known = values.filter((value) => value !== null);
  return known.length > 0 ? uPlot.rangeNum(Math.min(...known), Math.max(...known), 0.1, true) : [0, 1];
}

function drawThresholds(plot: uPlot, marks: Marks) {
  const { ctx, bbox } = plot;
  ctx.save();
  ctx.strokeStyle = getComputedStyle(plot.root).color;
  ctx.lineWidth = devicePixelRatio;
  ctx.setLineDash([6 * devicePixelRatio, 4 * devicePixelRatio]);
  ctx.beginPath();
  for (const limit of thresholds(marks)) {
    const y = Math.round(plot.valToPos(limit, "y", true)) + 0.5;
    ctx.moveTo(bbox.left, y);
    ctx.lineTo(bbox.left + bbox.width, y);
  }
  ctx.stroke();
  ctx.restore();
}

function zoom(plot: uPlot, { onZoom }: LinesProps) {
  const { left, width } = plot.select;
  plot.setSelect({ left: 0, top: 0, width: 0, height: 0 }, false);
  if (width >= DRAG_PX_MIN) onZoom?.(plot.posToVal(left, "x"), plot.posToVal(left + width, "x"));
}

const tickFormat = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 12, useGrouping: "min2" });

const axisWidth = (_plot: uPlot, labels: (string | null)[] | null): number =>
  16 + 7 * Math.max(3, ...(labels ?? []).map((label) => label?.length ?? 0));

function timeLabels(zone: Zone): uPlot.Axis.DynamicValues {
  return (_plot, ticks, _axis, _space, stepS) =>
    ticks.map((seconds) => {
      const text = wallClock(seconds * 1000, zone);
      return text.slice(...differingPart(stepS)).replace("T", " ");
    });
}

/** The part of `2026-01-31T12:00:00.000` in which the ticks differ. */
function differingPart(stepS: number): [number, number] {
  if (stepS >= 86_400) return [0, 10];
  if (stepS >= 3_600) return [5, 16];
  if (stepS >= 60) return [11, 16];
  return stepS >= 1 ? [11, 19] : [11, 23];
}
