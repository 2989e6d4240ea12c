// The hash range as a bar: each open shard is as wide as its range, and colored by its load.

import { useLayoutEffect, useRef } from "preact/hooks";
import type { Shard } from "../../api";
import { percent } from "../../format";
import { heat, HEAT_LEVELS } from "./heat";

export interface ShardView {
  /** In the order of their keys. */
  open: Shard[];
  selected: Shard | undefined;
  /** In percent of the write limit. Undefined if it is not known. */
  loadOf: (shard: Shard) => number | undefined;
  select: (shard: Shard) => void;
}

/** More segments would be too thin to see. Beyond this, neighbors share one, and the busiest stands for them. */
const SEGMENTS_MAX = 128;

export function HashBar({ open, selected, loadOf, select }: ShardView) {
  const bar = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    if (bar.current?.contains(document.activeElement)) bar.current.querySelector<HTMLElement>(".selected")?.focus();
  }, [selected]);

  const index = selected ? open.indexOf(selected) : -1;
  const onKeyDown = (event: KeyboardEvent) => {
    const target =
      open[{ ArrowLeft: index - 1, ArrowRight: index + 1, Home: 0, End: open.length - 1 }[event.key] ?? -1];
    if (!target) return;
    event.preventDefault();
    select(target);
  };

  const size = Math.ceil(open.length / SEGMENTS_MAX);
  const segments = [];
  for (let first = 0; first < open.length; first += size) {
    const members = open.slice(first, first + size);
    const busiest = members.reduce((a, b) => ((loadOf(b) ?? -1) > (loadOf(a) ?? -1) ? b : a));
    const isSelected = index >= first && index < first + size;
    const load = loadOf(busiest);
    const state = load === undefined ? "load unknown" : `${percent(load)} of its write limit`;
    const label = `Shard ${busiest.id}: ${state}${members.length > 1 ? `, the busiest of ${members.length}` : ""}`;
    segments.push(
      <button
        key={first}
        class={`${heat(load)} ${isSelected ? "selected" : ""}`}
        style={{ flexGrow: 1000 * members.reduce((sum, shard) => sum + shard.end - shard.start, 0) }}
        title={label}
        aria-label={label}
        aria-pressed={isSelected}
        tabIndex={isSelected || (index < 0 && first === 0) ? 0 : -1}
        onClick={() => select(busiest)}
      >
        <span>
          <b>{busiest.id}</b> {load === undefined ? "?" : percent(load)}
        </span>
      </button>,
    );
  }
  return (
    <>
      <div class="axis muted" aria-hidden="true">
        <span>0</span>
        <span>{size > 1 ? `hash keys; each segment shows the busiest of ${size} shards` : "hash keys"}</span>
        <span>
          2<sup>128</sup>
        </span>
      </div>
      <div
        ref={bar}
        class={open.length > 32 ? "hash-bar dense" : "hash-bar"}
        role="toolbar"
        aria-label="Open shards"
        onKeyDown={onKeyDown}
      >
        {segments}
      </div>
    </>
  );
}

export function Legend() {
  return (
    <span class="legend muted">
      {HEAT_LEVELS.map(({ label }, level) => (
        <span key={label}>
          <i class={`swatch heat-${level}`} /> {label}
        </span>
      ))}
    </span>
  );
}
