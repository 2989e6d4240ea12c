// Modal dialogs. Every change to the cluster goes through `ActionDialog`: a preview, the equivalent command, a confirmation.

import type { ComponentChildren, InputHTMLAttributes } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { toProblem, type Problem } from "../api";
import { Command } from "./Command";
import { Failed } from "./Loaded";
import { announce } from "./Toast";

export interface Closable {
  onClose: () => void;
}

export function Dialog(props: Closable & { title: string; wide?: boolean; children: ComponentChildren }) {
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const [element, opener] = [dialog.current, document.activeElement as HTMLElement | null];
    element?.showModal();
    element?.querySelector<HTMLElement>("input:not([type=radio]), textarea")?.focus();
    return () => {
      element?.close();
      opener?.focus();
    };
  }, []);
  return (
    <dialog ref={dialog} class={props.wide ? "wide" : ""} aria-label={props.title} onClose={props.onClose}>
      <div class="panel-head">
        <h2>{props.title}</h2>
        <button type="button" class="quiet" aria-label="Close" onClick={props.onClose}>
          ✕
        </button>
      </div>
      {props.children}
    </dialog>
  );
}

interface ActionProps extends Closable {
  title: string;
  verb: string;
  /** Undefined while the input is incomplete. Null if there is none. */
  command: string | null | undefined;
  wide?: boolean;
  /** False holds the action back although its command is known. */
  isConfirmed?: boolean;
  isDestructive?: boolean;
  /** Makes the change, and says what was done. */
  run: () => Promise<string>;
  children: ComponentChildren;
}

export function ActionDialog({ title, verb, command, isConfirmed = true, run, onClose, ...props }: ActionProps) {
  const [isBusy, setBusy] = useState(false);
  const [problem, setProblem] = useState<Problem>();
  const submit = async (event: Event) => {
    event.preventDefault();
    setBusy(true);
    setProblem(undefined);
    try {
      announce(await run());
      onClose();
    } catch (error) {
      setProblem(toProblem(error));
    }
    setBusy(false);
  };
  return (
    <Dialog title={title} wide={props.wide} onClose={onClose}>
      <form class="stack" onSubmit={(event) => void submit(event)}>
        {props.children}
        {command && (
          <div class="field">
            <span class="label">The same in a terminal</span>
            <Command line={command} />
          </div>
        )}
        {problem && <Failed problem={problem} />}
        <div class="actions">
          <button type="button" onClick={onClose}>
            {isBusy || problem ? "Close" : "Cancel"}
          </button>
          <button
            class={props.isDestructive ? "danger" : "primary"}
            disabled={isBusy || (!command && command !== null) || !isConfirmed}
          >
            {isBusy ? "Waiting…" : verb}
          </button>
        </div>
      </form>
    </Dialog>
  );
}

type FieldProps = Pick<
  InputHTMLAttributes,
  "min" | "max" | "step" | "pattern" | "maxLength" | "placeholder" | "required"
> & {
  label: string;
  hint?: string;
  /** Why the value is not allowed. It takes the place of the hint. */
  error?: string | false;
  type?: "text" | "number" | "search" | "password" | "datetime-local";
  suggestions?: string[];
  value: string;
  onValue: (value: string) => void;
};

export function Field({ label, hint, error, onValue, suggestions, type = "text", ...input }: FieldProps) {
  const id = useId();
  const [min, max] = [Number(input.min), Number(input.max)];
  const isOutside = type === "number" && wholeNumber(input.value, min, max) === undefined;
  const problem = error || (isOutside && `Enter a whole number from ${min} to ${max}.`);
  const note = problem || hint;
  // Preact types the attributes for one kind of input at a time. These kinds have the same.
  const kind = type as "text";
  return (
    <div class="field">
      <label for={id}>{label}</label>
      <input
        {...input}
        type={kind}
        id={id}
        {...(suggestions && { list: `${id}-list` })}
        aria-describedby={note && `${id}-hint`}
        aria-invalid={Boolean(problem)}
        autocomplete="off"
        spellcheck={false}
        onInput={(event) => onValue(event.currentTarget.value)}
      />
      {suggestions && (
        <datalist id={`${id}-list`}>
          {suggestions.map((text) => (
            <option key={text} value={text} />
          ))}
        </datalist>
      )}
      {note && (
        <small id={`${id}-hint`} class={problem ? "bad" : "muted"} aria-live="polite">
          {note}
        </small>
      )}
    </div>
  );
}

export function TextArea({
  label,
  onValue,
  ...input
}: Pick<FieldProps, "label" | "placeholder" | "required" | "value" | "onValue">) {
  return (
    <label class="field">
      {label}
      <textarea {...input} rows={3} spellcheck={false} onInput={(event) => onValue(event.currentTarget.value)} />
    </label>
  );
}

/** One of a few options, side by side. */
export function Choice<T extends string>(props: {
  label: string;
  options: Partial<Record<T, string>>;
  value: T;
  onValue: (value: T) => void;
}) {
  const name = useId();
  return (
    <fieldset class="field">
      <legend>{props.label}</legend>
      <div class="choice">
        {(Object.keys(props.options) as T[]).map((value) => (
          <label key={value}>
            <input type="radio" name={name} checked={value === props.value} onChange={() => props.onValue(value)} />
            {props.options[value]}
          </label>
        ))}
      </div>
    </fieldset>
  );
}

/** Undefined unless the text is a whole number within the bounds. */
export function wholeNumber(text: string, min: number, max: number): number | undefined {
  return /^\d+$/.test(text) && Number(text) >= min && Number(text) <= max ? Number(text) : undefined;
}
