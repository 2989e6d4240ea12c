// SQL over streams. The URL holds the query and its time range. A link fills the form, and never runs it.

import { useEffect, useRef, useState } from "preact/hooks";
import { ApiError, read, toProblem, type Problem, type SavedChart, type SqlResult } from "../../api";
import { parseTime, TIME_HINT } from "../../format";
import { ON_CHANGE, usePoll } from "../../poll";
import { param, setParams } from "../../router";
import { braid } from "../../shell";
import { Command } from "../../ui/Command";
import { Field } from "../../ui/Dialog";
import { Empty } from "../../ui/Loaded";
import { Page } from "../../ui/Page";
import { ChartDialog } from "../dashboards/ChartDialog";
import { dashboardOf } from "../dashboards/live";
import { ColumnLists, remember, Remembered } from "./Aids";
import { Refusal, Result } from "./Result";
import { SqlEditor } from "./SqlEditor";

interface Form {
  query: string;
  since: string;
  until: string;
}

/** Without a result or a problem, the query is running. */
interface Run {
  form: Form;
  result?: SqlResult;
  problem?: Problem;
}

/** Servers and proxies refuse long URLs, so a longer query stays out of the link. */
const LINK_CHARS_MAX = 2_000;
const SUGGESTIONS_MAX = 12;

export function SqlPage() {
  const [form, setForm] = useState<Form>({
    query: param("query"),
    since: param("since") || (param("query") ? "" : "1h"),
    until: param("until"),
  });
  const { run, start, cancel } = useRun();
  const [live, setLive] = useState<{ chart: SavedChart; rangeS: number }>();
  const isRunning = run && !run.result && !run.problem;
  const bind = (name: keyof Form) => (value: string) => setForm((last) => ({ ...last, [name]: value }));
  const submit = (event: Event) => {
    event.preventDefault();
    setParams({ ...form, query: form.query.length <= LINK_CHARS_MAX ? form.query : undefined, page: undefined });
    remember(form.query);
    void start(form);
  };
  return (
    <Page title="SQL">
      <form class="panel search" onSubmit={submit}>
        <SqlEditor
          label="Query"
          placeholder="SELECT device, avg(temp) FROM sensors GROUP BY 1"
          value={form.query}
          onValue={bind("query")}
          onRun={submit}
        />
        <Field
          label="Since"
          placeholder="the oldest record"
          maxLength={40}
          value={form.since}
          onValue={bind("since")}
        />
        <Field label="Until" placeholder="now" maxLength={40} value={form.until} onValue={bind("until")} />
        <div class="actions">
          <button class="primary">Run</button>
          <button type="button" disabled={!isRunning} onClick={cancel}>
            Cancel
          </button>
        </div>
        <small class="muted">{TIME_HINT}. Ctrl-Enter runs the query.</small>
        <ColumnLists query={form.query} />
        <Remembered onQuery={bind("query")} />
      </form>
      {!run && <Suggestions onQuery={bind("query")} />}
      {isRunning && (
        <p class="loading" role="status">
          Running…
        </p>
      )}
      {run?.problem && <Refusal problem={run.problem} />}
      {run?.result && (
        <Result
          result={run.result}
          onLive={(kind) =>
            setLive({ chart: { title: "", kind, sql: run.form.query }, rangeS: secondsSince(run.form) })
          }
        />
      )}
      {live && (
        <ChartDialog chart={live.chart} shown={dashboardOf([], live.rangeS)} onClose={() => setLive(undefined)} />
      )}
      {run && !isRunning && <Command line={braid("sql", [run.form.query], range(run.form))} />}
    </Page>
  );
}

const range = ({ since, until }: Form) => ({ since: since.trim(), until: until.trim() });

/** A live chart's range ends now, and has a start. */
function secondsSince({ since }: Form): number {
  const seconds = Math.round((Date.now() - (parseTime(since) ?? NaN)) / 1000);
  return seconds > 0 ? Math.min(seconds, 365 * 86_400) : 86_400;
}

/** The latest run. Starting another one, or leaving the page, cancels it in the console too. */
function useRun() {
  const [run, setRun] = useState<Run>();
  const running = useRef<AbortController | null>(null);
  useEffect(() => () => running.current?.abort(), []);
  const start = async (form: Form) => {
    running.current?.abort();
    const { signal } = (running.current = new AbortController());
    setRun({ form });
    try {
      const { since, until } = range(form);
      const result = await read("sql", { query: form.query, since_ms: time(since), until_ms: time(until) }, signal);
      if (!signal.aborted) setRun({ form, result });
    } catch (error) {
      if (!signal.aborted) setRun({ form, problem: toProblem(error) });
    }
  };
  const cancel = () => {
    running.current?.abort();
    setRun(undefined);
  };
  return { run, start, cancel };
}

function time(text: string): number | undefined {
  const ms = parseTime(text);
  if (text && ms === undefined) throw new ApiError("invalid", `“${text}” is not a time. ${TIME_HINT}.`);
  return ms;
}

function Suggestions({ onQuery }: { onQuery: (query: string) => void }) {
  const names = (usePoll("streams", {}, ON_CHANGE).data ?? []).slice(0, SUGGESTIONS_MAX).map(({ name }) => name);
  const perMinute = (stream: string) =>
    `SELECT date_trunc('minute', _arrival) AS minute, count(*) AS records\nFROM "${stream}"\nGROUP BY 1 ORDER BY 1`;
  return (
    <div class="panel">
      <Empty title="Each stream is a table">
        Its columns are the fields of its JSON records, and _key, _shard, _sequence_number and _arrival. They are listed
        once the query names the stream. A result with numbers after its first column gets a chart.
      </Empty>
      {names.length > 0 && (
        <div class="actions start suggestions">
          <span class="muted">Records per minute in</span>
          {names.map((name) => (
            <button key={name} class="link" onClick={() => onQuery(perMinute(name))}>
              {name}
            </button>
          ))}
        </div>
      )}
    </div>
  );
}
