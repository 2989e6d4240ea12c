// Builds `braid` commands that are safe to paste: whatever a name or a record holds, it stays one argument.

import { INVISIBLE } from "./format";

/** Flags by name. True is a switch; false, undefined and "" are left out. A list repeats its flag. */
type Flags = Record<string, string | string[] | number | boolean | undefined>;

export function braid(verb: string, positionals: string[] = [], flags: Flags = {}): string {
  const options = Object.entries(flags).flatMap(([name, value]) => {
    if (value === false || value === undefined || value === "") return [];
    if (value === true) return [`--${name}`];
    return [value]
      .flat()
      .map(String)
      .flatMap((text) => (text.startsWith("-") ? [`--${name}=${text}`] : [`--${name}`, text]));
  });
  const looksLikeFlag = positionals.some((word) => word.startsWith("-"));
  const words = looksLikeFlag ? [...options, "--", ...positionals] : [...positionals, ...options];
  return ["braid", verb, ...words.map(quote)].join(" ");
}

/** Adds the flags that select the cluster to each `braid` in a command line. Quoted text is left alone. */
export function withFlags(command: string, flags: string[]): string {
  const start = ["braid", ...flags.map(quote), ""].join(" ");
  const pieces = /\$'(?:\\.|[^'])*'|'[^']*'|\\.|(?<=^|&& )braid /g;
  return command.replace(pieces, (piece) => (piece === "braid " ? start : piece));
}

function quote(word: string): string {
  if (/^[\w@%+:,./-][\w@%+=:,./-]*$/.test(word)) return word;
  if (word.search(INVISIBLE) < 0) return `'${word.replaceAll("'", "'\\''")}'`;
  // A terminal would act on a pasted control character.
  const escape = (char: string) =>
    Array.from(new TextEncoder().encode(char), (byte) => `\\${byte.toString(8).padStart(3, "0")}`).join("");
  return `$'${word.replace(/['\\]/g, "\\$&").replace(INVISIBLE, escape)}'`;
}
