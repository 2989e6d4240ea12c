// The list of streams, with the load of those on the current page.

import { useState } from "preact/hooks";
import type { Reads, StreamSummary } from "../api";
import { bytes, duration, number, percent } from "../format";
import { usePoll, usePollEach } from "../poll";
import { links } from "../router";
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
  "Retention",
  "Tags",
];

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
  const matching = streams.filter(({ name, tags }) =>
    matchesFilter(name, ...Object.entries(tags).map((tag) => tag.join("="))),
  );
  const [shown, pager] = paged(matching, STREAMS_PER_PAGE);
  const loads = usePollEach(
    "streams/loads",
    shown.map(({ name }) => name),
    4_000,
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
            <td>{duration(stream.retention_ms)}</td>
            <td class="wraps">
              <Tags tags={stream.tags} />
            </td>
          </tr>
        ))}
      </Table>
      {pager}
    </div>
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
