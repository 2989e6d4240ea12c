// Takes the docs' screenshots. With a directory as its argument, it takes every view instead: wide and narrow, light
// and dark.

import { setTimeout as sleep } from "node:timers/promises";
import { button, launch, newPage, shows } from "../tests/support/browser.js";
import { Cluster } from "../tests/support/cluster.js";
import { populate, TOUR, visit } from "../tests/support/scene.js";

/** The charts show a minute. */
const FILL_CHARTS_MS = 60_000;

const directory = process.argv[2];
const [browser, cluster] = [await launch(), await Cluster.dev()];
try {
  await populate(cluster, 1);
  await (directory ? everyView() : readme().then(sql).then(dashboard));
} finally {
  await browser.close();
  await cluster.stop();
}

async function readme() {
  const page = await newPage(browser, cluster.url, { viewport: { width: 1280, height: 932 }, deviceScaleFactor: 1.5 });
  await page.goto("/stream?stream=clicks&shard=4");
  await shows(page, "A split would help");
  await sleep(FILL_CHARTS_MS);
  // A busy machine may not have reached the load.
  await page.locator(".hash-bar .heat-5").waitFor();
  await page.screenshot({ path: "../../../docs/operate/console.png" });
}

async function sql() {
  const reading = (minute, device, base) => {
    const temp = Math.round(10 * (base + (base / 5) * Math.sin(minute / 40 + base))) / 10;
    return [device, JSON.stringify({ device, ts: new Date(Date.UTC(2026, 0, 31, 6, minute)), temp })];
  };
  for (const [device, base] of Object.entries({ attic: 24, cellar: 11, kitchen: 20 })) {
    await cluster.put(
      "sensors",
      Array.from({ length: 300 }, (_, minute) => reading(minute, device, base)),
    );
  }
  const query =
    "SELECT time_bucket('10 minutes', ts) AS time, device, round(avg(temp), 1) AS temp\nFROM sensors\nGROUP BY ALL ORDER BY ALL";
  const page = await newPage(browser, cluster.url, { viewport: { width: 1280, height: 900 } });
  await page.goto(`/sql?${new URLSearchParams({ query, since: "1h" })}`);
  await button(page, "Run").click();
  await shows(page, "from 900 records");
  await page.screenshot({ path: "../../../docs/use/sql.png" });
}

async function dashboard() {
  const page = await newPage(browser, cluster.url, { viewport: { width: 1280, height: 800 } });
  await visit(
    page,
    TOUR.find(([name]) => name === "dashboard"),
  );
  await page.screenshot({ path: "../../../docs/use/dashboards.png" });
}

async function everyView() {
  for (const [size, width] of Object.entries({ wide: 1360, narrow: 390 })) {
    const page = await newPage(browser, cluster.url, { viewport: { width, height: 860 } });
    for (const view of TOUR) {
      await visit(page, view);
      for (const colorScheme of ["light", "dark"]) {
        await page.emulateMedia({ colorScheme });
        await page.screenshot({ path: `${directory}/${view[0]}-${size}-${colorScheme}.png` });
      }
    }
    await page.close();
  }
}
