// Edits a chart beside its live preview, and saves it on a dashboard.

import { useState } from "preact/hooks";
import { change, get, toProblem, withQuery, type Dashboard, type SavedChart, type StoredDashboard } from "../../api";
import { ON_CHANGE, usePoll } from "../../poll";
import { links, navigate } from "../../router";
import { ActionDialog, Choice, Field, type Closable } from "../../ui/Dialog";
import { SqlEditor } from "../sql/SqlEditor";
import { ChartOptions, heightOf } from "./ChartOptions";
import { dashboardOf, VERSION } from "./live";
import { LiveChart, NEEDS } from "./LiveChart";
import { shownVariables } from "./view";

const KINDS = { line: "Line", bar: "Bars", number: "Number", table: "Table" };

interface Props extends Closable {
  chart: SavedChart;
  /** Has the preview's range and variables. */
  shown: Dashboard;
  /** Without it, the user names a dashboard. */
  onSave?: (chart: SavedChart) => Promise<unknown>;
  onRemove?: () => void;
}

export function ChartDialog({ shown, onSave, onRemove, onClose, ...props }: Props) {
  const [chart, setChart] = useState(props.chart);
  const [previewed, setPreviewed] = useState(chart.sql);
  const [name, setName] = useState("");
  const names = usePoll("dashboards", onSave ? null : {}, ON_CHANGE).data;
  const preview = { ...chart, sql: previewed };
  const run = async () => {
    await (onSave ? onSave(chart) : append(name.trim(), chart, shown.range_s));
    return "The chart is saved.";
  };
  return (
    <ActionDialog title="Chart" verb="Save chart" wide command={null} {...{ run, onClose }}>
      <div class="form-row">
        <Field
          label="Title"
          required
          maxLength={200}
          value={chart.title}
          onValue={(title) => setChart({ ...chart, title })}
        />
        {!onSave && (
          <Field
            label="Dashboard"
            required
            placeholder="new or existing"
            suggestions={names}
            value={name}
            onValue={setName}
          />
        )}
        <Choice label="Show as" options={KINDS} value={chart.kind} onValue={(kind) => setChart({ ...chart, kind })} />
      </div>
      <SqlEditor
        label="SQL"
        onRun={() => setPreviewed(chart.sql)}
        placeholder="SELECT _arrival, device, temp FROM sensors"
        value={chart.sql}
        onValue={(sql) => setChart({ ...chart, sql })}
      />
      <div class="actions start">
        <button type="button" disabled={previewed === chart.sql} onClick={() => setPreviewed(chart.sql)}>
          Preview
        </button>
        {onRemove && (
          <button type="button" onClick={onRemove}>
            Remove chart
          </button>
        )}
        <small class="muted">{NEEDS[chart.kind]}</small>
      </div>
      <ChartOptions chart={chart} onChart={setChart} />
      {previewed && (
        <div class={`stack live ${heightOf(chart)}`}>
          <LiveChart chart={preview} shown={{ ...shown, variables: shownVariables([preview], shown) }} />
        </div>
      )}
    </ActionDialog>
  );
}

async function append(name: string, chart: SavedChart, rangeS: number): Promise<void> {
  const stored = get<StoredDashboard>(withQuery("dashboard", { name }), new AbortController().signal);
  const { revision, dashboard } = await stored.catch((error: unknown) => {
    if (toProblem(error).cause !== "not_found") throw error;
    return { revision: 0, dashboard: dashboardOf([], rangeS) };
  });
  await change("dashboard/change", {
    name,
    revision,
    file: JSON.stringify({ ...dashboard, braid_dashboard: VERSION, charts: [...dashboard.charts, chart] }),
  });
  navigate(links.dashboard(name));
}
