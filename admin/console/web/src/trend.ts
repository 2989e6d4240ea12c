// The recent values of what the pages have shown. The cluster keeps no history, so trends begin when a tab first shows them.

export interface Sample {
  at: number;
  /** Empty: a gap. */
  values: number[];
}

const SPAN_MS = 15 * 60_000;
const TRENDS_MAX = 500;

/** A longer pause between samples is a gap in the line. */
const GAP_MS = 20_000;

/** The least recently used comes first. */
let trends = new Map<string, Sample[]>();

/** Lets trends outlive a reload. The storage has room for the most recent. */
export function persistTrends(): void {
  trends = new Map(JSON.parse(sessionStorage.getItem("trends") ?? "[]") as [string, Sample[]][]);
  addEventListener("pagehide", () => sessionStorage.setItem("trends", JSON.stringify([...trends].slice(-50))));
}

/** Adds a sample unless it is there already, and returns the trend. */
export function trend(name: string[], at: number, values: number[]): Sample[] {
  const key = JSON.stringify(name);
  let samples = trends.get(key) ?? [];
  const last = samples.at(-1);
  if (last && last.at >= at) return samples;
  const gap = last && at - last.at > GAP_MS ? [{ at: last.at + 1, values: [] }] : [];
  samples = [...samples, ...gap, { at, values }].filter((sample) => at - sample.at <= SPAN_MS);
  trends.delete(key);
  trends.set(key, samples);
  const [oldest] = trends.keys();
  if (trends.size > TRENDS_MAX && oldest) trends.delete(oldest);
  return samples;
}

/** The change per second of the first value, over the last minute. Undefined until ten seconds are known. */
export function slope(samples: Sample[]): number | undefined {
  const last = samples.at(-1);
  if (!last) return undefined;
  const first = samples.find((sample) => sample.values.length > 0 && last.at - sample.at <= 60_000) ?? last;
  const seconds = (last.at - first.at) / 1000;
  return seconds < 10 ? undefined : ((last.values[0] ?? 0) - (first.values[0] ?? 0)) / seconds;
}
