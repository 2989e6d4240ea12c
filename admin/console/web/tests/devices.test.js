// Things, rules and gateways.

import assert from "node:assert/strict";
import { test } from "node:test";
import { assertAccessible, button, confirm, fixture, shows } from "./support/browser.js";
import { Cluster, eventually } from "./support/cluster.js";

const env = fixture(() => Cluster.dev("--no-worker"));

test("a user registers a device, reads its shadow, and revokes it", async () => {
  const { cluster, page } = env;
  await page.goto("/devices");
  await shows(page, "No devices yet");
  await cluster.paste(await page.locator(".command code").innerText());
  await shows(page.getByRole("region", { name: "Gateways" }), `:${cluster.port + 5}`);
  await shows(page, "No rules yet");

  await cluster.braid("thing", "create", "valve", "--attribute", "site=<b>north</b>");
  await cluster.braid("stream", "create", "hot");
  await cluster.braid("rule", "create", "hot", "SELECT * FROM 'farm/+/temp' WHERE temp > 30", "--stream", "hot");
  await shows(page.getByRole("row", { name: /temp > 30/ }), "stream hot");
  await shows(page.getByRole("row", { name: /valve/ }), "site=<b>north</b>");
  await shows(page.getByRole("row", { name: /valve/ }), "Never connected");
  await cluster.braid("job", "create", "reboot", "--things", "*", "--operation", "reboot", "--rate", "1/h");
  await shows(page.getByRole("row", { name: /reboot.* 1 1 0 0 0 0$/ }), "In progress");
  await assertAccessible(page, "devices");
  await page.getByRole("searchbox").fill("val");
  await page.getByRole("link", { name: "pump" }).waitFor({ state: "detached" });

  await page.getByRole("link", { name: "valve" }).click();
  await shows(page, "has written its shadow yet");
  const update = { method: "POST", body: '{"state": {"desired": {"label": "<i>open</i>"}}}' };
  const shadow = `http://127.0.0.1:${cluster.port + 7}/things/valve/shadow`;
  await eventually("the gateway", async () => (await fetch(shadow, update)).ok);
  await shows(page.getByRole("region", { name: "Shadow" }), "<i>open</i>");
  await assertAccessible(page, "a device");

  await button(page, "Revoke").click();
  assert.match(await confirm(page, "Revoke certificate"), /thing revoke valve$/);
  await shows(page, /^Revoked$/);
  assert.equal((await cluster.json("thing", "describe", "valve")).revoked, true);
});
