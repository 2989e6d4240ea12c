// The things of the registry, the rules that take their messages, and the gateways that run.

import { useState } from "preact/hooks";
import { withQuery, type Devices, type Thing } from "../../api";
import { counted, dateTime, number, visible } from "../../format";
import { usePoll } from "../../poll";
import { param } from "../../router";
import { braid } from "../../shell";
import { Empty, Loaded } from "../../ui/Loaded";
import { Badge, Notice, Page, Panel } from "../../ui/Page";
import { FilterBox, Table } from "../../ui/Table";
import { Jobs } from "./Jobs";
import { FilesDialog, ThingDialog, type Files } from "./ThingDialog";

export const lastSeen = ({ last_seen_ms: ms }: Thing) => (ms === null ? "Never" : dateTime(ms));
export const rights = ({ policy }: Thing) => policy ?? "Its own topics";

export function ThingState({ thing }: { thing: Thing }) {
  if (thing.revoked) return <Badge tone="bad">Revoked</Badge>;
  return thing.last_seen_ms === null ? (
    <Badge tone="neutral">Never connected</Badge>
  ) : (
    <Badge tone="good">Active</Badge>
  );
}

export function Attributes({ thing }: { thing: Thing }) {
  return (
    <span class="chips">
      {Object.entries(thing.attributes).map(([key, value]) => (
        <span key={key} class="chip">
          {visible(`${key}=${value}`)}
        </span>
      ))}
    </span>
  );
}

export function DevicesPage() {
  const prefix = param("filter").trim();
  const devices = usePoll("devices", { prefix }, 4_000);
  const [isCreating, setCreating] = useState(false);
  const [files, setFiles] = useState<Files>();
  return (
    <Page
      title="Devices"
      actions={
        <>
          <FilterBox label="Name begins with" />
          <button class="primary" onClick={() => setCreating(true)}>
            Create thing
          </button>
        </>
      }
    >
      <Loaded from={devices}>
        {(found) =>
          !prefix && found.things.length + found.rules.length + found.jobs.length === 0 ? (
            <Empty title="No devices yet" command={braid("thing create", ["pump"])}>
              A thing is a device with a certificate. It publishes over MQTT, and rules put its messages into streams.
            </Empty>
          ) : (
            <>
              <Gateways gateways={found.gateways} />
              {found.jobs.length > 0 && <Jobs jobs={found.jobs} />}
              <Things {...found} />
              <Rules rules={found.rules} />
            </>
          )
        }
      </Loaded>
      {isCreating && <ThingDialog onFiles={setFiles} onClose={() => setCreating(false)} />}
      {files && !isCreating && <FilesDialog files={files} onClose={() => setFiles(undefined)} />}
    </Page>
  );
}

function Gateways({ gateways }: Pick<Devices, "gateways">) {
  if (gateways.length === 0) {
    return <Notice tone="bad">No gateway runs, so no device can connect. Start one with “braid gateway”.</Notice>;
  }
  return (
    <Panel title="Gateways">
      {gateways
        .flatMap(({ fights }) => fights)
        .map(({ client_id, takeovers, rivals }, index) => (
          <Notice key={index} tone="warn">
            Several devices use the client id {visible(client_id)}, and disconnected each other{" "}
            {counted(takeovers, "time")} in the last minute: {visible(rivals.join(", "))}.
          </Notice>
        ))}
      <Table label="Gateways" columns={["MQTT address", "#Connections"]}>
        {gateways.map(({ host, mqtt_port, connections }, index) => (
          <tr key={index}>
            <td>{visible(`${host}:${mqtt_port}`)}</td>
            <td class="number">{number(connections)}</td>
          </tr>
        ))}
      </Table>
    </Panel>
  );
}

function Things({ things, has_more }: Devices) {
  return (
    <Panel title="Things" aside={has_more && <span class="muted">The first {things.length}: search for others</span>}>
      {things.length === 0 ? (
        <p class="muted">No thing is registered under such a name.</p>
      ) : (
        <Table label="Things" columns={["Thing", "State", "Last seen", "Policy", "Attributes"]}>
          {things.map((thing) => (
            <tr key={thing.name}>
              <td>
                <a href={withQuery("/device", { name: thing.name })}>{thing.name}</a>
              </td>
              <td>
                <ThingState thing={thing} />
              </td>
              <td>{lastSeen(thing)}</td>
              <td>{rights(thing)}</td>
              <td>
                <Attributes thing={thing} />
              </td>
            </tr>
          ))}
        </Table>
      )}
    </Panel>
  );
}

function Rules({ rules }: Pick<Devices, "rules">) {
  const example = braid("rule create", ["all", "SELECT *, topic(2) AS id FROM '#'"], { stream: "readings" });
  if (rules.length === 0) {
    return (
      <Empty title="No rules yet" command={example}>
        Without a rule, messages reach subscribers but no stream.
      </Empty>
    );
  }
  return (
    <Panel title="Rules">
      <Table label="Rules" columns={["Rule", "SQL", "Writes to"]}>
        {rules.map(({ name, sql, actions }) => (
          <tr key={name}>
            <td>{name}</td>
            <td class="wraps">
              <code>{visible(sql, "\n")}</code>
            </td>
            <td class="wraps">{visible(actions.join("; "))}</td>
          </tr>
        ))}
      </Table>
    </Panel>
  );
}
