// Numbers, times and users' text, as the pages show them. Times are UTC, as in the `braid` command.

const whole = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });

/** Control characters, and those that reorder or hide text. */
// eslint-disable-next-line no-control-regex
export const INVISIBLE = /[\x00-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2066-\u2069\ufeff]/g;

export const HOUR_MS = 3_600_000;

const UNITS_MS = { d: 24 * HOUR_MS, h: HOUR_MS, m: 60_000, s: 1000 };

export function number(value: number): string {
  if (value > 0 && value < 0.1) return "<0.1";
  return value < 10 && !Number.isInteger(value) ? value.toFixed(1) : whole.format(value);
}

export function counted(count: number, noun: string): string {
  return `${number(count)} ${noun}${count === 1 ? "" : "s"}`;
}

export function percent(value: number): string {
  if (value > 99 && value < 100) return ">99%";
  return value > 0 && value < 1 ? "<1%" : `${whole.format(value)}%`;
}

export function bytes(value: number): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), units.length - 1);
  return `${number(value / 1024 ** power)} ${units[power]}`;
}

/** The two largest units: `3h 20m`. */
export function duration(ms: number): string {
  const units = Object.entries(UNITS_MS);
  const first = units.findIndex(([, size]) => ms >= size);
  if (first < 0) return ms === 0 ? "0s" : "<1s";
  const parts = units.slice(first, first + 2).map(([unit, size]) => {
    const count = Math.floor(ms / size);
    ms -= count * size;
    return count > 0 ? `${count}${unit}` : "";
  });
  return parts.join(" ").trim();
}

export const iso = (ms: number) => new Date(ms).toISOString();
export const timestamp = (ms: number) => iso(ms).slice(0, -1).replace("T", " ");
export const dateTime = (ms: number) => `${timestamp(ms).slice(0, 19)} UTC`;
export const clock = (ms: number) => iso(ms).slice(11, 19);

export const TIME_HINT = "A time such as 2026-01-31 12:00 (UTC), or how long ago: 15m, 2h, 1d";

/** Parses what `TIME_HINT` describes. A time may name its zone. */
export function parseTime(text: string): number | undefined {
  const ago = /^(\d{1,6}(?:\.\d+)?) ?([smhd])(?: ago)?$/.exec(text.trim());
  if (ago) return Math.max(0, Math.round(Date.now() - Number(ago[1]) * UNITS_MS[ago[2] as keyof typeof UNITS_MS]));
  const time = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?))? ?(?:Z|UTC|([+-]\d\d:\d\d))?$/.exec(
    text.trim(),
  );
  if (!time?.[1]) return undefined;
  const ms = Date.parse(`${time[1]}T${time[2] ?? "00:00"}${time[3] ?? "Z"}`);
  // `Date` takes 30 February for a day in March.
  return ms >= 0 && iso(Date.parse(time[1])).startsWith(time[1]) ? ms : undefined;
}

export const shardName = (id: number) => `shardId-${String(id).padStart(12, "0")}`;

/** Shows invisible characters as escapes, except those in `keep`. */
export function visible(text: string, keep = ""): string {
  const named: Record<string, string> = { "\n": "\\n", "\r": "\\r", "\t": "\\t" };
  const escape = (char: string) => named[char] ?? `\\u${char.charCodeAt(0).toString(16).padStart(4, "0")}`;
  return text.replace(INVISIBLE, (char) => (keep.includes(char) ? char : escape(char)));
}

/** The cluster's messages begin in lower case, and have no full stop. */
export function sentence(message: string): string {
  const text = visible(message, "\n");
  return text.charAt(0).toUpperCase() + text.slice(1) + (/[.?!]$/.test(text) ? "" : ".");
}
