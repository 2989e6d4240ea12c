// An alert's condition, and the keys that fire.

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
  const { name, alert, results, spec } = pipeline;
  // Reading the transitions is costly, so only a new one starts it early.
  const firing = usePoll("alert/firing", { name }, 30_000, JSON.stringify([results, alert?.firing]));
  const history = typeof spec?.output_stream === "string" && (
    <a href={links.records(spec.output_stream)}>Transitions</a>
  );
  return (
    <Panel title="Firing" aside={history}>
      {alert && <Facts rows={{ Condition: <code>{visible(alert.condition, "\n")}</code> }} />}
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
