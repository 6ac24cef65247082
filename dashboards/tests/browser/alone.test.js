// The page's guards, on one real node: an undo of a revision that is no longer active, a hidden tab, and a node that hangs.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { launch, open, shows } from "./support/browser.js";
import { company, start } from "./support/fleet.js";
import { killAll, until } from "./support/processes.js";

let browser, node, llm, acme;

before(async () => {
  [browser, { nodes: [node], llm }] = await Promise.all([launch(), start("--members=1")]);
  acme = company(llm.url);
  await node.apply(acme);
});
after(() => Promise.all([browser?.close(), killAll()]));

test("undo changes nothing if another revision became active during its question", async (t) => {
  const { revision_id: seen } = await node.apply({ ...acme, name: "Seen" });
  const page = await open(t, browser, node, { hash: "#rollout", failures: /409.*config\/undo/ });
  await shows(page.locator("#revision"), seen);
  await page.getByRole("button", { name: "Undo…" }).click();
  const { revision_id: newer } = await node.apply({ ...acme, name: "Newer" });
  await shows(page.locator("#revision"), newer);
  await page.locator("dialog").getByRole("button", { name: "Undo" }).click();
  await shows(page.locator("#rollout-outcome"), "Nothing changed");
  assert.equal((await node.call("GET", "/config")).name, "Newer");
});

test("a change that waits for its confirmation is named, and the button confirms it", async (t) => {
  await node.call("PUT", "/config?confirm_within=30m", { ...acme, name: "On trial" });
  const page = await open(t, browser, node, { hash: "#rollout" });
  await shows(page.locator("#answer"), "waits for its confirmation");
  await page.getByRole("button", { name: "Confirm", exact: true }).click();
  await shows(page.locator("#rollout-outcome"), "was confirmed");
  await shows(page.locator("#answer"), /^All is well$/);
  assert.equal((await node.call("GET", "/config/rollout/active")).confirm_seconds_left, null);
});

test("updates keep the selected text, and the page sends no request beside its stream", async (t) => {
  const page = await open(t, browser, node, { hash: "#seats/sales-1" });
  await node.call("POST", "/seats/sales-1/messages", { text: "First" });
  await page.getByText("Noted: First").selectText();
  const requests = [];
  page.on("request", (request) => request.resourceType() === "fetch" && requests.push(request.url()));
  await node.call("POST", "/seats/sales-1/messages", { text: "Second" });
  await shows(page.locator("#seat-log"), "Noted: Second");
  assert.equal(await page.evaluate(() => String(getSelection())), "Noted: First");
  assert.deepEqual(requests.filter((url) => !url.includes("/events/stream")), []);
});

test("a node's panel asks again when it is opened again", async (t) => {
  const page = await open(t, browser, node, { failures: /net::ERR_/ });
  await page.route("**/posture", (route) => route.abort(), { times: 1 });
  await page.locator("tr[data-node=n1] a").click();
  await shows(page.locator("#node"), "The node did not reply");
  await page.getByRole("link", { name: "Close" }).click();
  await page.locator("#node").waitFor({ state: "hidden" });
  await page.locator("tr[data-node=n1] a").click();
  await shows(page.locator("#node"), "n1 serves epoch");
});

test("a hidden tab closes its stream and dates its title, and is live again once it is shown", async (t) => {
  const page = await open(t, browser, node);
  await shows(page.locator("#answer"), /^All is well$/);
  // A headless tab is never hidden.
  const hide = (value) => page.evaluate((value) => {
    Object.defineProperty(document, "hidden", { value, configurable: true });
    document.dispatchEvent(new Event("visibilitychange"));
  }, value);
  await Promise.all([page.waitForEvent("requestfailed", (request) => request.url().includes("/events/stream")), hide(true)]);
  assert.match(await page.title(), /^At \d\d:\d\d: /);
  await node.call("POST", "/seats/sales-2/pause", { why: "While the tab is hidden" });
  await hide(false);
  await shows(page.locator("#summary"), "sales-2 is paused");
  assert.doesNotMatch(await page.title(), /^At /);
});

test("a node that hangs with its connection open makes the data old, until it goes on", async (t) => {
  const page = await open(t, browser, node, { failures: /net::ERR_/ });
  await shows(page.locator("#answer"), /^All is well$/);
  await node.act("freeze");
  await page.locator("#view-nodes.old").waitFor();
  await shows(page.locator("#answer"), /^The page (cannot read|has lost)/);
  await node.act("thaw");
  await shows(page.locator("#answer"), /^All is well$/);
  await until("nothing is marked old", async () => (await page.locator(".old").count()) === 0);
});
