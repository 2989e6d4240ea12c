// Beside the SQL form: the columns of the streams that the query names, and the queries that this browser remembers.

import { useState } from "preact/hooks";
import { visible } from "../../format";
import { ON_CHANGE, usePoll } from "../../poll";

const STREAMS_MAX = 4;
const HISTORY_MAX = 20;

/** The history ends with the tab, because others may use this browser. */
const STORES = { History: sessionStorage, "Saved queries": localStorage };
type List = keyof typeof STORES;

const load = (list: List): string[] => JSON.parse(STORES[list].getItem(list) ?? "[]") as string[];
const store = (list: List, queries: string[]): void =>
  STORES[list].setItem(list, JSON.stringify([...new Set(queries)]));

export const remember = (query: string): void => store("History", [query, ...load("History")].slice(0, HISTORY_MAX));

export function Remembered({ onQuery }: { onQuery: (query: string) => void }) {
  const [saved, setSaved] = useState(load("Saved queries"));
  const toggle = (query: string) => {
    const others = load("Saved queries").filter((other) => other !== query);
    store("Saved queries", saved.includes(query) ? others : [query, ...others]);
    setSaved(load("Saved queries"));
  };
  const lists = Object.entries({ History: load("History"), "Saved queries": saved }).filter(
    ([, queries]) => queries.length > 0,
  );
  return (
    <>
      {lists.map(([list, queries]) => (
        <details key={list} class="aid">
          <summary>{list}</summary>
          {queries.map((query) => (
            <div key={query} class="remembered">
              <button type="button" class="link" onClick={() => onQuery(query)}>
                {visible(query, "\n")}
              </button>
              <button type="button" class="quiet" onClick={() => toggle(query)}>
                {saved.includes(query) ? "Forget" : "Save"}
              </button>
            </div>
          ))}
        </details>
      ))}
    </>
  );
}

export function namedStreams(query: string, streams: string[]): string[] {
  const words = new Set(query.split(/[^\w./-]+/));
  return streams.filter((name) => words.has(name)).slice(0, STREAMS_MAX);
}

export function ColumnLists({ query }: { query: string }) {
  const streams = (usePoll("streams", {}, ON_CHANGE).data ?? []).map(({ name }) => name);
  return (
    <>
      {namedStreams(query, streams).map((name) => (
        <Columns key={name} stream={name} />
      ))}
    </>
  );
}

function Columns({ stream }: { stream: string }) {
  const { data } = usePoll("stream/columns", { stream }, ON_CHANGE);
  if (!data) return null;
  return (
    <div class="aid chips" role="group" aria-label={`Columns of ${stream}`}>
      <span class="muted">
        {stream}
        {data.schema_version !== null && `, schema version ${data.schema_version}`}:
      </span>
      {[...data.columns, ["_arrival", "timestamp"], ["_key", "string"]].map(([name = "", type = ""]) => (
        <span key={name} class="chip">
          {visible(name)} <span class="muted">{visible(type)}</span>
        </span>
      ))}
    </div>
  );
}
