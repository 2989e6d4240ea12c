// Runs Chromium for test_browser.py. Reads one command in each line of JSON, and prints one result for each.
//
//   {"tab": NAME, "open": URL}        a new tab, with its own cookies
//   {"tab": NAME, "time": SECONDS}    sets its clock
//   {"tab": NAME, "evaluate": CODE}   awaits an expression in it

import { execFileSync } from "node:child_process";
import { createInterface } from "node:readline";

import { chromium } from "playwright-core";

const executablePath = execFileSync("which", [process.env.CHROMIUM ?? "chromium"], { encoding: "utf8" }).trim();
// No name but localhost resolves, so an SDK that calls AWS fails.
const offline = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1";
const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic", offline] });
const tabs = new Map();

async function run({ tab, open, time, evaluate }) {
  if (open) {
    // The test cluster's CA is in no trust store.
    tabs.set(tab, await browser.newPage({ ignoreHTTPSErrors: true }));
    await tabs.get(tab).goto(open);
    return null;
  }
  if (time) {
    await tabs.get(tab).clock.setSystemTime(new Date(time * 1000));
    return null;
  }
  return tabs.get(tab).evaluate(evaluate);
}

try {
  for await (const line of createInterface({ input: process.stdin })) {
    console.log(JSON.stringify(await run(JSON.parse(line))));
  }
} finally {
  await browser.close();
}
