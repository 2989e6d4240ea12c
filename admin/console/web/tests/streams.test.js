// Streams and shards: what the page shows, and that each action does what its preview and command say.

import assert from "node:assert/strict";
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { button, confirm, fixture, shows, stat } from "./support/browser.js";
import { Cluster, eventually } from "./support/cluster.js";
import { keysIn } from "./support/records.js";

const bucket = mkdtempSync(join(tmpdir(), "braid-bucket-"));
process.once("exit", () => rmSync(bucket, { recursive: true }));
const env = fixture(() => Cluster.dev("--no-worker", "--object-store", `file://${bucket}`));

const bar = (page) => page.getByRole("toolbar", { name: "Open shards" }).getByRole("button");
const barHas = (page, count) => eventually(`${count} shards`, async () => (await bar(page).count()) === count);

async function openShards(cluster, stream) {
  return (await cluster.json("shard", "list", stream)).filter(({ state }) => state === "open");
}

test("a user finds a hot shard, splits it, and sees the throttling end", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "hot", "--shards", 4, "--write-records", 100);
  // All keys are in the first half of shard 2, so a split in the middle would not help.
  const keys = keysIn(0.5, 0.62, 60);
  const stop = cluster.offer("hot", 140, (n) => [keys[n % keys.length], "x"]);

  await page.goto("/streams");
  await page.getByRole("row", { name: /hot/ }).locator("td.bad").waitFor();
  await page.getByRole("link", { name: "hot" }).click();
  await shows(stat(page, "Throttled writes"), /^[1-9]\d*(\.\d)?\/s$/);
  await bar(page).and(page.locator(".heat-5")).click();
  const panel = page.getByRole("region", { name: "Shard 2", exact: true });
  await shows(panel, "A split would help");
  await shows(panel, /^user-\d+$/);

  await button(page, "Split").click();
  await shows(page, /the busier child would be at about \d\d% of its limit/);
  const at = /shard split hot shardId-000000000002 --at (\d+)$/.exec(await confirm(page, "Split"))[1];

  await barHas(page, 5);
  assert.ok((await openShards(cluster, "hot")).some((shard) => shard.starting_hash_key === at));
  for (const child of [4, 5])
    await page.getByRole("button", { name: new RegExp(`^Shard ${child}: [1-9]\\d%`) }).waitFor();
  await shows(stat(page, "Throttled writes"), "none in the last minute");
  assert.equal(await page.locator(".lineage g.heat-closed").count(), 1);
  assert.equal(await page.locator(".lineage path").count(), 2);
  await stop();
});

test("a shard that one key overloads gets no advice to split", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "skewed", "--write-records", 50);
  const stop = cluster.offer("skewed", 80, () => ["celebrity", "x"]);
  await page.goto("/stream?stream=skewed");
  await shows(page, "A split can't help: one key has 100%");
  await page.getByRole("link", { name: "celebrity" }).click();
  await page.getByRole("cell", { name: "celebrity" }).first().waitFor();
  await stop();
});

test("a user creates, merges, scales, changes and deletes a stream", async () => {
  const { cluster, page } = env;
  await page.goto("/streams");
  await button(page, "Create stream").click();
  await page.getByLabel("Name", { exact: true }).fill("no spaces");
  await shows(page.getByRole("dialog"), "A name has up to 128 characters");
  assert.ok(await button(page, "Create").isDisabled());
  // A browser would resolve this name if it were part of a path.
  await page.getByLabel("Name", { exact: true }).fill("..");
  await page.getByLabel("Shards").fill("3");
  await confirm(page, "Create");
  await barHas(page, 3);

  await bar(page).nth(1).click();
  await button(page, "Merge").click();
  await page.getByRole("radio", { name: "Shard 2" }).check();
  await confirm(page, "Merge");
  await barHas(page, 2);
  assert.equal((await openShards(cluster, "..")).at(-1).adjacent_parent_shard, "shardId-000000000002");

  await shows(page, "Active");
  await button(page, "Scale").click();
  await page.getByRole("spinbutton").fill("6");
  await shows(page, "4 splits and 0 merges");
  await confirm(page, "Scale");
  await barHas(page, 6);

  await shows(page, "Active");
  await button(page, "Retention").click();
  await page.getByRole("spinbutton").fill("48");
  await confirm(page, "Change retention");
  await shows(page.getByRole("region", { name: "Settings" }), /^2d$/);

  await cluster.put("..", [["key", "data"]]);
  await button(page, "Delete").click();
  await shows(page, "The stream holds 1 record ");
  assert.ok(await button(page, "Delete stream").isDisabled());
  await page.getByLabel("Type the stream's name").fill("..");
  await confirm(page, "Delete stream");
  await eventually("the deletion", async () =>
    (await cluster.json("stream", "list")).every(({ name }) => name !== ".."),
  );
});

test("the command of a preview does the same as its button", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "--", "-pasted");
  await page.goto("/stream?stream=-pasted");
  for (const [action, shards] of [
    ["Split", 2],
    ["Scale", 4],
    ["Merge", 3],
  ]) {
    await button(page, action).click();
    await cluster.paste(await page.locator("dialog .command code").innerText());
    await page.keyboard.press("Escape");
    await barHas(page, shards);
  }
});

test("the keyboard reaches a shard, and the link to it can be shared", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "keys", "--shards", 3);
  await page.goto("/");
  await shows(page, "Zone a");
  await page.keyboard.type("gs");
  await page.getByRole("link", { name: "keys" }).waitFor();
  await page.keyboard.type("/keys");
  await eventually("the filter", async () => (await page.getByRole("row").count()) === 2);
  const tabTo = (locator) =>
    eventually(
      "the focus",
      async () => (await page.keyboard.press("Tab"), locator.and(page.locator(":focus")).count()),
    );
  await tabTo(page.getByRole("link", { name: "keys" }));
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: "Shard 0" }).waitFor();
  await tabTo(bar(page).first());
  await page.keyboard.press("ArrowRight");
  await page.getByRole("heading", { name: "Shard 1" }).waitFor();
  await page.reload();
  await page.getByRole("heading", { name: "Shard 1" }).waitFor();
});

test("a stream shows its local and tiered bytes", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "archive", "--local-retention", "0s", "--compression", "off");
  await cluster.put("archive", [["key", "x".repeat(5000)]]);
  await page.goto("/streams");
  await page.getByRole("link", { name: "archive" }).click();
  const settings = page.getByRole("region", { name: "Settings" });
  await shows(settings, /^4\.9\d*\sKiB \(\d+\sB compressed\)$/);
  await shows(settings, /^0\sB$/);
});

test("a search says that it has passed over an accepted loss", async () => {
  const { cluster, page } = env;
  const objects = () => readdirSync(bucket, { recursive: true }).filter((name) => /\/\d{12}$/.test(name));
  const before = objects();
  await cluster.braid("stream", "create", "holed", "--local-retention", "0s");
  await cluster.put("holed", [["key", "lost"]]);
  await eventually("an eviction", async () => {
    const { storage } = await cluster.json("stream", "describe", "holed");
    return storage.complete && storage.local_bytes === 0;
  });
  for (const name of objects().filter((name) => !before.includes(name))) rmSync(join(bucket, name));
  await cluster.braid("storage", "accept-loss", "holed", "--yes");
  await cluster.put("holed", [["key", "kept"]]);
  await page.goto("/stream/records?stream=holed&from=oldest");
  const list = page.getByRole("region", { name: "Records, oldest first" });
  await shows(list, /an operator has accepted their loss/);
  await shows(list, /kept/);
});
