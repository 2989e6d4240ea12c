// A shard's color, from its writes in percent of its limit. Throttled writes count, so it can exceed 100.

export const HEAT_LEVELS = [
  { below: Number.MIN_VALUE, label: "idle" },
  { below: 25, label: "< 25%" },
  { below: 50, label: "< 50%" },
  { below: 80, label: "< 80%" },
  { below: 100, label: "< 100%" },
  { below: Infinity, label: "over its limit" },
];

/** A class of the stylesheet. Undefined: the load is not known. */
export function heat(percent: number | undefined): string {
  return percent === undefined ? "heat-unknown" : `heat-${HEAT_LEVELS.findIndex(({ below }) => percent < below)}`;
}
