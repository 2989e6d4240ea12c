// Consumers and pipelines.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { assertAccessible, button, confirm, fixture, shows, stat } from "./support/browser.js";
import { Cluster, eventually } from "./support/cluster.js";

const env = fixture(() => Cluster.dev());

const records = (count, data) => Array.from({ length: count }, (_, n) => [`key-${n}`, data]);

test("a user sees a consumer group fall behind, and resets it", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "orders", "--shards", 2);
  await cluster.put("orders", records(10, "old"));
  const member = cluster.start(["tail", "orders", "--group", "billing", "--member", "first", "--from", "trim-horizon"]);
  await page.goto("/consumers");
  await page.getByRole("link", { name: "billing" }).click();
  await shows(page.getByRole("region", { name: "Members" }), "first");
  await shows(stat(page, "Unread records"), "caught up");

  await button(page, "Reset").click();
  assert.ok(await button(page, "Reset group").isDisabled(), "live members need a confirmation");
  await page.keyboard.press("Escape");

  await member.stop();
  const stop = cluster.offer("orders", 10, (n) => [`key-${n}`, "new"]);
  await shows(stat(page, "Unread records"), /growing by/);
  await shows(stat(page, "Time until loss"), /^23h 5\dm$/);
  await stop();

  await shows(page, "No member is alive");
  await button(page, "Reset").click();
  await page.getByRole("radio", { name: "Newest record" }).check();
  assert.match(await confirm(page, "Reset group"), /group reset orders billing --from latest$/);
  await shows(stat(page, "Unread records"), "caught up");

  await button(page, "Reset").click();
  await confirm(page, "Reset group");
  await cluster.readAsGroup("orders", "billing", /^old$/m);
});

test("applications that read through the Kinesis API appear with their lag", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "payments");
  await cluster.put("payments", records(10, "data"));
  const { arn } = await cluster.json("stream", "describe", "payments");
  await cluster.kinesis("RegisterStreamConsumer", { StreamARN: arn, ConsumerName: "fraud" });
  const start = { StreamName: "payments", ShardId: "shardId-000000000000", ShardIteratorType: "TRIM_HORIZON" };
  const { ShardIterator } = await cluster.kinesis("GetShardIterator", start);
  await cluster.kinesis("GetRecords", { ShardIterator, Limit: 3 }, { "user-agent": "aws-sdk-java/2.30.0 app/ledger" });

  await page.goto("/stream/consumers?stream=payments");
  await shows(page.getByRole("row", { name: /fraud.*Fan-out/ }), "not measured");
  await page.getByRole("link", { name: "ledger" }).click();
  await shows(stat(page, "Unread records"), /^7$/);
  await shows(page, "No lease table has this name");
  assert.equal(await button(page, "Reset").count(), 0);
});

test("a user sees the workers of a KCL application, and resets it while they run", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "invoices");
  await cluster.put("invoices", [["ann", "first"]]);
  await cluster.braid("shard", "split", "invoices", "shardId-000000000000");
  await cluster.put("invoices", [["ann", "second"]]);
  const processed = await cluster.kcl("invoices");
  assert.deepEqual(await processed(2), ["first", "second"]);

  await page.goto("/stream/consumers?stream=invoices");
  await page.getByRole("link", { name: "app-fan-out" }).click();
  await shows(page.getByRole("row", { name: /shardId-00000000000[12].*worker.*the record of/ }), "worker");
  await assertAccessible(page, "a KCL application");
  await button(page, "Reset").click();
  await page.getByRole("radio", { name: "Oldest record" }).check();
  assert.ok(await button(page, "Reset application").isDisabled(), "workers need a confirmation");
  await page.getByRole("checkbox").check();
  assert.match(await confirm(page, "Reset application"), /kcl reset invoices app-fan-out --from trim-horizon --force$/);
  assert.deepEqual((await processed(4)).slice(2), ["first", "second"]);

  const since = new Date().toISOString();
  await cluster.put("invoices", [["ann", "third"]]);
  await processed(5);
  await assert.rejects(cluster.braid("kcl", "reset", "invoices", "app-fan-out", "--since", since), /Add --force/);
  await cluster.braid("kcl", "reset", "invoices", "app-fan-out", "--since", since, "--force");
  assert.deepEqual((await processed(6)).slice(4), ["third", "third"]);
});

