// The geometry of the lineage. x is the hash range, from 0 to 1. y is time in pixels: now at the top, the past below.
//
// A shard is a strand. A split or merge is a crossing, in which ribbons lead from the parents' keys to the children's.
// Crossings are evenly spaced, because they come in bursts with days between them.

import type { Shard } from "../../api";

export interface Strand {
  shard: Shard;
  left: number;
  right: number;
  top: number;
  bottom: number;
  /** SVG paths, from each parent. */
  ribbons: string[];
}

export interface Braid {
  strands: Strand[];
  crossings: { at_s: number; y: number }[];
  height: number;
  /** The number of older crossings that are left out. */
  omitted: number;
}

const CROSSINGS_MAX = 6;
const RIBBON_PX = 44;
const STRAND_PX_MIN = 24;
const HEIGHT_PX_MIN = 250;

/** A strand's width, as a share of its shard's hash range. */
const THICKNESS = 0.42;

/** Lays out the shards that overlap the part of the hash range from `start` to `end`. */
export function layOut(all: Shard[], start: number, end: number): Braid {
  const shards = all.filter((shard) => shard.end > start && shard.start < end);
  const byId = new Map(shards.map((shard) => [shard.id, shard]));
  const parentsOf = (shard: Shard) => shard.parents.flatMap((id) => byId.get(id) ?? []);
  // A child is always created in a later second than its parents.
  const replacedAt = new Map(shards.flatMap((child) => parentsOf(child).map(({ id }) => [id, child.created_s])));
  const times = [...new Set(replacedAt.values())].sort((a, b) => b - a);
  const shown = times.slice(0, CROSSINGS_MAX);

  const strandPx = Math.max(STRAND_PX_MIN, (HEIGHT_PX_MIN - shown.length * RIBBON_PX) / (shown.length + 1));
  const height = shown.length * (strandPx + RIBBON_PX) + strandPx;
  const crossingTop = new Map(shown.map((at_s, row) => [at_s, strandPx + row * (strandPx + RIBBON_PX)]));

  /** Where a key is within a shard's strand. */
  const x = (shard: Shard, key: number) => {
    const clip = (value: number) => Math.min(Math.max(value, start), end);
    const middle = (clip(shard.start) + clip(shard.end)) / 2;
    return (middle + (clip(key) - middle) * THICKNESS - start) / (end - start);
  };

  const ribbon = (child: Shard, parent: Shard, top: number) => {
    const keys = [Math.max(child.start, parent.start), Math.min(child.end, parent.end)] as const;
    const [a, b, c, d] = [x(child, keys[0]), x(parent, keys[0]), x(parent, keys[1]), x(child, keys[1])];
    const [middle, bottom] = [top + RIBBON_PX / 2, top + RIBBON_PX];
    return `M${a},${top}C${a},${middle} ${b},${middle} ${b},${bottom}H${c}C${c},${middle} ${d},${middle} ${d},${top}Z`;
  };

  const strands = shards.flatMap((shard): Strand[] => {
    const replaced = replacedAt.get(shard.id);
    const upper = replaced === undefined ? -RIBBON_PX : crossingTop.get(replaced);
    if (upper === undefined) return [];
    const parents = parentsOf(shard);
    const lower = parents.length > 0 ? crossingTop.get(shard.created_s) : undefined;
    const ribbons = lower === undefined ? [] : parents.map((parent) => ribbon(shard, parent, lower));
    const [left, right] = [x(shard, shard.start), x(shard, shard.end)];
    return [{ shard, left, right, top: upper + RIBBON_PX, bottom: lower ?? height, ribbons }];
  });
  const crossings = [...crossingTop].map(([at_s, top]) => ({ at_s, y: top + RIBBON_PX / 2 }));
  return { strands, crossings, height, omitted: times.length - shown.length };
}
