// What a chart shows: gaps, ages, ranges, zones, units and sizes.

import assert from "node:assert/strict";
import { test } from "node:test";
import { button, fixture, newPage, region, shows } from "./support/browser.js";
import { Cluster, eventually } from "./support/cluster.js";

const env = fixture(() => Cluster.dev("--no-worker"));

async function createStream(name, rows) {
  await env.cluster.braid("stream", "create", name);
  await env.cluster.put(
    name,
    rows.map((row) => ["key", JSON.stringify(row)]),
  );
}

/** Whether the first series is drawn at each of these shares of the axis. */
function isDrawnAt(chart, shares) {
  return chart.locator(".u-over").evaluate((over, shares) => {
    const canvas = over.closest(".uplot").querySelector("canvas");
    return shares.map((share) => {
      const x = Math.round(over.offsetLeft + share * over.offsetWidth);
      const { data } = canvas.getContext("2d").getImageData(x, over.offsetTop, 1, over.offsetHeight);
      return data.some((red, at) => at % 4 === 0 && data[at + 3] > 100 && data[at + 2] > red + 100);
    });
  }, shares);
}

test("a line breaks in an outage, ends before now, and says how old its value is", async () => {
  const { cluster, page } = env;
  // Of the last 60 minutes, it reported in minutes 5 to 20 and 30 to 45.
  const readings = (step) => `SELECT now() - to_seconds(range) AS time, 20 + range % 7 AS temp
    FROM range(900, 3300, ${step}) WHERE range NOT BETWEEN 1800 AND 2400`;
  await cluster.dashboard("outage", 3_600, [
    { title: "Sparse", kind: "line", sql: readings(30) },
    { title: "Thinned", kind: "line", sql: `FROM (${readings(1)}), (FROM range(3) SELECT '' AS name)` },
    { title: "Bridged", kind: "line", sql: readings(30), gap_s: 700 },
  ]);
  await page.goto("/dashboard?name=outage");
  for (const [title, isBridged] of Object.entries({ Sparse: false, Thinned: false, Bridged: true })) {
    const chart = region(page, title);
    await shows(chart, /15m( \d+s)? old/);
    await eventually(`the line of ${title}`, async () => (await isDrawnAt(chart, [0.2]))[0]);
    const minutes = [2, 12, 25, 38, 50, 59].map((minute) => minute / 60);
    assert.deepEqual(await isDrawnAt(chart, minutes), [false, true, isBridged, true, false, false], title);
  }
});

test("the newest value of a batch is its last, with its unit, its threshold and its age", async () => {
  const { cluster, page } = env;
  await createStream(
    "batch",
    Array.from({ length: 16 }, (_, n) => ({ temp: 20 + n })),
  );
  const newest = "SELECT temp, _arrival FROM batch ORDER BY _arrival DESC, _sequence_number DESC LIMIT 1";
  await cluster.dashboard("batch", 900, [
    { title: "Now", kind: "number", sql: newest, unit: "°C", threshold_high: 30 },
    { title: "Tied", kind: "number", sql: "SELECT arg_max(temp, _arrival) FROM batch" },
    { title: "Picked", kind: "number", sql: "SELECT arg_max(temp, (_arrival, _sequence_number)) FROM batch" },
    { title: "Uptime", kind: "number", sql: "SELECT 99.996 AS up", unit: "%" },
    { title: "Line", kind: "line", sql: "SELECT _arrival, temp FROM batch", width: "full", height: "short" },
  ]);
  await page.goto("/dashboard?name=batch");
  await shows(region(page, "Now").locator(".bad"), "35 °C");
  await shows(region(page, "Now"), "above 30 °C");
  await shows(region(page, "Now").locator("dd"), /\ds old$/);
  await shows(region(page, "Tied"), "pick by (_arrival, _sequence_number)");
  await shows(region(page, "Picked"), /^35$/);
  await shows(region(page, "Picked"), /The newest record of batch is .*\ds old/);
  assert.equal(await region(page, "Picked").locator(".notice").count(), 0);
  await shows(region(page, "Uptime"), "99.996%");
  await shows(region(page, "Line"), "temp 35");

  const tile = await region(page, "Now").boundingBox();
  const line = await region(page, "Line").boundingBox();
  assert.equal(Math.round(line.width / tile.width), 4);
  assert.equal((await page.locator(".plot").boundingBox()).height, 140);
});

