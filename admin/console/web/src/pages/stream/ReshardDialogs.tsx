// Split, merge and scale, each with the shards before and after.

import { useState } from "preact/hooks";
import { change, type Shard, type ShardDetails, type Stream } from "../../api";
import { bytes, counted, number, percent, shardName } from "../../format";
import { ON_CHANGE, usePoll } from "../../poll";
import { setParams } from "../../router";
import { braid } from "../../shell";
import { ActionDialog, Choice, Field, wholeNumber, type Closable } from "../../ui/Dialog";
import { Loaded } from "../../ui/Loaded";
import { Facts, Notice } from "../../ui/Page";
import type { ShardView } from "./HashBar";
import { heat } from "./heat";

export const SHARDS_MAX = 10_000;

type Props = Closable & { stream: Stream };

interface Part {
  name: string;
  width: number;
  load?: number;
}

export function SplitDialog({
  stream,
  shard,
  details: current,
  onClose,
}: Props & { shard: Shard; details: ShardDetails }) {
  // The suggestion moves with the load. What the user confirms must be what the preview showed.
  const [details] = useState(current);
  const [point, setPoint] = useState<"suggested" | "middle" | "custom">(details.split_at ? "suggested" : "middle");
  const [custom, setCustom] = useState(details.middle_key);
  const at = { suggested: details.split_at ?? "", middle: details.middle_key, custom: custom.trim() }[point];
  const [first, last] = [BigInt(details.first_key), BigInt(details.last_key)];
  const isInside = /^\d{1,39}$/.test(at) && BigInt(at) > first && BigInt(at) <= last;
  const lower = isInside ? Number(BigInt(at) - first) / Number(last - first + 1n) : 0.5;
  const load = details.rates.write_percent;
  const busier = (load * details.larger_half_percent) / 100;
  const options = { ...(details.split_at && { suggested: "Suggested point" }), middle: "Middle", custom: "Hash key" };
  const run = async () => {
    await change("shards/split", { stream: stream.name, shard: shard.id, at });
    setParams({ shard: undefined });
    return `The cluster is splitting shard ${shard.id}.`;
  };
  const command = isInside ? braid("shard split", [stream.name, shardName(shard.id)], { at }) : undefined;
  return (
    <ActionDialog title={`Split shard ${shard.id}`} verb="Split" {...{ command, run, onClose }}>
      <Choice label="Split at" options={options} value={point} onValue={setPoint} />
      {point === "custom" && (
        <Field
          label="First hash key of the upper child"
          hint={`Above ${first}, up to ${last}`}
          error={!isInside && `Enter a whole number above ${first}, up to ${last}.`}
          maxLength={39}
          value={custom}
          onValue={setCustom}
        />
      )}
      <Preview
        before={[{ name: `Shard ${shard.id}`, width: 1, load }]}
        after={[lower, 1 - lower].map((width) => ({ name: `${percent(100 * width)} of its keys`, width }))}
      />
      {point === "suggested" && (
        <Notice tone={busier < 100 ? "good" : "warn"}>
          At the last minute's load, the busier child would be at about {percent(busier)} of its limit.
        </Notice>
      )}
      <p>Writers and readers continue. Existing records stay in the parent, and readers finish it first.</p>
    </ActionDialog>
  );
}

export function MergeDialog({ stream, shard, view, onClose }: Props & { shard: Shard; view: ShardView }) {
  const index = view.open.indexOf(shard);
  const neighbors = [view.open[index - 1], view.open[index + 1]].filter((other) => other !== undefined);
  const [chosen, setChosen] = useState(String(neighbors[0]?.id));
  const other = neighbors.find(({ id }) => String(id) === chosen);
  const pair = (other ? [shard, other] : [shard]).sort((a, b) => a.start - b.start);
  const before = pair.map((part) => ({
    name: `Shard ${part.id}`,
    width: part.end - part.start,
    load: view.loadOf(part),
  }));
  const load = before.some((part) => part.load === undefined)
    ? undefined
    : before.reduce((sum, part) => sum + (part.load ?? 0), 0);
  const run = async () => {
    await change("shards/merge", { stream: stream.name, shard: shard.id, adjacent: other?.id });
    setParams({ shard: undefined });
    return `The cluster is merging shards ${shard.id} and ${chosen}.`;
  };
  const command = other && braid("shard merge", [stream.name, shardName(shard.id), shardName(other.id)]);
  const options = Object.fromEntries(neighbors.map(({ id }) => [id, `Shard ${id}`]));
  return (
    <ActionDialog title={`Merge shard ${shard.id}`} verb="Merge" {...{ command, run, onClose }}>
      <Choice label="With its neighbor" options={options} value={chosen} onValue={setChosen} />
      <Preview before={before} after={[{ name: "One shard", width: 1, load }]} />
      {load !== undefined && load >= 100 && (
        <Notice tone="warn">At this load, the merged shard would throttle writes.</Notice>
      )}
      <p>Writers and readers continue. The merged shard has the limits of one shard.</p>
    </ActionDialog>
  );
}

export function ScaleDialog({ stream, onClose }: Props) {
  const [text, setText] = useState(String(Math.min(2 * stream.open_shards, SHARDS_MAX)));
  const shards = stream.on_demand ? undefined : wholeNumber(text, 1, SHARDS_MAX);
  const plan = usePoll("shards/scale-plan", shards ? { stream: stream.name, shards } : null, ON_CHANGE);
  const capacity = (count: number) =>
    `${counted(count, "shard")}: ${number(count * stream.write_records_per_s)} records/s, ${bytes(count * stream.write_bytes_per_s)}/s`;
  const run = async () => {
    await change("shards/scale", { stream: stream.name, shards });
    return `The cluster is scaling ${stream.name} to ${counted(Number(shards), "shard")}.`;
  };
  const command = shards === undefined ? undefined : braid("scale", [stream.name], { shards });
  const isConfirmed = plan.data !== undefined && plan.data.splits + plan.data.merges > 0;
  return (
    <ActionDialog title={`Scale ${stream.name}`} verb="Scale" {...{ command, isConfirmed, run, onClose }}>
      {stream.on_demand ? (
        <Notice tone="neutral">This stream is in on-demand mode: the cluster sets its number of shards.</Notice>
      ) : (
        <Field
          label="Open shards"
          hint="1 to 10,000, with equal hash ranges"
          type="number"
          min={1}
          max={SHARDS_MAX}
          value={text}
          onValue={setText}
        />
      )}
      {shards !== undefined && (
        <Loaded from={plan}>
          {({ splits, merges }) => (
            <Facts
              rows={{
                Now: capacity(stream.open_shards),
                After: capacity(shards),
                Plan: isConfirmed ? `${counted(splits, "split")} and ${counted(merges, "merge")}` : "nothing to do",
              }}
            />
          )}
        </Loaded>
      )}
      {isConfirmed && <p>Writers and readers continue. Once started, the plan can't be cancelled.</p>}
    </ActionDialog>
  );
}

function Preview({ before, after }: { before: Part[]; after: Part[] }) {
  const bar = (parts: Part[]) => {
    const total = parts.reduce((sum, { width }) => sum + width, 0);
    return (
      <div class="preview">
        {parts.map(({ name, width, load }, index) => (
          <span key={index} class={heat(load ?? 0)} style={{ flexGrow: total ? width / total : 1 }}>
            {name}
            {load !== undefined && `: ${percent(load)}`}
          </span>
        ))}
      </div>
    );
  };
  return <Facts rows={{ Now: bar(before), After: bar(after) }} />;
}
