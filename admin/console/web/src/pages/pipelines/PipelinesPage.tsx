// Deliveries, triggers, queries, alerts and channels: all of them, or those of one stream.

import { useState } from "preact/hooks";
import type { Pipeline, Stream } from "../../api";
import { dateTime, number, visible } from "../../format";
import { ON_CHANGE, usePoll } from "../../poll";
import { links } from "../../router";
import { braid } from "../../shell";
import { Empty, Loaded } from "../../ui/Loaded";
import { Badge, Notice, Page, type Tone } from "../../ui/Page";
import { FilterBox, matchesFilter, Table } from "../../ui/Table";
import { LAG_COLUMNS, LagCells } from "../consumers/lag";
import { FiringBadge } from "./Alerts";
import { EditDialog } from "./EditDialog";

const STATES: Record<Pipeline["state"], [Tone, string]> = {
  running: ["good", "Running"],
  starting: ["neutral", "Starting"],
  waiting: ["bad", "Waiting"],
  denied: ["bad", "Denied"],
  no_worker: ["bad", "No worker"],
  pausing: ["warn", "Pausing"],
  paused: ["warn", "Paused"],
  hidden: ["neutral", "Hidden from you"],
};

export function PipelineState({ pipeline }: { pipeline: Pipeline }) {
  if (pipeline.complete) return <Badge tone="neutral">Complete</Badge>;
  const [tone, label] = STATES[pipeline.state];
  return (
    <>
      <FiringBadge pipeline={pipeline} /> <Badge tone={tone}>{label}</Badge>
    </>
  );
}

export function PipelinesPage() {
  return (
    <Page
      title="Pipelines"
      actions={
        <>
          <FilterBox label="Filter by name or stream" />
          <CreateButtons />
        </>
      }
    >
      <Pipelines />
    </Page>
  );
}

export function StreamPipelines({ stream }: { stream: Stream }) {
  return (
    <>
      <div class="actions">
        <CreateButtons stream={stream.name} />
      </div>
      <Pipelines stream={stream.name} />
    </>
  );
}

function CreateButtons({ stream }: { stream?: string }) {
  const [kind, setKind] = useState<string>();
  return (
    <>
      <button onClick={() => setKind("delivery")}>Create delivery</button>
      <button onClick={() => setKind("query")}>Create query</button>
      <button onClick={() => setKind("trigger")}>Create trigger</button>
      {kind && <EditDialog kind={kind} stream={stream} onClose={() => setKind(undefined)} />}
    </>
  );
}

function Pipelines({ stream }: { stream?: string }) {
  const list = usePoll("pipelines", {}, 4_000);
  const example = `${braid("delivery create", ["lake"], { stream: stream ?? "clicks" })} --to "file://$PWD/lake"`;
  return (
    <Loaded from={list}>
      {({ pipelines, denied_kinds: denied }) => {
        const all = pipelines.filter((pipeline) => stream === undefined || pipeline.stream === stream);
        const shown = all.filter((pipeline) => matchesFilter(pipeline.name, pipeline.stream));
        shown.sort((left, right) => Number(isFiring(right)) - Number(isFiring(left)));
        return (
          <>
            {denied.length > 0 && (
              <Notice tone="neutral">Your key may not list these kinds: {denied.join(", ")}.</Notice>
            )}
            {shown.length > 0 && <PipelineTable pipelines={shown} at={list.at} />}
            {shown.length === 0 && all.length > 0 && <Empty title="No pipeline matches the filter" />}
            {all.length === 0 && (
              <Empty title="No deliveries or triggers yet" command={example}>
                A delivery copies a stream to files, S3, PostgreSQL, OpenSearch or HTTP. A trigger runs a function.
              </Empty>
            )}
          </>
        );
      }}
    </Loaded>
  );
}

const isFiring = ({ alert }: Pipeline): boolean => (alert?.firing ?? 0) > 0;

function PipelineTable({ pipelines, at }: { pipelines: Pipeline[]; at: number }) {
  return (
    <div class="panel">
      <Table
        label="Pipelines"
        columns={["Pipeline", "Kind", "Stream", "State", ...LAG_COLUMNS, "#Failed", "Last error"]}
      >
        {pipelines.map((pipeline) => (
          <PipelineRow key={`${pipeline.kind} ${pipeline.name}`} pipeline={pipeline} at={at} />
        ))}
      </Table>
    </div>
  );
}

function PipelineRow({ pipeline, at }: { pipeline: Pipeline; at: number }) {
  const { kind, name, stream, lag, totals, reason } = pipeline;
  return (
    <tr>
      <td>
        <a href={links.pipeline(kind, name)}>{name}</a>
        {pipeline.alert && <div class="muted clipped">{visible(pipeline.alert.condition)}</div>}
      </td>
      <td>{kind}</td>
      <td>{stream && <a href={links.stream(stream)}>{stream}</a>}</td>
      <td>
        <PipelineState pipeline={pipeline} />
      </td>
      <LagCells name={[kind, name]} at={at} lag={lag ?? undefined} />
      <td class={totals?.failed ? "number warn" : "number"}>{totals ? number(totals.failed) : "–"}</td>
      <td class="wraps">
        {reason ? visible(reason) : <LastFailure {...{ kind, name, failed: totals?.failed ?? 0 }} />}
      </td>
    </tr>
  );
}

/** For a pipeline that is not stuck: the newest record that it has set aside. */
function LastFailure({ kind, name, failed }: { kind: string; name: string; failed: number }) {
  const { data, problem } = usePoll(
    "pipeline/last-failure",
    failed > 0 ? { kind, name } : null,
    ON_CHANGE,
    String(failed),
  );
  if (!data) return <span class="muted">{problem && visible(problem.message)}</span>;
  return (
    <>
      {visible(data.message)} <span class="muted">({dateTime(data.at_ms)})</span>
    </>
  );
}
