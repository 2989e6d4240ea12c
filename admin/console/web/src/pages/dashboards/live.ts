// Keeps charts current. The console answers each request at its next refresh, so a new one follows at once.

import { useEffect, useState } from "preact/hooks";
import { isFinal, read, toProblem, type ChartData, type Dashboard, type SavedChart } from "../../api";
import { repeat, type Polled } from "../../poll";
import { withVariables } from "../../syntax";

/** Between the starts of two requests, if the console does not hold one. */
const INTERVAL_MS_MIN = 500;
const RETRY_MS = 2_000;
export const OLD_MS = 5_000;

export const DEFAULT_RANGE_S = 900;

/** The console stores the oldest version that has the dashboard's fields. */
export const VERSION = 2;

export const dashboardOf = (charts: SavedChart[], range_s = DEFAULT_RANGE_S): Dashboard => ({
  braid_dashboard: VERSION,
  range_s,
  charts,
});

export function useLive(dashboard: Dashboard, isPaused = false): Polled<ChartData[]> {
  const key = JSON.stringify(requestFor(dashboard));
  const [state, setState] = useState<Polled<ChartData[]> & { key?: string }>({ at: 0, isOld: false });
  useEffect(() => {
    if (isPaused) return;
    const request = JSON.parse(key) as Dashboard;
    const { charts, until_ms } = request;
    const abort = new AbortController();
    const markOld = () => abort.signal.aborted || setState((last) => ({ ...last, isOld: true }));
    let data: ChartData[] = [];
    const step = async () => {
      // The audit log lists each denial.
      const asked = charts.filter((_, index) => !isDenied(data[index]));
      const [started, slow] = [Date.now(), setTimeout(markOld, OLD_MS)];
      try {
        const answers = await read("dashboard/data", { ...request, charts: asked }, abort.signal);
        data = charts.flatMap((chart, index) => answers[asked.indexOf(chart)] ?? data[index] ?? []);
        if (!abort.signal.aborted) setState({ key, data, at: Date.now(), isOld: false });
        if (answers.every((answer) => isSettled(answer, until_ms))) return Infinity;
        return Math.max(0, started + INTERVAL_MS_MIN - Date.now());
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

/** Only what decides the data, so that another title or unit does not start the charts anew. */
function requestFor({ charts, range_s, until_ms, variables = {} }: Dashboard): Dashboard {
  const values = new Map(Object.entries(variables).map(([name, value = ""]) => [name, value]));
  const plain = charts.map(({ kind, sql, series }) => ({ title: kind, kind, sql: withVariables(sql, values), series }));
  return { ...dashboardOf(plain, range_s), until_ms };
}

/** A range that has ended gets no more records. */
export function isSettled(data: ChartData, untilMs = Infinity): boolean {
  return data.state === "ready" && data.now_ms - data.age_ms > untilMs + OLD_MS;
}

const isDenied = (data?: ChartData): boolean => data?.state === "failed" && data.problem.cause === "denied";
