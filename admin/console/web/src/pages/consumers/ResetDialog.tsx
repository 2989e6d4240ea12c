// Moves a consumer group or a KCL application to another position.

import { useState } from "preact/hooks";
import { change } from "../../api";
import { counted, dateTime, iso, parseTime, TIME_HINT } from "../../format";
import { braid } from "../../shell";
import { ActionDialog, Choice, Field, type Closable } from "../../ui/Dialog";
import { Notice } from "../../ui/Page";

const WORDS = { group: { noun: "group", member: "live member" }, kcl: { noun: "application", member: "worker" } };

type Props = Closable & { kind: keyof typeof WORDS; stream: string; name: string; members: number };

export function ResetDialog({ kind, stream, name, members, onClose }: Props) {
  const { noun, member } = WORDS[kind];
  const [target, setTarget] = useState<"oldest" | "time" | "latest">("time");
  const [time, setTime] = useState({ text: "1h", ms: parseTime("1h") });
  const [force, setForce] = useState(false);
  const since = time.ms === undefined ? undefined : { to: { time_ms: time.ms }, ms: time.ms };
  const plan = {
    oldest: { to: "oldest", flags: { from: "trim-horizon" }, effect: "processes all stored records again" },
    latest: { to: "latest", flags: { from: "latest" }, effect: "skips all its unread records" },
    time: since && {
      to: since.to,
      flags: { since: iso(since.ms) },
      effect: `processes all records since ${dateTime(since.ms)}, and skips unread ones before that`,
    },
  }[target];
  const run = async () => {
    const [path, key] = kind === "group" ? ["consumer/reset", "group"] : ["kcl/reset", "table"];
    await change(path, { stream, [key]: name, to: plan?.to, force });
    return `The ${noun} ${name} is reset.`;
  };
  const command = plan && braid(`${kind} reset`, [stream, name], { ...plan.flags, force });
  const options = { oldest: "Oldest record", time: "Time", latest: "Newest record" };
  return (
    <ActionDialog
      title={`Reset ${name}`}
      verb={`Reset ${noun}`}
      isDestructive
      isConfirmed={force || members === 0}
      {...{ command, run, onClose }}
    >
      <Choice label="Continue at" options={options} value={target} onValue={setTarget} />
      {target === "time" && (
        <Field
          label="Time (UTC)"
          hint={TIME_HINT}
          error={time.ms === undefined && `This is not a time. ${TIME_HINT}`}
          maxLength={40}
          value={time.text}
          onValue={(text) => setTime({ text, ms: parseTime(text) })}
        />
      )}
      {plan && (
        <Notice tone="warn">
          The {noun} {plan.effect}.
        </Notice>
      )}
      {(members > 0 || force) && (
        <label class="check">
          <input type="checkbox" checked={force} onChange={() => setForce(!force)} />
          Reset it although it has {counted(members, member)}. They lose their shards, and get them again.
        </label>
      )}
    </ActionDialog>
  );
}
