// Every view passes axe in both themes, and fits a phone.

import assert from "node:assert/strict";
import { test } from "node:test";
import { assertAccessible, button, fixture } from "./support/browser.js";
import { Cluster } from "./support/cluster.js";
import { populate, TOUR, visit } from "./support/scene.js";

const env = fixture(Cluster.dev, (cluster) => populate(cluster, 0.05));

test("axe finds nothing serious in any view, and none is wider than a phone", async () => {
  const { page } = env;
  const looks = {
    "wide and light": [{ width: 1360, height: 900 }, "light"],
    "narrow and dark": [{ width: 360, height: 740 }, "dark"],
  };
  for (const view of TOUR) {
    await visit(page, view);
    for (const [look, [size, colorScheme]] of Object.entries(looks)) {
      await page.setViewportSize(size);
      await page.emulateMedia({ colorScheme });
      await assertAccessible(page, `${view[0]}, ${look}`);
      assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), size.width, view[0]);
    }
  }
});

test("the chosen theme overrides the system's, and is remembered", async () => {
  const { page } = env;
  const background = () => page.evaluate(() => window.getComputedStyle(document.documentElement).backgroundColor);
  await page.goto("/streams");
  const light = await background();
  await button(page, "Theme: system").click();
  await button(page, "Theme: light").click();
  await page.reload();
  await button(page, "Theme: dark").waitFor();
  assert.notEqual(await background(), light);
});
