// One consumer: its lag over time and by shard, its members, and resetting it.

import { useState } from "preact/hooks";
import { withQuery, type ConsumerDetails } from "../../api";
import { counted, duration, number, visible } from "../../format";
import { usePoll } from "../../poll";
import { links, param } from "../../router";
import { Loaded } from "../../ui/Loaded";
import { Badge, Notice, Page, Panel, Stat } from "../../ui/Page";
import { Table } from "../../ui/Table";
import { consumerName, KINDS, lagOf } from "./ConsumersPage";
import { KclLeases } from "./KclLeases";
import { LagCharts, LagStats, lostIn } from "./lag";
import { Members } from "./Members";
import { ResetDialog } from "./ResetDialog";

export function ConsumerPage() {
  const [stream, name, kind] = [param("stream"), param("name"), param("kind")];
  const consumer = usePoll("consumer", { stream, name, kind }, 2_000);
  const [isResetting, setResetting] = useState(false);
  return (
    <Page
      title={consumerName(name)}
      parent={{ name: visible(stream), href: withQuery("/stream/consumers", { stream }) }}
      badge={consumer.data && <Badge tone="neutral">{KINDS[consumer.data.kind]}</Badge>}
      actions={consumer.data?.kind === "group" && <button onClick={() => setResetting(true)}>Reset</button>}
    >
      <Loaded from={consumer}>{(found) => <Details stream={stream} consumer={found} at={consumer.at} />}</Loaded>
      {isResetting && consumer.data && (
        <ResetDialog
          kind="group"
          stream={stream}
          name={name}
          members={consumer.data.members?.length ?? 0}
          onClose={() => setResetting(false)}
        />
      )}
    </Page>
  );
}

function Details({ stream, consumer, at }: { stream: string; consumer: ConsumerDetails; at: number }) {
  const lag = { name: [stream, consumer.kind, consumer.consumer], at, lag: lagOf(consumer) };
  const { members, silent_ms, missing_shards } = consumer;
  return (
    <>
      {missing_shards > 0 && (
        <Notice tone="warn">
          The leaders of {counted(missing_shards, "shard")} don't respond, so the lag may be larger.
        </Notice>
      )}
      <div class="stats">
        <LagStats {...lag} />
        {members ? (
          <Stat
            label="Members"
            value={number(members.length)}
            tone={members.length ? undefined : "warn"}
            detail={`for ${counted(consumer.shards, "shard")}`}
          />
        ) : (
          <Stat label="Last read" value={typeof silent_ms === "number" ? `${duration(silent_ms)} ago` : "Never"} />
        )}
      </div>
      <LagCharts {...lag} />
      {members ? (
        <Panel title="Members">
          {members.length === 0 && <p>No member is alive, so nothing is processed. Start the group's program.</p>}
          <Members names={members} />
        </Panel>
      ) : (
        <KclLeases stream={stream} consumer={consumer.consumer} />
      )}
      {consumer.by_shard.length > 0 && <ByShard stream={stream} consumer={consumer} />}
    </>
  );
}

function ByShard({ stream, consumer: { by_shard, shards, members } }: { stream: string; consumer: ConsumerDetails }) {
  const part = by_shard.length < shards && <span class="muted">{`${by_shard.length} of ${number(shards)}`}</span>;
  return (
    <Panel title="Shards, furthest behind first" aside={part}>
      <Table
        label="Lag by shard"
        columns={["Shard", ...(members ? ["Member"] : []), "#Unread records", "#Behind", "#Lost in"]}
      >
        {by_shard.map((shard) => (
          <tr key={shard.id}>
            <td>
              <a href={links.stream(stream, shard.id)}>Shard {shard.id}</a>
            </td>
            {members && <td>{shard.member === null ? "–" : visible(shard.member)}</td>}
            <td class="number">{number(shard.unread_records)}</td>
            <td class="number">{duration(shard.behind_ms)}</td>
            <td class="number">{lostIn(shard)}</td>
          </tr>
        ))}
      </Table>
    </Panel>
  );
}
