// The pages' pure functions.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { buildSync } from "esbuild";

function load(path) {
  const [{ text }] = buildSync({ entryPoints: [`src/${path}`], bundle: true, format: "esm", write: false }).outputFiles;
  return import(`data:text/javascript,${encodeURIComponent(text)}`);
}

const { braid, withFlags } = await load("shell.ts");
const { duration, parseTime } = await load("format.ts");
const { indentJson, preview } = await load("payload.ts");
const { slope, trend } = await load("trend.ts");
const { layOut } = await load("pages/stream/braid.ts");

test("a shell gets each word of a command as it was, and no control character", () => {
  const words = [
    "",
    "a b",
    "it's",
    "$(id) `id` !x *",
    "a\\'\n\x1b[2J7",
    "x && braid y",
    "'\n && braid ",
    "ü\u202e",
    "~",
    "=a",
  ];
  for (const word of words) {
    const line = withFlags(braid("put", ["s", word], { key: `k${word}` }), ["--endpoint", "[::1]:1"]);
    assert.doesNotMatch(line, /\p{C}/u);
    const printed = execFileSync("bash", ["-c", `braid() { printf '%s\\0' "$@"; }; ${line}`]).toString();
    assert.deepEqual(printed.split("\0"), ["--endpoint", "[::1]:1", "put", "s", word, "--key", `k${word}`, ""]);
  }
});

test("each braid of a finding's command gets the flags", () => {
  const line = withFlags("braid safe-to-stop 2 && systemctl restart braid && braid doctor", ["-x"]);
  assert.equal(line, "braid -x safe-to-stop 2 && systemctl restart braid && braid -x doctor");
});

test("a time without a zone is UTC, and an impossible one is refused", () => {
  const noon = Date.UTC(2026, 0, 31, 12);
  for (const text of [
    "2026-01-31 12:00",
    "2026-01-31T12:00:00.000Z",
    "2026-01-31 12:00:00 UTC",
    "2026-01-31 13:00+01:00",
  ]) {
    assert.equal(parseTime(text), noon, text);
  }
  for (const text of ["", "15", "2026-02-30", "2026-13-01", "2026-01-31 25:00", "01/02/2026", "1969-01-01"]) {
    assert.equal(parseTime(text), undefined, text);
  }
  assert.ok(parseTime("1.5h") <= Date.now() - 5_400_000);
  assert.deepEqual([0, 400, 61_000, 86_460_000].map(duration), ["0s", "<1s", "1m 1s", "1d"]);
});

test("indented JSON keeps its numbers, escapes and duplicate names", () => {
  const indented = (text) =>
    indentJson(text)
      ?.map((token) => token.text)
      .join("");
  assert.equal(indented('{"a":1e400,"a":[ ],"b":"\\",:{"}'), '{\n  "a": 1e400,\n  "a": [],\n  "b": "\\",:{"\n}');
  assert.equal(indented("{"), undefined);
  assert.ok(indented("[".repeat(5_000) + "]".repeat(5_000)).length < 500_000);
});

test("a preview that ends inside a character is still text", () => {
  const start = Buffer.from("größe").subarray(0, 3).toString("base64");
  assert.deepEqual([preview(start, 7), preview(start, 3)], ["gr", "67 72 c3"]);
});

test("a trend is bounded, and shows a pause as a gap", () => {
  let samples;
  for (let second = 0; second <= 3_600; second += 2) samples = trend(["t"], 1_000 * second, [3 * second]);
  assert.deepEqual([samples.length, slope(samples)], [451, 3]);
  assert.deepEqual(trend(["t"], 3_700_000, [0]).at(-2).values, []);
});

test("the braid keeps the newest crossings of a long lineage", () => {
  // The whole range is split and merged again, ten times.
  const shards = [{ id: 0, start: 0, end: 1, created_s: 0, parents: [] }];
  for (let id = 1; id < 30; id += 3) {
    shards.push(
      { id, start: 0, end: 0.5, created_s: id, parents: [id - 1] },
      { id: id + 1, start: 0.5, end: 1, created_s: id, parents: [id - 1] },
      { id: id + 2, start: 0, end: 1, created_s: id + 1, parents: [id, id + 1] },
    );
  }
  const { strands, crossings, omitted, height } = layOut(shards, 0, 1);
  assert.deepEqual([crossings.length, omitted], [6, 14]);
  assert.deepEqual(
    strands.map(({ shard }) => shard.id),
    [21, 22, 23, 24, 25, 26, 27, 28, 29, 30],
  );
  assert.deepEqual([strands[0].bottom, strands.at(-1).top, strands.at(-1).ribbons.length], [height, 0, 2]);
  assert.ok(strands.every(({ top, bottom }) => top < bottom));
});
