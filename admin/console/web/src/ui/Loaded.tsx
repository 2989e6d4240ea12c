// The states of data other than "here and current": loading, failed, old, empty.

import type { ComponentChildren } from "preact";
import type { Problem } from "../api";
import { dateTime, sentence } from "../format";
import type { Polled } from "../poll";
import { Command } from "./Command";
import { Notice } from "./Page";

const ADVICE: Partial<Record<Problem["cause"], string>> = {
  denied: "An administrator can check your rights with “braid access explain”.",
  unavailable: "“braid doctor” says what is wrong with the cluster.",
  unknown_outcome: "Check the result before you try again.",
};

export function Loaded<T>({ from, children }: { from: Polled<T>; children: (data: T) => ComponentChildren }) {
  if (from.data === undefined) {
    return from.problem ? <Failed problem={from.problem} /> : <p class="loading">Loading…</p>;
  }
  return (
    <>
      <OldData from={from} />
      <div class={from.isOld ? "stack old" : "stack"}>{children(from.data)}</div>
    </>
  );
}

/** Renders nothing while the data is current. */
export function OldData({ from }: { from: Polled<unknown> }) {
  if (!from.isOld || from.data === undefined) return null;
  return (
    <div class="notice warn" role="status">
      <strong>Old data, from {dateTime(from.at)}.</strong>{" "}
      {from.problem ? sentence(from.problem.message) : "Waiting for a response."}
    </div>
  );
}

export function Failed({ problem }: { problem: Problem }) {
  return (
    <Notice tone="bad">
      {sentence(problem.message)} {ADVICE[problem.cause]}
    </Notice>
  );
}

export function Empty(props: { title: string; command?: string; children?: ComponentChildren }) {
  return (
    <div class="empty">
      <strong>{props.title}</strong>
      {props.children && <p>{props.children}</p>}
      {props.command && <Command line={props.command} />}
    </div>
  );
}
