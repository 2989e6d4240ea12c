// One thing: its registration and its shadow; revoking its certificate.

import { useState } from "preact/hooks";
import { change, type ThingDetails } from "../../api";
import { dateTime, visible } from "../../format";
import { indentJson } from "../../payload";
import { usePoll } from "../../poll";
import { param } from "../../router";
import { braid } from "../../shell";
import { ActionDialog, type Closable } from "../../ui/Dialog";
import { Loaded } from "../../ui/Loaded";
import { Facts, Notice, Page, Panel } from "../../ui/Page";
import { Attributes, lastSeen, rights, ThingState } from "./DevicesPage";
import { ThingDialog } from "./ThingDialog";

export function DevicePage() {
  const name = param("name");
  const thing = usePoll("device", { name }, 2_000);
  const [edited, setEdited] = useState<ThingDetails>();
  const [isRevoking, setRevoking] = useState(false);
  return (
    <Page
      title={visible(name) || "Device"}
      parent={{ name: "Devices", href: "/devices" }}
      badge={thing.data && <ThingState thing={thing.data} />}
      actions={
        thing.data && (
          <>
            <button onClick={() => setEdited(thing.data)}>Edit</button>
            {!thing.data.revoked && <button onClick={() => setRevoking(true)}>Revoke</button>}
          </>
        )
      }
    >
      <Loaded from={thing}>{(found) => <Details thing={found} />}</Loaded>
      {isRevoking && <RevokeDialog name={name} onClose={() => setRevoking(false)} />}
      {edited && <ThingDialog stored={edited} onClose={() => setEdited(undefined)} />}
    </Page>
  );
}

function Details({ thing }: { thing: ThingDetails }) {
  return (
    <>
      {thing.revoked && (
        <Notice tone="neutral">It can't connect. “braid thing certify” makes a new certificate.</Notice>
      )}
      <Panel title="Registration">
        <Facts
          rows={{
            "Last seen": lastSeen(thing),
            Created: dateTime(thing.created_ms),
            Policy: rights(thing),
            Certificate: thing.certificate_id && <code>{thing.certificate_id}</code>,
            Attributes: Object.keys(thing.attributes).length > 0 && <Attributes thing={thing} />,
          }}
        />
      </Panel>
      <Panel title="Shadow">
        {thing.shadow === null ? (
          <p class="muted">Neither the device nor an application has written its shadow yet.</p>
        ) : (
          <pre class="payload json" tabIndex={0} role="group" aria-label="State">
            {indentJson(thing.shadow)?.map(({ text, kind }) => (kind ? <span class={kind}>{text}</span> : text))}
          </pre>
        )}
      </Panel>
    </>
  );
}

function RevokeDialog({ name, onClose }: Closable & { name: string }) {
  const run = async () => {
    await change("device/revoke", { name });
    return `The certificate of ${name} is revoked.`;
  };
  const command = braid("thing revoke", [name]);
  return (
    <ActionDialog title={`Revoke ${name}`} verb="Revoke certificate" isDestructive {...{ command, run, onClose }}>
      <p>All gateways disconnect the device. Its certificate never works again. Its shadows stay.</p>
    </ActionDialog>
  );
}
