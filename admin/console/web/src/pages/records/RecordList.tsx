// The results of a search or of the live tail. Each says what it leaves out.

import { useMemo, useState } from "preact/hooks";
import type { Batch, Row } from "../../api";
import { bytes, counted, dateTime, number, timestamp, visible } from "../../format";
import { preview } from "../../payload";
import { param, setParams, withParams } from "../../router";
import { braid } from "../../shell";
import { Choice } from "../../ui/Dialog";
import { Empty, Failed, OldData } from "../../ui/Loaded";
import { Badge, Notice, Panel } from "../../ui/Page";
import { Table } from "../../ui/Table";
import { FieldTable } from "./FieldTable";
import { SEARCH_ROWS_MAX, TAIL_ROWS_MAX, useSearch, useTail, type Selection, type Start } from "./reading";

const isFiltered = ({ filter }: Selection) => Object.values(filter).some(Boolean);

export function Search({ selection, from }: { selection: Selection; from: Start }) {
  const { rows, shards, problem, found, examined, reachedMs, hasGap, hasMore, isBusy, more } = useSearch(
    selection,
    from,
  );
  const progress = [
    isFiltered(selection) ? `${number(found)} of ${counted(examined, "record")} match` : counted(found, "record"),
    hasMore ? reachedMs !== null && `up to ${dateTime(reachedMs)}` : "up to the newest",
    found > SEARCH_ROWS_MAX && `the last ${number(SEARCH_ROWS_MAX)} are listed`,
  ];
  return (
    <Panel
      title="Records, oldest first"
      aside={shards && <span class="muted">{progress.filter(Boolean).join(", ")}</span>}
    >
      <Coverage shards={shards} />
      {hasGap && <Notice tone="warn">Some records are missing here: an operator has accepted their loss.</Notice>}
      {rows.length > 0 && <Rows rows={rows} />}
      {rows.length === 0 && !hasMore && (
        <Empty title="No records found">Start earlier{isFiltered(selection) && ", or change the filter"}.</Empty>
      )}
      {problem && <Failed problem={problem} />}
      <div class="actions start">
        <button disabled={isBusy} onClick={more}>
          {isBusy ? "Searching…" : hasMore ? "Continue" : "Look for newer records"}
        </button>
      </div>
    </Panel>
  );
}

export function Tail({ selection }: { selection: Selection }) {
  const [isHeld, setHeld] = useState(false);
  const isPaused = isHeld || param("record") !== "";
  const { rows, shards, problem, skipped, at } = useTail(selection, isPaused);
  const controls = (
    <>
      {!problem && <Badge tone={isPaused ? "neutral" : "good"}>{isPaused ? "Paused" : "Live"}</Badge>}
      <button onClick={() => setHeld(!isHeld)}>{isHeld ? "Resume" : "Pause"}</button>
    </>
  );
  return (
    <Panel title="Records, newest first" aside={controls}>
      <Coverage shards={shards} />
      {problem && (shards ? <OldData from={{ data: rows, at, problem, isOld: true }} /> : <Failed problem={problem} />)}
      {skipped > 0 && (
        <Notice tone="neutral">
          <strong>This tail samples.</strong> It has skipped {counted(skipped, "record")} to keep up. To see every
          record, start at a time.
        </Notice>
      )}
      {rows.length > 0 && <Rows rows={rows} />}
      {rows.length === TAIL_ROWS_MAX && <p class="muted">The list keeps the newest {TAIL_ROWS_MAX} records.</p>}
      {!shards && !problem && <p class="loading">Loading…</p>}
      {shards && rows.length === 0 && <Waiting selection={selection} />}
    </Panel>
  );
}

function Waiting({ selection }: { selection: Selection }) {
  if (isFiltered(selection)) {
    return (
      <Empty title="Waiting for a matching record">To search older records, start at a time or at the oldest.</Empty>
    );
  }
  return (
    <Empty title="Waiting for records" command={braid("generate", [selection.stream], { rate: 10 })}>
      Put one with the button above, or generate some:
    </Empty>
  );
}

function Coverage({ shards }: { shards?: Batch["shards"] }) {
  if (!shards || shards.read === shards.of) return null;
  return (
    <Notice tone="warn">
      This reads only {number(shards.read)} of {number(shards.of)} shards. Give a shard or a partition key to see the
      others.
    </Notice>
  );
}

function Rows({ rows }: { rows: Row[] }) {
  const hasFields = rows.some(({ fields }) => fields.length > 0);
  const view = hasFields && param("view") !== "raw" ? "fields" : "raw";
  return (
    <>
      {hasFields && (
        <div class="actions start">
          <Choice
            label="Show"
            options={{ fields: "Fields", raw: "Raw" }}
            value={view}
            onValue={(chosen) => setParams({ view: chosen })}
          />
        </div>
      )}
      {view === "fields" ? <FieldTable rows={rows} /> : <RawTable rows={rows} />}
    </>
  );
}

function RawTable({ rows }: { rows: Row[] }) {
  return (
    <Table
      label="Records"
      class="records"
      columns={["Arrived (UTC)", "#Shard", "#Offset", "Partition key", "Data", "#Size"]}
    >
      {rows.map((row) => (
        <RecordRow key={row.id} row={row} />
      ))}
    </Table>
  );
}

function RecordRow({ row }: { row: Row }) {
  // The same node again tells Preact that it can skip the row.
  return useMemo(() => {
    const index = row.id.split(".")[1];
    return (
      <tr>
        <td>
          <a href={withParams({ record: row.id })}>{timestamp(row.arrival_ms)}</a>
        </td>
        <td class="number">{row.shard}</td>
        <td class="number" title={index && `Record ${index} of a KPL aggregate`}>
          {row.offset}
          {index && <span class="muted">.{index}</span>}
        </td>
        <td>{visible(row.key)}</td>
        <td>{preview(row.data, row.bytes)}</td>
        <td class="number">{bytes(row.bytes)}</td>
      </tr>
    );
  }, [row]);
}
