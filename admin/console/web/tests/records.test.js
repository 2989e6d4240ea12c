// Browsing records: search, tail and views, and what browsing must not do.

import assert from "node:assert/strict";
import { test } from "node:test";
import { button, confirm, fixture, shows } from "./support/browser.js";
import { Cluster, eventually } from "./support/cluster.js";
import { aggregate } from "./support/records.js";

const env = fixture(() => Cluster.dev("--no-worker"));

const range = (count, make) => Array.from({ length: count }, (_, n) => make(n));
const column = (page, index) => page.locator(`.records td:nth-child(${index})`).allTextContents();
const [KEY, DATA] = [4, 5];

/** Presses "Continue" until the search is at the newest record. */
async function searchToTheEnd(page) {
  const next = page.getByRole("button", { name: /^(Continue|Look for newer records)$/ });
  while ((await next.innerText()) === "Continue") {
    await Promise.all([page.waitForResponse(/records\/search/), next.click()]);
  }
}

test("a user finds a record by time, and shares the link", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "timed", "--shards", 2);
  await cluster.put(
    "timed",
    range(150, (n) => [`key-${n}`, "early"]),
  );
  const time = Date.now() + 2;
  // By then the cluster's clock, which may lag this one's, has passed that time.
  await eventually("a later second", () => Date.now() > time + 1_000);
  await cluster.put("timed", [["ann", '{"order":12345678901234567890,"paid":true}']]);

  await page.goto("/stream/records?stream=timed&view=raw");
  await page.getByRole("radio", { name: "Time" }).check();
  await page.getByLabel("Time (UTC)").fill(new Date(time + 500).toISOString());
  await button(page, "Show records").click();
  await shows(page, "1 record, up to the newest");
  assert.deepEqual(await column(page, KEY), ["ann"]);

  await page.locator(".records a").click();
  await page.goto(page.url());
  const data = page.getByRole("group", { name: "Data", exact: true });
  assert.equal(await data.textContent(), '{\n  "order": 12345678901234567890,\n  "paid": true\n}');
  await page.getByRole("radio", { name: "Hex" }).check();
  await shows(data, "00000000  7b 22 6f 72");
  await page.getByRole("link", { name: /^Shard \d, offset/ }).click();
  await shows(page, "1 record, up to the newest");
  assert.match(page.url(), /from=\d{56}$/);
});

test("pages hold each record once and in order, across a split and inside KPL aggregates", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "paged", "--shards", 2);
  const records = range(720, (n) => [`key-${n % 7}`, `record ${n}`]);
  await cluster.put("paged", records.slice(0, 230));
  await cluster.braid("shard", "split", "paged", 0);
  await cluster.put("paged", records.slice(230, 400));
  await cluster.put("paged", [
    ["packed", aggregate(records.slice(400, 650))],
    ["packed", aggregate(records.slice(650))],
  ]);

  await page.goto("/stream/records?stream=paged&from=oldest");
  await searchToTheEnd(page);
  await shows(page, "720 records, up to the newest");
  const [times, keys, data] = [await column(page, 1), await column(page, KEY), await column(page, DATA)];
  assert.deepEqual(times, times.toSorted());
  const ofKey3 = records.filter(([key]) => key === "key-3").map(([, text]) => text);
  assert.deepEqual(data.toSorted(), records.map(([, text]) => text).toSorted());
  assert.deepEqual(
    data.filter((_, row) => keys[row] === "key-3"),
    ofKey3,
  );

  await page.getByLabel("Partition key").fill("key-3");
  await page.getByLabel("Data contains").fill("record 6");
  await button(page, "Show records").click();
  const matches = ofKey3.filter((text) => text.includes("record 6"));
  await shows(page, `${matches.length} of 720 records match`);
  assert.deepEqual(await column(page, DATA), matches);
  await page.locator(".records a").last().click();
  await shows(page.getByRole("dialog"), "KPL aggregate");
  await shows(page.getByRole("dialog"), matches.at(-1));
});

test("a search from a sequence number goes on in the shard's descendants", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "numbered", "--shards", 1);
  await cluster.put("numbered", [["key", "too early"]]);
  await cluster.put("numbered", [["key", "first"]]);
  await cluster.braid("shard", "split", "numbered", 0);
  await cluster.put("numbered", [["key", "child"]]);
  await cluster.braid("shard", "merge", "numbered", 1, 2);
  await cluster.put("numbered", [["key", "grandchild"]]);

  await page.goto("/stream/records?stream=numbered&from=oldest");
  await page.locator(".records a").nth(1).click();
  await page.getByRole("link", { name: /^Shard \d, offset/ }).click();
  await shows(page, "3 records, up to the newest");
  assert.deepEqual(await column(page, DATA), ["first", "child", "grandchild"]);
});

test("a dialog says why it refuses a value", async () => {
  const { page } = env;
  await page.goto("/streams");
  await page
    .getByRole("button", { name: /^Create/ })
    .first()
    .click();
  await page.getByLabel("Name", { exact: true }).fill("bad name!");
  await page.getByLabel("Retention in hours").fill("1.5");
  await shows(page.getByRole("dialog"), "A name has up to 128 characters");
  await shows(page.getByRole("dialog"), "Enter a whole number from 1 to 8760.");
});

