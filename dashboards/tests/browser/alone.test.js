// The page on one real node: revisions and their undo, a spent budget, a hidden tab, and a node that hangs.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { span } from "../../fleet/words.js";
import { inspect, launch, open, picture, shows, view } from "./support/browser.js";
import { company, start } from "./support/fleet.js";
import { killAll, until } from "./support/processes.js";

let browser, node, llm, acme;

before(async () => {
  [browser, { nodes: [node], llm }] = await Promise.all([launch(), start("--members=1")]);
  acme = company(llm.url);
  await node.apply(acme);
});
after(() => Promise.all([browser?.close(), killAll()]));

test("the node's bare address leads to the page, which offers no undo of the first revision", async (t) => {
  const page = await open(t, browser, node, { path: "/", hash: "#rollout" });
  assert.equal(page.url(), `${node.url}/dashboard#rollout`);
  await shows(page.locator("#undo-target"), "There is nothing to undo.");
  assert.equal(await page.getByRole("button", { name: "Undo…" }).count(), 0);
});

test("each revision shows its fate, undo names its target and is offered once, and the list reaches the oldest", async (t) => {
  const ids = [(await node.call("GET", "/config/rollout/active")).revision];
  for (let number = 2; number <= 11; number++) {
    const { revision_id, epoch } = await node.apply({ ...acme, name: `Acme ${number}`, _summary: `Change ${number}` });
    await until("it is applied", async () => (await node.call("GET", "/health")).applied_epoch === epoch);
    ids.push(revision_id);
  }
  const broken = structuredClone(acme), good = ids.at(-1);
  broken.providers.main.api_keys = ["${KEY_THAT_IS_NOT_SET}"];
  const { revision_id: failed } = await node.apply(broken);
  const page = await open(t, browser, node, { hash: "#rollout" });
  const fate = (id) => page.locator(`tr[data-revision="${id}"] [data-name=Fate]`);
  await shows(fate(failed), "active, failed on 1 of 1 node");
  await shows(page.locator("#undo-target"), `returns to ${good} (“Change 11”)`);
  await picture(page, "revision-failed");
  await page.getByRole("button", { name: "Undo…" }).click();
  await shows(page.locator("dialog"), new RegExp(`from\\s+${failed}[^]*to\\s+${good}\\s+\\(“Change 11”\\)`));
  await page.locator("dialog").getByRole("button", { name: "Undo" }).click();
  await shows(fate(failed), /failed on 1 of 1 node\s+undone by operator[^]*KEY_THAT_IS_NOT_SET/);
  await shows(fate(good), /^active$/);
  await shows(page.locator("#rollout-outcome"), `${failed} was undone`);
  await shows(page.locator("#undo-target"), "There is nothing to undo.");
  assert.equal(await page.getByRole("button", { name: "Undo…" }).count(), 0);

  await shows(page.locator("#revisions"), "10 of 12 revisions.");
  await page.getByRole("button", { name: "Show more" }).click();
  await shows(page.locator("#revisions"), "12 of 12 revisions.");
  for (const id of ids.slice(0, -1)) await shows(fate(id), "applied, then replaced");
  await inspect(page, "revisions");
  await page.getByRole("link", { name: ids[0] }).click();
  await shows(page.locator("#diff"), /\+.*"name": "Acme"/);

  const { revision_id: next } = await node.apply(acme);
  await shows(page.locator("#revision"), next);
  assert.equal(await page.locator("#rollout-outcome").innerText(), "");
});

test("a seat whose day and month are spent waits until the month ends", async (t) => {
  const capped = structuredClone(acme);
  capped.roles["triage-1"].budget = { day: 50, month: 90 };
  const { epoch } = await node.apply(capped);
  t.after(() => node.apply(acme));
  await until("it is applied", async () => (await node.call("GET", "/health")).applied_epoch === epoch);
  await node.call("POST", "/seats/triage-1/messages", { text: "Spend it all" });
  const page = await open(t, browser, node, { hash: "#budgets", zone: "Asia/Tokyo" });
  const { ends_at } = (await node.call("GET", "/budgets"))[0].windows.find(({ period }) => period === "month");
  await until("the page names the month's end", async () => {
    const left = span(Date.parse(ends_at) - Date.now());
    assert.match(await page.locator("#attention").innerText(), new RegExp(`triage-1: 1,000 of 90 tokens .* The month ends in ${left}\\.`));
    assert.match(await page.locator('tr[data-seat="triage-1"] th').innerText(), new RegExp(`waits ${left}$`));
    return true;
  });
  await inspect(page, "budget-spent");

  await node.call("POST", "/seats/triage-1/messages", { text: "One more" });
  await (await view(page, "seats")).locator('a[data-seat="triage-1"]').click();
  for (const part of ["#seat-causes", "#seat-log"]) await shows(page.locator(part), `budget is spent until ${ends_at.slice(0, 10)} 09:00:00`);
});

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
  await shows(page.locator("#seat-role"), "Head of Exports");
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
