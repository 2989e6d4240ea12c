// The optional fields of a chart. An empty one is left out, so a plain dashboard keeps the oldest version of its file.

import { useState } from "preact/hooks";
import type { SavedChart } from "../../api";
import { Choice, Field } from "../../ui/Dialog";

const WIDTHS = { quarter: "Quarter", third: "Third", half: "Half", full: "Full" };
const HEIGHTS = { short: "Short", medium: "Medium", tall: "Tall" };

export const widthOf = ({ width, kind }: SavedChart) => width ?? (kind === "number" ? "quarter" : "half");
export const heightOf = ({ height }: SavedChart) => height ?? "medium";

export function ChartOptions({ chart, onChart }: { chart: SavedChart; onChart: (chart: SavedChart) => void }) {
  const set = (changes: Partial<SavedChart>) => onChart({ ...chart, ...changes });
  const [series, setSeries] = useState(chart.series?.join(", ") ?? "");
  const onSeries = (text: string) => {
    const names = text.split(",").flatMap((name) => name.trim() || []);
    setSeries(text);
    set({ series: names.length > 0 ? names : undefined });
  };
  return (
    <details class="aid">
      <summary>Unit, thresholds and size</summary>
      <div class="form-row">
        <Field
          label="Unit"
          placeholder="°C"
          value={chart.unit ?? ""}
          onValue={(unit) => set({ unit: unit || undefined })}
        />
        <NumberField label="Mark below" value={chart.threshold_low} onValue={(low) => set({ threshold_low: low })} />
        <NumberField
          label="Mark above"
          value={chart.threshold_high}
          onValue={(high) => set({ threshold_high: high })}
        />
        <Field label="Numbers that name a series" placeholder="meter" value={series} onValue={onSeries} />
        <NumberField label="Longest silence (s)" value={chart.gap_s} onValue={(gap_s) => set({ gap_s })} />
      </div>
      <div class="form-row">
        <Choice label="Width" options={WIDTHS} value={widthOf(chart)} onValue={(width) => set({ width })} />
        <Choice label="Height" options={HEIGHTS} value={heightOf(chart)} onValue={(height) => set({ height })} />
      </div>
    </details>
  );
}

/** Keeps the text while it is no number yet, such as `-`. */
function NumberField({ label, value, onValue }: { label: string; value?: number; onValue: (value?: number) => void }) {
  const [text, setText] = useState(String(value ?? ""));
  const parse = (given: string) => (given.trim() && Number.isFinite(Number(given)) ? Number(given) : undefined);
  return (
    <Field
      label={label}
      pattern="\s*-?\d*\.?\d+(e[+\-]?\d+)?\s*"
      error={text !== "" && parse(text) === undefined && "Enter a number, such as 20.5."}
      value={text}
      onValue={(given) => {
        setText(given);
        onValue(parse(given));
      }}
    />
  );
}
