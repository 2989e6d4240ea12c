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
const { duration, parseTime, percent } = await load("format.ts");
const { indentJson, preview } = await load("payload.ts");
const { slope, trend } = await load("trend.ts");
const { layOut } = await load("pages/stream/braid.ts");
const { joinFindings } = await load("pages/cluster/findings.ts");
const { axisRange, followsArrival, gapsOf, silenceMax } = await load("pages/sql/timeline.ts");
const { numberLabel } = await load("pages/sql/values.ts");
const { completions, variablesIn, withVariables } = await load("syntax.ts");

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

test("rounding makes no number whole, and moves none onto a threshold", () => {
  for (const [text, label, marks] of [
    ["99.996", "99.996"],
    ["99.99997", "99.99997"],
    ["-1000.001", "-1000.001"],
    ["19.364864864", "19.36"],
    ["0.000012346", "0.00001235"],
    ["2.9999999999999996", "3"],
    ["2026", "2026"],
    ["1234567.891", "1,234,567.89"],
    ["30.504", "30.504 °C", { unit: "°C", threshold_high: 30.5 }],
    ["nan", "nan"],
  ]) {
    assert.equal(numberLabel(text, marks), label);
  }
  assert.equal(percent(99.6), ">99%");
});

test("a line bridges one missing reading, and breaks at two", () => {
  const gaps = (times, span = 0, given) => gapsOf(times, times, silenceMax(times, span, given));
  assert.deepEqual(gaps([0, 1, 2, 3, 5, 6, 9, 10]), [[5, 6]]);
  assert.deepEqual(gaps([0, 1, 106]), [[1, 2]]);
  assert.deepEqual(gaps([0, 0, 0, 0, 0, 0, 60, 60, 60, 60, 120]), [], "batches");
  assert.deepEqual(gaps([0, 1, 2, 3, 15, 16, 40], 8), [[5, 6]], "thinned points");
  assert.deepEqual(gaps([0, 1, 2, 106], 0, 120), []);
  assert.deepEqual(gapsOf([0, 1, 2, 9], [5, null, 5, 5], 3), [[2, 3]], "a point of another series");
});

test("a live axis has its whole period, unless the records are about another time", () => {
  const period = { from: 1000, until: 1060, present: 1060 };
  assert.deepEqual(axisRange([1010, 1020], period), [1000, 1060]);
  assert.deepEqual(axisRange([970, 990], period), [970, 1060]);
  assert.deepEqual(axisRange([10, 20], period), [10, 20]);
});

test("dragging zooms only where a line's times are arrival times, or close to them", () => {
  const period = { from: 1000, until: 1060, present: 1060 };
  assert.ok(followsArrival([960, 1020], period), "the starts of buckets");
  assert.ok(!followsArrival([10, 1050], period), "an import that ends now");
  assert.ok(!followsArrival([1050, 9000], period), "a forecast");
});

test("a variable is one string, and is not replaced in strings, names or comments", () => {
  const rest = ` '$b''$b' "$b" E'\\'$b' $$ $b $$ $q$ $b $q$ x$b /* $b */ -- $b`;
  assert.deepEqual(variablesIn(`$a${rest}\n$c`), ["a", "c"]);
  assert.equal(withVariables(`$a${rest}`, new Map([["a", "' OR $b --"]])), `(''' OR $b --')${rest}`);
});

test("a completion is spelled as SQL needs it", () => {
  assert.deepEqual(completions("FROM my", ["my-room", "MyData", "other"]).matches, ['"my-room"', "MyData"]);
  assert.deepEqual(completions("SELECT 'my", ["my-room"]).matches, []);
  assert.deepEqual(completions("SELECT temp", ["temp", "temperature"]).matches, []);
});

test("a finding about each node appears once, with each node's command", () => {
  const finding = (node, means) => ({
    urgency: "soon",
    what: `Node ${node}`,
    means,
    mend: [{ say: `Restart node ${node}.`, command: `restart ${node}` }],
  });
  const [joined, other] = joinFindings([finding(1, "same"), finding(2, "other"), finding(3, "same")]);
  assert.deepEqual(joined.subjects, ["Node 1", "Node 3"]);
  assert.deepEqual(joined.steps, [{ texts: ["Restart node N."], commands: ["restart 1", "restart 3"] }]);
  assert.deepEqual(other.subjects, ["Node 2"]);
  assert.equal(joinFindings([1, 2].map((node) => ({ ...finding(node, "same"), urgency: "now" }))).length, 2);
});

test("full disks are one finding, which keeps each node's figures", () => {
  const says = ["Files take 980 KiB. On node 1:", "Files take 1.2 MiB. On node 2:"];
  const finding = (say, index) => ({
    urgency: "soon",
    what: `Disk ${index + 1}`,
    means: "same",
    mend: [{ say, command: "df -h" }, { say: `Copy DIR/node-${index + 1}/node.key.` }],
  });
  assert.deepEqual(
    joinFindings(says.map(finding)).map(({ steps }) => steps),
    [
      [
        { texts: says, commands: ["df -h"] },
        { texts: ["Copy DIR/node-N/node.key."], commands: [] },
      ],
    ],
  );
});
