// A stream's throughput, and its shards as a picture and a table.

import { useMemo, useRef } from "preact/hooks";
import type { Load, Shard, Stream } from "../../api";
import { bytes, counted, dateTime, duration, number, percent, visible } from "../../format";
import { usePoll } from "../../poll";
import { links, param, setParams } from "../../router";
import { trend } from "../../trend";
import { BYTE_STEPS, Chart } from "../../ui/Chart";
import { Loaded } from "../../ui/Loaded";
import { Facts, Meter, Notice, Panel, Stat, Tags } from "../../ui/Page";
import { paged, Table } from "../../ui/Table";
import { HashBar, Legend, type ShardView } from "./HashBar";
import { heat } from "./heat";
import { Lineage } from "./Lineage";
import { ShardPanel } from "./ShardPanel";

export function ShardsTab({ stream }: { stream: Stream }) {
  const params = { stream: stream.name };
  // The listing is long, and changes only with these values.
  const shards = usePoll("shards", params, 60_000, [stream.status, stream.shards, stream.open_shards].join());
  const load = usePoll("shards/load", params, 2_000, String(stream.open_shards));
  const current = load.isOld ? undefined : load.data;
  return (
    <>
      <Loaded from={load}>{(found) => <Totals stream={stream} load={found} />}</Loaded>
      <Loaded from={shards}>{(all) => <Shards stream={stream} shards={all} load={current} />}</Loaded>
      {load.data && <Charts stream={stream.name} load={load.data} at={load.at} />}
      {shards.data && <ShardTable stream={stream.name} shards={shards.data} load={current} />}
      <Settings stream={stream} />
    </>
  );
}

function Totals({ stream, load }: { stream: Stream; load: Load }) {
  const { totals, missing } = load;
  const throttled = totals.throttled_writes + totals.throttled_reads > 0;
  return (
    <>
      {missing.length > 0 && (
        <Notice tone="warn">
          The leaders of {counted(missing.length, "shard")} don't respond, so these figures leave them out.{" "}
          <a href="/">See the cluster</a>.
        </Notice>
      )}
      {load.truncated && <Notice tone="neutral">These figures cover the 1,000 busiest shards.</Notice>}
      <div class="stats">
        <Stat label="Written" value={`${number(totals.records_in)}/s`} detail={`${bytes(totals.bytes_in)}/s`} />
        <Stat label="Read" value={`${number(totals.records_out)}/s`} detail={`${bytes(totals.bytes_out)}/s`} />
        <Stat
          label="Throttled writes"
          value={`${number(totals.throttled_writes)}/s`}
          tone={throttled ? "bad" : undefined}
          detail={throttled ? `and ${number(totals.throttled_reads)} reads/s` : "none in the last minute"}
        />
        <Stat
          label="Busiest shard"
          value={percent(totals.write_percent)}
          tone={totals.write_percent >= 100 ? "bad" : totals.write_percent >= 80 ? "warn" : undefined}
          detail={`of its limit; ${counted(stream.open_shards, "open shard")}`}
        />
      </div>
    </>
  );
}

function Shards({ stream, shards, load }: { stream: Stream; shards: Shard[]; load?: Load }) {
  const open = useMemo(() => shards.filter((shard) => shard.closed_s === undefined), [shards]);
  // Without a choice, the shard that was busiest at first stays selected. It must not jump while the user reads.
  const busiest = useRef<number | undefined>(undefined);
  if (!open.some(({ id }) => id === busiest.current)) busiest.current = load && (load.shards[0] ?? open[0])?.id;
  const wanted = param("shard") === "" ? busiest.current : Number(param("shard"));
  const selected = shards.find(({ id }) => id === wanted);
  const view: ShardView = { open, selected, loadOf: loadLookup(load), select: ({ id }) => setParams({ shard: id }) };
  return (
    <div class="shard-map">
      <Panel title="Hash range and lineage" aside={<Legend />}>
        <div class="braid">
          <HashBar {...view} />
          <Lineage {...view} shards={shards} />
        </div>
      </Panel>
      {selected ? (
        <ShardPanel key={selected.id} stream={stream} shard={selected} shards={shards} view={view} />
      ) : (
        <Panel title="Shard">
          <p class="muted">{param("shard") && "The stream has no such shard. "}Select a shard to see its load.</p>
        </Panel>
      )}
    </div>
  );
}

