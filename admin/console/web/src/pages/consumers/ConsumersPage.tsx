// Who reads, the furthest behind first: for all streams, or for one.

import { withQuery, type Consumer, type Lag, type Stream, type StreamSummary } from "../../api";
import { counted, duration, number, sentence, visible } from "../../format";
import { usePoll } from "../../poll";
import { links } from "../../router";
import { braid } from "../../shell";
import { Empty, Loaded } from "../../ui/Loaded";
import { Notice, Page } from "../../ui/Page";
import { FilterBox, matchesFilter, paged, Table } from "../../ui/Table";
import { LAG_COLUMNS, LagCells } from "./lag";
import { useReports, type StreamReport } from "./reports";

/** Each stream costs the cluster three calls at each refresh. */
const STREAMS_MAX = 1_000;
const CONSUMERS_PER_PAGE = 50;
/** A reader that is less behind keeps up. */
const BEHIND_MS_MIN = 5_000;

export const KINDS: Record<Consumer["kind"], string> = {
  group: "Consumer group",
  registered: "Fan-out (KCL, SDK)",
  program: "Program (KCL, SDK)",
  unnamed: "Programs without a name",
  unknown: "Other",
};

/** The consumer group of a delivery, trigger or channel: its kind, its name (which may be shortened), and its uid. */
const PIPELINE_GROUP = /^braid\.([a-z]+)\.(.+)\.[0-9a-f]{16}$/;

export const consumerName = (name: string) => visible(name) || "(no name)";
export const lagOf = (consumer: Consumer) => (consumer.shards > 0 ? (consumer as Lag) : undefined);

export function ConsumersPage() {
  const streams = usePoll("streams", {}, 10_000);
  return (
    <Page title="Consumers" actions={<FilterBox label="Filter by stream" />}>
      <Loaded from={streams}>{(all) => <AllConsumers streams={all} />}</Loaded>
    </Page>
  );
}

export function StreamConsumers({ stream }: { stream: Stream }) {
  return <Consumers streams={[stream.name]} />;
}

function AllConsumers({ streams }: { streams: StreamSummary[] }) {
  const serving = streams.filter(({ name, status }) => ["ACTIVE", "UPDATING"].includes(status) && matchesFilter(name));
  if (serving.length === 0) {
    return (
      <Empty title={streams.length > 0 ? "No stream matches the filter" : "No streams yet"}>
        Consumers appear here once they read <a href="/streams">a stream</a>.
      </Empty>
    );
  }
  return (
    <>
      {serving.length > STREAMS_MAX && (
        <Notice tone="warn">
          These are the consumers of the first {number(STREAMS_MAX)} of {counted(serving.length, "stream")}. Filter for
          the others.
        </Notice>
      )}
      <Consumers streams={serving.slice(0, STREAMS_MAX).map(({ name }) => name)} />
    </>
  );
}

function Consumers({ streams }: { streams: string[] }) {
  const reports = useReports(streams);
  return <Loaded from={reports}>{(found) => <ConsumerTable reports={found} at={reports.at} />}</Loaded>;
}

/** In steps, so that readers that keep up don't swap places at each refresh. */
function lagRank({ behind_ms = 0, unread_records = 0 }: Consumer): number {
  return unread_records > 0 && behind_ms >= BEHIND_MS_MIN ? Math.floor(Math.log2(behind_ms)) : 0;
}

function ConsumerTable({ reports, at }: { reports: StreamReport[]; at: number }) {
  const rows = reports.flatMap(({ stream, consumers = [] }) => consumers.map((consumer) => ({ stream, ...consumer })));
  rows.sort((left, right) => lagRank(right) - lagRank(left));
  const [shown, pager] = paged(rows, CONSUMERS_PER_PAGE);
  const incomplete = reports.filter(({ error, missing_shards }) => error ?? missing_shards);
  return (
    <>
      {incomplete[0] && <Incomplete first={incomplete[0]} others={incomplete.length - 1} />}
      {rows.length === 0 && incomplete.length === 0 && (
        <Empty title="Nobody reads yet" command={braid("tail", [reports[0]?.stream ?? ""], { group: "billing" })}>
          Consumer groups and KCL applications appear here once they read. Start a group:
        </Empty>
      )}
      {rows.length > 0 && (
        <div class="panel">
          <Table label="Consumers" columns={["Consumer", "Stream", "Kind", ...LAG_COLUMNS, "#Members", "#Last read"]}>
            {shown.map((row) => (
              <ConsumerRow key={JSON.stringify([row.stream, row.kind, row.consumer])} row={row} at={at} />
            ))}
          </Table>
          {pager}
        </div>
      )}
    </>
  );
}

function ConsumerRow({ row, at }: { row: Consumer & { stream: string }; at: number }) {
  const { stream, consumer, kind, members, silent_ms } = row;
  const [, pipelineKind, pipeline] = (kind === "group" && PIPELINE_GROUP.exec(consumer)) || [];
  const href = pipeline ? withQuery("/stream/pipelines", { stream }) : links.consumer(stream, consumer, kind);
  return (
    <tr>
      <td>
        <a href={href}>{pipeline ?? consumerName(consumer)}</a>
      </td>
      <td>
        <a href={links.stream(stream)}>{stream}</a>
      </td>
      <td>{pipelineKind ? `Pipeline (${pipelineKind})` : KINDS[kind]}</td>
      <LagCells name={[stream, kind, consumer]} at={at} lag={lagOf(row)} />
      <td class={members?.length === 0 ? "number warn" : "number"}>{members ? number(members.length) : "–"}</td>
      <td class="number">{typeof silent_ms === "number" ? `${duration(silent_ms)} ago` : "–"}</td>
    </tr>
  );
}

function Incomplete({ first, others }: { first: StreamReport; others: number }) {
  const why = first.error?.message ?? `the leaders of ${counted(first.missing_shards ?? 0, "shard")} don't respond`;
  return (
    <Notice tone="warn">
      <strong>
        Incomplete for {first.stream}
        {others > 0 && ` and ${counted(others, "other stream")}`}.
      </strong>{" "}
      {sentence(why)}
    </Notice>
  );
}
