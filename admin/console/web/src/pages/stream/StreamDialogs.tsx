// Create a stream, change its retention, delete it.

import { useState } from "preact/hooks";
import { change, type Contents, type Stream } from "../../api";
import { bytes, counted, dateTime, duration, HOUR_MS } from "../../format";
import { ON_CHANGE, usePoll } from "../../poll";
import { links, navigate } from "../../router";
import { braid } from "../../shell";
import { ActionDialog, Choice, Field, wholeNumber, type Closable } from "../../ui/Dialog";
import { Loaded } from "../../ui/Loaded";
import { Facts, Notice } from "../../ui/Page";
import { SHARDS_MAX } from "./ReshardDialogs";

/** A year. The cluster may allow less, and then says so. */
const RETENTION_HOURS_MAX = 8_760;

type Props = Closable & { stream: Stream };

export function CreateDialog({ onClose }: Closable) {
  const [name, setName] = useState("");
  const [mode, setMode] = useState<"provisioned" | "onDemand">("provisioned");
  const [shardsText, setShardsText] = useState("4");
  const [hoursText, setHoursText] = useState("24");
  const shards = wholeNumber(shardsText, 1, SHARDS_MAX);
  const hours = wholeNumber(hoursText, 1, RETENTION_HOURS_MAX);
  const onDemand = mode === "onDemand";
  const run = async () => {
    await change("stream/create", { stream: name, shards, on_demand: onDemand, retention_hours: hours });
    navigate(links.stream(name));
    return `Stream ${name} is created.`;
  };
  const flags = { shards, "on-demand": onDemand, retention: `${hours}h` };
  const isName = /^[\w.-]{1,128}$/.test(name);
  const command = isName && shards && hours ? braid("stream create", [name], flags) : undefined;
  return (
    <ActionDialog title="Create a stream" verb="Create" {...{ command, run, onClose }}>
      <Field
        label="Name"
        hint="Up to 128 characters of a-z A-Z 0-9 _ . -"
        error={name !== "" && !isName && "A name has up to 128 characters of a-z A-Z 0-9 _ . -"}
        maxLength={256}
        value={name}
        onValue={setName}
      />
      <Choice
        label="Mode"
        options={{ provisioned: "Provisioned", onDemand: "On demand" }}
        value={mode}
        onValue={setMode}
      />
      <Field
        label={onDemand ? "Initial shards" : "Shards"}
        hint="1 to 10,000. Each accepts 1 MiB/s and 1,000 records/s"
        type="number"
        min={1}
        max={SHARDS_MAX}
        value={shardsText}
        onValue={setShardsText}
      />
      <RetentionField value={hoursText} onValue={setHoursText} />
    </ActionDialog>
  );
}

export function RetentionDialog({ stream, onClose }: Props) {
  const [text, setText] = useState(String(Math.ceil(stream.retention_ms / HOUR_MS)));
  const hours = wholeNumber(text, 1, RETENTION_HOURS_MAX);
  const contents = usePoll("stream/contents", { stream: stream.name }, ON_CHANGE);
  const retention = (hours ?? 0) * HOUR_MS;
  const isShorter = hours !== undefined && retention < stream.retention_ms;
  const run = async () => {
    await change("stream/retention", { stream: stream.name, retention_hours: hours });
    return `The retention of ${stream.name} is now ${duration(retention)}.`;
  };
  const command = hours === undefined ? undefined : braid("stream update", [stream.name], { retention: `${hours}h` });
  return (
    <ActionDialog
      title={`Retention of ${stream.name}`}
      verb="Change retention"
      isDestructive={isShorter}
      isConfirmed={retention !== stream.retention_ms}
      {...{ command, run, onClose }}
    >
      <RetentionField value={text} onValue={setText} />
      <Facts rows={{ Now: duration(stream.retention_ms), After: hours && duration(retention) }} />
      <Loaded from={contents}>
        {(found) => {
          const cutoff = contents.at - retention;
          const mayLose = isShorter && (found.missing_shards > 0 || (found.oldest_ms ?? Infinity) < cutoff);
          return (
            <Notice tone={mayLose ? "warn" : "neutral"}>
              {holds(found)}{" "}
              {mayLose
                ? `Those from before ${dateTime(cutoff)} will be deleted for good.`
                : hours && "This change deletes none now."}
            </Notice>
          );
        }}
      </Loaded>
    </ActionDialog>
  );
}

export function DeleteDialog({ stream, onClose }: Props) {
  const [typed, setTyped] = useState("");
  const contents = usePoll("stream/contents", { stream: stream.name }, ON_CHANGE);
  const run = async () => {
    await change("stream/delete", { stream: stream.name });
    navigate("/streams");
    return `The cluster is deleting ${stream.name}.`;
  };
  const command = braid("stream delete", [stream.name]);
  return (
    <ActionDialog
      title={`Delete ${stream.name}`}
      verb="Delete stream"
      isDestructive
      isConfirmed={typed === stream.name}
      {...{ command, run, onClose }}
    >
      <p>This deletes the stream and all its records. It can't be undone.</p>
      <Loaded from={contents}>{(found) => <Notice tone="warn">{holds(found)}</Notice>}</Loaded>
      <Field label="Type the stream's name to confirm" value={typed} onValue={setTyped} />
    </ActionDialog>
  );
}

function RetentionField(props: { value: string; onValue: (value: string) => void }) {
  return (
    <Field
      label="Retention in hours"
      hint="24 is a day, 168 a week"
      type="number"
      min={1}
      max={RETENTION_HOURS_MAX}
      {...props}
    />
  );
}

function holds({ records, bytes: size, oldest_ms, missing_shards }: Contents): string {
  const oldest = oldest_ms === null ? "" : ` (about ${bytes(size)}), the oldest from ${dateTime(oldest_ms)}`;
  return `The stream holds ${missing_shards > 0 ? "at least " : ""}${counted(records, "record")}${oldest}.`;
}
