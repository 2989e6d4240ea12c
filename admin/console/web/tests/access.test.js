// A secured cluster: signing in, policies and the audit log.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { resolve } from "node:path";
import { test } from "node:test";
import { assertAccessible, button, confirm, fixture, newPage, region, shows } from "./support/browser.js";
import { Cluster } from "./support/cluster.js";

const stream = "orders";

const env = fixture(Cluster.secured, async (cluster) => {
  await cluster.braid("stream", "create", stream, "--shards", 2);
  await cluster.createLeaseTable("ledger");
  await cluster.braid("stream", "create", "wages");
  const count = (title) => ({ title, kind: "number", sql: `SELECT '${title}: ' || count(*) FROM ${title}` });
  await cluster.dashboard("counts", 900, [stream, "wages"].map(count));
  await cluster.braid("thing", "create", "pump");
  await cluster.braid("put", stream, "not JSON", "--key", "ann");
  await cluster.readAsGroup(stream, "billing", /not JSON/);
  await cluster.braid(
    "delivery",
    "create",
    "lake",
    "--stream",
    stream,
    "--to",
    `file://${cluster.directory}/lake`,
    "--every",
    "1s",
    "--no-wait",
  );
  await cluster.braid(..."alert create quiet --stream orders --silent 1s --no-wait".split(" "));
  writeFileSync(`${cluster.directory}/shops.csv`, "shop,city\na,Oslo\n");
  await cluster.braid("reference", "set", "shops", "shops.csv");
  writeFileSync(`${cluster.directory}/worker.toml`, 'directories = ["lake"]');
  cluster.start(["worker", "--config", "worker.toml"]);
});

/** The read-only rights that the manual gives. */
const READ_ONLY = resolve("../../../packaging/console-policy.json");

async function signIn(page, key) {
  await page.getByLabel("Access key").fill(key);
  await button(page, "Sign in").click();
}

async function keyOf(cluster, user, ...rights) {
  await cluster.braid("access", "user", "set", user, ...rights);
  return (await cluster.braid("access", "key", "create", user)).trim();
}

/** Calls the API as the page's own script does. Returns the status. */
function call(page, path, body) {
  const init = body && { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) };
  return page.evaluate(async ([path, init]) => (await fetch(`/api/${path}`, init)).status, [path, init]);
}

test("a link opens after signing in, and the console has no rights before or after", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "private");
  await page.goto("/stream?stream=private");
  await signIn(page, `${cluster.adminKey}x`);
  await page.getByRole("alert").waitFor();
  await assertAccessible(page, "signing in");
  // The console's environment has the administrator's key.
  assert.equal(await call(page, "streams"), 401);
  assert.equal(await call(page, "stream/delete", { stream: "private" }), 401);

  await signIn(page, cluster.adminKey);
  await shows(page, "Hash range and lineage");
  const [cookie, ...others] = await page.context().cookies();
  assert.deepEqual([cookie.httpOnly, cookie.secure, cookie.sameSite, others], [true, true, "Strict", []]);
  const stored = await page.evaluate(() =>
    JSON.stringify([document.cookie, window.localStorage, window.sessionStorage]),
  );
  assert.ok(!(stored + cookie.value).includes(cluster.adminKey.split(":")[1]));

  await button(page, "Sign out").click();
  await page.getByLabel("Access key").waitFor();
  await page.context().addCookies([cookie]);
  assert.equal(await call(page, "streams"), 401);
});

test("a read-only user sees everything and can change nothing", async () => {
  const { cluster, page } = env;
  const key = await keyOf(cluster, "viewer", "--policy", READ_ONLY);

  await page.goto("/");
  await signIn(page, key);
  await shows(page, "Not safe to stop");
  for (const [url, text] of [
    ["/consumers", "billing"],
    ["/dashboards", "counts"],
    ["/dashboard?name=counts", "orders: 0"],
    ["/stream/records?stream=orders", "not JSON"],
    ["/pipeline?kind=delivery&name=lake", "not valid JSON"],
    ["/pipelines", "1 firing"],
    ["/pipeline?kind=alert&name=quiet", "(no key)"],
    ["/schemas", "shops"],
    ["/reference?name=shops", "city"],
    ["/stream?stream=orders", "Leader"],
  ]) {
    await page.goto(url);
    await shows(page, text);
    assert.equal(await page.getByRole("alert").count(), 0, url);
  }
  await button(page, "Split").click();
  await button(page.getByRole("dialog"), "Split").click();
  await shows(page.getByRole("alert"), "kinesis:SplitShard");

  const state = () =>
    Promise.all([
      cluster.json("shard", "list", stream),
      cluster.json("group", "describe", stream, "billing"),
      cluster.braid("get", stream),
      cluster.json("stream", "list").then((all) => all.map(({ name, retention_ms }) => [name, retention_ms])),
      cluster.json("delivery", "list").then(([lake]) => [lake.state, lake.version]),
    ]);
  const before = await state();
  const lake = { kind: "delivery", name: "lake" };
  const changes = {
    "stream/create": { stream: "new", shards: 1, on_demand: false, retention_hours: 24 },
    "stream/delete": { stream },
    "stream/retention": { stream, retention_hours: 48 },
    "shards/scale": { stream, shards: 4 },
    "shards/split": { stream, shard: 0, at: "1000" },
    "shards/merge": { stream, shard: 0, adjacent: 1 },
    "record/put": { stream, key: "key", data: "data" },
    "consumer/reset": { stream, group: "billing", to: "oldest", force: true },
    "kcl/reset": { stream, table: "ledger", to: "oldest", force: true },
    "device/revoke": { name: "pump" },
    "device/create": { name: "valve", attributes: [] },
    "device/update": { name: "pump", attributes: [["a", "b"]] },
    "dashboard/change": { name: "counts", revision: 1 },
    "pipeline/save": { ...lake, version: 1, settings: { every: "5s" } },
    "pipeline/pause": lake,
    "pipeline/resume": lake,
    "pipeline/replay": lake,
  };
  const routes = readFileSync("../src/api/mod.rs", "utf8").matchAll(/(?:Route::post|\.route)\("\/([^"]+)"/g);
  const posts = [...routes].map(([, path]) => path);
  const changing = posts.filter(
    (path) => !/^(session\/|records\/|sql$|dashboard\/data$|pipeline\/preview$)/.test(path),
  );
  assert.deepEqual(Object.keys(changes).sort(), changing.sort(), "this test tries every route that changes something");
  for (const [path, body] of Object.entries(changes)) assert.equal(await call(page, path, body), 403, path);
  assert.deepEqual(await state(), before);
});

