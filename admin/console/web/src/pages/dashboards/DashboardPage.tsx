// One dashboard, and the changes to it.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { change, toProblem, type Dashboard, type SavedChart, type StoredDashboard } from "../../api";
import { download } from "../../files";
import { sentence, visible } from "../../format";
import { usePoll } from "../../poll";
import { navigate, param } from "../../router";
import { braid } from "../../shell";
import { ActionDialog } from "../../ui/Dialog";
import { Empty, Failed, Loaded, OldData } from "../../ui/Loaded";
import { Badge, Page, Panel } from "../../ui/Page";
import { announce } from "../../ui/Toast";
import { storedZone, storeZone, type Zone } from "../../zone";
import { ChartDialog } from "./ChartDialog";
import { heightOf, widthOf } from "./ChartOptions";
import { useLive, VERSION } from "./live";
import { ChartBody } from "./LiveChart";
import { Toolbar } from "./Toolbar";
import { differs, showBetween, shownDashboard } from "./view";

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

interface Editor {
  /** Without an index, adds a chart. */
  edit: (index?: number) => void;
  moveUp: (index: number) => void;
  saveView: () => void;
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
    change("dashboard/change", {
      name,
      revision,
      file: JSON.stringify({ ...dashboard, ...changes, braid_dashboard: VERSION }),
    });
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
          shown={shownDashboard(dashboard)}
          {...{ onSave, onRemove, onClose }}
        />,
      );
    },
    moveUp: (index) =>
      saveNow({ charts: charts.toSpliced(index - 1, 2, ...charts.slice(index - 1, index + 1).reverse()) }),
    saveView: () => saveNow(shownDashboard(dashboard)),
    deleteAll: () =>
      confirm("Delete", name, braid("dashboard delete", [name]), () =>
        change("dashboard/change", { name, revision }).then(() => navigate("/dashboards")),
      ),
  };
}

function Charts({ dashboard, editor }: { dashboard: Dashboard; editor: Editor }) {
  const shown = shownDashboard(dashboard);
  // Other charts or another range end the pause.
  const [paused, setPaused] = useState<string>();
  const isPaused = paused === JSON.stringify(shown);
  const isLive = shown.until_ms === undefined;
  const live = useLive(shown, isPaused);
  const [zone, setZone] = useState(storedZone());
  const onZone = (chosen: Zone) => {
    storeZone(chosen);
    setZone(chosen);
  };
  if (dashboard.charts.length === 0) return <Empty title="No charts yet">Add one with the button above.</Empty>;
  return (
    <>
      <Toolbar saved={dashboard} {...{ shown, zone, onZone }}>
        {differs(shown, dashboard) && <button onClick={editor.saveView}>Save view</button>}
        {isLive && (
          <button onClick={() => setPaused(isPaused ? undefined : JSON.stringify(shown))}>
            {isPaused ? "Resume" : "Pause"}
          </button>
        )}
        {isLive && !live.isOld && <Badge tone={isPaused ? "neutral" : "good"}>{isPaused ? "Paused" : "Live"}</Badge>}
      </Toolbar>
      {live.problem && !live.data ? <Failed problem={live.problem} /> : <OldData from={live} />}
      <div class={live.isOld ? "dashboard live old" : "dashboard live"}>
        {dashboard.charts.map((chart, index) => (
          <div key={index} class={`${widthOf(chart)} ${heightOf(chart)}`}>
            <Panel title={visible(chart.title)} aside={<ChartButtons index={index} editor={editor} />}>
              <ChartBody {...{ chart, shown, zone }} data={live.data?.[index]} onZoom={showBetween} />
            </Panel>
          </div>
        ))}
      </div>
    </>
  );
}

function ChartButtons({ index, editor }: { index: number; editor: Editor }) {
  return (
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
  );
}
