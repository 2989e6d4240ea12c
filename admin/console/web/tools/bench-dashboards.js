// Measures dashboards: the time from MQTT to a chart, what viewers cost the servers, and a tab's memory. Prints a table.

import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { launch, newPage, region, shows } from "../tests/support/browser.js";
import { Cluster } from "../tests/support/cluster.js";
import { createFarm, createSensor } from "../tests/support/farm.js";

const MESSAGES = 30;
const RECORDS = 1_000_000;
const VIEWING_S = 45;
const MEMORY_MINUTES = 10;

const [browser, cluster] = [await launch(), await Cluster.dev()];
const report = (name, result) => console.log(`| ${name} | ${result} |`);
try {
  await createFarm(cluster);
  await latency();
  await viewers();
  await memory();
} finally {
  await browser.close();
  await cluster.stop();
}

async function open(name, url = cluster.url) {
  const page = await newPage(browser, url);
  await page.goto(`/dashboard?name=${name}`);
  await page.locator(".u-over").waitFor();
  return page;
}

/** From the start of the MQTT client. The pauses spread the messages over the second. */
async function latency() {
  const [publish, page, times] = [await createSensor(cluster), await open("farm"), []];
  for (let n = 0; n < MESSAGES; n++) {
    await sleep((n * 1000) / MESSAGES);
    const start = Date.now();
    await publish(100 + n);
    await page.waitForFunction((text) => document.querySelector("figcaption b").textContent === text, `${100 + n}%`);
    times.push(Date.now() - start);
  }
  times.sort((a, b) => a - b);
  report("MQTT message to chart", `median ${times[MESSAGES >> 1]} ms, slowest ${times.at(-1)} ms`);
  await page.close();
}

/** The CPU seconds of a process and its descendants. */
function cpu(pid) {
  const read = (path) => {
    try {
      return readFileSync(`/proc/${path}/stat`, "utf8").split(") ")[1].split(" ").map(Number);
    } catch {
      return [];
    }
  };
  const all = readdirSync("/proc")
    .filter(Number)
    .map((id) => [Number(id), read(id)]);
  const ticks = ([id, stat]) =>
    [...stat.slice(11, 15), ...all.filter(([, [, parent]]) => parent === id).map(ticks)].reduce((a, b) => a + b);
  return ticks([pid, read(pid)]) / 100;
}

async function viewers() {
  const reading = (n) => JSON.stringify({ device: `d${n % 4}`, temp: 20 + (n % 97) / 10 });
  await cluster.braid(
    ..."stream create big --shards 4 --write-records 100000 --write-rate 32MiB --read-rate 32MiB".split(" "),
  );
  writeFileSync(`${cluster.directory}/big`, Array.from({ length: RECORDS }, (_, n) => reading(n)).join("\n"));
  await cluster.braid("put", "big", "--file", "big");
  const stop = cluster.offer("big", 10, (n) => ["key", reading(n)]);
  await cluster.dashboard("big", 3_600, [
    { title: "Line", kind: "line", sql: "SELECT _arrival, device, temp FROM big" },
    { title: "Count", kind: "number", sql: "SELECT count(*) FROM big" },
  ]);
  const costs = [];
  for (const count of [1, 10]) {
    const server = cluster.start(["console", "--listen", "127.0.0.1:0"]);
    const [, url] = await server.printed(/is at (\S+) /);
    const used = () => [server.pid, ...cluster.pids.values()].map(cpu).reduce((a, b) => a + b);
    const [before, end, seen] = [used(), Date.now() + 1000 * VIEWING_S, new Set()];
    const pages = await Promise.all(Array.from({ length: count }, () => open("big", url)));
    await shows(region(pages[0], "Count"), /^1,00\d,\d{3}$/);
    for (; Date.now() < end; await sleep(200)) seen.add(await pages[0].locator(".numbers dd").innerText());
    costs.push(used() - before);
    report(
      `viewers: ${count}`,
      `${costs.at(-1).toFixed(1)} CPU s in their first ${VIEWING_S} s, with ${seen.size} updates`,
    );
    await Promise.all(pages.map((page) => page.close()));
    await server.stop();
  }
  report("ten viewers against one", `${(costs[1] / costs[0]).toFixed(2)}×`);
  await stop();
}

async function memory() {
  cluster.offer("soil", 100, (n) => ["key", JSON.stringify({ bed: `bed ${n % 4}`, moisture: n % 31 })]);
  const page = await open("farm&range=60");
  const [devtools, heaps, nodes] = [await page.context().newCDPSession(page), [], []];
  for (let minute = 0; minute < MEMORY_MINUTES; minute++) {
    await sleep(60_000);
    await devtools.send("HeapProfiler.collectGarbage");
    heaps.push(((await devtools.send("Runtime.getHeapUsage")).usedSize / 1e6).toFixed(1));
    nodes.push((await devtools.send("Memory.getDOMCounters")).nodes);
    await shows(page, /^Live$/);
  }
  report("JavaScript heap, each minute", `${heaps.join(", ")} MB`);
  report("DOM nodes", nodes.join(", "));
}
