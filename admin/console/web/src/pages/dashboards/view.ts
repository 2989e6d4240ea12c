// What a viewer sees of a dashboard: the URL may hold another range and other variables than the saved ones.

import type { Dashboard, SavedChart } from "../../api";
import { navigate, param, withParams } from "../../router";
import { variablesIn } from "../../syntax";

export function shownDashboard(saved: Dashboard): Dashboard {
  const until_ms = param("until") === "now" ? undefined : wholeNumber(param("until"), 13) || saved.until_ms;
  const range_s = wholeNumber(param("range"), 9) || saved.range_s;
  return { ...saved, range_s, until_ms, variables: shownVariables(saved.charts, saved) };
}

/** Zero unless it is a whole number. With more digits, a time would be beyond what `Date` can show. */
function wholeNumber(text: string, digitsMax: number): number {
  return /^\d+$/.test(text) && text.length <= digitsMax ? Number(text) : 0;
}

/** The variables that these charts name, by name. Undefined if there are none. */
export function shownVariables(charts: SavedChart[], { variables = {} }: Dashboard): Dashboard["variables"] {
  const saved = new Map(Object.entries(variables));
  const names = [...new Set(charts.flatMap(({ sql }) => variablesIn(sql)))].sort();
  // An empty value is left out of a URL, so each has a prefix.
  const valueOf = (name: string) => (param(`$${name}`) ? param(`$${name}`).slice(1) : (saved.get(name) ?? ""));
  return names.length > 0 ? Object.fromEntries(names.map((name) => [name, valueOf(name)])) : undefined;
}

export function differs(shown: Dashboard, saved: Dashboard): boolean {
  const isChanged = ([name, value]: [string, string | undefined]) => value !== (saved.variables?.[name] ?? "");
  const hasOtherRange = shown.range_s !== saved.range_s || shown.until_ms !== saved.until_ms;
  return hasOtherRange || Object.entries(shown.variables ?? {}).some(isChanged);
}

export const showVariable = (name: string, value: string) => navigate(withParams({ [`$${name}`]: `:${value}` }));

export const showLast = (rangeS: string) => navigate(withParams({ range: rangeS, until: "now" }));

/** In whole seconds. The browser's Back button undoes it. */
export function showBetween(fromS: number, untilS: number) {
  const range = Math.max(1, Math.ceil(untilS) - Math.floor(fromS));
  navigate(withParams({ range, until: Math.ceil(untilS) * 1000 }));
}
