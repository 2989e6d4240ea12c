// Live charts, and what can happen to their streams meanwhile.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { button, confirm, downloaded, fixture, region, shows } from "./support/browser.js";
import { Cluster } from "./support/cluster.js";
import { createFarm, createSensor, FARM_FILE } from "./support/farm.js";

const env = fixture(Cluster.dev, createFarm);

const MARKUP = "<img src=x onerror=alert(1)>";

test("the farm's file is imported, shows each MQTT message, and is exported unchanged", async () => {
  const { cluster, page } = env;
  const text = readFileSync(FARM_FILE, "utf8");
  await page.goto("/dashboards");
  await button(page, "Import").click();
  await page.getByLabel("Name").fill("copy");
  const buffer = Buffer.from(`\ufeff${text.replaceAll("\n", "\r\n")}`, "utf16le");
  await page.getByLabel("File").setInputFiles({ name: "farm.json", mimeType: "application/json", buffer });
  await confirm(page, "Import");
  const publish = await createSensor(cluster);
  for (const moisture of [12, 13.5]) {
    await publish(moisture);
    await shows(region(page, "Moisture"), `north ${moisture}`);
  }
  await shows(region(page, "Moisture now"), "13.5");
  await shows(region(page, "Calls for water"), "north");
  assert.equal(await downloaded(page, "Export"), text);
  await button(page, "Delete").click();
  await confirm(page, "Delete");
  await assert.rejects(cluster.braid("dashboard", "export", "copy"), /no dashboard/);
});

test("a chart counts each record once, through a split, another chart's failure, a schema and a new stream", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "counted");
  await cluster.dashboard("counts", 900, [
    { title: "Sum", kind: "number", sql: "SELECT count(*) || ' make ' || sum(n) FROM counted" },
    { title: "Cast", kind: "number", sql: "SELECT sum(n::TINYINT) FROM counted" },
  ]);
  await page.goto("/dashboard?name=counts");
  for (const [commands, n, expected] of [
    [[], 1, "1 make 1"],
    [["shard,split,counted,0"], 2, "2 make 3"],
    [["shard,merge,counted,1,2"], 1000, "3 make 1003"],
    [[], 0.5, "4 make 1003.5"],
    [["schema,set,counted,n double"], "4", "5 make 1007.5"],
    [["stream,delete,counted,--yes", "stream,create,counted"], 7, "1 make 7"],
  ]) {
    for (const command of commands) await cluster.braid(...command.split(","));
    await cluster.put("counted", [["key", JSON.stringify({ n })]]);
    await shows(region(page, "Sum"), new RegExp(`^${expected}$`));
    if (n === 1000) await shows(region(page, "Cast"), "out of range");
  }
  await page.goto("/dashboard?name=counts&range=4");
  await cluster.put("counted", [["key", '{"n": 1}']]);
  await shows(region(page, "Sum"), /^–$/);
});

test("a long line keeps its ends and its spikes", async () => {
  const { cluster, page } = env;
  const sql = "SELECT range, CASE range WHEN 33333 THEN 99 WHEN 77777 THEN -99 ELSE range % 7 END FROM range(100000)";
  await cluster.dashboard("long", 60, [{ title: "Long", kind: "line", sql }]);
  await page.goto("/dashboard?name=long");
  await page.locator(".u-over").waitFor();
  const [{ result }] = await (await page.waitForResponse(/dashboard\/data/)).json();
  const points = new Map(result.rows);
  assert.ok(points.size <= 2_010);
  assert.deepEqual(
    ["0", "33333", "77777", "99999"].map((x) => points.get(x)),
    ["0", "99", "-99", "4"],
  );
});

test("a click charts a field, and an edit overwrites nobody's change", async () => {
  const { cluster, page } = env;
  const name = `"${MARKUP}`;
  await cluster.braid("stream", "create", "my-room");
  await cluster.put("my-room", [["a", JSON.stringify({ air: { [name]: 9 }, n: 9 })]]);
  await cluster.put("my-room", [["a", JSON.stringify({ air: { [name]: 21 }, n: 10 })]]);
  await page.goto("/stream/records?stream=my-room&from=oldest");
  await page.getByLabel("Field filter").fill("n > 9");
  await button(page, "Show records").click();
  await shows(page, "1 of 2 records match");
  await button(page, `air.${name}`).click();
  await shows(page.getByRole("dialog"), `${name} 21`);
  await page.getByLabel("Dashboard", { exact: true }).fill("room");
  await button(page, "Save chart").click();
  await shows(region(page, `air.${name}`), `${name} 21`);

  await button(page, "Edit").click();
  await cluster.dashboard("room", 60, []);
  await button(page, "Save chart").click();
  await shows(page.getByRole("dialog"), "has changed meanwhile");
});
