// The consumers of many streams. The server reports on a few streams in each request.

import { useEffect, useState } from "preact/hooks";
import { get, isFinal, toProblem, withQuery, type Reads } from "../../api";
import { repeat, type Polled } from "../../poll";
import { STREAMS_PER_PAGE } from "../StreamsPage";

export type StreamReport = Reads["consumers"][string] & { stream: string };

/** For each request of a round, so that many streams don't cost the cluster more in a second. */
const PAUSE_MS = 3_000;
/** A request may take this long before the data counts as old. */
const GRACE_MS = 5_000;

export function useReports(streams: string[]): Polled<StreamReport[]> {
  const key = streams.join();
  const [state, setState] = useState<Polled<StreamReport[]> & { key?: string }>({ at: 0, isOld: false });
  useEffect(() => {
    const abort = new AbortController();
    const markOld = () => abort.signal.aborted || setState((last) => ({ ...last, isOld: true }));
    const reports = new Map<string, StreamReport>();
    const fetchSome = async (names: string[]) => {
      const slow = setTimeout(markOld, GRACE_MS);
      const url = withQuery("consumers", { streams: names.join() });
      const found = await get<Reads["consumers"]>(url, abort.signal).finally(() => clearTimeout(slow));
      for (const [stream, report] of Object.entries(found)) reports.set(stream, { stream, ...report });
    };
    const step = async () => {
      // The audit log lists each denial.
      const asked = key.split(",").filter((stream) => reports.get(stream)?.error?.cause !== "denied");
      try {
        for (let start = 0; start < asked.length; start += STREAMS_PER_PAGE) {
          await fetchSome(asked.slice(start, start + STREAMS_PER_PAGE));
        }
        if (!abort.signal.aborted) setState({ key, data: [...reports.values()], at: Date.now(), isOld: false });
        return asked.length > 0 ? PAUSE_MS * Math.ceil(asked.length / STREAMS_PER_PAGE) : Infinity;
      } catch (error) {
        const problem = toProblem(error);
        if (abort.signal.aborted) return Infinity;
        setState((last) => ({ ...(last.key === key ? last : { at: 0 }), key, problem, isOld: true }));
        return isFinal(problem) ? Infinity : PAUSE_MS;
      }
    };
    void repeat(step, abort.signal, markOld);
    return () => abort.abort();
  }, [key]);
  return state.key === key ? state : { at: 0, isOld: false };
}