test("viewers share a chart only while each may read its stream", async () => {
  const { browser, cluster, page } = env;
  const allow = (name) => {
    const Resource = [`arn:aws:kinesis:*:*:stream/${name}`, "arn:aws:braid:*:*:dashboard/counts"];
    const Statement = [
      {
        Effect: "Allow",
        Action: ["kinesis:ListShards", "kinesis:SubscribeToShard", "braid:DescribeDashboard"],
        Resource,
      },
    ];
    writeFileSync(`${cluster.directory}/clerk.json`, JSON.stringify({ Version: "2012-10-17", Statement }));
    return keyOf(cluster, "clerk", "--policy", "clerk.json");
  };
  const admin = await newPage(browser, cluster.url);
  for (const [tab, key] of [
    [admin, cluster.adminKey],
    [page, await allow("wages")],
  ]) {
    await tab.goto("/dashboard?name=counts");
    await signIn(tab, key);
    await shows(tab, "wages: 0");
  }
  await shows(admin, "orders: 0");
  await shows(region(page, "orders").getByRole("alert"), "kinesis:");
  await allow("none");
  await shows(region(page, "wages").getByRole("alert"), "kinesis:");
  await cluster.braid("put", "wages", '{"paid": 1}');
  await shows(admin, "wages: 1");
  assert.equal(await page.locator(".numbers").count(), 0);
  await admin.close();
});

test("the audit log names the user, and a deleted key ends the session", async () => {
  const { cluster, page } = env;
  const key = await keyOf(cluster, "ann", "--allow", "kinesis:*");
  await page.goto("/streams");
  await signIn(page, key);
  await button(page, "Create stream").click();
  await page.getByLabel("Name", { exact: true }).fill("audited");
  await confirm(page, "Create");
  await cluster
    .start(["-o", "json", "audit", "tail", "--since", "1h"])
    .printed(/^(?=.*CreateStream)(?=.*user\/ann).*audited/m);

  await cluster.braid("access", "key", "delete", key.split(":")[0]);
  await page.getByLabel("Access key").waitFor();
});

test("a list shows the streams that a user may see, and asks only once about the others", async () => {
  const { cluster, page } = env;
  const statements = [
    { Effect: "Allow", Action: "kinesis:ListStreams", Resource: "*" },
    { Effect: "Allow", Action: "*", Resource: `*:stream/${stream}` },
  ];
  writeFileSync(`${cluster.directory}/one.json`, JSON.stringify({ Version: "2012-10-17", Statement: statements }));
  await page.goto("/streams");
  await signIn(page, await keyOf(cluster, "narrow", "--policy", "one.json"));
  await shows(page.getByRole("row", { name: /wages/ }), "not allowed");
  await page.waitForResponse(/loads\?streams=orders$/);
  await page.getByRole("row", { name: /^orders Active.*%/ }).waitFor();
});

test("a key that may only poll can't browse records, and still sees a delivery's failures", async () => {
  const { cluster, page } = env;
  const actions = ["kinesis:Describe*", "kinesis:Get*", "kinesis:List*", "braid:Describe*", "firehose:Describe*"];
  await page.goto("/stream/records?stream=orders");
  await signIn(page, await keyOf(cluster, "poller", ...actions.flatMap((action) => ["--allow", action])));
  await shows(page.getByRole("alert"), "kinesis:SubscribeToShard");
  await page.goto("/pipeline?kind=delivery&name=lake");
  await shows(page, "not valid JSON");
});

test("SQL reads only the streams that its user may read", async () => {
  const { cluster, page } = env;
  for (const name of ["public", "salaries"]) {
    await cluster.braid("stream", "create", name);
    await cluster.braid("put", name, '{"amount": 7}', "--key", "ann");
  }
  await page.goto("/sql");
  await signIn(page, await keyOf(cluster, "analyst", "--allow", "kinesis:*", "--stream", "public"));
  await page.getByRole("textbox", { name: "Query" }).fill("SELECT amount FROM public");
  await button(page, "Run").click();
  await shows(page, "1 row from 1 record");
  assert.equal(await call(page, "sql", { query: "FROM public JOIN salaries USING (amount)" }), 403);
  await button(page, "Sign out").click();
  await page.getByLabel("Access key").waitFor();
  assert.equal(await call(page, "sql", { query: "SELECT 1" }), 401);
});
