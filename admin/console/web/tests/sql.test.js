// The SQL page, with the real DuckDB.

import assert from "node:assert/strict";
import { existsSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { button, downloaded, fixture, shows, stat } from "./support/browser.js";
import { Cluster, eventually } from "./support/cluster.js";
import { aggregate } from "./support/records.js";

const MARKUP = "<img src=x onerror=alert(1)>";
const ENDLESS = "SELECT sum(hash(range)) FROM range(1000000000000000)";

const env = fixture(Cluster.dev, async (cluster) => {
  await cluster.braid("stream", "create", "sensors", "--shards", 2);
  const reading = (device, minute, temp) => [
    device,
    JSON.stringify({ device, ts: `2026-01-31T12:0${minute}:00Z`, temp }),
  ];
  await cluster.put("sensors", [
    reading("attic", 0, 10),
    reading("attic", 1, 30),
    ["packed", aggregate([reading(MARKUP, 0, -5), reading(MARKUP, 1, -15)])],
    ["broken", "not JSON"],
  ]);
});

async function run(page, query) {
  await page.getByRole("textbox", { name: "Query" }).fill(query);
  await button(page, "Run").click();
}

const rows = (page) =>
  page.locator(".result tbody tr").evaluateAll((all) => all.map((row) => [...row.cells].map((cell) => cell.innerText)));

test("a query shows its rows, bars and what it left out, and its link and its command repeat it", async () => {
  const { cluster, page } = env;
  await page.goto("/");
  await page.getByRole("link", { name: "SQL" }).click();
  await run(page, "SELECT device, avg(temp) AS mean\nFROM sensors GROUP BY 1 ORDER BY 2");
  await shows(page, "2 rows from 5 records");
  const expected = [
    [MARKUP, "-10.0"],
    ["attic", "20.0"],
  ];
  assert.deepEqual(await rows(page), expected);
  const [below, above] = await Promise.all((await page.locator(".bars i").all()).map((bar) => bar.boundingBox()));
  assert.ok(Math.abs(above.width - 2 * below.width) < 2 && Math.abs(below.x + below.width - above.x) < 2);
  await cluster.paste(`${await page.locator(".command code").innerText()} --out copy.csv`);
  assert.ok(existsSync(`${cluster.directory}/copy.csv`));

  await page.reload();
  await shows(page, "Each stream is a table");
  await page.getByRole("textbox", { name: "Query" }).press("Control+Enter");
  await shows(page, "left out 1 of 5 records");
  assert.deepEqual(await rows(page), expected);
  await page.getByRole("link", { name: "Show one" }).click();
  await shows(page, "not JSON");
});

test("times get a line for each group, and the time range applies", async () => {
  const { page } = env;
  await page.goto("/sql");
  await run(page, "SELECT ts, device, temp FROM sensors ORDER BY ALL");
  await page.locator(".u-over").hover({ position: { x: 1, y: 20 } });
  await shows(page, "2026-01-31 12:00:00 UTC");
  assert.deepEqual(await page.locator("figcaption b").allInnerTexts(), ["-5", "10"]);

  await page.getByLabel("Since").fill("");
  await page.getByLabel("Until").fill("1h");
  await button(page, "Run").click();
  await shows(page, "0 rows from 0 records");
  await page.getByLabel("Until").fill("yesterday");
  await button(page, "Run").click();
  await shows(page, "“yesterday” is not a time");
});

test("a chart rounds no integer and says what it lacks, and numbers held as text get a warning", async () => {
  const { page } = env;
  await page.goto("/sql");
  await run(page, "SELECT 'id', 9007199254740993");
  await shows(page.locator(".bars"), "9,007,199,254,740,993");
  await run(page, "SELECT 'sum', 9007199254740993.12");
  await shows(page.locator(".bars"), "9,007,199,254,740,993.12");
  await run(page, "SELECT range AS x, range AS y FROM range(5001)");
  await shows(page.locator("figure"), "5,001");
  await run(page, "SELECT max(_data->>'temp') FROM sensors");
  await shows(page, '"temp" holds numbers, but the SQL compares them as text');
});

test("a query lists its columns, is downloaded, and is saved", async () => {
  const { page } = env;
  const query = "SELECT device, max(temp) AS top FROM sensors WHERE temp > 0 GROUP BY 1";
  await page.goto("/sql");
  await run(page, query);
  await shows(stat(page, "Columns of sensors"), "ts timestamp");
  assert.match(await downloaded(page, "Download CSV"), /device\W+top\W+attic\W+30\W*$/);
  await page.getByText("History").click();
  await button(page, "Save").click();
  await page.goto("/sql");
  await page.getByText("Saved queries").click();
  await button(page, query).click();
  assert.equal(await page.getByRole("textbox", { name: "Query" }).inputValue(), query);
});

test("errors say where, and a query gets neither files nor unlimited memory or rows", async () => {
  const { cluster, page } = env;
  const file = `${cluster.directory}/private.csv`;
  writeFileSync(file, "secret\nhunter2\n");
  await page.goto("/sql");
  for (const [query, message] of [
    ["SELECT 1,\n  tmep FROM sensors", /line 2, column 3[^]*"temp"/],
    [`FROM read_csv('${file}')`, /disabled by configuration/],
    [`FROM '${file}'`, /disabled by configuration/],
    [`COPY (SELECT 1) TO '${file}'`, /only a SELECT/],
    ["SELECT len(repeat('x', 3000000000))", /memory limit of 256/],
    ["SELECT repeat('x', 10000) FROM range(1000)", /larger than 8/],
    ["FROM range(1001)", /first 1,000 rows/],
  ]) {
    await run(page, query);
    await shows(page.locator(".notice"), message);
  }
});

test("the console runs two queries at a time, and a cancelled one frees its slot", async () => {
  const { cluster, page } = env;
  const post = (query, signal) =>
    fetch(new URL("/api/sql", cluster.url), {
      method: "POST",
      headers: { "content-type": "application/json", origin: new URL(cluster.url).origin },
      body: JSON.stringify({ query }),
      signal,
    });
  await page.goto("/sql");
  await Promise.all([page.waitForRequest(/api\/sql/), run(page, ENDLESS)]);
  await shows(page, "Running…");
  const others = new AbortController();
  const statuses = [1, 2].map(() =>
    post(ENDLESS, others.signal).then(
      ({ status }) => status,
      () => "aborted",
    ),
  );
  assert.equal(await Promise.race(statuses), 409);
  await button(page, "Cancel").click();
  await eventually("a free slot", async () => (await post("SELECT 1")).ok);
  others.abort();
  // The time limit has not ended the other query, so the slot came from the cancellation.
  assert.deepEqual((await Promise.all(statuses)).sort(), [409, "aborted"]);
});
