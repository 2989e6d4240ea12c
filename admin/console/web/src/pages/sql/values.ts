// A chart's numbers as text, with their unit and thresholds.

import type { SavedChart } from "../../api";
import { visible } from "../../format";

export type Marks = Pick<SavedChart, "unit" | "threshold_low" | "threshold_high">;

/** A double has 15 exact digits. Rounding to them hides the errors of its arithmetic. */
const DIGITS_MAX = 15;

const formats = new Map<number, Intl.NumberFormat>();

/** At least two decimals, and this many significant digits. A year gets no comma. */
function formatWith(digits: number): Intl.NumberFormat {
  const options = {
    maximumFractionDigits: 2,
    maximumSignificantDigits: digits,
    roundingPriority: "morePrecision",
    useGrouping: "min2",
  } as const;
  const format = formats.get(digits) ?? new Intl.NumberFormat("en-US", options);
  formats.set(digits, format);
  return format;
}

export const thresholds = (marks: Marks): number[] =>
  [marks.threshold_low, marks.threshold_high].filter((limit) => limit !== undefined);

/** Rounds, but never to a whole number, and never onto or across a threshold: 99.996 is not 100. */
export function numberLabel(text: string | null | undefined, marks: Marks = {}): string {
  if (!text) return "–";
  const value = Number(text);
  if (!Number.isFinite(value)) return text;
  let label = "";
  for (let digits = 4; digits <= DIGITS_MAX; digits++) {
    // As text, it keeps the digits that a double lacks.
    label = formatWith(digits).format(text as `${number}`);
    const shown = Number(label.replaceAll(",", ""));
    const changesSide = thresholds(marks).some((limit) => Math.sign(shown - limit) !== Math.sign(value - limit));
    if (shown === value || (!Number.isInteger(shown) && !changesSide)) break;
  }
  return withUnit(label, marks);
}

export function withUnit(label: string, { unit }: Marks): string {
  if (!unit) return label;
  return unit === "%" ? `${label}%` : `${label} ${visible(unit)}`;
}

/** Such as `above 30 °C`, if the value is beyond a threshold. */
export function breach(text: string | null | undefined, marks: Marks): string | undefined {
  const value = text ? Number(text) : NaN;
  if (value < (marks.threshold_low ?? -Infinity)) return `below ${withUnit(String(marks.threshold_low), marks)}`;
  if (value > (marks.threshold_high ?? Infinity)) return `above ${withUnit(String(marks.threshold_high), marks)}`;
  return undefined;
}
