// The two ways to read records: a search from a position, and the live tail. Both keep a bounded number of rows.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { isFinal, read, toProblem, type Batch, type Problem, type Row } from "../../api";
import { repeat } from "../../poll";

export interface Selection {
  stream: string;
  shard: number | undefined;
  filter: { key: string; text: string; field: string };
}

export type Start = "oldest" | { time_ms: number } | { sequence: string };

interface Reading {
  rows: Row[];
  /** Undefined until the first response. */
  shards?: Batch["shards"];
  problem?: Problem;
}

export const SEARCH_ROWS_MAX = 1_000;
export const TAIL_ROWS_MAX = 200;

/** A search goes on by itself until it has found this many records, or made this many requests. */
const ENOUGH_ROWS = 50;
const REQUESTS_MAX = 30;

const TAIL_EVERY_MS = 1_000;

/** Oldest first. The arguments must not change: give the component a key. */
export function useSearch(selection: Selection, from: Start) {
  const initial = { rows: [], found: 0, examined: 0, reachedMs: null, hasGap: false, hasMore: true, isBusy: true };
  const [state, setState] = useState<
    Reading & {
      found: number;
      examined: number;
      reachedMs: number | null;
      hasGap: boolean;
      hasMore: boolean;
      isBusy: boolean;
    }
  >(initial);
  const [round, setRound] = useState(0);
  const request = useRef({ ...selection, from, cursor: [] as string[] });

  useEffect(() => {
    const abort = new AbortController();
    const search = async () => {
      for (let requests = 0, found = 0; requests < REQUESTS_MAX && found < ENOUGH_ROWS; requests++) {
        const page = await read("records/search", request.current, abort.signal);
        request.current.cursor = page.cursor;
        found += page.records.length;
        setState((last) => ({
          ...last,
          rows: [...last.rows, ...page.records].slice(-SEARCH_ROWS_MAX),
          shards: page.shards,
          found: last.found + page.records.length,
          examined: last.examined + page.examined,
          reachedMs: page.reached_ms ?? last.reachedMs,
          hasGap: last.hasGap || page.has_gap,
          hasMore: page.has_more,
        }));
        if (!page.has_more) return;
      }
    };
    setState((last) => ({ ...last, isBusy: true, problem: undefined }));
    const finish = (problem?: Problem) => setState((last) => ({ ...last, isBusy: false, problem }));
    search().then(
      () => finish(),
      (error) => abort.signal.aborted || finish(toProblem(error)),
    );
    return () => abort.abort();
  }, [round]);

  return { ...state, more: () => setRound(round + 1) };
}

/** Newest first. `selection` must not change: give the component a key. */
export function useTail(selection: Selection, isPaused: boolean) {
  const [state, setState] = useState<Reading & { skipped: number; at: number }>({ rows: [], skipped: 0, at: 0 });
  const request = useRef({ ...selection, cursor: null as string[] | null });

  // A layout effect runs at once, so no poll slips in after a pause.
  useLayoutEffect(() => {
    // A link may open the tail paused. It still shows the newest records.
    if (isPaused && request.current.cursor) return;
    const abort = new AbortController();
    const poll = async () => {
      try {
        const { records, cursor, shards, skipped } = await read("records/tail", request.current, abort.signal);
        request.current.cursor = cursor;
        setState((last) => ({
          rows: [...records.toReversed(), ...last.rows].slice(0, TAIL_ROWS_MAX),
          shards,
          skipped: last.skipped + skipped,
          at: Date.now(),
        }));
        return isPaused ? Infinity : TAIL_EVERY_MS;
      } catch (error) {
        const problem = toProblem(error);
        if (!abort.signal.aborted) setState((last) => ({ ...last, problem }));
        return isFinal(problem) ? Infinity : TAIL_EVERY_MS;
      }
    };
    void repeat(poll, abort.signal);
    return () => abort.abort();
  }, [isPaused]);

  return state;
}