test("a fixed range sees only its records, in local time or UTC, and dragging zooms", async (context) => {
  const { browser, cluster } = env;
  await createStream("steps", [{ n: 1 }]);
  const second = Math.ceil(Date.now() / 1000) * 1000 + 1000;
  await eventually("the next second", () => Date.now() > second + 100);
  await cluster.put("steps", [["key", '{"n": 10}']]);
  await cluster.dashboard("steps", 900, [
    { title: "Sum", kind: "number", sql: "SELECT sum(n) FROM steps" },
    { title: "Noon", kind: "table", sql: "SELECT TIMESTAMPTZ '2026-01-31 12:00:00+00', DATE '2026-01-31'" },
    { title: "Line", kind: "line", sql: "SELECT _arrival, n FROM steps" },
  ]);
  const page = await newPage(browser, cluster.url, { timezoneId: "Asia/Kathmandu" });
  context.after(() => page.close());
  await page.goto("/dashboard?name=steps");
  await shows(region(page, "Sum"), /^11$/);
  await shows(region(page, "Noon"), "2026-01-31 17:45:00 UTC+05:45");
  await shows(region(page, "Noon"), /^2026-01-31$/);

  await button(page, "From and until…").click();
  const local = new Date(second + 345 * 60_000).toISOString().slice(0, 19);
  await page.getByLabel("Until", { exact: true }).fill(local.replace(/:00$/, ""));
  await button(page, "Show").click();
  await shows(region(page, "Sum"), /^1$/);
  assert.equal(await page.getByText("Live", { exact: true }).count(), 0);
  await button(page, "Save view").click();
  await button(page, "Save view").waitFor({ state: "detached" });
  assert.equal((await cluster.json("dashboard", "export", "steps")).until_ms, second);

  await page.getByRole("radio", { name: "UTC" }).check();
  await shows(region(page, "Noon"), /^2026-01-31 12:00:00 UTC$/);
  await page.getByRole("radio", { name: "15m" }).check();
  await shows(region(page, "Sum"), /^11$/);
  const { x, y, width } = await page.locator(".u-over").boundingBox();
  await page.mouse.move(x + width / 3, y + 50);
  await page.mouse.down();
  await page.mouse.move(x + (2 * width) / 3, y + 50, { steps: 4 });
  await page.mouse.up();
  await shows(region(page, "Sum"), "–");
  const range = Number(new URL(page.url()).searchParams.get("range"));
  assert.ok(Math.abs(range - 300) < 10, String(range));
  await page.goBack();
  await shows(region(page, "Sum"), /^11$/);
  assert.deepEqual(page.faults, []);
});

test("a range that ends in the future gets new records, and a link with an impossible range shows the saved one", async () => {
  const { cluster, page } = env;
  await createStream("ahead", [{ n: 1 }]);
  await cluster.dashboard("ahead", 900, [{ title: "Sum", kind: "number", sql: "SELECT sum(n) FROM ahead" }]);
  await page.goto(`/dashboard?name=ahead&range=7200&until=${Date.now() + 3_600_000}`);
  await shows(region(page, "Sum"), /^1$/);
  await cluster.put("ahead", [["key", '{"n": 10}']]);
  await shows(region(page, "Sum"), /^11$/);
  await page.goto("/dashboard?name=ahead&range=-5&until=1e30");
  await shows(region(page, "Sum"), /^11$/);
  await shows(page, "Live");
});

test("ids name series, a variable selects rows, and long labels stay whole", async () => {
  const { cluster, page } = env;
  const site = (name) => `pam_unix(sshd:auth): authentication failure for the user's site ${name}`;
  await createStream("meters", [
    { meter: 101, kw: 3, site: site("a") },
    { meter: 102, kw: 5, site: site("b") },
  ]);
  const charts = [
    { title: "Id", kind: "line", sql: "SELECT _arrival, meter AS meter_id, kw FROM meters" },
    { title: "Named", kind: "line", sql: "SELECT _arrival, meter, kw FROM meters", series: ["meter"] },
    { title: "Site", kind: "number", sql: "SELECT sum(kw) FROM meters WHERE site = $site" },
    { title: "Bars", kind: "bar", sql: "SELECT site, kw FROM meters" },
  ];
  await cluster.dashboard("meters", 900, charts, { variables: { site: site("a") } });
  await page.goto("/dashboard?name=meters");
  for (const [title, column] of Object.entries({ Id: "meter_id", Named: "meter" })) {
    await shows(region(page, title), `${column}=101 3`);
    await shows(region(page, title), `${column}=102 5`);
  }
  await shows(region(page, "Site"), /^3$/);
  const label = region(page, "Bars").getByText(site("b"));
  assert.ok(await label.evaluate((span) => span.scrollWidth <= span.clientWidth));
  await page.getByRole("textbox", { name: "site" }).fill(site("b"));
  await page.keyboard.press("Enter");
  await shows(region(page, "Site"), /^5$/);
});

test("a click charts a field by its record's time, and only a new option makes the file version 2", async () => {
  const { cluster, page } = env;
  await createStream(
    "imported",
    [1, 2].map((day) => ({ ts: `2010-03-0${day}T00:00:00Z`, temp: day })),
  );
  await page.goto("/stream/records?stream=imported&from=oldest");
  await button(page, "temp").click();
  await page.getByLabel("Dashboard", { exact: true }).fill("imported");
  await button(page, "Save chart").click();
  await shows(region(page, "temp"), "temp 2");
  const chart = { title: "temp", kind: "line", sql: 'SELECT "ts", "temp"\nFROM "imported"' };
  const exported = () => cluster.json("dashboard", "export", "imported");
  assert.deepEqual(await exported(), { braid_dashboard: 1, range_s: 900, charts: [chart] });

  await button(page, "Edit").click();
  await page.getByText("Unit, thresholds and size").click();
  await page.getByLabel("Unit", { exact: true }).fill("°F");
  await page.getByLabel("Mark below").fill("-0.5");
  await button(page, "Save chart").click();
  await shows(region(page, "temp"), "temp 2 °F");
  const charts = [{ ...chart, unit: "°F", threshold_low: -0.5 }];
  assert.deepEqual(await exported(), { braid_dashboard: 2, range_s: 900, charts });
});
