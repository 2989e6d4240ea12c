// Creating and editing queries, deliveries, triggers and things.

import assert from "node:assert/strict";
import { createPrivateKey, X509Certificate } from "node:crypto";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { button, confirm, downloaded, fixture, shows, stat } from "./support/browser.js";
import { Cluster, eventually } from "./support/cluster.js";

const env = fixture(Cluster.dev, async (cluster) => {
  await cluster.braid("stream", "create", "calls");
  await cluster.braid("schema", "set", "calls", "--format=csv", "seconds int, phone string");
  await cluster.put("calls", [["key", "95,007\n30,008"]]);
});

async function preview(page, fields) {
  const dialog = page.getByRole("dialog");
  for (const [name, value] of Object.entries(fields)) {
    const named = { name, exact: true };
    await dialog.getByRole("textbox", named).or(dialog.getByRole("combobox", named)).fill(value);
  }
  await button(page, "Preview").click();
}

/** The dialog's command must make the same spec. */
async function create(kind) {
  const { cluster, page } = env;
  await cluster.paste((await confirm(page, "Create")).replace(`${kind}-1`, `${kind}-2 --paused --no-wait`));
  const spec = async (name) => (await cluster.json(kind, "describe", name)).spec;
  assert.deepEqual(await spec(`${kind}-1`), await spec(`${kind}-2`));
  return () => spec(`${kind}-1`);
}

test("a query is previewed, created and edited", async () => {
  const { cluster, page } = env;
  await page.goto("/stream/pipelines?stream=calls");
  await button(page, "Create query").click();
  await preview(page, { Name: "query-1", SQL: "SELECT max(seconds) FROM calls", "Output stream": "long" });
  await shows(page, "needs a window");
  await preview(page, { SQL: "SELECT phone FROM calls WHERE seconds > 60" });
  await shows(stat(page, "First rows"), /^{"phone":"007"}$/);
  const spec = await create("query");
  await eventually("the row", async () => (await cluster.braid("get", "long", "--lines")) === '{"phone":"007"}\n');

  const [before, sql] = [await spec(), "SELECT phone FROM calls"];
  await button(page, "Edit").click();
  await preview(page, { SQL: sql });
  await shows(stat(page, "First rows"), "008");
  await confirm(page, "Save");
  assert.deepEqual(await spec(), { ...before, sql });
  await page.getByRole("link", { name: "long", exact: true }).click();
  await page.waitForURL(/stream=long/);
});

test("an edit of a delivery keeps the settings that the form lacks", async () => {
  const { cluster, page } = env;
  await page.goto("/stream/pipelines?stream=calls");
  await button(page, "Create delivery").click();
  await preview(page, {
    Name: "delivery-1",
    Destination: `file://${cluster.directory}/lake`,
    "jq program": "{twice: (.seconds * 2)}",
  });
  await shows(stat(page, "First rows"), '{"twice":190}');
  const spec = await create("delivery");

  await cluster.braid("delivery", "update", "delivery-1", "--compression=gzip", "--no-wait");
  const before = await spec();
  await page.reload();
  await button(page, "Edit").click();
  await preview(page, { "jq program": "", "Write every": "7s" });
  await shows(stat(page, "First rows"), '{"seconds":95,"phone":"007"}');
  await confirm(page, "Save");
  assert.deepEqual(await spec(), { ...before, jq: "", interval_ms: 7_000 });
});

test("a trigger is created as its command would create it", async () => {
  const { page } = env;
  await page.goto("/stream/pipelines?stream=calls");
  await button(page, "Create trigger").click();
  await page.getByLabel("Name", { exact: true }).fill("trigger-1");
  await page.getByRole("radio", { name: "Oldest" }).check();
  await page.getByLabel("Function").fill("notify");
  await page.getByLabel("Filter pattern").fill('{"phone": ["007"]}');
  const spec = await create("trigger");
  assert.deepEqual((await spec()).filters, ['{"phone": ["007"]}']);
});

test("a query's page has its SQL on the first screen, and says when a backfill is complete", async () => {
  const { cluster, page } = env;
  const sql = "SELECT window_start, count(*) AS n FROM calls GROUP BY ALL";
  await cluster.braid(..."query create past --stream calls --tumble 1s --into counts --backfill".split(" "), sql);
  await page.goto("/pipeline?kind=query&name=past");
  await shows(page.locator(".page-head"), "Complete");
  assert.equal(await stat(page, "SQL").innerText(), sql);
  assert.ok((await stat(page, "SQL").boundingBox()).y < 400);
});

test("schemas and reference tables have pages, and SQL completes a column", async () => {
  const { cluster, page } = env;
  writeFileSync(`${cluster.directory}/owners.csv`, "phone,owner\n+1,ann\n");
  await cluster.braid("reference", "set", "owners", "owners.csv");
  await page.goto("/schemas");
  await page.getByRole("link", { name: "calls" }).click();
  await shows(page.getByRole("row", { name: /^seconds/ }), "int");
  await page.goBack();
  await page.getByRole("link", { name: "owners" }).click();
  await shows(page.getByRole("row", { name: /^owner/ }), "string");
  await page.getByRole("link", { name: "Query its rows" }).click();
  await button(page, "Run").click();
  await shows(stat(page, "Rows"), "ann");

  const editor = page.getByRole("textbox", { name: "Query" });
  await editor.fill("FROM calls SELECT pho");
  await shows(page.locator(".completions"), "phone");
  await editor.press("Tab");
  assert.equal(await editor.inputValue(), "FROM calls SELECT phone");
  assert.deepEqual(await page.locator(".sql-keyword").allInnerTexts(), ["FROM", "SELECT"]);
});

test("a thing is created with its key, and edited", async () => {
  const { cluster, page } = env;
  await page.goto("/devices");
  await button(page, "Create thing").click();
  await page.getByLabel("Name", { exact: true }).fill("pump");
  await page.getByLabel("Attributes").fill("site=north\nfloor=1");
  await button(page, "Create").click();
  const certificate = new X509Certificate(await downloaded(page, "pump.pem"));
  assert.ok(certificate.checkPrivateKey(createPrivateKey(await downloaded(page, "pump.key"))));

  await page.goto("/device?name=pump");
  await button(page, "Edit").click();
  await page.getByRole("textbox", { name: "Attributes" }).fill("site=south");
  await confirm(page, "Save");
  assert.deepEqual((await cluster.json("thing", "describe", "pump")).attributes, { site: "south" });
});
