// A text area for SQL, with highlighting, and completion of streams and columns.
//
// The text area's own text is transparent. A colored copy lies under it, and gives both their height.

import { useEffect, useId, useRef, useState } from "preact/hooks";
import { get, withQuery, type Columns } from "../../api";
import { visible } from "../../format";
import { ON_CHANGE, usePoll } from "../../poll";
import { completions, tokens } from "../../syntax";
import { namedStreams } from "./Aids";

const COMPLETIONS_MAX = 6;
const ATTRIBUTES = ["_arrival", "_key", "_shard", "_sequence_number", "_headers", "_producer_time"];

interface Props {
  label: string;
  placeholder?: string;
  value: string;
  onValue: (value: string) => void;
  /** For Ctrl-Enter. */
  onRun?: (event: Event) => void;
}

export function SqlEditor({ label, placeholder, value, onValue, onRun }: Props) {
  const id = useId();
  const area = useRef<HTMLTextAreaElement>(null);
  // Only while the user types, so that Tab otherwise leaves the field.
  const [caret, setCaret] = useState(0);
  const { word, matches } = completions(value.slice(0, caret), useNames(value));
  const complete = (name: string) => {
    if (!area.current) return;
    area.current.setRangeText(name, caret - word.length, caret, "end");
    onValue(area.current.value);
    setCaret(0);
  };
  const onKeyDown = (event: KeyboardEvent) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) onRun?.(event);
    if (event.key === "Tab" && !event.shiftKey && matches[0]) {
      event.preventDefault();
      complete(matches[0]);
    }
    setCaret(0);
  };
  return (
    <div class="field sql-editor">
      <label for={id}>{label}</label>
      <div class="layers">
        <pre aria-hidden="true">
          <Highlighted sql={value} />
          {"\n"}
        </pre>
        <textarea
          {...{ id, placeholder, value, onKeyDown }}
          ref={area}
          required
          spellcheck={false}
          onInput={({ currentTarget }) => {
            onValue(currentTarget.value);
            setCaret(currentTarget.selectionEnd);
          }}
          onPointerDown={() => setCaret(0)}
          onBlur={() => setCaret(0)}
        />
        <div class="completions" aria-live="polite">
          {matches.length > 0 && <kbd>Tab</kbd>}
          {matches.slice(0, COMPLETIONS_MAX).map((name) => (
            <code key={name}>{visible(name)}</code>
          ))}
        </div>
      </div>
    </div>
  );
}

export function Highlighted({ sql }: { sql: string }) {
  return <>{tokens(sql).map(({ text, kind }) => (kind ? <span class={`sql-${kind}`}>{text}</span> : text))}</>;
}

/** The columns of the streams that the SQL names, and all streams. */
function useNames(sql: string): string[] {
  const streams = (usePoll("streams", {}, ON_CHANGE).data ?? []).map(({ name }) => name);
  const named = namedStreams(sql, streams).join();
  const [columns, setColumns] = useState<string[]>([]);
  useEffect(() => {
    const abort = new AbortController();
    const requests = named
      .split(",")
      .filter(Boolean)
      .map((stream) => get<Columns>(withQuery("stream/columns", { stream }), abort.signal));
    void Promise.allSettled(requests).then((results) => {
      const found = results.flatMap((result) => (result.status === "fulfilled" ? result.value.columns : []));
      if (!abort.signal.aborted) setColumns(found.map(([name]) => name));
    });
    return () => abort.abort();
  }, [named]);
  return [...columns, ...ATTRIBUTES, ...streams];
}
