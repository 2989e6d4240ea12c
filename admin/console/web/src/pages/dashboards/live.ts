// Keeps charts current. The console answers each request at its next refresh, so a new one follows at once.

import { useEffect, useState } from "preact/hooks";
import { isFinal, read, toProblem, type ChartData, type Dashboard, type SavedChart } from "../../api";
import { repeat, type Polled } from "../../poll";

/** Between the starts of two requests, if the console does not hold one. */
const INTERVAL_MS_MIN = 500;
const RETRY_MS = 2_000;
export const OLD_MS = 5_000;

export const DEFAULT_RANGE_S = 900;

export const dashboardOf = (charts: SavedChart[], range_s = DEFAULT_RANGE_S): Dashboard => ({
  braid_dashboard: 1,
  range_s,
  charts,
});

export function useLive(dashboard: Dashboard, isPaused = false): Polled<ChartData[]> {
  const key = JSON.stringify(dashboard);
  const [state, setState] = useState<Polled<ChartData[]> & { key?: string }>({ at: 0, isOld: false });
  useEffect(() => {
    if (isPaused) return;
    const { charts, range_s } = JSON.parse(key) as Dashboard;
    const abort = new AbortController();
    const markOld = () => abort.signal.aborted || setState((last) => ({ ...last, isOld: true }));
    let data: ChartData[] = [];
    const step = async () => {
      // The audit log lists each denial.
      const asked = charts.filter((_, index) => !isDenied(data[index]));
      const [started, slow] = [Date.now(), setTimeout(markOld, OLD_MS)];
      try {
        const answers = await read("dashboard/data", dashboardOf(asked, range_s), abort.signal);
        data = charts.flatMap((chart, index) => answers[asked.indexOf(chart)] ?? data[index] ?? []);
        if (!abort.signal.aborted) setState({ key, data, at: Date.now(), isOld: false });
        return asked.length > 0 ? Math.max(0, started + INTERVAL_MS_MIN - Date.now()) : Infinity;
      } catch (error) {
        const problem = toProblem(error);
        if (!abort.signal.aborted) setState(({ at }) => ({ key, at, data: data[0] && data, problem, isOld: true }));
        return isFinal(problem) ? Infinity : RETRY_MS;
      } finally {
        clearTimeout(slow);
      }
    };
    void repeat(step, abort.signal, markOld);
    return () => abort.abort();
  }, [key, isPaused]);
  return state.key === key ? state : { at: 0, isOld: false };
}

const isDenied = (data?: ChartData): boolean => data?.state === "failed" && data.problem.cause === "denied";
