// Real Chromium: the one on the PATH, or the one that `CHROMIUM` names.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { after, afterEach, before, beforeEach } from "node:test";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { TIMEOUT_MS } from "./cluster.js";

export function launch() {
  const executablePath = process.env.CHROMIUM ?? execFileSync("sh", ["-c", "command -v chromium"]).toString().trim();
  // No name but localhost resolves, so a page that needs the network fails.
  const offline = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1";
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic", offline], timeout: TIMEOUT_MS });
}

/** A tab with its own cookies. `page.faults` collects uncaught errors and violations of the content security policy. */
export async function newPage(browser, baseURL, options = {}) {
  // The test cluster's CA is in no trust store.
  const defaults = { baseURL, viewport: { width: 1360, height: 900 }, ignoreHTTPSErrors: true };
  const page = await browser.newPage({ ...defaults, ...options });
  page.setDefaultTimeout(TIMEOUT_MS);
  page.faults = [];
  page.on("pageerror", (error) => page.faults.push(error.stack));
  page.on("console", (message) => {
    if (message.type() === "error" && !message.text().startsWith("Failed to load")) page.faults.push(message.text());
  });
  return page;
}

/** Gives a file's tests one cluster, and each a new tab that must end without faults. */
export function fixture(startCluster, populate) {
  const state = {};
  before(async () => {
    state.browser = await launch();
    state.cluster = await startCluster();
    await populate?.(state.cluster);
  });
  beforeEach(async () => {
    state.page = await newPage(state.browser, state.cluster.url);
  });
  afterEach(async (test) => {
    const text = await state.page.locator("body").innerText();
    await state.page.close();
    if (!test.passed) test.diagnostic(`${state.page.url()} showed:\n${text.slice(0, 3_000)}`);
    assert.deepEqual(state.page.faults, []);
  });
  after(async () => {
    await state.browser?.close();
    await state.cluster?.stop();
  });
  return state;
}

/** Waits until `scope` shows the text. */
export function shows(scope, text) {
  return scope.getByText(text).filter({ visible: true }).first().waitFor();
}

export const button = (scope, name) => scope.getByRole("button", { name, exact: true });
export const stat = (page, name) => page.getByRole("group", { name, exact: true });
export const region = (page, name) => page.getByRole("region", { name, exact: true });

/** Presses a button, and returns the text of the file that it gives. */
export async function downloaded(page, name) {
  const [download] = await Promise.all([page.waitForEvent("download"), button(page, name).click()]);
  return readFileSync(await download.path(), "utf8");
}

/** Confirms the open dialog, and waits until the change is accepted. Returns the command that it showed. */
export async function confirm(page, verb) {
  const dialog = page.getByRole("dialog");
  const command = await dialog.locator(".command code").innerText();
  await button(dialog, verb).click();
  await dialog.waitFor({ state: "detached" });
  return command;
}

export async function assertAccessible(page, name) {
  await page.evaluate(axe.source);
  const { violations, passes } = await page.evaluate(() => window.axe.run({ resultTypes: ["violations"] }));
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  const findings = serious.flatMap(({ id, nodes }) =>
    nodes.map((node) => `${id}: ${node.html}: ${node.failureSummary}`),
  );
  assert.deepEqual(findings, [], name);
  assert.ok(passes.length > 0, "axe has checked something");
}
