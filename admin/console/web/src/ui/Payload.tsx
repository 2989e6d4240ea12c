// A record's data as JSON, text or hex. It opens in the first of these that fits.

import { useMemo, useState } from "preact/hooks";
import { bytes, visible } from "../format";
import { fromBase64, hexDump, indentJson, toText } from "../payload";
import { Choice } from "./Dialog";

/** More would make the tab slow. */
const SHOWN_BYTES_MAX = 128 << 10;

export function Payload({ base64, isWhole = true }: { base64: string; isWhole?: boolean }) {
  const { data, shown, text, json } = useMemo(() => {
    const data = fromBase64(base64);
    const shown = data.subarray(0, SHOWN_BYTES_MAX);
    const text = toText(shown, isWhole && shown.length === data.length);
    return { data, shown, text, json: text === undefined ? undefined : indentJson(text) };
  }, [base64, isWhole]);
  const [view, setView] = useState<"json" | "text" | "hex">(json ? "json" : text === undefined ? "hex" : "text");
  const options = { ...(json && { json: "JSON" }), text: "Text", hex: "Hex" };
  return (
    <>
      <div class="panel-head">
        <Choice label="View as" options={options} value={view} onValue={setView} />
        {isWhole && <button onClick={() => download(data)}>Download</button>}
      </div>
      <pre class={`payload ${view}`} tabIndex={0} role="group" aria-label="Data">
        {view === "json" && json?.map(({ text, kind }) => (kind ? <span class={kind}>{text}</span> : text))}
        {view === "text" && visible(text ?? new TextDecoder().decode(shown), "\n\t")}
        {view === "hex" && hexDump(shown)}
      </pre>
      {(!isWhole || shown.length < data.length) && <p class="muted">This shows the first {bytes(shown.length)}.</p>}
    </>
  );
}

function download(data: Uint8Array<ArrayBuffer>) {
  const href = URL.createObjectURL(new Blob([data], { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: "record.bin" }).click();
  URL.revokeObjectURL(href);
}
