// The list of streams, with the load of those on the current page.

import { useState } from "preact/hooks";
import type { Reads, StreamSummary } from "../api";
import { bytes, counted, duration, number, percent } from "../format";
import { usePoll, usePollEach } from "../poll";
import { links, param, setParams } from "../router";
import { braid } from "../shell";
import { Empty, Loaded, OldData } from "../ui/Loaded";
import { Meter, Page, Tags } from "../ui/Page";
import { FilterBox, matchesFilter, paged, Table } from "../ui/Table";
import { heat } from "./stream/heat";
import { CreateDialog } from "./stream/StreamDialogs";
import { StreamStatus } from "./stream/StreamPage";

/** The most that the server reports on in one request. */
export const STREAMS_PER_PAGE = 50;

const COLUMNS = [
  "Stream",
  "Status",
  "#Shards",
  "#Records/s",
  "#Written/s",
  "#Throttled/s",
  "Busiest shard",
  "#Records",
  "#Stored",
  "Retention",
  "Tags",
];

/** Error streams, and those of the cluster and the gateways. */
const isInternal = ({ name }: StreamSummary): boolean => /\..+\.errors$|^braid-mqtt|^braid\//.test(name);

export function StreamsPage() {
  const streams = usePoll("streams", {}, 5_000);
  const [isCreating, setCreating] = useState(false);
  const actions = (
    <>
      <FilterBox label="Filter by name or tag" />
      <button class="primary" onClick={() => setCreating(true)}>
        Create stream
      </button>
    </>
  );
  return (
    <Page title="Streams" actions={actions}>
      <Loaded from={streams}>{(all) => <StreamTable streams={all} isOld={streams.isOld} />}</Loaded>
      {isCreating && <CreateDialog onClose={() => setCreating(false)} />}
    </Page>
  );
}

function StreamTable({ streams, isOld }: { streams: StreamSummary[]; isOld: boolean }) {
  const hides = !param("internal") && !param("filter") && !streams.every(isInternal);
  const internal = streams.filter(isInternal).length;
  const matching = streams
    .filter((stream) => !hides || !isInternal(stream))
    .filter(({ name, tags }) => matchesFilter(name, ...Object.entries(tags).map((tag) => tag.join("="))));
  const [shown, pager] = paged(matching, STREAMS_PER_PAGE);
  const loads = usePollEach(
    "streams/loads",
    shown.map(({ name }) => name),
    4_000,
  );
  const contents = usePollEach(
    "streams/contents",
    shown.map(({ name }) => name),
    15_000,
  );
  if (streams.length === 0) {
    return (
      <Empty title="No streams yet" command={braid("stream create", ["clicks"], { shards: 4 })}>
        Create one with the button above, or in a terminal:
      </Empty>
    );
  }
  if (shown.length === 0) return <Empty title="No stream matches the filter" />;
  return (
    <div class="panel">
      {!isOld && <OldData from={loads} />}
      <Table label="Streams" columns={COLUMNS}>
        {shown.map((stream) => (
          <tr key={stream.name}>
            <td>
              <a href={links.stream(stream.name)}>{stream.name}</a>
            </td>
            <td>
              <StreamStatus status={stream.status} />
            </td>
            <td class="number">{number(stream.open_shards)}</td>
            <LoadCells load={loads.data?.get(stream.name)} />
            <ContentCells contents={contents.data?.get(stream.name)} />
            <td>{duration(stream.retention_ms)}</td>
            <td class="wraps">
              <Tags tags={stream.tags} />
            </td>
          </tr>
        ))}
      </Table>
      {pager}
      {internal > 0 && (hides || param("internal")) && (
        <div class="actions start">
          <button class="link" onClick={() => setParams({ internal: hides ? "shown" : undefined })}>
            {hides ? "Show" : "Hide"} {counted(internal, "internal stream")}
          </button>
        </div>
      )}
    </div>
  );
}

function ContentCells({ contents }: { contents?: Reads["streams/contents"][string] }) {
  const text = (value: number | undefined, format: (value: number) => string) =>
    value === undefined ? "–" : (contents?.missing_shards ? "≥ " : "") + format(value);
  return (
    <>
      <td class="number" title={contents?.error?.message}>
        {text(contents?.records, number)}
      </td>
      <td class="number">{text(contents?.bytes, bytes)}</td>
    </>
  );
}

function LoadCells({ load }: { load?: Reads["streams/loads"][string] }) {
  if (!load?.totals) {
    return (
      <td colSpan={4} class="muted centered" title={load?.error?.message}>
        {load?.error ? (load.error.cause === "denied" ? "not allowed" : "unknown") : "…"}
      </td>
    );
  }
  const { totals } = load;
  const atLeast = load.partial ? "≥ " : "";
  return (
    <>
      <td class="number">{atLeast + number(totals.records_in)}</td>
      <td class="number">{atLeast + bytes(totals.bytes_in)}</td>
      <td class={totals.throttled_writes > 0 ? "number bad" : "number"}>{number(totals.throttled_writes)}</td>
      <td>
        <Meter percent={totals.write_percent} color={heat(totals.write_percent)} /> {percent(totals.write_percent)}
      </td>
    </>
  );
}
