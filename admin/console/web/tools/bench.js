// Measures the time to a first view, the size of the assets, and a tail under load. Prints a table.

import { setTimeout as sleep } from "node:timers/promises";
import { loadavg } from "node:os";
import { launch, newPage, shows } from "../tests/support/browser.js";
import { Cluster } from "../tests/support/cluster.js";

const RUNS = 7;
const TAIL_RATE = 10_000;
const TAIL_MINUTES = 2;

const [browser, cluster] = [await launch(), await Cluster.dev("--no-worker")];
const report = (name, result) => console.log(`| ${name} | ${result} |`);
try {
  await cluster.braid("stream", "create", "clicks", "--shards", 16);
  await firstView("cluster", "/", ".node");
  await firstView("stream of 16 shards", "/stream?stream=clicks", ".hash-bar .heat-0");
  await assets();
  await tail();
  await cluster.braid("stream", "create", "wide", "--shards", 10_000, "--timeout", "80s");
  await firstView("stream of 10,000 shards", "/stream?stream=wide", ".hash-bar .heat-0");
  await cluster.braid("stream", "delete", "wide", "--yes", "--timeout", "80s");
  await createStreams(999);
  await firstView("list of 1,000 streams", "/streams", "td .meter");
  report(
    "load average",
    loadavg()
      .map((load) => load.toFixed(1))
      .join(", "),
  );
} finally {
  await browser.close();
  await cluster.stop();
}

/** From the start of navigation, with an empty cache, to the frame after `selector` has appeared. */
async function firstView(name, url, selector) {
  const page = await newPage(browser, cluster.url);
  await page.addInitScript((selector) => {
    window.firstView = new Promise((resolve) => {
      const look = () =>
        window.requestAnimationFrame(document.querySelector(selector) ? () => resolve(performance.now()) : look);
      look();
    });
  }, selector);
  const devtools = await page.context().newCDPSession(page);
  const times = [];
  for (let run = 0; run < RUNS; run++) {
    await page.goto("about:blank");
    await devtools.send("Network.clearBrowserCache");
    await page.goto(url, { waitUntil: "commit" });
    times.push(Math.round(await page.evaluate(() => window.firstView)));
  }
  await page.close();
  times.sort((a, b) => a - b);
  report(`first view: ${name}`, `median ${times[RUNS >> 1]} ms, slowest ${times.at(-1)} ms`);
}

async function assets() {
  let bytes = 0;
  for (const file of ["index.html", "app.js", "app.css", "icon.svg"]) {
    const response = await fetch(`${cluster.url}/${file}`, { headers: { "accept-encoding": "gzip" } });
    bytes += Number(response.headers.get("content-length"));
  }
  report("assets, with gzip", `${Math.round(bytes / 1000)} KB`);
}

async function tail() {
  const writer = cluster.start(["generate", "clicks", "--rate", TAIL_RATE, "--devices", 10_000]);
  const page = await newPage(browser, cluster.url);
  await page.goto("/stream/records?stream=clicks");
  await shows(page, "This tail samples");
  // How late a timer fires is how long a click would wait.
  await page.evaluate(() => {
    window.delays = [];
    const tick = (due) =>
      window.setTimeout(() => (window.delays.push(performance.now() - due), tick(performance.now() + 50)), 50);
    tick(performance.now() + 50);
  });
  const devtools = await page.context().newCDPSession(page);
  const skipped = async () =>
    Number(/skipped ([\d,]+)/.exec(await page.locator(".notice").innerText())[1].replaceAll(",", ""));
  const [started, skippedBefore, heaps] = [Date.now(), await skipped(), []];
  for (let sample = 0; sample < 4; sample++) {
    await sleep((TAIL_MINUTES * 60_000) / 4);
    await devtools.send("HeapProfiler.collectGarbage");
    heaps.push(((await devtools.send("Runtime.getHeapUsage")).usedSize / 1e6).toFixed(1));
  }
  const rate = ((await skipped()) - skippedBefore) / ((Date.now() - started) / 1000);
  const delays = (await page.evaluate(() => window.delays)).sort((a, b) => a - b);
  const quantile = (share) => Math.round(delays[Math.floor(share * (delays.length - 1))]);
  report("tail: records reported as skipped", `${Math.round(rate)}/s`);
  report("tail: delay of the event loop", `median ${quantile(0.5)} ms, 99th percentile ${quantile(0.99)} ms`);
  report("tail: JavaScript heap, four times", `${heaps.join(", ")} MB`);
  await page.close();
  await writer.stop();
}

async function createStreams(count) {
  const headers = { origin: cluster.url, "content-type": "application/json" };
  const creator = async () => {
    while (count > 0) {
      const body = JSON.stringify({ stream: `stream-${count--}`, shards: 1, on_demand: false, retention_hours: 24 });
      const response = await fetch(`${cluster.url}/api/stream/create`, { method: "POST", headers, body });
      if (!response.ok) throw new Error(await response.text());
    }
  };
  await Promise.all([creator(), creator(), creator(), creator()]);
  await cluster.braid("stream", "create", "stream-1", "--if-missing");
}
