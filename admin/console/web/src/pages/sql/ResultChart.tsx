// Draws the chart of a result. Screen readers skip a drawing if a table has the same values.

import { useState } from "preact/hooks";
import { duration, visible } from "../../format";
import { zonedTime, zoneName, type Zone } from "../../zone";
import { COLORS, type BarChart, type Chart, type LineChart, type Series } from "./chart";
import { Lines, type LinesProps } from "./Lines";
import { breach, numberLabel, type Marks } from "./values";

/** A younger value is current, however short the line's interval is. */
export const CURRENT_S = 5;

/** A live chart has a period. Its title is elsewhere, and it shows its newest values. */
type Props = { chart: Chart } & Partial<Pick<LinesProps, "marks" | "zone" | "period" | "onZoom">>;

export function ResultChart({ chart, marks = {}, period, onZoom, ...props }: Props) {
  const [hovered, setHovered] = useState<number | null>(null);
  // A date, or a time without a zone, is the same everywhere.
  const zone = (chart.kind === "lines" && chart.isInstant && props.zone) || "utc";
  return (
    <figure class="chart panel result-chart">
      <figcaption>
        {!period && <strong>{visible(chart.title)}</strong>}
        {chart.series.map((series, index) => (
          <span key={series.name}>
            <i class={`swatch ${COLORS[index]}`} /> {visible(series.name)}{" "}
            {chart.kind === "lines" && (period || hovered !== null) && (
              <Reading {...{ chart, series, marks, hovered }} present={period?.present} />
            )}
          </span>
        ))}
        {chart.kind === "lines" && <span class="muted position">{position(chart, hovered, zone)}</span>}
      </figcaption>
      {chart.kind === "bars" ? (
        <Bars chart={chart} marks={marks} isLive={Boolean(period)} />
      ) : (
        <Lines {...{ chart, marks, zone, period, onZoom }} onHover={setHovered} />
      )}
      {chart.note && <small class="muted">{visible(chart.note)}</small>}
    </figure>
  );
}

function position({ points, isTime, isInstant }: LineChart, hovered: number | null, zone: Zone): string {
  const point = hovered === null ? undefined : points[hovered];
  if (point !== undefined) return isTime ? zonedTime(point * 1000, zone) : numberLabel(String(point));
  return isInstant ? zoneName((points.at(-1) ?? 0) * 1000, zone) : "";
}

interface ReadingProps {
  chart: LineChart;
  series: Series;
  marks: Marks;
  hovered: number | null;
  present?: number;
}

/** Series may have their points at different times, so this is the last value up to the pointer, or the newest. */
function Reading({ chart, series, marks, hovered, present }: ReadingProps) {
  const index = series.texts.findLastIndex((text, at) => at <= (hovered ?? Infinity) && text);
  const text = series.texts[index];
  const time = hovered === null ? present : chart.points[hovered];
  const ageS = (time ?? NaN) - (chart.points[index] ?? NaN);
  const isOld = chart.isTime && ageS > Math.max(series.silenceMax ?? 0, CURRENT_S);
  const beyond = breach(text, marks);
  return (
    <>
      <b class={beyond && "bad"}>{numberLabel(text, marks)}</b>
      {beyond && <span class="bad"> {beyond}</span>}
      {isOld && <span class="warn"> {duration(ageS * 1000)} old</span>}
    </>
  );
}

function Bars({ chart: { labels, series }, marks, isLive }: { chart: BarChart; marks: Marks; isLive: boolean }) {
  const all = series.flatMap(({ values }) => values.map((value) => value ?? 0));
  const low = Math.min(0, ...all);
  const high = Math.max(0, ...all);
  const share = (length: number) => `${(100 * length) / (high - low || 1)}%`;
  return (
    <div class="bars" aria-hidden={!isLive} role="group" aria-label="Bars" tabIndex={isLive ? 0 : undefined}>
      {labels.map((label, row) =>
        series.map((bars, index) => {
          const value = bars.values[row] ?? 0;
          const beyond = breach(bars.texts[row], marks);
          return (
            <div key={`${row} ${bars.name}`} class={index === 0 ? "first" : ""}>
              <span>{index === 0 && visible(label)}</span>
              <span>
                <i
                  class={beyond && series.length === 1 ? "red" : COLORS[index]}
                  style={{ marginLeft: share(Math.min(value, 0) - low), width: share(Math.abs(value)) }}
                />
              </span>
              <span class={beyond ? "number bad" : "number"}>
                {numberLabel(bars.texts[row], marks)}
                {beyond && <small> {beyond}</small>}
              </span>
            </div>
          );
        }),
      )}
    </div>
  );
}
