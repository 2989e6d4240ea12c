// Keeps a page's data current, and knows when it is not.
//
// Invariant: data that could not be refreshed in time is never passed off as current.

import { useEffect, useState } from "preact/hooks";
import { events, get, isFinal, toProblem, withQuery, type Params, type Problem, type Reads } from "./api";

export interface Polled<T> {
  data?: T;
  /** When `data` arrived, in ms since the epoch. */
  at: number;
  /** Why the last request failed. */
  problem?: Problem;
  isOld: boolean;
}

/** A refresh may take this long before the data counts as old. */
const GRACE_MS = 5_000;

/** The wait after a failure, if the data is otherwise refreshed less often. */
const RETRY_MS = 5_000;

/** For data that changes only when somebody changes it. */
export const ON_CHANGE = Infinity;

const NOTHING: Polled<never> = { at: 0, isOld: false };

/**
 * Requests `path` every `everyMs` while the tab is visible, after each change, and when `version` differs. Null
 * `params` request nothing.
 */
export function usePoll<P extends keyof Reads>(path: P, params: Params | null, everyMs: number, version = "") {
  const url = params && withQuery(path, params);
  const [state, setState] = useState<Polled<Reads[P]> & { url?: string }>(NOTHING);
  const changes = useChanges();

  useEffect(() => {
    if (url === null) return;
    const abort = new AbortController();
    const step = async () => {
      const slow = setTimeout(() => abort.signal.aborted || setState((last) => ({ ...last, isOld: true })), GRACE_MS);
      try {
        const data = await get<Reads[P]>(url, abort.signal);
        if (!abort.signal.aborted) setState({ url, data, at: Date.now(), isOld: false });
        return everyMs;
      } catch (error) {
        const problem = toProblem(error);
        const isGone = problem.cause === "not_found" || isFinal(problem);
        if (abort.signal.aborted) return Infinity;
        setState((last) => ({ ...(last.url === url && !isGone ? last : NOTHING), url, problem, isOld: true }));
        return isFinal(problem) ? Infinity : Math.min(everyMs, RETRY_MS);
      } finally {
        clearTimeout(slow);
      }
    };
    void repeat(step, abort.signal, () => setState((last) => ({ ...last, isOld: true })));
    return () => abort.abort();
  }, [url, everyMs, version, changes]);

  const polled: Polled<Reads[P]> = state.url === url ? state : NOTHING;
  return polled;
}

/** Polls a report on several streams. It asks only once about a stream that is denied: the audit log lists each denial. */
export function usePollEach<P extends "streams/loads" | "streams/contents">(
  path: P,
  streams: string[],
  everyMs: number,
) {
  type Report = Reads[P][string] & { error?: Problem };
  const [denied, setDenied] = useState(new Map<string, Report>());
  const asked = streams.filter((stream) => !denied.has(stream));
  const polled = usePoll(path, asked.length > 0 ? { streams: asked.join() } : null, everyMs);
  const reports = Object.entries(polled.data ?? {}) as [string, Report][];
  const denials = reports.filter(([stream, { error }]) => error?.cause === "denied" && !denied.has(stream));
  if (denials.length > 0) setDenied(new Map([...denied, ...denials]));
  const all = new Map([...denied, ...reports].filter(([stream]) => streams.includes(stream)));
  return { ...polled, data: polled.data || asked.length === 0 ? all : undefined };
}

/** Runs `step` again and again; it returns the wait before the next run. A hidden tab calls `onHidden`, and waits. */
export async function repeat(step: () => Promise<number>, signal: AbortSignal, onHidden?: () => void) {
  while (!signal.aborted) {
    const waitMs = await step();
    if (waitMs === Infinity) return;
    await new Promise((resolve) => setTimeout(resolve, waitMs));
    if (document.hidden && !signal.aborted) {
      onHidden?.();
      await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true, signal }));
    }
  }
}

/** Counts the changes that this tab makes. */
function useChanges(): number {
  const [changes, setChanges] = useState(0);
  useEffect(() => {
    const count = () => setChanges((last) => last + 1);
    events.addEventListener("changed", count);
    return () => events.removeEventListener("changed", count);
  }, []);
  return changes;
}
