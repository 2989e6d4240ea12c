// A stream's records. The URL holds where to start, the filter, and the open record.

import { useState } from "preact/hooks";
import type { Stream } from "../../api";
import { iso, parseTime, TIME_HINT } from "../../format";
import { links, navigate, param, setParams } from "../../router";
import { Choice, Field, wholeNumber } from "../../ui/Dialog";
import { Notice } from "../../ui/Page";
import { PutDialog, RecordDialog } from "./RecordDialogs";
import { Search, Tail } from "./RecordList";
import type { Selection, Start } from "./reading";

const MODES = { live: "Live", oldest: "Oldest", time: "Time", sequence: "Sequence number" };

export function RecordsTab({ stream }: { stream: Stream }) {
  const [isPutting, setPutting] = useState(false);
  const view = JSON.stringify(["from", "shard", "key", "text", "field"].map(param));
  return (
    <>
      <SearchForm key={view} stream={stream.name} onPut={() => setPutting(true)} />
      <Results key={`results ${view}`} stream={stream.name} />
      {param("record") && (
        <RecordDialog stream={stream.name} id={param("record")} onClose={() => setParams({ record: undefined })} />
      )}
      {isPutting && <PutDialog stream={stream.name} onClose={() => setPutting(false)} />}
    </>
  );
}

function Results({ stream }: { stream: string }) {
  const shard = parseShard(param("shard"));
  if (param("shard") && shard === undefined) return <Notice tone="bad">The shard must be a number, such as 3.</Notice>;
  const selection: Selection = {
    stream,
    shard,
    filter: { key: param("key"), text: param("text"), field: param("field") },
  };
  if (!param("from")) return <Tail selection={selection} />;
  const from = parseStart(param("from"));
  if (from) return <Search selection={selection} from={from} />;
  return <Notice tone="bad">The start is neither a time nor a sequence number of 56 digits.</Notice>;
}

function SearchForm({ stream, onPut }: { stream: string; onPut: () => void }) {
  const from = param("from");
  const [mode, setMode] = useState<keyof typeof MODES>(
    from === "" ? "live" : from === "oldest" ? "oldest" : /^\d+$/.test(from) ? "sequence" : "time",
  );
  const [fields, setFields] = useState({
    time: mode === "time" ? from : "15m",
    sequence: mode === "sequence" ? from : "",
    shard: param("shard"),
    key: param("key"),
    text: param("text"),
    field: param("field"),
  });
  const bind = (name: keyof typeof fields) => ({
    value: fields[name],
    onValue: (value: string) => setFields((last) => ({ ...last, [name]: value })),
  });
  const submit = (event: Event) => {
    event.preventDefault();
    const { time, sequence, shard, key, text, field } = fields;
    // "15m" becomes a time, so that the link shows the same records tomorrow.
    const ms = parseTime(time);
    const starts = { live: "", oldest: "oldest", time: ms === undefined ? time : iso(ms), sequence: sequence.trim() };
    navigate(links.records(stream, { from: starts[mode], shard: shard.trim(), key, text, field, view: param("view") }));
  };
  return (
    <form class="panel search" role="search" onSubmit={submit}>
      <Choice label="Start at" options={MODES} value={mode} onValue={setMode} />
      {mode === "time" && <Field label="Time (UTC)" required maxLength={40} {...bind("time")} />}
      {mode === "sequence" && <Field label="Sequence number" required maxLength={80} {...bind("sequence")} />}
      <Field label="Shard" placeholder="all" maxLength={20} {...bind("shard")} />
      <Field label="Partition key" placeholder="any" maxLength={512} {...bind("key")} />
      <Field label="Data contains" type="search" placeholder="any text" maxLength={512} {...bind("text")} />
      <Field label="Field filter" placeholder="such as temp>30" maxLength={256} {...bind("field")} />
      <div class="actions">
        <button class="primary">Show records</button>
        <button type="button" onClick={onPut}>
          Put a record
        </button>
      </div>
      {mode === "time" && <small class="muted">{TIME_HINT}</small>}
    </form>
  );
}

function parseShard(text: string): number | undefined {
  return wholeNumber(text.replace(/^shardId-/, ""), 0, 2 ** 32 - 1);
}

function parseStart(text: string): Start | undefined {
  if (text === "oldest") return text;
  if (/^\d{56}$/.test(text)) return { sequence: text };
  const ms = parseTime(text);
  return ms === undefined ? undefined : { time_ms: ms };
}
