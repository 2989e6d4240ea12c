// The selected shard: its load, its hot keys, whether a split would help, and what can be done.

import { useState } from "preact/hooks";
import type { Shard, ShardDetails, Stream } from "../../api";
import { bytes, dateTime, number, percent, shardName, visible } from "../../format";
import { usePoll } from "../../poll";
import { links } from "../../router";
import { Loaded } from "../../ui/Loaded";
import { Badge, Facts, Meter, Notice, Panel } from "../../ui/Page";
import type { ShardView } from "./HashBar";
import { MergeDialog, SplitDialog } from "./ReshardDialogs";

const HOT_KEYS_SHOWN = 5;

interface Props {
  stream: Stream;
  shard: Shard;
  shards: Shard[];
  view: ShardView;
}

export function ShardPanel({ stream, shard, shards, view }: Props) {
  const isOpen = shard.closed_s === undefined;
  const details = usePoll("shard", isOpen ? { stream: stream.name, shard: shard.id } : null, 2_000);
  const [action, setAction] = useState<"split" | "merge">();
  const close = () => setAction(undefined);
  const related = (ids: number[]) =>
    ids.length > 0 && (
      <span class="chips">
        {ids.map((id) => (
          <a key={id} href={links.stream(stream.name, id)}>
            Shard {id}
          </a>
        ))}
      </span>
    );
  const lineage = {
    Parents: related(shard.parents),
    Children: related(shards.filter(({ parents }) => parents.includes(shard.id)).map(({ id }) => id)),
  };
  return (
    <Panel title={`Shard ${shard.id}`} aside={<code class="muted">{shardName(shard.id)}</code>}>
      {shard.closed_s === undefined ? (
        <Loaded from={details}>
          {(found) => (
            <>
              <Advice details={found} />
              <Facts rows={{ ...rates(found), ...lineage }} />
              <HotKeys stream={stream.name} shard={shard.id} details={found} />
            </>
          )}
        </Loaded>
      ) : (
        <Facts
          rows={{ State: <Badge tone="neutral">Closed</Badge>, Since: dateTime(shard.closed_s * 1000), ...lineage }}
        />
      )}
      <div class="actions start">
        {isOpen && (
          <>
            <button
              class={details.data?.advice === "split" ? "primary" : ""}
              disabled={!details.data}
              onClick={() => setAction("split")}
            >
              Split
            </button>
            <button disabled={view.open.length < 2} onClick={() => setAction("merge")}>
              Merge
            </button>
          </>
        )}
        <a href={links.records(stream.name, { shard: shard.id })}>Browse its records</a>
      </div>
      {action === "split" && details.data && (
        <SplitDialog stream={stream} shard={shard} details={details.data} onClose={close} />
      )}
      {action === "merge" && isOpen && <MergeDialog stream={stream} shard={shard} view={view} onClose={close} />}
    </Panel>
  );
}

function rates({ rates, leader }: ShardDetails) {
  return {
    Written: `${number(rates.records_in)}/s, ${bytes(rates.bytes_in)}/s (${percent(rates.write_percent)} of the limit)`,
    Throttled: rates.throttled_writes > 0 && <span class="bad">{number(rates.throttled_writes)} writes/s</span>,
    Read: `${number(rates.records_out)}/s, ${bytes(rates.bytes_out)}/s`,
    Leader: leader === null ? "none" : `node ${leader}`,
  };
}

function Advice({ details }: { details: ShardDetails }) {
  const share = percent(details.larger_half_percent);
  if (details.advice === "split") {
    return <Notice tone="warn">A split would help: the busier child would get {share} of the writes.</Notice>;
  }
  if (details.advice === "one_key") {
    return (
      <Notice tone="warn">
        A split can't help: one key has {share} of the writes. Use more partition keys, or raise the stream's limits.
      </Notice>
    );
  }
  return null;
}

function HotKeys({ stream, shard, details }: { stream: string; shard: number; details: ShardDetails }) {
  if (details.hot_keys.length === 0) return null;
  return (
    <div>
      <h3 class="label">Hot keys, by share of the writes</h3>
      <ul class="hot-keys">
        {details.hot_keys.slice(0, HOT_KEYS_SHOWN).map(({ key, percent: share, error_percent: error }, rank) => (
          <li key={rank}>
            {mayBeCut(key) ? (
              <span>{visible(key)}…</span>
            ) : (
              <a href={links.records(stream, { shard, key })}>{visible(key)}</a>
            )}
            <Meter percent={share} />
            <span class="number">{(error >= 1 ? "≤ " : "") + percent(share)}</span>
          </li>
        ))}
      </ul>
    </div>
  );
}

/** Leaders keep the whole characters within a key's first 64 bytes. */
function mayBeCut(key: string): boolean {
  return new TextEncoder().encode(key).length > 60;
}
