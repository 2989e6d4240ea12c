// Chooses a dashboard's range, time zone and variables.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { Dashboard } from "../../api";
import { duration } from "../../format";
import { Choice, Dialog, Field, type Closable } from "../../ui/Dialog";
import { fromWallClock, wallClock, zonedTime, type Zone } from "../../zone";
import { showBetween, showLast, showVariable } from "./view";

const RANGES_S = [60, 300, 900, 3_600, 21_600, 86_400, 604_800];
const RANGE_S_MAX = 365 * 86_400;
const ZONES = { local: "Local", utc: "UTC" };

interface Props {
  saved: Dashboard;
  shown: Dashboard;
  zone: Zone;
  onZone: (zone: Zone) => void;
  children: ComponentChildren;
}

export function Toolbar({ saved, shown, zone, onZone, children }: Props) {
  const [isChoosing, setChoosing] = useState(false);
  const { range_s, until_ms } = shown;
  const own = [saved, shown].filter((view) => view.until_ms === undefined).map((view) => view.range_s);
  const ranges = Object.fromEntries([...RANGES_S, ...own].map((range) => [range, duration(range * 1000)]));
  return (
    <div class="actions start toolbar">
      <Choice label="Records of the last" options={ranges} value={until_ms ? "" : String(range_s)} onValue={showLast} />
      <button onClick={() => setChoosing(true)}>
        {until_ms ? `${zonedTime(until_ms - range_s * 1000, zone)} to ${zonedTime(until_ms, zone)}` : "From and until…"}
      </button>
      <Choice label="Times" options={ZONES} value={zone} onValue={onZone} />
      {Object.entries(shown.variables ?? {}).map(([name, value = ""]) => (
        <Variable key={`${name} ${value}`} name={name} value={value} />
      ))}
      {children}
      {isChoosing && <RangeDialog shown={shown} zone={zone} onClose={() => setChoosing(false)} />}
    </div>
  );
}

/** Each value runs the charts anew, so it applies only when the user has finished typing. */
function Variable({ name, value }: { name: string; value: string }) {
  return (
    <label class="field variable">
      {name}
      <input
        defaultValue={value}
        maxLength={200}
        spellcheck={false}
        onChange={(event) => showVariable(name, event.currentTarget.value)}
      />
    </label>
  );
}

function RangeDialog({ shown, zone, onClose }: Closable & Pick<Props, "shown" | "zone">) {
  const endMs = shown.until_ms ?? Date.now();
  const [from, setFrom] = useState(wallClock(endMs - shown.range_s * 1000, zone).slice(0, 19));
  const [until, setUntil] = useState(wallClock(endMs, zone).slice(0, 19));
  const fromS = fromWallClock(from, zone) / 1000;
  const untilS = fromWallClock(until, zone) / 1000;
  const isValid = fromS >= 0 && untilS > fromS && untilS - fromS <= RANGE_S_MAX;
  const submit = (event: Event) => {
    event.preventDefault();
    showBetween(fromS, untilS);
    onClose();
  };
  return (
    <Dialog title={`Arrival times (${ZONES[zone]})`} onClose={onClose}>
      <form class="stack" onSubmit={submit}>
        <div class="form-row">
          <Field label="From" type="datetime-local" step={1} required value={from} onValue={setFrom} />
          <Field
            label="Until"
            type="datetime-local"
            step={1}
            required
            error={!isValid && "Enter a later time, within a year."}
            value={until}
            onValue={setUntil}
          />
        </div>
        <div class="actions">
          <small class="muted">You can also drag across a line chart.</small>
          <button class="primary" disabled={!isValid}>
            Show
          </button>
        </div>
      </form>
    </Dialog>
  );
}
