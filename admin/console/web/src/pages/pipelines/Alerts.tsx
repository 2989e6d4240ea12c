// An alert's condition, and the keys that fire.

import { useState } from "preact/hooks";
import type { Pipeline } from "../../api";
import { counted, dateTime, number, visible } from "../../format";
import { usePoll } from "../../poll";
import { links } from "../../router";
import { Loaded } from "../../ui/Loaded";
import { Badge, Facts, Notice, Panel } from "../../ui/Page";
import { Table } from "../../ui/Table";

/** An alert that does not run can't say that all is well. */
export function FiringBadge({ pipeline: { alert, state } }: { pipeline: Pipeline }) {
  if (!alert) return null;
  if (alert.firing > 0) return <Badge tone="bad">{number(alert.firing)} firing</Badge>;
  return state === "running" ? <Badge tone="neutral">0 firing</Badge> : null;
}

export function Firing({ pipeline }: { pipeline: Pipeline }) {
  const { name, alert, spec, state } = pipeline;
  const firing = useFiring(pipeline);
  const history = typeof spec?.output_stream === "string" && (
    <a href={links.records(spec.output_stream, { from: "oldest", field: `alert=${name}` })}>Transitions</a>
  );
  return (
    <Panel title="Firing" aside={history}>
      {alert && <Facts rows={{ Condition: <code>{visible(alert.condition, "\n")}</code> }} />}
      {state !== "running" && <Notice tone="warn">The alert is not running, so these keys may be out of date.</Notice>}
      {alert && alert.untracked > 0 && (
        <Notice tone="bad">It has too many keys, and has ignored {counted(alert.untracked, "reading")}.</Notice>
      )}
      <Loaded from={firing}>
        {({ keys, total }) =>
          total === 0 ? (
            <p class="muted">No key fires.</p>
          ) : (
            <>
              <Table label="Keys that fire" columns={["Key", "Since", "Value when it fired"]}>
                {keys.map(({ key, since_ms, value }, index) => (
                  <tr key={index}>
                    <td class="wraps">{visible(key) || "(no key)"}</td>
                    <td>{dateTime(since_ms)}</td>
                    <td class="wraps">{visible(value) || "–"}</td>
                  </tr>
                ))}
              </Table>
              {total > keys.length && (
                <p class="muted">
                  These are the newest {keys.length} of {counted(total, "key")}.
                </p>
              )}
            </>
          )
        }
      </Loaded>
    </Panel>
  );
}

/** Reading the transitions is costly, so only a new one starts it early. */
function useFiring({ name, alert, results }: Pipeline) {
  const version = JSON.stringify([results, alert?.firing]);
  const [requested, setRequested] = useState({ version, after: 0 });
  const firing = usePoll("alert/firing", { name }, 30_000, requested.version);
  // Another version cancels the request. If each did so at once, the list of a busy alert would never arrive.
  if (version !== requested.version && firing.at > requested.after) setRequested({ version, after: firing.at });
  return firing;
}