test("a user pauses and resumes a delivery, and replays its failures", async () => {
  const { cluster, page } = env;
  const lake = join(cluster.directory, "lake");
  const delivered = () => {
    const files = readdirSync(lake, { recursive: true, withFileTypes: true }).filter((entry) => entry.isFile());
    return files.map((file) => readFileSync(join(file.parentPath, file.name), "utf8")).join("");
  };
  await cluster.braid("stream", "create", "clicks");
  await cluster.put("clicks", [
    ["ann", '{"n":1}'],
    ["bob", "<b>no JSON</b>"],
  ]);
  await cluster.braid("delivery", "create", "lake", "--stream", "clicks", "--to", `file://${lake}`, "--every", "1s");

  await page.goto("/pipelines");
  await shows(page.getByRole("row", { name: /lake.*Running/ }), "not valid JSON");
  await page.getByRole("link", { name: "lake" }).click();
  await page.getByRole("row", { name: /bob/ }).getByRole("button").click();
  await shows(page.getByRole("dialog"), "<b>no JSON</b>");
  await page.keyboard.press("Escape");

  await button(page, "Pause").click();
  await confirm(page, "Pause");
  await shows(page, /^Paused$/);
  await cluster.put("clicks", records(3, '{"n":2}'));
  await shows(stat(page, "Unread records"), /^3$/);
  await button(page, "Replay").click();
  await button(page.getByRole("dialog"), "Replay").click();
  await shows(page.getByRole("alert"), "is paused: nothing was replayed");
  await page.keyboard.press("Escape");
  await button(page, "Resume").click();
  await confirm(page, "Resume");
  await shows(stat(page, "Delivered"), /^4$/);

  await cluster.braid("delivery", "update", "lake", "--format", "lines");
  await button(page, "Replay").click();
  await confirm(page, "Replay");
  await shows(page, "No failures wait for a replay");
  await eventually("the replayed record", () => delivered().includes("<b>no JSON</b>"));
});

test("a query shows its warnings, and is one consumer", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "weather");
  await cluster.put("weather", [["oslo", '{"wind":"9.2"}']]);
  await cluster.braid(
    "query",
    "create",
    "gusts",
    "--stream",
    "weather",
    "--into",
    "gusts",
    "FROM weather WHERE wind > '30'",
  );
  await page.goto("/stream/pipelines?stream=weather");
  await page.getByRole("link", { name: "gusts" }).first().click();
  await shows(page, '"wind" holds numbers');
  await shows(page, "No failures wait for a replay");
  await page.goto("/stream/consumers?stream=weather");
  await shows(page, "Pipeline (query)");
  await page.goto("/stream/consumers?stream=weather.gusts.errors");
  await shows(page, "Nobody reads yet");
});

test("a trigger that is stuck shows why", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "alerts");
  await cluster.braid("trigger", "create", "notify", "--stream", "alerts", "--function", "absent", "--no-wait");
  await page.goto("/stream/pipelines?stream=alerts");
  await shows(page.getByRole("row", { name: /notify.*Waiting/ }), "no function absent");
  await page.getByRole("link", { name: "notify" }).click();
  await shows(page.getByRole("alert"), "worker.toml");
});

test("a consumer that lags comes first, although its stream is the last of many", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "many-z");
  await cluster.put("many-z", records(1, "old"));
  await cluster.readAsGroup("many-z", "slow", /old/);
  await cluster.put("many-z", records(3, "new"));
  for (let n = 0; n < 50; n++) await cluster.kinesis("CreateStream", { StreamName: `many-${n}`, ShardCount: 1 });
  await eventually("the streams", async () =>
    (await cluster.json("stream", "list")).every(({ status }) => status === "ACTIVE"),
  );
  await cluster.put("many-0", records(1, "old"));
  await cluster.readAsGroup("many-0", "quick", /old/);
  await page.goto("/consumers?filter=many-");
  await shows(page.locator("tbody tr").first(), "slow");
  await shows(page.locator("tbody tr").last(), "quick");
  assert.equal(await button(page, "Next").count(), 0);
});
