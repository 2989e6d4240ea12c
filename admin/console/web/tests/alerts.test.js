// Alerts, with a real worker.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { assertAccessible, button, confirm, fixture, region, shows } from "./support/browser.js";
import { Cluster } from "./support/cluster.js";

const env = fixture(Cluster.dev);

const MARKUP = "<img src=x onerror=alert(1)>";

test("an alert shows its condition and the keys that fire, as text and up to a limit", async () => {
  const { cluster, page } = env;
  const report = (devices, temp) =>
    cluster.put(
      "rooms",
      devices.map((device) => [device, JSON.stringify({ device, temp })]),
    );
  await cluster.braid("stream", "create", "rooms");
  await report(["cellar"], 10);
  await cluster.braid(..."alert create hot --stream rooms --by device --when".split(" "), "temp > 30");
  await page.goto("/pipelines");
  const row = page.getByRole("row", { name: /^hot / });
  await shows(row, "temp > 30");
  await shows(row, "0 firing");

  await report([MARKUP], 35);
  await shows(row, "1 firing");
  await row.getByRole("link", { name: "hot" }).click();
  const firing = region(page, "Firing");
  await shows(firing, `device=${MARKUP}`);
  assert.match(await firing.locator("tbody tr").innerText(), /\t20\d\d-.* UTC\t35(\.0)?$/);
  await assertAccessible(page, "an alert that fires");
  await report([MARKUP], 20);
  await shows(firing, "No key fires");
  await firing.getByRole("link", { name: "Transitions" }).click();
  await shows(page.locator("tbody"), "resolved");
  await page.goBack();

  await report(
    Array.from({ length: 201 }, (_, n) => `room-${n}`),
    40,
  );
  await shows(firing, "the newest 200 of 201 keys");
  assert.equal(await firing.locator("tbody tr").count(), 200);

  await page.goto("/stream/consumers?stream=rooms.hot.errors");
  await page.locator(".empty, tbody").waitFor();
  assert.equal(await page.getByText("Pipeline (alert)").count(), 0, "its checkpoint is no consumer");
});

test("a busy alert comes first, shows its keys although they load slowly, and says when it is paused", async () => {
  const { cluster, page } = env;
  await cluster.braid("stream", "create", "pumps");
  await cluster.braid(..."trigger create audit --stream pumps --function audit --no-wait".split(" "));
  await cluster.braid(..."alert create worn --stream pumps --by pump --when".split(" "), "hours > 9");
  const stop = cluster.offer("pumps", 10, (n) => ["key", JSON.stringify({ pump: `pump-${n}`, hours: 10 })]);
  await page.goto("/pipelines?filter=pumps");
  await shows(page.locator("tbody tr").first(), /[1-9]\d* firing/);

  // This is longer than the page takes to learn of the next transition.
  await page.route(/alert\/firing/, (route) => sleep(4_000).then(() => route.continue()));
  await page.getByRole("link", { name: "worn" }).click();
  await shows(region(page, "Firing"), "pump=pump-");
  await page.unrouteAll({ behavior: "ignoreErrors" });
  await stop();

  await button(page, "Pause").click();
  await confirm(page, "Pause");
  await shows(region(page, "Firing"), "The alert is not running");
});
