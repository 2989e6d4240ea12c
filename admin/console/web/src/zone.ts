// Times on dashboards, in the browser's zone or in UTC. Each names its offset, which daylight saving time may change.

import { iso } from "./format";

export type Zone = "local" | "utc";

export const storedZone = (): Zone => (localStorage.getItem("zone") === "utc" ? "utc" : "local");
export const storeZone = (zone: Zone): void => localStorage.setItem("zone", zone);

const offsetMs = (ms: number, zone: Zone): number => (zone === "utc" ? 0 : -60_000 * new Date(ms).getTimezoneOffset());

/** What a clock in the zone shows: `2026-01-31T12:00:00.000`. */
export const wallClock = (ms: number, zone: Zone): string => iso(ms + offsetMs(ms, zone)).slice(0, -1);

export const fromWallClock = (text: string, zone: Zone): number => Date.parse(zone === "utc" ? `${text}Z` : text);

/** `UTC`, or `UTC+05:45`. */
export function zoneName(ms: number, zone: Zone): string {
  const offset = offsetMs(ms, zone);
  if (offset === 0) return "UTC";
  return `UTC${offset < 0 ? "-" : "+"}${iso(Math.abs(offset)).slice(11, 16)}`;
}

/** `2026-01-31 12:00:00 UTC+05:45`. */
export function zonedTime(ms: number, zone: Zone): string {
  return `${wallClock(ms, zone).slice(0, 19).replace("T", " ")} ${zoneName(ms, zone)}`;
}