function loadLookup(load: Load | undefined): ShardView["loadOf"] {
  const busy = new Map(load?.shards.map(({ id, rates }) => [id, rates.write_percent]));
  const missing = new Set(load?.missing);
  return ({ id }) => busy.get(id) ?? (!load || load.truncated || missing.has(id) ? undefined : 0);
}

function Charts({ stream, load: { totals }, at }: { stream: string; load: Load; at: number }) {
  const written = { name: "written", color: "blue" } as const;
  const read = { name: "read", color: "teal" } as const;
  return (
    <div class="charts">
      <Chart
        title="Records/s"
        lines={[written, read, { name: "throttled", color: "red" }]}
        samples={trend(["records", stream], at, [totals.records_in, totals.records_out, totals.throttled_writes])}
        format={number}
      />
      <Chart
        title="Bytes/s"
        lines={[written, read]}
        samples={trend(["bytes", stream], at, [totals.bytes_in, totals.bytes_out])}
        format={bytes}
        steps={BYTE_STEPS}
      />
    </div>
  );
}

function ShardTable({ stream, shards, load }: { stream: string; shards: Shard[]; load?: Load }) {
  const busy = new Map(load?.shards.map((shard) => [shard.id, shard]));
  const loadOf = loadLookup(load);
  const rank = (shard: Shard) => (shard.closed_s === undefined ? (loadOf(shard) ?? 0) : -1);
  const busiestFirst = shards.toSorted((a, b) => rank(b) - rank(a) || a.id - b.id);
  const [shown, pager] = paged(busiestFirst, 16);
  const columns = ["Shard", "Write load", "#Hash range", "#Records/s", "#Written/s", "#Throttled/s", "Hottest key"];
  return (
    <Panel title="Shards, busiest first">
      <Table label="Shards" columns={columns}>
        {shown.map((shard) => {
          const { rates, hottest_key: hottest } = busy.get(shard.id) ?? {};
          const used = loadOf(shard);
          return (
            <tr key={shard.id}>
              <td>
                <a href={links.stream(stream, shard.id)} onClick={() => scrollTo(0, 0)}>
                  Shard {shard.id}
                </a>
              </td>
              <td>
                {shard.closed_s !== undefined || used === undefined ? (
                  <span class="muted">{shard.closed_s === undefined ? "unknown" : "closed"}</span>
                ) : (
                  <>
                    <Meter percent={used} color={heat(used)} /> {percent(used)}
                  </>
                )}
              </td>
              <td class="number">{percent(100 * (shard.end - shard.start))}</td>
              <td class="number">{rates && number(rates.records_in)}</td>
              <td class="number">{rates && bytes(rates.bytes_in)}</td>
              <td class={rates?.throttled_writes ? "number bad" : "number"}>
                {rates && number(rates.throttled_writes)}
              </td>
              <td>{hottest && `${visible(hottest.key)} (${percent(hottest.percent)})`}</td>
            </tr>
          );
        })}
      </Table>
      {pager}
    </Panel>
  );
}

function Settings({ stream }: { stream: Stream }) {
  const { storage } = stream;
  const size = (count: number) => (storage?.complete ? "" : "at least ") + bytes(count);
  const bounds = stream.autoscale && `, scales by load from ${stream.autoscale[0]} to ${stream.autoscale[1]} shards`;
  return (
    <Panel title="Settings">
      <Facts
        rows={{
          Mode: (stream.on_demand ? "on demand" : "provisioned") + (bounds ?? ""),
          Retention: duration(stream.retention_ms),
          "Local retention": stream.local_retention_ms !== null && duration(stream.local_retention_ms),
          Local: storage && size(storage.local_bytes),
          Tiered: storage && `${size(storage.tiered_bytes)} (${bytes(storage.stored_bytes)} compressed)`,
          "Upload lag": storage && duration(storage.upload_lag_ms),
          "Write limit": `${bytes(stream.write_bytes_per_s)}/s and ${number(stream.write_records_per_s)} records/s per shard`,
          Encryption: stream.encrypted ? "on" : "off",
          "Deletion protection": stream.deletion_protection ? "on" : "off",
          Created: dateTime(stream.created_ms),
          ARN: stream.arn && <code>{stream.arn}</code>,
          Tags: Object.keys(stream.tags).length > 0 && <Tags tags={stream.tags} />,
        }}
      />
    </Panel>
  );
}
