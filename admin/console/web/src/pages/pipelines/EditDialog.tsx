// Creates or edits a delivery or a query, with a preview on stored records, or creates a trigger.
// It sends only what the user has changed.

import { useEffect, useState } from "preact/hooks";
import { change, read, toProblem, type Pipeline, type Preview, type Problem } from "../../api";
import { sentence, visible } from "../../format";
import { ON_CHANGE, usePoll } from "../../poll";
import { links, navigate } from "../../router";
import { braid } from "../../shell";
import { ActionDialog, Choice, Field, TextArea, type Closable } from "../../ui/Dialog";
import { Notice } from "../../ui/Page";
import { Refusal } from "../sql/Result";
import { SqlEditor } from "../sql/SqlEditor";
import { isEditable, SETTINGS, valuesOf, type Setting, type Values } from "./settings";

export function EditDialog({
  kind,
  stored,
  stream,
  onClose,
}: Closable & { kind: string; stored?: Pipeline; stream?: string }) {
  const before = stored ? valuesOf(stored) : {};
  const [values, setValues] = useState<Values>({ ...before, stream: stream ?? "" });
  const [name, setName] = useState(stored?.name ?? "");
  const [previewed, setPreviewed] = useState<object>();
  const streams = usePoll("streams", {}, ON_CHANGE).data?.map((found) => found.name);
  const shown = (SETTINGS[kind] ?? []).filter(
    ({ flag, isFixed, applies }) => !(stored && isFixed) && (before[flag] || (applies?.(values) ?? true)),
  );
  const changed = shown.filter(({ flag }) => (values[flag] ?? "") !== (before[flag] ?? ""));
  const draft = {
    kind,
    name,
    version: stored?.version,
    settings: Object.fromEntries(changed.map(({ flag }) => [flag, values[flag]])),
  };
  const run = async () => {
    const notes = await change("pipeline/save", draft);
    if (!stored) navigate(links.pipeline(kind, name));
    return [`The ${kind} ${name} is saved.`, ...notes.map(sentence)].join(" ");
  };
  const command =
    name && changed.length > 0
      ? commandFor(`${kind} ${stored ? "update" : "create"}`, name, changed, values)
      : undefined;
  return (
    <ActionDialog
      title={stored ? `Edit ${name}` : `Create a ${kind}`}
      verb={stored ? "Save" : "Create"}
      wide
      {...{ command, run, onClose }}
    >
      <div class="form-row">
        {!stored && <Field label="Name" required maxLength={200} value={name} onValue={setName} />}
        {shown.map(({ flag, label, placeholder, required, options, kind: input }) => {
          const bound = {
            label,
            value: values[flag] ?? "",
            onValue: (value: string) => setValues((last) => ({ ...last, [flag]: value })),
          };
          if (options)
            return (
              <Choice key={flag} {...bound} options={options} value={bound.value || (Object.keys(options)[0] ?? "")} />
            );
          if (flag === "sql") return <SqlEditor key={flag} {...bound} placeholder={placeholder} />;
          if (input === "code") return <TextArea key={flag} {...bound} {...{ placeholder, required }} />;
          return (
            <Field
              key={flag}
              {...bound}
              {...{ placeholder, required }}
              type={input === "secret" ? "password" : "text"}
              suggestions={input === "stream" ? streams : undefined}
            />
          );
        })}
      </div>
      <div class="actions start">
        {isEditable(kind) && (
          <button type="button" onClick={() => setPreviewed(draft)}>
            Preview
          </button>
        )}
        <small class="muted">
          {isEditable(kind) && "It runs on some of the oldest and newest records, and writes nothing. "}“braid {kind}”
          has more settings.
        </small>
      </div>
      {previewed && JSON.stringify({ ...previewed, name }) === JSON.stringify(draft) && <Rows draft={previewed} />}
    </ActionDialog>
  );
}

/** A secret comes from an environment variable. */
function commandFor(verb: string, name: string, changed: Setting[], values: Values): string {
  const toFlag = ({ flag, kind }: Setting): [string, string | undefined] =>
    kind === "secret" ? [`${flag}-env`, flag.replace("-", "_").toUpperCase()] : [flag, values[flag]];
  const { sql, ...flags } = Object.fromEntries(changed.map(toFlag));
  const unset = Object.keys(flags)
    .filter((flag) => flags[flag] === "")
    .join();
  return braid(verb, sql ? [name, sql] : [name], { ...flags, unset });
}

function Rows({ draft }: { draft: object }) {
  const [{ preview, problem }, setState] = useState<{ preview?: Preview; problem?: Problem }>({});
  useEffect(() => {
    const abort = new AbortController();
    read("pipeline/preview", draft, abort.signal).then(
      (found) => setState({ preview: found }),
      (error) => abort.signal.aborted || setState({ problem: toProblem(error) }),
    );
    return () => abort.abort();
  }, [draft]);
  if (problem) return <Refusal problem={problem} />;
  if (!preview) return <p class="loading">Running…</p>;
  const failures = [...new Set(preview.failures)].slice(0, 3).map((reason) => `a record would fail: ${reason}`);
  return (
    <>
      {[...preview.warnings, ...failures].map((text) => (
        <Notice key={text} tone="warn">
          {sentence(text)}
        </Notice>
      ))}
      <pre class="payload preview" tabIndex={0} role="group" aria-label="First rows">
        {preview.rows.map((row) => visible(row)).join("\n") || "These records give no rows."}
      </pre>
    </>
  );
}
