// The cluster's page while nodes fail, and how `braid console` and `braid dev` start.

import assert from "node:assert/strict";
import { test } from "node:test";
import { assertAccessible, fixture, shows, stat } from "./support/browser.js";
import { Cluster, DEV_PORTS, freePorts } from "./support/cluster.js";

const env = fixture(() => Cluster.dev("--no-worker"));

const node = (page, id) => page.getByRole("article", { name: `Node ${id}` });

test("an empty cluster says what to do", async () => {
  const { cluster, page } = env;
  for (const [url, text] of [
    ["/consumers", "No streams yet"],
    ["/pipelines", "delivery create"],
    ["/streams", "No streams yet"],
  ]) {
    await page.goto(url);
    await shows(page, text);
  }
  await cluster.paste(await page.locator(".command code").innerText());
  await page.getByRole("link", { name: "clicks" }).waitFor();
});

test("a user watches a node die and return", async () => {
  const { cluster, page } = env;
  await page.goto("/");
  await shows(stat(page, "Health"), "Healthy");
  await shows(node(page, 1), /^Safe to stop$/);

  process.kill(cluster.pids.get(2), "SIGKILL");
  await shows(node(page, 2), /^Down$/);
  await shows(stat(page, "Nodes up"), "2 of 3");
  await shows(stat(page, "Health"), "At risk");
  await shows(page.getByRole("region", { name: "Findings" }), /Node 2/);
  await shows(page.getByRole("region", { name: "Findings" }), "systemctl");
  await shows(node(page, 1), "Not safe to stop");
  await shows(node(page, 1), "node 2: down");
  await shows(node(page, 3), "node 1: ok");
  await assertAccessible(page, "a node is down");

  cluster.restart(2);
  await shows(node(page, 2), /^Up$/);
  await shows(stat(page, "Health"), "Healthy");
  await shows(node(page, 1), /^Safe to stop$/);
});

test("without a quorum, the page still gives the doctor's verdict", async () => {
  const { cluster, page } = env;
  await page.goto("/");
  await shows(stat(page, "Health"), "Healthy");
  for (const id of [2, 3]) process.kill(cluster.pids.get(id), "SIGKILL");
  await shows(stat(page, "Health"), "Failing");
  await shows(stat(page, "Raft groups working"), "0 of 7");
  for (const id of [2, 3]) cluster.restart(id);
  await shows(stat(page, "Health"), "Healthy");
});

test("while no node responds, data is marked as old, and nothing is called safe", async () => {
  const { cluster, page } = env;
  await page.goto("/");
  await shows(node(page, 1), /^Safe to stop$/);
  const pids = [...cluster.pids.values()];
  pids.forEach((pid) => process.kill(pid, "SIGSTOP"));
  try {
    await shows(page, /Old data, from \d{4}-/);
    await shows(stat(page, "Health"), "Unknown");
    assert.equal(await page.getByText("Safe to stop").count(), 0);
  } finally {
    pids.forEach((pid) => process.kill(pid, "SIGCONT"));
  }
  await shows(stat(page, "Health"), "Healthy");
  assert.equal(await page.getByText("Old data").count(), 0);
});

test("a page says when the console itself is gone", async () => {
  const { cluster, page } = env;
  const server = cluster.start(["console", "--listen", "localhost:0"]);
  await page.goto((await server.printed(/is at (\S+) /))[1]);
  await shows(page, "Zone a");
  assert.deepEqual(await server.stop(), [0, null]);
  await shows(page, /Old data.*The console does not respond/);
});

test("the console starts while its cluster is down", async () => {
  const { cluster, page } = env;
  // In the cluster's block of ports, and unused.
  await page.goto(await cluster.console("--endpoint", `127.0.0.1:${cluster.port + 5}`));
  await shows(page.getByRole("alert"), "No endpoint answered");
});

test("braid dev takes another port for the console if its own is in use", async () => {
  const cluster = new Cluster();
  try {
    const port = await freePorts(DEV_PORTS);
    await cluster
      .start(["console", "--listen", `127.0.0.1:${port + 9}`, "--endpoint", `127.0.0.1:${port}`])
      .printed(/is at/);
    await assert.rejects(cluster.braid("dev", "--port", port, "--console-port", port + 9), /can't listen on/);
    const [, url] = await cluster.start(["dev", "--port", port, "--no-worker"]).printed(/In a browser:\s+(\S+)\s/);
    assert.notEqual(new URL(url).port, String(port + 9));
    await env.page.goto(url);
    await shows(env.page, `127.0.0.1:${port + 2}`);
  } finally {
    await cluster.stop();
  }
});
