// A reader's lag, as consumers and pipelines show it.

import type { Lag } from "../../api";
import { counted, duration, HOUR_MS, number } from "../../format";
import { slope, trend, type Sample } from "../../trend";
import { Chart, SECOND_STEPS, Sparkline } from "../../ui/Chart";
import { Stat, type Tone } from "../../ui/Page";

export const LAG_COLUMNS = ["#Unread records", "#Behind", "Trend", "#Lost in"];

interface Props {
  /** Identifies the reader's trend. */
  name: string[];
  at: number;
  /** Undefined if it is not measured. */
  lag: Lag | undefined;
}

export function LagCells({ name, at, lag }: Props) {
  if (!lag) {
    return (
      <td colSpan={LAG_COLUMNS.length} class="muted centered">
        not measured
      </td>
    );
  }
  const samples = trend(["unread", ...name], at, [lag.unread_records]);
  return (
    <>
      <td class="number">{number(lag.unread_records)}</td>
      <td class="number">{duration(lag.behind_ms)}</td>
      <td>
        <Sparkline samples={samples} /> <span class="muted">{direction(lag, samples)}</span>
      </td>
      <td class={`number ${danger(lag) ?? ""}`}>{lostIn(lag)}</td>
    </>
  );
}

export function LagStats({ name, at, lag }: Props) {
  if (!lag) return <Stat label="Unread records" value="Unknown" detail="not measured" />;
  const samples = trend(["unread", ...name], at, [lag.unread_records]);
  return (
    <>
      <Stat label="Unread records" value={number(lag.unread_records)} detail={direction(lag, samples)} />
      <Stat label="Behind" value={duration(lag.behind_ms)} detail="age of the oldest unread record" />
      <Stat
        label="Time until loss"
        value={lostIn(lag)}
        tone={danger(lag)}
        detail="when retention removes that record"
      />
    </>
  );
}

export function LagCharts({ name, at, lag }: Props) {
  if (!lag) return null;
  return (
    <div class="charts">
      <Chart
        title="Lag in records"
        lines={[{ name: "unread", color: "blue" }]}
        samples={trend(["unread", ...name], at, [lag.unread_records])}
        format={number}
      />
      <Chart
        title="Lag in time"
        lines={[{ name: "behind", color: "teal" }]}
        samples={trend(["behind", ...name], at, [lag.behind_ms / 1000])}
        format={(seconds) => duration(seconds * 1000)}
        steps={SECOND_STEPS}
      />
    </div>
  );
}

export function lostIn({ lost_records, lost_in_ms }: Lag): string {
  if (lost_records > 0) return `${counted(lost_records, "record")} lost`;
  return lost_in_ms === null ? "–" : duration(lost_in_ms);
}

/** As the doctor judges it: at risk once half of the retention has passed. */
function danger({ lost_records, lost_in_ms, behind_ms }: Lag): Tone | undefined {
  if (lost_records > 0) return "bad";
  if (lost_in_ms === null || lost_in_ms >= behind_ms) return undefined;
  return lost_in_ms < HOUR_MS ? "bad" : "warn";
}

function direction(lag: Lag, samples: Sample[]): string {
  const perSecond = slope(samples);
  if (lag.unread_records === 0) return "caught up";
  if (perSecond === undefined) return "measuring…";
  if (perSecond === 0) return "steady";
  return `${perSecond > 0 ? "growing" : "shrinking"} by ${number(Math.abs(perSecond))}/s`;
}
