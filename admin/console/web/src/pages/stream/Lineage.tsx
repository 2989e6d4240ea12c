// The shards' lineage as a braid that hangs from the hash bar. The table of shards has the same for keyboards.

import type { Shard } from "../../api";
import { clock, counted, iso } from "../../format";
import { layOut } from "./braid";
import type { ShardView } from "./HashBar";
import { heat } from "./heat";

/** With more open shards, the braid shows the selected one and its neighbors. */
const STRANDS_MAX = 64;
const NEIGHBORS = 16;

/** A narrower strand has no room for its id. */
const LABELED_WIDTH_MIN = 0.02;

export function Lineage({ shards, open, selected, loadOf, select }: ShardView & { shards: Shard[] }) {
  const center = open.findLastIndex((shard) => shard.start <= (selected?.start ?? 0));
  const first = Math.max(0, Math.min(center - NEIGHBORS / 2, open.length - NEIGHBORS));
  const part = open.length > STRANDS_MAX ? open.slice(first, first + NEIGHBORS) : open;
  const { strands, crossings, height, omitted } = layOut(shards, part[0]?.start ?? 0, part.at(-1)?.end ?? 1);
  const color = (shard: Shard) => (shard.closed_s === undefined ? heat(loadOf(shard)) : "heat-closed");
  const caption = [
    part !== open && `Zoomed in on ${NEIGHBORS} neighboring shards.`,
    crossings.length === 0
      ? "None of these shards was split or merged within the retention."
      : "Time runs upward; gray shards are closed.",
    omitted > 0 && `${counted(omitted, "older change")} not shown.`,
  ];
  // Strands that never cross would repeat the hash bar.
  if (crossings.length === 0 && part === open) return <p class="muted caption">{caption.filter(Boolean).join(" ")}</p>;
  return (
    <>
      <div class="lineage" style={{ height: `${height}px` }} role="img" aria-label="Lineage of the shards">
        <span class="moment">now</span>
        {crossings.map(({ at_s, y }) => (
          <span key={at_s} class="moment crossing" style={{ top: `${y}px` }}>
            {iso(at_s * 1000).slice(5, 10)}
            <br />
            {clock(at_s * 1000)}
          </span>
        ))}
        <svg viewBox={`0 0 1 ${height}`} preserveAspectRatio="none">
          {crossings.map(({ at_s, y }) => (
            <line key={at_s} x1="0" x2="1" y1={y} y2={y} />
          ))}
          {strands.map(({ shard, left, right, top, bottom, ribbons }) => (
            <g
              key={shard.id}
              class={`${color(shard)} ${shard === selected ? "selected" : ""}`}
              onClick={() => select(shard)}
            >
              <title>Shard {shard.id}</title>
              {ribbons.map((path) => (
                <path key={path} d={path} />
              ))}
              <rect x={left} y={top} width={right - left} height={bottom - top} />
            </g>
          ))}
        </svg>
        {strands
          .filter(({ left, right }) => right - left >= LABELED_WIDTH_MIN)
          .map(({ shard, left, right, top, bottom }) => (
            <span
              key={shard.id}
              class={`strand-label ${color(shard)}`}
              style={{ left: `${50 * (left + right)}%`, top: `${(top + bottom) / 2}px` }}
            >
              {shard.id}
            </span>
          ))}
      </div>
      <p class="muted caption">{caption.filter(Boolean).join(" ")}</p>
    </>
  );
}
