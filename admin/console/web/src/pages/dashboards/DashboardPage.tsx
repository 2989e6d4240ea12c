// One dashboard. The URL may hold another time range than the saved one.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { change, toProblem, type Dashboard, type SavedChart, type StoredDashboard } from "../../api";
import { download } from "../../files";
import { duration, sentence, visible } from "../../format";
import { usePoll } from "../../poll";
import { navigate, param, setParams } from "../../router";
import { braid } from "../../shell";
import { ActionDialog, Choice } from "../../ui/Dialog";
import { Empty, Failed, Loaded, OldData } from "../../ui/Loaded";
import { Badge, Page, Panel } from "../../ui/Page";
import { announce } from "../../ui/Toast";
import { ChartDialog } from "./ChartDialog";
import { useLive } from "./live";
import { ChartBody } from "./LiveChart";

const RANGES_S = [60, 300, 900, 3_600, 21_600, 86_400, 604_800];

export function DashboardPage() {
  const name = param("name");
  const stored = usePoll("dashboard", { name }, 5_000);
  // A dialog keeps the revision that it was opened with, so that it overwrites nobody's change.
  const [dialog, setDialog] = useState<ComponentChildren>();
  const editor = stored.data && editorOf(name, stored.data, setDialog);
  const actions = editor && (
    <>
      <button onClick={() => download(`${name}.json`, `${JSON.stringify(stored.data?.dashboard, null, 2)}\n`)}>
        Export
      </button>
      <button onClick={editor.deleteAll}>Delete</button>
      <button class="primary" onClick={() => editor.edit()}>
        Add chart
      </button>
    </>
  );
  return (
    <Page title={name || "Dashboard"} parent={{ name: "Dashboards", href: "/dashboards" }} actions={actions}>
      <Loaded from={stored}>{({ dashboard }) => editor && <Charts dashboard={dashboard} editor={editor} />}</Loaded>
      {dialog}
    </Page>
  );
}

const shownRange = ({ range_s }: Dashboard): number => Number(param("range")) || range_s;

interface Editor {
  /** Without an index, adds a chart. */
  edit: (index?: number) => void;
  moveUp: (index: number) => void;
  saveRange: () => void;
  deleteAll: () => void;
}

function editorOf(
  name: string,
  { revision, dashboard }: StoredDashboard,
  show: (dialog: ComponentChildren) => void,
): Editor {
  const { charts } = dashboard;
  const onClose = () => show(undefined);
  const save = (changes: Partial<Dashboard>) =>
    change("dashboard/change", { name, revision, file: JSON.stringify({ ...dashboard, ...changes }) });
  const saveNow = (changes: Partial<Dashboard>) =>
    void save(changes).catch((error) => announce(sentence(toProblem(error).message)));
  const confirm = (verb: string, what: string, command: string | null, run: () => Promise<unknown>) =>
    show(
      <ActionDialog
        title={`${verb} ${visible(what)}`}
        isDestructive
        {...{ verb, command, onClose }}
        run={() => run().then(() => "It is gone.")}
      >
        <p>It goes for all viewers. No record is deleted.</p>
      </ActionDialog>,
    );
  return {
    edit(index = charts.length) {
      const chart = charts[index];
      const onSave = (edited: SavedChart) => save({ charts: charts.toSpliced(index, 1, edited) });
      const onRemove =
        chart && (() => confirm("Remove", chart.title, null, () => save({ charts: charts.toSpliced(index, 1) })));
      show(
        <ChartDialog
          chart={chart ?? { title: "", kind: "line", sql: "" }}
          rangeS={shownRange(dashboard)}
          {...{ onSave, onRemove, onClose }}
        />,
      );
    },
    moveUp: (index) =>
      saveNow({ charts: charts.toSpliced(index - 1, 2, ...charts.slice(index - 1, index + 1).reverse()) }),
    saveRange: () => saveNow({ range_s: shownRange(dashboard) }),
    deleteAll: () =>
      confirm("Delete", name, braid("dashboard delete", [name]), () =>
        change("dashboard/change", { name, revision }).then(() => navigate("/dashboards")),
      ),
  };
}

function Charts({ dashboard, editor }: { dashboard: Dashboard; editor: Editor }) {
  const shown = { ...dashboard, range_s: shownRange(dashboard) };
  // Other charts or another range end the pause.
  const [paused, setPaused] = useState<string>();
  const isPaused = paused === JSON.stringify(shown);
  const live = useLive(shown, isPaused);
  const ranges = Object.fromEntries(
    [...RANGES_S, dashboard.range_s, shown.range_s].map((range) => [range, duration(range * 1000)]),
  );
  if (dashboard.charts.length === 0) return <Empty title="No charts yet">Add one with the button above.</Empty>;
  return (
    <>
      <div class="actions start toolbar">
        <Choice
          label="Records of the last"
          options={ranges}
          value={String(shown.range_s)}
          onValue={(range) => setParams({ range })}
        />
        {shown.range_s !== dashboard.range_s && <button onClick={editor.saveRange}>Save range</button>}
        <button onClick={() => setPaused(isPaused ? undefined : JSON.stringify(shown))}>
          {isPaused ? "Resume" : "Pause"}
        </button>
        {!live.isOld && <Badge tone={isPaused ? "neutral" : "good"}>{isPaused ? "Paused" : "Live"}</Badge>}
      </div>
      {live.problem && !live.data ? <Failed problem={live.problem} /> : <OldData from={live} />}
      <div class={live.isOld ? "dashboard live old" : "dashboard live"}>
        {dashboard.charts.map(({ title, kind }, index) => (
          <div key={index}>
            <Panel
              title={visible(title)}
              aside={
                <>
                  {index > 0 && (
                    <button class="quiet" aria-label="Move up" onClick={() => editor.moveUp(index)}>
                      ↑
                    </button>
                  )}
                  <button class="quiet" onClick={() => editor.edit(index)}>
                    Edit
                  </button>
                </>
              }
            >
              <ChartBody kind={kind} data={live.data?.[index]} />
            </Panel>
          </div>
        ))}
      </div>
    </>
  );
}
