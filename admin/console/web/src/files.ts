// Files that the user saves or opens.

import { ApiError, type SqlRows } from "./api";

const FILE_BYTES_MAX = 1 << 20;

export function download(name: string, text: string): void {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([text], { type: "application/octet-stream" }));
  link.download = name;
  link.click();
  URL.revokeObjectURL(link.href);
}

/** UTF-8, or what a byte order mark says. */
export async function readText(file: File): Promise<string> {
  if (file.size > FILE_BYTES_MAX) throw new ApiError("invalid", "the file has more than 1 MiB");
  const bytes = new Uint8Array(await file.arrayBuffer());
  const encoding = bytes[0] === 0xff ? "utf-16le" : bytes[0] === 0xfe ? "utf-16be" : "utf-8";
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(bytes);
  } catch {
    throw new ApiError("invalid", "the file is neither UTF-8 nor UTF-16");
  }
}

/** Text that a spreadsheet would run as a formula gets an apostrophe. */
export function toCsv({ columns, rows }: SqlRows): string {
  const quoted = (text: string) => `"${text.replace(/^[=+\-@\t\r]/, "'$&").replaceAll('"', '""')}"`;
  const cell = (text: string | null, index: number) =>
    text === null ? "" : columns[index]?.is_number ? text : quoted(text);
  const lines = [columns.map(({ name }) => quoted(name)), ...rows.map((row) => row.map(cell))];
  return lines.map((line) => `${line.join()}\r\n`).join("");
}
