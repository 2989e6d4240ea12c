// The lease table of a KCL application: its workers, their checkpoints, and resetting them.

import { useState } from "preact/hooks";
import type { KclApplication } from "../../api";
import { dateTime, visible } from "../../format";
import { usePoll } from "../../poll";
import { param, setParams } from "../../router";
import { Field } from "../../ui/Dialog";
import { Loaded } from "../../ui/Loaded";
import { Notice, Panel } from "../../ui/Page";
import { paged, Table } from "../../ui/Table";
import { Members } from "./Members";
import { ResetDialog } from "./ResetDialog";

const LEASES_PER_PAGE = 100;

/** DynamoDB's rule for names. */
const TABLE_NAME = /^[\w.-]{3,255}$/;

/** KCL names its table and its fan-out consumer after the application. If it polls, only the user knows the table. */
export function KclLeases({ stream, consumer }: { stream: string; consumer: string }) {
  const table = param("table") || consumer;
  const [typed, setTyped] = useState(table);
  const [isResetting, setResetting] = useState(false);
  const application = usePoll("kcl", TABLE_NAME.test(table) ? { stream, table } : null, 3_000);
  const isAbsent = !TABLE_NAME.test(table) || application.problem?.cause === "not_found";
  const found = isAbsent ? undefined : application.data;
  const show = (event: Event) => {
    event.preventDefault();
    setParams({ table: typed.trim() });
  };
  return (
    <Panel title="KCL leases" aside={found && <button onClick={() => setResetting(true)}>Reset</button>}>
      <p class="muted">The lag above counts what the nodes have sent. Checkpoints show what is processed.</p>
      <form class="search" onSubmit={show}>
        <Field label="Lease table" maxLength={255} value={typed} onValue={setTyped} />
        <button>Show</button>
      </form>
      {isAbsent ? (
        <Notice tone="neutral">
          No lease table has this name. If this is a KCL application, enter its application name.
        </Notice>
      ) : (
        <Loaded from={application}>{(leases) => <Leases {...leases} />}</Loaded>
      )}
      {isResetting && found && (
        <ResetDialog
          kind="kcl"
          stream={stream}
          name={table}
          members={found.workers.length}
          onClose={() => setResetting(false)}
        />
      )}
    </Panel>
  );
}

function Leases({ workers, leases }: KclApplication) {
  const [shown, pager] = paged(leases, LEASES_PER_PAGE);
  return (
    <>
      {workers.length === 0 && <p>No worker owns a lease, so nothing is processed. Start the application.</p>}
      <Members names={workers} />
      <Table label="Leases" columns={["Shard", "Worker", "Processed up to"]}>
        {shown.map(({ shard, worker, checkpoint, checkpoint_arrival_ms: arrival }) => (
          <tr key={shard}>
            <td>{shard}</td>
            <td>{worker === null ? "–" : visible(worker)}</td>
            <td>{arrival === null ? visible(checkpoint) : `the record of ${dateTime(arrival)}`}</td>
          </tr>
        ))}
      </Table>
      {pager}
    </>
  );
}
