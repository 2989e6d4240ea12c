// Where a line over time breaks, and what its axis shows. Times are seconds since the epoch.

/** The arrival times that a live chart sees. */
export interface Period {
  from: number;
  until: number;
  /** Values are as old as they are at this time: now, or the end of a period in the past. */
  present: number;
}

/** A line bridges one missing reading, but not two. */
const INTERVALS_MAX = 2.5;
/** Points that are closer belong to one batch. */
const TIE_S = 0.0005;

/**
 * The longest silence that a line bridges. Undefined if it has only one time. If the points are only the extremes of
 * each `span`, neighbors can be two spans apart without any silence.
 */
export function silenceMax(times: number[], span: number, given?: number): number | undefined {
  const intervals = times.slice(1).map((time, index) => time - (times[index] ?? time));
  const sorted = intervals.filter((interval) => interval > TIE_S).sort((left, right) => left - right);
  // The upper quartile, so that irregular readings stay connected.
  const usual = sorted[Math.floor(0.75 * (sorted.length - 1))];
  const bridged = given ?? (usual && INTERVALS_MAX * usual);
  return bridged && Math.max(bridged, 2 * span);
}

/** The pairs of indexes between which a line is not drawn. */
export function gapsOf(points: number[], values: (number | null)[], silence = Infinity): [number, number][] {
  const gaps: [number, number][] = [];
  let previous: number | undefined;
  for (const [index, time] of points.entries()) {
    if (values[index] === null) continue;
    if (previous !== undefined && time - (points[previous] ?? time) > silence) gaps.push([previous, index]);
    previous = index;
  }
  return gaps;
}

/** Records that arrived in the period may be about another time, as an import of last year's readings is. */
function overlaps(points: number[], period: Period): boolean {
  const length = period.until - period.from;
  return (points.at(-1) ?? 0) >= period.from - length && (points[0] ?? 0) <= period.until + length;
}

/** A zoom selects arrival times. It would find no records at the times of an import that ends today. */
export function followsArrival(points: number[], period: Period): boolean {
  const length = period.until - period.from;
  return (points[0] ?? 0) >= period.from - length && (points.at(-1) ?? 0) <= period.until + length;
}

/** The whole period, so that silence at its end shows, and all points. */
export function axisRange(points: number[], period?: Period): [number, number] {
  const first = points[0] ?? 0;
  const last = points.at(-1) ?? 0;
  if (period && overlaps(points, period)) return [Math.min(first, period.from), Math.max(last, period.until)];
  return first < last ? [first, last] : [first - 60, last + 60];
}
