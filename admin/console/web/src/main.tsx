// The entry point: signs the user in if the cluster wants that, and picks the page for the URL.

import "uplot/dist/uPlot.min.css";
import "./styles/theme.css";
import "./styles/layout.css";
import "./styles/controls.css";
import "./styles/pages.css";
import "./styles/shards.css";
import "./styles/sql.css";
import "./styles/dashboards.css";

import { render, type FunctionComponent } from "preact";
import { useEffect, useErrorBoundary, useState } from "preact/hooks";
import { events } from "./api";
import { ClusterPage } from "./pages/cluster/ClusterPage";
import { ConsumerPage } from "./pages/consumers/ConsumerPage";
import { ConsumersPage, StreamConsumers } from "./pages/consumers/ConsumersPage";
import { DashboardPage } from "./pages/dashboards/DashboardPage";
import { DashboardsPage } from "./pages/dashboards/DashboardsPage";
import { DevicePage } from "./pages/devices/DevicePage";
import { DevicesPage } from "./pages/devices/DevicesPage";
import { PipelinePage } from "./pages/pipelines/PipelinePage";
import { PipelinesPage, StreamPipelines } from "./pages/pipelines/PipelinesPage";
import { RecordsTab } from "./pages/records/RecordsTab";
import { ReferencePage, SchemaPage, SchemasPage } from "./pages/SchemasPage";
import { SignIn } from "./pages/SignIn";
import { SqlPage } from "./pages/sql/SqlPage";
import { ShardsTab } from "./pages/stream/ShardsTab";
import { StreamPage } from "./pages/stream/StreamPage";
import { StreamsPage } from "./pages/StreamsPage";
import { ON_CHANGE, usePoll } from "./poll";
import { param, useLocation } from "./router";
import { CommandFlags } from "./ui/Command";
import { persistTrends } from "./trend";
import { Header } from "./ui/Header";
import { Empty, Loaded } from "./ui/Loaded";
import { Page } from "./ui/Page";
import { Toast } from "./ui/Toast";

const PAGES: Record<string, FunctionComponent> = {
  "/": ClusterPage,
  "/streams": StreamsPage,
  "/stream": () => <StreamPage tab={ShardsTab} />,
  "/stream/records": () => <StreamPage tab={RecordsTab} />,
  "/stream/consumers": () => <StreamPage tab={StreamConsumers} />,
  "/stream/pipelines": () => <StreamPage tab={StreamPipelines} />,
  "/schemas": SchemasPage,
  "/schema": SchemaPage,
  "/reference": ReferencePage,
  "/sql": SqlPage,
  "/dashboards": DashboardsPage,
  "/dashboard": DashboardPage,
  "/consumers": ConsumersPage,
  "/consumer": ConsumerPage,
  "/pipelines": PipelinesPage,
  "/pipeline": PipelinePage,
  "/devices": DevicesPage,
  "/device": DevicePage,
};

function App() {
  const path = useLocation();
  const session = usePoll("session", {}, ON_CHANGE);
  const [isSignedOut, setSignedOut] = useState(false);
  useEffect(() => events.addEventListener("signed-out", () => setSignedOut(true)), []);

  if (isSignedOut || session.problem?.cause === "unauthenticated") return <SignIn />;
  return (
    <>
      <Header path={path} keyId={session.data?.key_id} />
      <main id="main" tabIndex={-1}>
        {session.data ? (
          <CommandFlags.Provider value={session.data.command_flags}>
            <Route key={[path, param("stream"), param("kind"), param("name")].join("\n")} path={path} />
          </CommandFlags.Provider>
        ) : (
          <Page title="Connecting to the cluster">
            <Loaded from={session}>{() => null}</Loaded>
          </Page>
        )}
      </main>
      <Toast />
    </>
  );
}

function Route({ path }: { path: string }) {
  const [bug] = useErrorBoundary((error) => console.error(error)) as [Error | undefined, unknown];
  const Found = PAGES[path];
  if (Found && !bug) return <Found />;
  return (
    <Page title={bug ? "This page has failed" : "No such page"}>
      <Empty title={bug ? String(bug) : "The link may be incomplete"}>
        <a href="/">Go to the cluster</a>
      </Empty>
    </Page>
  );
}

persistTrends();
render(<App />, document.body.appendChild(document.createElement("div")));
