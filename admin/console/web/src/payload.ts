// A record's bytes as text, JSON or hex.

import { visible } from "./format";

export interface Token {
  text: string;
  kind?: "name" | "string" | "literal";
}

/** Deeper JSON is not indented further, so the output can't grow with the square of the input. */
const INDENT_MAX = 20;

export function fromBase64(base64: string): Uint8Array<ArrayBuffer> {
  return Uint8Array.from(atob(base64), (char) => char.charCodeAt(0));
}

/** Undefined if it is not UTF-8. The start of a record may end inside a character. */
export function toText(data: Uint8Array, isWhole: boolean): string | undefined {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(data, { stream: !isWhole });
  } catch {
    return undefined;
  }
}

/** One line for a list, from the start of a record of `size` bytes. */
export function preview(base64: string, size = Infinity): string {
  const data = fromBase64(base64).subarray(0, 512);
  const text = toText(data, data.length === size);
  return text === undefined ? hex(data.subarray(0, 48)) : visible(text);
}

/** All the bytes on one line: as text, or else in hex. */
export function wholeValue(base64: string): string {
  const data = fromBase64(base64);
  const text = toText(data, true);
  return text === undefined ? hex(data) : visible(text);
}

/** Indents JSON token by token, because parsing it would round large numbers. Undefined if it is not JSON. */
export function indentJson(text: string): Token[] | undefined {
  try {
    JSON.parse(text);
  } catch {
    return undefined;
  }
  const pieces = text.match(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g) ?? [];
  let depth = 0;
  const newline = () => "\n" + "  ".repeat(Math.min(depth, INDENT_MAX));
  return pieces.map((piece, index): Token => {
    if (piece === "{" || piece === "[") depth += 1;
    if (piece === "}" || piece === "]") depth -= 1;
    if (piece === "{" || piece === "[" || piece === ",") return { text: piece + newline() };
    if (piece === "}" || piece === "]") return { text: newline() + piece };
    if (piece === ":") return { text: ": " };
    if (piece.startsWith('"')) return { text: visible(piece), kind: pieces[index + 1] === ":" ? "name" : "string" };
    return { text: piece.replace(/\s/g, ""), kind: "literal" };
  });
}

/** As `hexdump -C` prints it. */
export function hexDump(data: Uint8Array): string {
  const lines = [];
  for (let offset = 0; offset < data.length; offset += 16) {
    const line = data.subarray(offset, offset + 16);
    const ascii = Array.from(line, (byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : ".")).join("");
    lines.push(`${offset.toString(16).padStart(8, "0")}  ${hex(line).padEnd(47)}  |${ascii}|`);
  }
  return lines.join("\n");
}

function hex(data: Uint8Array): string {
  return Array.from(data, (byte) => byte.toString(16).padStart(2, "0")).join(" ");
}