test("the tail shows a test record, follows a split, and counts what it skips", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "live", "--write-records", 100_000, "--write-rate", "64MiB");
  await page.goto("/stream/records?stream=live&view=raw");
  await shows(page, "Waiting for records");
  await button(page, "Put a record").click();
  await confirm(page, "Put record");
  await shows(page.locator(".records"), '{"hello": "world"}');
  await cluster.braid("shard", "split", "live", 0);
  await cluster.put("live", [["key", "after the split"]]);
  await shows(page, "after the split");
  assert.equal(await page.getByText("This tail samples").count(), 0);

  await button(page, "Pause").click();
  for (let batch = 0; batch < 4; batch++) {
    await cluster.put(
      "live",
      range(500, (n) => ["key", `burst ${500 * batch + n} `.padEnd(1_000, ".")]),
    );
  }
  await button(page, "Resume").click();
  await shows(page, "It has skipped 1,900 records");
  const data = await column(page, DATA);
  assert.equal(data.length, 102);
  assert.match(data[0], /^burst 1999 /);
});

test("browsing takes nothing from the read limit of a shard's consumers", async () => {
  const { cluster, page } = env;
  // The first poll of the records below uses up this limit for minutes.
  await cluster.braid("stream", "create", "shared", "--read-rate", "1KiB");
  await cluster.put(
    "shared",
    range(300, (n) => ["key", `record ${n} `.padEnd(2_000, ".")]),
  );
  await page.goto("/stream/records?stream=shared&from=oldest");
  await searchToTheEnd(page);
  await page.goto("/stream/records?stream=shared");
  await shows(page, "record 299");

  assert.deepEqual(await cluster.json("consumer", "list", "shared"), []);
  assert.equal((await cluster.braid("get", "shared", "--lines")).trim().split("\n").length, 300);
  await page.goto("/stream?stream=shared");
  await shows(page, "none in the last minute");
});

test("a stream with too many shards says so, and a key finds its shard", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "wide", "--shards", 300);
  await cluster.put(
    "wide",
    range(50, (n) => [`key-${n}`, `record ${n}`]),
  );
  await page.goto("/stream/records?stream=wide&from=oldest");
  await shows(page, "This reads only 100 of 300 shards");
  await page.goto("/stream/records?stream=wide&from=oldest&key=key-2");
  await shows(page, /^record 2$/);
  assert.equal(await page.getByText("This reads only").count(), 0);
});

test("markup in a record, a key, a tag or a link stays text", async () => {
  const { cluster, page } = env;
  const markup = `<img src=x onerror="document.title='ran'"><b id=injected>'$(touch ran)`;
  await cluster.braid("stream", "create", "marked", "--tag", "<i id=injected>=<script>alert(1)</script>");
  await cluster.put(
    "marked",
    range(200, () => [markup.slice(0, 58), JSON.stringify({ [markup]: markup })]),
  );
  await cluster.put("marked", [["reversed\u202e\x1b[2J", Buffer.from([0xff, 0x00, 0x3c])]]);
  const staysText = async (url, text) => {
    if (url) await page.goto(url);
    await shows(page, text);
    assert.equal(await page.locator("#injected, main img, main script").count(), 0);
    assert.notEqual(await page.title(), "ran");
  };
  await staysText("/streams", "<i id=injected>=<script>alert(1)</script>");
  await staysText("/stream?stream=marked", markup.slice(0, 58));
  await staysText(`/stream?${new URLSearchParams({ stream: markup })}`, markup);
  await staysText("/stream/records?stream=marked", "reversed\\u202e\\u001b[2J");
  await shows(page, "ff 00 3c");
  await page.getByRole("radio", { name: "Raw" }).check();
  await page.locator(".records a").nth(1).click();
  await page.locator(".payload .name").waitFor();
  await staysText(undefined, JSON.stringify(markup));
  await page.keyboard.press("Escape");

  await button(page, "Put a record").click();
  await page.getByRole("dialog").getByLabel("Partition key").fill(`-${markup}`);
  await page.getByRole("dialog").getByLabel("Data").fill(`${markup}\n && braid stream delete marked`);
  await cluster.paste(await page.locator("dialog .command code").innerText());
  const stored = await cluster.braid("get", "marked", `--key=-${markup}`, "--raw");
  assert.equal(stored, `${markup}\n && braid stream delete marked`);

  const headers = [`--header=<i>=${markup}`, "--header=a=\u202e", "--header=a=2"];
  await cluster.braid("put", "marked", "traced", "--key=traced", "--producer-time=2026-01-31", ...headers);
  await page.goto("/stream/records?stream=marked&key=traced&from=oldest");
  await page.locator(".records tr", { hasText: "traced" }).getByRole("link").click();
  await staysText(undefined, "2026-01-31 00:00:00.000 UTC");
  const cells = await page.locator(".headers td").allTextContents();
  assert.deepEqual(cells, ["<i>", markup, "a", "\\u202e", "a", "2"]);
});

test("a malformed link says what is wrong with it", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "plain");
  for (const [query, message] of [
    ["from=yesterday", "neither a time nor a sequence number"],
    ["shard=x", "The shard must be a number"],
    ["shard=7", "has no shardId-000000000007"],
    [`from=${"1".repeat(56)}`, "sequence number"],
    [`text=${"x".repeat(257)}`, "more than 256 characters"],
    ["record=1", "56 decimal digits"],
  ]) {
    await page.goto(`/stream/records?stream=plain&${query}`);
    await shows(page.getByRole("alert"), message);
  }
});
