// Who may reach the console. The cluster is open, so only the console's own checks protect it.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { test } from "node:test";
import { fixture, shows } from "./support/browser.js";
import { Cluster, eventually } from "./support/cluster.js";

const env = fixture(
  () => Cluster.dev("--no-worker"),
  (cluster) => cluster.braid("stream", "create", "kept"),
);

/** Unlike `fetch`, it can set any header. Returns the status and the body. */
async function send(url, headers, body) {
  const [response] = await once(request(url, { method: body ? "POST" : "GET", headers }).end(body), "response");
  return `${response.statusCode} ${Buffer.concat(await response.toArray())}`;
}

test("a page from another origin can neither read, change nor frame the console", async (context) => {
  const { cluster, page } = env;
  const other = createServer((_, response) => response.setHeader("content-type", "text/html").end("<p>Another site"));
  await once(other.listen(0, "127.0.0.1"), "listening");
  context.after(() => other.close());

  // Another port of the same host is the same site; `localhost` is another one.
  for (const host of ["127.0.0.1", "localhost"]) {
    await page.goto(`http://${host}:${other.address().port}/`);
    const outcomes = await page.evaluate(async (url) => {
      const post = { method: "POST", body: '{"stream":"kept"}' };
      const attempts = [
        fetch(`${url}/api/streams`),
        fetch(`${url}/api/stream/delete`, { ...post, headers: { "content-type": "application/json" } }),
        fetch(`${url}/api/stream/delete`, { ...post, mode: "no-cors", credentials: "include" }),
      ];
      return (await Promise.allSettled(attempts)).map(({ status }) => status);
    }, cluster.url);
    assert.deepEqual(outcomes, ["rejected", "rejected", "rejected"]);

    await page.setContent(`<iframe src="${cluster.url}/streams"></iframe>`);
    await eventually("the frame to be refused", () => page.faults.some((fault) => fault.includes("frame-ancestors")));
    page.faults.length = 0;

    const form = `<form method="post" enctype="text/plain" action="${cluster.url}/api/stream/delete">`;
    await page.setContent(`${form}<input name='{"stream":"kept"}'><button>Send</button></form>`);
    await page.getByRole("button").click();
    await shows(page, "only the console's own pages may call its API");
  }
  assert.equal((await cluster.json("stream", "describe", "kept")).status, "ACTIVE");
});

test("the content security policy stops markup that a bug lets in", async () => {
  const { page } = env;
  await page.goto("/streams");
  await assert.rejects(
    page.evaluate(() => (document.body.innerHTML = "<b>markup</b>")),
    /TrustedHTML/,
  );
  await eventually("the report", () => page.faults.splice(0).length);
});

test("the console checks the host, the origin and the body", async () => {
  const { url } = env.cluster;
  const own = { origin: url, "content-type": "application/json" };
  const deletion = [`${url}/api/stream/delete`, own];
  assert.match(await send(`${url}/api/streams`, {}), /^200 .*kept/);
  assert.match(await send(`${url}/api/streams`, { host: "rebound.example" }), /^403 .*--host/);
  assert.match(await send(deletion[0], { ...own, origin: "http://localhost:1" }, '{"stream":"kept"}'), /^403/);
  assert.match(await send(deletion[0], { origin: url }, '{"stream":"kept"}'), /^400 .*application\/json/);
  assert.match(await send(...deletion, '{"stream":"kept","dry_run":true}'), /^400 .*unknown field `dry_run`/);
  assert.match(await send(...deletion, "[".repeat((2 << 20) + 1)), /^400 .*at most 2 MiB/);
});

test("other machines get the console only with TLS, and only for a secured cluster", async () => {
  const { cluster } = env;
  await assert.rejects(cluster.braid("console", "--listen", "0.0.0.0:0"), { code: 2, stderr: /clear text/ });
  await assert.rejects(cluster.braid("console", "--key-file", "admin.key"), { code: 2, stderr: /no key of its own/ });

  // A name on a loopback port: a proxy is in front of it.
  const throughProxy = async (...flags) => {
    const { port } = new URL(await cluster.console("--host", "console.example", ...flags));
    return send(`http://127.0.0.1:${port}/api/streams`, { host: "console.example" });
  };
  assert.match(await throughProxy(), /^403 .*asks for no access keys/);
  assert.match(await throughProxy("--insecure"), /^200/);
});
