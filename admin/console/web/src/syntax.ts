// Splits SQL into tokens, for highlighting, completion and a dashboard's variables. DuckDB does the parsing.

export interface Token {
  text: string;
  kind?: "comment" | "string" | "name" | "variable" | "numeral" | "keyword";
}

const KEYWORDS = new Set(
  `ALL AND AS ASC ASOF BETWEEN BY CASE CAST CROSS DESC DISTINCT ELSE END EXCEPT EXISTS FALSE FILTER FROM FULL GROUP HAVING
  ILIKE IN INNER INTERVAL IS JOIN LEFT LIKE LIMIT NOT NULL ON OR ORDER OVER PARTITION QUALIFY RIGHT SELECT THEN TRUE UNION
  USING WHEN WHERE WINDOW WITH`.split(/\s+/),
);

/** An unfinished string or comment reaches to the end, as it does while the user types. */
const PATTERNS = {
  comment: /--.*|\/\*[^]*?(?:\*\/|$)/,
  string: /[eE]'(?:\\[^]|''|[^'])*'?|'(?:''|[^'])*'?|\$(?<tag>(?:[A-Za-z_]\w*)?)\$[^]*?(?:\$\k<tag>\$|$)/,
  name: /"(?:""|[^"])*"?/,
  variable: /\$[A-Za-z]\w*/,
  numeral: /\d[\d_.]*/,
};
const GROUPS = Object.entries(PATTERNS).map(([kind, { source }]) => `(?<${kind}>${source})`);
const TOKEN = new RegExp([...GROUPS, String.raw`[\w\x80-\uffff][\w$\x80-\uffff]*|\s+|[^]`].join("|"), "g");
const KINDS = Object.keys(PATTERNS) as (keyof typeof PATTERNS)[];

export function tokens(sql: string): Token[] {
  return Array.from(sql.matchAll(TOKEN), ({ 0: text, groups }) => {
    const kind = KINDS.find((name) => groups?.[name] !== undefined);
    return { text, kind: kind ?? (KEYWORDS.has(text.toUpperCase()) ? "keyword" : undefined) };
  });
}

export function variablesIn(sql: string): string[] {
  return tokens(sql).flatMap(({ text, kind }) => (kind === "variable" ? [text.slice(1)] : []));
}

/** Replaces each `$name` by a string literal. The parentheses keep it from joining the tokens around it. */
export function withVariables(sql: string, values: Map<string, string>): string {
  const literal = (name: string) => `('${(values.get(name) ?? "").replaceAll("'", "''")}')`;
  return tokens(sql)
    .map(({ text, kind }) => (kind === "variable" ? literal(text.slice(1)) : text))
    .join("");
}

export const quoted = (name: string): string => `"${name.replaceAll('"', '""')}"`;

/** The word that ends the text, and the names that complete it, as SQL spells them. */
export function completions(before: string, names: string[]): { word: string; matches: string[] } {
  const last = tokens(before).at(-1);
  if (!last || last.kind || !/^\w{2,}$/.test(last.text)) return { word: "", matches: [] };
  const word = last.text.toLowerCase();
  if (names.some((name) => name.toLowerCase() === word)) return { word: "", matches: [] };
  const matching = new Set(names.filter((name) => name.toLowerCase().startsWith(word)));
  const isPlain = (name: string) => /^[a-z_]\w*$/i.test(name) && !KEYWORDS.has(name.toUpperCase());
  return { word: last.text, matches: Array.from(matching, (name) => (isPlain(name) ? name : quoted(name))) };
}
