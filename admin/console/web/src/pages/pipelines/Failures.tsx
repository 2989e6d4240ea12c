// The records that a pipeline has set aside, and replaying them.

import { useState } from "preact/hooks";
import { change, type Failure, type Pipeline } from "../../api";
import { counted, dateTime, visible } from "../../format";
import { preview } from "../../payload";
import { ON_CHANGE, usePoll } from "../../poll";
import { links } from "../../router";
import { braid } from "../../shell";
import { ActionDialog, Dialog, type Closable } from "../../ui/Dialog";
import { Loaded } from "../../ui/Loaded";
import { Facts, Panel } from "../../ui/Page";
import { Payload } from "../../ui/Payload";
import { Table } from "../../ui/Table";

export function Failures({ pipeline }: { pipeline: Pipeline }) {
  const { kind, name, totals, replayed } = pipeline;
  // Reading the error stream is costly. Its failures change only with these counts.
  const list = usePoll("pipeline/failures", { kind, name }, ON_CHANGE, JSON.stringify([totals?.failed, replayed]));
  const [opened, setOpened] = useState<Failure>();
  const [isReplaying, setReplaying] = useState(false);
  const replay = kind !== "alert" && !pipeline.spec?.window && (
    <button disabled={!list.data?.failures.length} onClick={() => setReplaying(true)}>
      Replay
    </button>
  );
  return (
    <Panel title="Failures" aside={replay}>
      <Loaded from={list}>
        {({ failures, has_more }) => (
          <>
            {failures.length === 0 ? (
              <p class="muted">{!replay ? "No late or unreadable records." : "No failures wait for a replay."}</p>
            ) : (
              <FailureTable failures={failures} onOpen={setOpened} />
            )}
            {has_more && (
              <p class="muted">
                These are the first {failures.length}.{" "}
                <a href={links.records(pipeline.error_stream)}>The error stream</a> has all, the newest first.
              </p>
            )}
          </>
        )}
      </Loaded>
      {opened && <FailureDialog stream={pipeline.stream} failure={opened} onClose={() => setOpened(undefined)} />}
      {isReplaying && <ReplayDialog pipeline={pipeline} onClose={() => setReplaying(false)} />}
    </Panel>
  );
}

function FailureTable({ failures, onOpen }: { failures: Failure[]; onOpen: (failure: Failure) => void }) {
  return (
    <Table label="Failures" columns={["Failed", "Error", "Partition key", "Data"]}>
      {failures.map((failure, index) => (
        <tr key={index}>
          <td>
            <button class="link" onClick={() => onOpen(failure)}>
              {dateTime(failure.attemptEndingTimestamp)}
            </button>
          </td>
          <td class="wraps">{visible(`${failure.errorCode}: ${failure.errorMessage}`)}</td>
          <td class="clipped">{visible(failure.partitionKey)}</td>
          <td class="clipped">{failure.rawData === null ? "too large" : <code>{preview(failure.rawData)}</code>}</td>
        </tr>
      ))}
    </Table>
  );
}

function FailureDialog({ failure, onClose, ...props }: Closable & { stream: string; failure: Failure }) {
  // A failure names a joined stream.
  const stream = "stream" in failure && typeof failure.stream === "string" ? failure.stream : props.stream;
  return (
    <Dialog title="Failed record" wide onClose={onClose}>
      <Facts
        rows={{
          Error: visible(`${failure.errorCode}: ${failure.errorMessage}`, "\n"),
          Failed: `${dateTime(failure.attemptEndingTimestamp)}, after ${counted(failure.attemptsMade, "attempt")}`,
          "Partition key": <code>{visible(failure.partitionKey)}</code>,
          Source: <a href={links.records(stream, { from: failure.sequenceNumber })}>Its position in {stream}</a>,
        }}
      />
      {failure.rawData !== null && <Payload base64={failure.rawData} isWhole={!failure.truncated} />}
    </Dialog>
  );
}

function ReplayDialog({ pipeline: { kind, name }, onClose }: Closable & { pipeline: Pipeline }) {
  const run = async () => {
    const { failures } = await change("pipeline/replay", { kind, name });
    return failures > 0
      ? `The workers are asked to replay ${counted(failures, "failure")}.`
      : "No failures wait for a replay.";
  };
  const command = braid(`${kind} replay`, [name]);
  return (
    <ActionDialog title={`Replay the failures of ${name}`} verb="Replay" {...{ command, run, onClose }}>
      <p>
        The workers send all waiting failures again, with the current settings. Those that fail again return to this
        list.
      </p>
    </ActionDialog>
  );
}
