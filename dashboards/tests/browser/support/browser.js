// Headless Chromium, and a tab that records what must never happen: an error, a request to another origin, a token in a URL.
import assert from "node:assert/strict";
import { existsSync, mkdirSync } from "node:fs";
import { delimiter, join } from "node:path";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { READER, TOKEN } from "./fleet.js";
import { PATIENCE, until } from "./processes.js";

export const VIEWS = ["nodes", "seats", "budgets", "rollout", "changes"];

export function launch() {
  const executablePath = process.env.PATH.split(delimiter).map((dir) => join(dir, "chromium")).find(existsSync);
  assert.ok(executablePath, "`chromium` is not on PATH");
  // Chromium resolves no name, so its own services reach no host.
  const args = ["--disable-background-networking", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"];
  return chromium.launch({ executablePath, args, timeout: PATIENCE });
}

/**
 * Opens a node's page for one test, which fails if the page breaks a rule.
 * @param {import("node:test").TestContext} t
 * @param {import("playwright-core").Browser} browser
 * @param {import("./fleet.js").Node} node
 * @param {{path?: string, hash?: string, token?: string, width?: number, zone?: string, failures?: RegExp}} [options] Chromium logs
 *   each failed request as an error. `failures` matches those that the test causes.
 */
export async function open(t, browser, node, { path = "/dashboard", hash = "", token = TOKEN, width = 1200, zone = "UTC", failures } = {}) {
  const context = await browser.newContext({ viewport: { width, height: 800 }, colorScheme: "light", locale: "en-GB", timezoneId: zone });
  context.setDefaultTimeout(PATIENCE);
  const page = await context.newPage();
  const broken = [];
  const checkUrl = (url) => {
    if (new URL(url).origin !== node.url) broken.push(`another origin: ${url}`);
    if ([TOKEN, READER, token].some((secret) => url.includes(secret))) broken.push(`a token in a URL: ${url}`);
  };
  context.on("request", (request) => checkUrl(request.url()));
  page.on("framenavigated", (frame) => checkUrl(frame.url()));
  page.on("pageerror", (error) => broken.push(`uncaught: ${error.stack}`));
  page.on("console", (message) => {
    const text = `${message.text()} (${message.location().url})`;
    const isExpected = text.startsWith("Failed to load resource") && failures?.test(text);
    if (["error", "warning"].includes(message.type()) && !isExpected) broken.push(`console: ${text}`);
  });
  t.after(async () => {
    await context.close();
    assert.deepEqual(broken, []);
  });
  await page.goto(`${node.url}${path}${hash}`);
  await page.locator("#token").fill(token);
  await page.keyboard.press("Enter");
  return page;
}

/**
 * Waits until the visible text of an element matches. A failure quotes the last text.
 * @param {import("playwright-core").Locator} locator
 * @param {RegExp | string} expected A text must be a part of it.
 */
export function shows(locator, expected) {
  return until(`${locator} shows ${expected}`, async () => {
    const text = (await locator.filter({ visible: true }).allInnerTexts()).join("\n");
    assert.ok(typeof expected === "string" ? text.includes(expected) : expected.test(text), `it shows ${JSON.stringify(text.slice(0, 2000))}`);
    return true;
  });
}

/**
 * Opens a view by its link, and returns its section.
 * @param {import("playwright-core").Page} page
 * @param {string} name
 */
export async function view(page, name) {
  await page.locator(`nav a[href="#${name}"]`).click();
  const section = page.locator(`#view-${name}`);
  await section.waitFor();
  return section;
}

/**
 * Saves a picture, if CREWLET_PICTURES names a directory.
 * @param {import("playwright-core").Page} page
 * @param {string} name
 */
export async function picture(page, name) {
  const dir = process.env.CREWLET_PICTURES;
  if (!dir) return;
  mkdirSync(dir, { recursive: true });
  await page.screenshot({ path: join(dir, `${name}.png`), fullPage: true });
}

/**
 * Checks what the page shows now: axe finds no violation, light or dark, and nothing scrolls sideways at 320 px.
 * @param {import("playwright-core").Page} page
 * @param {string} name For failures and pictures.
 */
export async function inspect(page, name) {
  // The debugger evaluates this, so the page's policy stays in force.
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  const wide = page.viewportSize();
  for (const [look, colorScheme, size] of [["light", "light", wide], ["dark", "dark", wide], ["narrow", "light", { width: 320, height: 640 }]]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize(size);
    // The page draws its tables and charts anew 100 ms after a resize. This timer starts later, so it ends later.
    await page.evaluate(() => new Promise((drawn) => requestAnimationFrame(() => setTimeout(drawn, 110))));
    await picture(page, `${name}-${look}`);
    const violations = await page.evaluate(async () => {
      const { violations } = await window.axe.run({ preload: false, resultTypes: ["violations"] });
      return violations.flatMap(({ id, nodes }) => nodes.map((node) => `${id}: ${node.target}: ${node.failureSummary}`));
    });
    assert.deepEqual(violations, [], `${name}, ${look}`);
    const beyond = await page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth);
    assert.ok(beyond <= 0, `${name}, ${look}: the page scrolls sideways`);
  }
  await page.setViewportSize(wide);
}

/**
 * Presses a key until an element has the focus, and checks that the focus is visible.
 * @param {import("playwright-core").Page} page
 * @param {string} selector
 */
export async function tabTo(page, selector, key = "Tab") {
  const target = page.locator(selector);
  await target.waitFor();
  for (let presses = 0; presses < 80; presses++) {
    const outline = await target.evaluate((element) => element === document.activeElement && getComputedStyle(element).outlineStyle);
    if (outline) return assert.notEqual(outline, "none", `the focus on ${selector} is invisible`);
    await page.keyboard.press(key);
  }
  return assert.fail(`${key} does not reach ${selector}`);
}
