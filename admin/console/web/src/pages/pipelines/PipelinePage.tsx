// One delivery, trigger, query, alert or source: its state, lag and failures; pause and resume.

import { useState } from "preact/hooks";
import { change, type Pipeline } from "../../api";
import { bytes, counted, dateTime, duration, number, sentence, visible } from "../../format";
import { usePoll } from "../../poll";
import { links, param } from "../../router";
import { braid } from "../../shell";
import { ActionDialog, type Closable } from "../../ui/Dialog";
import { Loaded } from "../../ui/Loaded";
import { Facts, Notice, Page, Panel, Stat } from "../../ui/Page";
import { LagCharts, LagStats } from "../consumers/lag";
import { Highlighted } from "../sql/SqlEditor";
import { Firing } from "./Alerts";
import { EditDialog } from "./EditDialog";
import { Failures } from "./Failures";
import { PipelineState } from "./PipelinesPage";
import { described, isEditable } from "./settings";

type Verb = "pause" | "resume";

export function PipelinePage() {
  const [kind, name] = [param("kind"), param("name")];
  const pipeline = usePoll("pipeline", { kind, name }, 2_000);
  const [verb, setVerb] = useState<Verb>();
  const [edited, setEdited] = useState<Pipeline>();
  const isPaused = pipeline.data?.state === "paused" || pipeline.data?.state === "pausing";
  return (
    <Page
      title={name || "Pipeline"}
      parent={{ name: "Pipelines", href: "/pipelines" }}
      badge={pipeline.data && <PipelineState pipeline={pipeline.data} />}
      actions={
        pipeline.data && (
          <>
            {isEditable(kind) && pipeline.data.spec && <button onClick={() => setEdited(pipeline.data)}>Edit</button>}
            <button onClick={() => setVerb(isPaused ? "resume" : "pause")}>{isPaused ? "Resume" : "Pause"}</button>
          </>
        )
      }
    >
      <Loaded from={pipeline}>{(found) => <Details pipeline={found} at={pipeline.at} />}</Loaded>
      {verb && pipeline.data && <PauseDialog pipeline={pipeline.data} verb={verb} onClose={() => setVerb(undefined)} />}
      {edited && <EditDialog kind={kind} stored={edited} onClose={() => setEdited(undefined)} />}
    </Page>
  );
}

function Details({ pipeline, at }: { pipeline: Pipeline; at: number }) {
  const { kind, name, reason, advice, totals, replayed, waiting_since_ms: since } = pipeline;
  const isSource = kind === "source";
  const output = isSource ? pipeline.stream : pipeline.spec?.output_stream;
  const lag = { name: [kind, name], at, lag: pipeline.lag ?? undefined };
  return (
    <>
      {(reason || pipeline.state === "no_worker") && (
        <Notice tone="bad">
          <strong>{sentence(reason ?? "no worker runs it")}</strong> {since !== null && `Since ${dateTime(since)}.`}{" "}
          {advice}
        </Notice>
      )}
      {totals && totals.expired > 0 && (
        <Notice tone="bad">Retention removed {counted(totals.expired, "record")} before delivery.</Notice>
      )}
      {pipeline.warnings?.map((warning) => (
        <Notice key={warning} tone="warn">
          {sentence(warning)}
        </Notice>
      ))}
      <div class="stats">
        {!isSource && <LagStats {...lag} />}
        {pipeline.retained_wal_bytes !== undefined && (
          <Stat label="WAL held" value={bytes(pipeline.retained_wal_bytes)} detail={`by the slot ${pipeline.slot}`} />
        )}
        <Stat
          label={kind === "query" || kind === "alert" ? "Processed" : "Delivered"}
          value={totals ? number(totals.delivered) : "Unknown"}
          detail={totals && `${number(totals.failed)} failed, ${number(totals.filtered)} filtered`}
        />
      </div>
      {kind === "alert" && <Firing pipeline={pipeline} />}
      <Panel title="Settings">
        {typeof pipeline.spec?.sql === "string" && (
          <pre class="payload sql" tabIndex={0} role="group" aria-label="SQL">
            <Highlighted sql={visible(pipeline.spec.sql, "\n\t")} />
          </pre>
        )}
        <Facts
          rows={{
            Kind: kind,
            Source: !isSource && <a href={links.stream(pipeline.stream)}>{pipeline.stream}</a>,
            "Output stream": typeof output === "string" && <a href={links.records(output)}>{output}</a>,
            "Error stream": <a href={links.records(pipeline.error_stream)}>{pipeline.error_stream}</a>,
            Results:
              pipeline.results !== undefined && counted(pipeline.results, kind === "alert" ? "transition" : "row"),
            Snapshot: !!pipeline.snapshots_left && `${counted(pipeline.snapshots_left, "table")} left`,
            Complete: pipeline.complete === true && "All results are written.",
            Watermark: typeof pipeline.watermark_ms === "number" && dateTime(Math.max(0, pipeline.watermark_ms)),
            Workers: pipeline.workers
              .map((worker) => `${visible(worker.name)} (${counted(worker.shards, "shard")})`)
              .join(", "),
            Replays:
              replayed &&
              replayed.delivered + replayed.failed > 0 &&
              `${number(replayed.delivered)} delivered, ${number(replayed.failed)} failed again`,
            ...Object.fromEntries(described(pipeline).map(([path, value]) => [path, <code key={path}>{value}</code>])),
          }}
        />
      </Panel>
      {!isSource && !pipeline.complete && <LagCharts {...lag} />}
      <Failures pipeline={pipeline} />
    </>
  );
}

function PauseDialog({ pipeline: { kind, name, lag }, verb, onClose }: Closable & { pipeline: Pipeline; verb: Verb }) {
  const label = verb === "pause" ? "Pause" : "Resume";
  const run = async () => {
    await change(`pipeline/${verb}`, { kind, name });
    return `The workers are asked to ${verb} ${name}.`;
  };
  const backlog =
    kind === "source"
      ? "The database keeps all new WAL meanwhile, which can fill its disk."
      : "Records wait in the stream until retention removes them.";
  const command = braid(`${kind} ${verb}`, [name]);
  return (
    <ActionDialog title={`${label} ${kind} ${name}`} verb={label} {...{ command, run, onClose }}>
      <p>
        {verb === "pause"
          ? `The workers stop reading, and its position is kept. ${backlog}`
          : "The workers continue where it was paused."}
      </p>
      {lag && lag.lost_in_ms !== null && (
        <Notice tone="neutral">
          It has {counted(lag.unread_records, "unread record")}. Retention removes the first in{" "}
          {duration(lag.lost_in_ms)}.
        </Notice>
      )}
    </ActionDialog>
  );
}
