// One consumer: its lag over time and by shard, its members, and resetting a group.

import { useState } from "preact/hooks";
import { change, withQuery, type ConsumerDetails } from "../../api";
import { counted, dateTime, duration, iso, number, parseTime, TIME_HINT, visible } from "../../format";
import { usePoll } from "../../poll";
import { links, param } from "../../router";
import { braid } from "../../shell";
import { ActionDialog, Choice, Field, type Closable } from "../../ui/Dialog";
import { Loaded } from "../../ui/Loaded";
import { Badge, Notice, Page, Panel, Stat } from "../../ui/Page";
import { Table } from "../../ui/Table";
import { consumerName, KINDS, lagOf } from "./ConsumersPage";
import { LagCharts, LagStats, lostIn } from "./lag";

const MEMBERS_SHOWN = 100;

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
        <ResetDialog stream={stream} group={consumer.data} onClose={() => setResetting(false)} />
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
        <Members members={members} />
      ) : (
        <Notice tone="neutral">
          This lag counts what the nodes have sent. The application keeps its own checkpoints, so the console can't
          reset it.
        </Notice>
      )}
      {consumer.by_shard.length > 0 && <ByShard stream={stream} consumer={consumer} />}
    </>
  );
}

function Members({ members }: { members: string[] }) {
  return (
    <Panel title="Members">
      {members.length === 0 && <p>No member is alive, so nothing is processed. Start the group's program.</p>}
      <span class="chips">
        {members.slice(0, MEMBERS_SHOWN).map((member) => (
          <span key={member} class="chip">
            {visible(member)}
          </span>
        ))}
        {members.length > MEMBERS_SHOWN && `and ${number(members.length - MEMBERS_SHOWN)} more`}
      </span>
    </Panel>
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

function ResetDialog({ stream, group, onClose }: Closable & { stream: string; group: ConsumerDetails }) {
  const [target, setTarget] = useState<"oldest" | "time" | "latest">("time");
  const [time, setTime] = useState({ text: "1h", ms: parseTime("1h") });
  const [force, setForce] = useState(false);
  const members = group.members?.length ?? 0;
  const since = time.ms === undefined ? undefined : { to: { time_ms: time.ms }, ms: time.ms };
  const plan = {
    oldest: { to: "oldest", flags: { from: "trim-horizon" }, effect: "processes all stored records again" },
    latest: { to: "latest", flags: { from: "latest" }, effect: "skips all its unread records" },
    time: since && {
      to: since.to,
      flags: { since: iso(since.ms) },
      effect: `processes all records since ${dateTime(since.ms)}, and skips unread ones before that`,
    },
  }[target];
  const run = async () => {
    await change("consumer/reset", { stream, group: group.consumer, to: plan?.to, force });
    return `Consumer group ${group.consumer} is reset.`;
  };
  const command = plan && braid("group reset", [stream, group.consumer], { ...plan.flags, force });
  const options = { oldest: "Oldest record", time: "Time", latest: "Newest record" };
  return (
    <ActionDialog
      title={`Reset ${group.consumer}`}
      verb="Reset group"
      isDestructive
      isConfirmed={force || members === 0}
      {...{ command, run, onClose }}
    >
      <Choice label="Continue at" options={options} value={target} onValue={setTarget} />
      {target === "time" && (
        <Field
          label="Time (UTC)"
          hint={TIME_HINT}
          error={time.ms === undefined && `This is not a time. ${TIME_HINT}`}
          maxLength={40}
          value={time.text}
          onValue={(text) => setTime({ text, ms: parseTime(text) })}
        />
      )}
      {plan && <Notice tone="warn">The group {plan.effect}.</Notice>}
      {(members > 0 || force) && (
        <label class="check">
          <input type="checkbox" checked={force} onChange={() => setForce(!force)} />
          Reset it although it has {counted(members, "live member")}. They lose their shards, and get them again.
        </label>
      )}
    </ActionDialog>
  );
}
