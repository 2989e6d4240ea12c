// The frame of a stream's tabs: its name, status and actions.

import type { FunctionComponent } from "preact";
import { useState } from "preact/hooks";
import { withQuery, type Stream } from "../../api";
import { counted } from "../../format";
import { usePoll } from "../../poll";
import { param } from "../../router";
import { Empty, Loaded } from "../../ui/Loaded";
import { Badge, Notice, Page } from "../../ui/Page";
import { ScaleDialog } from "./ReshardDialogs";
import { DeleteDialog, RetentionDialog } from "./StreamDialogs";

const TABS = {
  "/stream": "Shards",
  "/stream/records": "Records",
  "/stream/consumers": "Consumers",
  "/stream/pipelines": "Pipelines",
};

const DIALOGS = { Scale: ScaleDialog, Retention: RetentionDialog, Delete: DeleteDialog };

export function StreamPage({ tab: Tab }: { tab: FunctionComponent<{ stream: Stream }> }) {
  const name = param("stream");
  const stream = usePoll("stream", { stream: name }, 2_000);
  const [action, setAction] = useState<keyof typeof DIALOGS>();
  const Action = action && DIALOGS[action];
  const buttons = (Object.keys(DIALOGS) as (keyof typeof DIALOGS)[]).map((label) => (
    <button key={label} onClick={() => setAction(label)}>
      {label}
    </button>
  ));
  return (
    <Page
      title={name || "Stream"}
      parent={{ name: "Streams", href: "/streams" }}
      badge={stream.data && <StreamStatus status={stream.data.status} />}
      actions={stream.data && buttons}
    >
      <nav class="tabs" aria-label="Views of the stream">
        {Object.entries(TABS).map(([path, label]) => (
          <a key={path} href={withQuery(path, { stream: name })} aria-current={path === location.pathname && "page"}>
            {label}
          </a>
        ))}
      </nav>
      <Loaded from={stream}>
        {(found) =>
          found.status === "CREATING" || found.status === "DELETING" ? (
            <Empty title={`The cluster is ${found.status.toLowerCase()} this stream`} />
          ) : (
            <>
              {found.scaling && <Scaling {...found.scaling} />}
              <Tab stream={found} />
            </>
          )
        }
      </Loaded>
      {Action && stream.data && <Action stream={stream.data} onClose={() => setAction(undefined)} />}
    </Page>
  );
}

export function StreamStatus({ status }: { status: string }) {
  return <Badge tone={status === "ACTIVE" ? "good" : "warn"}>{status.charAt(0) + status.slice(1).toLowerCase()}</Badge>;
}

function Scaling({ target, steps, steps_left }: NonNullable<Stream["scaling"]>) {
  return (
    <Notice tone="neutral">
      Scaling to {counted(target, "shard")}: {steps - steps_left} of {steps} splits and merges are done.
    </Notice>
  );
}
