// The list of dashboards; creating one, empty or from a file.

import { useState } from "preact/hooks";
import { change } from "../../api";
import { readText } from "../../files";
import { usePoll } from "../../poll";
import { links, navigate } from "../../router";
import { braid } from "../../shell";
import { ActionDialog, Field, type Closable } from "../../ui/Dialog";
import { Empty, Loaded } from "../../ui/Loaded";
import { Page } from "../../ui/Page";
import { dashboardOf } from "./live";

export function DashboardsPage() {
  const names = usePoll("dashboards", {}, 5_000);
  const [verb, setVerb] = useState<"Create" | "Import">();
  const actions = (
    <>
      <button onClick={() => setVerb("Import")}>Import</button>
      <button class="primary" onClick={() => setVerb("Create")}>
        Create dashboard
      </button>
    </>
  );
  return (
    <Page title="Dashboards" actions={actions}>
      <Loaded from={names}>
        {(all) =>
          all.length === 0 ? (
            <Empty title="No dashboards yet">
              A dashboard has SQL charts that update every second. Create one here, save a result on{" "}
              <a href="/sql">the SQL page</a>, or click a field in a stream’s records.
            </Empty>
          ) : (
            <div class="stats">
              {all.map((name) => (
                <a key={name} class="panel tile" href={links.dashboard(name)}>
                  {name}
                </a>
              ))}
            </div>
          )
        }
      </Loaded>
      {verb && <CreateDialog verb={verb} onClose={() => setVerb(undefined)} />}
    </Page>
  );
}

function CreateDialog({ verb, onClose }: Closable & { verb: string }) {
  const [name, setName] = useState("");
  const [file, setFile] = useState<File>();
  const run = async () => {
    await change("dashboard/change", {
      name,
      revision: 0,
      file: file ? await readText(file) : JSON.stringify(dashboardOf([])),
    });
    navigate(links.dashboard(name));
    return `Dashboard ${name} is saved.`;
  };
  const command = verb === "Import" ? file && braid("dashboard import", [name, file.name]) : null;
  return (
    <ActionDialog title={`${verb} a dashboard`} {...{ verb, command, run, onClose }}>
      <Field label="Name" required maxLength={200} hint="Letters, digits, _ . and -" value={name} onValue={setName} />
      {verb === "Import" && (
        <label class="field">
          File
          <input type="file" required onChange={(event) => setFile(event.currentTarget.files?.[0])} />
        </label>
      )}
    </ActionDialog>
  );
}
