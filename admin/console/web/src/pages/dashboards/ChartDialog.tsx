// Edits a chart beside its live preview, and saves it on a dashboard.

import { useState } from "preact/hooks";
import { change, get, toProblem, withQuery, type SavedChart, type StoredDashboard } from "../../api";
import { ON_CHANGE, usePoll } from "../../poll";
import { links, navigate } from "../../router";
import { ActionDialog, Choice, Field, TextArea, type Closable } from "../../ui/Dialog";
import { dashboardOf, DEFAULT_RANGE_S } from "./live";
import { LiveChart, NEEDS } from "./LiveChart";

const KINDS = { line: "Line", bar: "Bars", number: "Number", table: "Table" };

interface Props extends Closable {
  chart: SavedChart;
  rangeS?: number;
  /** Without it, the user names a dashboard. */
  onSave?: (chart: SavedChart) => Promise<unknown>;
  onRemove?: () => void;
}

export function ChartDialog({ rangeS = DEFAULT_RANGE_S, onSave, onRemove, onClose, ...props }: Props) {
  const [chart, setChart] = useState(props.chart);
  const [previewed, setPreviewed] = useState(chart.sql);
  const [name, setName] = useState("");
  const names = usePoll("dashboards", onSave ? null : {}, ON_CHANGE).data;
  const run = async () => {
    await (onSave ? onSave(chart) : append(name.trim(), chart, rangeS));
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
      <TextArea
        label="SQL"
        required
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
      {previewed && (
        <div class="stack live">
          <LiveChart chart={{ title: "Preview", kind: chart.kind, sql: previewed }} rangeS={rangeS} />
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
    file: JSON.stringify({ ...dashboard, charts: [...dashboard.charts, chart] }),
  });
  navigate(links.dashboard(name));
}
