// The first line and the views, on three real nodes.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { VIEWS, inspect, launch, open, picture, shows, tabTo, view } from "./support/browser.js";
import { TOKEN, cluster, company } from "./support/fleet.js";
import { killAll, until } from "./support/processes.js";

/** Markup, with a source that would be requested and a handler that would run. */
const hostile = (where) => `<img src=x onerror="window.ran='${where}'"><b id=planted>${where}</b>`;

let browser, nodes, llm;

before(async () => {
  [browser, { nodes, llm }] = await Promise.all([launch(), cluster({ labels: { note: hostile("label") } })]);
  await nodes[0].apply({ ...company(llm.url), _summary: "The first company" });
  await nodes[0].holder("billing-1");
});
after(() => Promise.all([browser?.close(), killAll()]));

test("a wrong token gets the form again, and a right one outlasts a reload", async (t) => {
  const page = await open(t, browser, nodes[0], { token: "not-the-token-1234", failures: /401/ });
  await shows(page.locator("#token-error"), "does not know the token");
  await inspect(page, "token");
  await page.locator("#token").fill(TOKEN);
  await page.keyboard.press("Enter");
  await page.locator("#answer").waitFor();
  await page.reload();
  await shows(page.locator("#about"), "node n1");
});

test("a healthy fleet is all well, with each node and its seats", async (t) => {
  const page = await open(t, browser, nodes[1]);
  await shows(page.locator("#answer"), /^All is well$/);
  await shows(page.locator("#summary"), "3 live nodes, 18 of 18 seats held");
  for (const { id } of nodes) await shows(page.locator(`tr[data-node=${id}] [data-name=Seats]`), /^6$/);
  await shows(page.locator("tr[data-node=n1] [data-name=Version]"), /^\d+\.\d+\.\d+$/);
  await shows(page.locator("#name"), "Acme · fleet");
  assert.match(await page.title(), /^. Acme · fleet: /);
  for (const { id, url } of nodes) await shows(page.locator(`tr[data-node=${id}] [data-name=Address]`), `${new URL(url).host}\nbroker 127.0.0.1:`);
  await shows(page.locator("[data-name=Address]", { hasText: "leader" }), "member, leader");
  await shows(page.locator("tr[data-node=n1] [data-name=Config]"), /^current$/);
  await shows(page.locator("#view-nodes .facts"), /Last backup\s+none/);
  await picture(page, "well");
  for (const width of [1170, 740, 375]) {
    await page.setViewportSize({ width, height: 800 });
    await page.locator(width > 1168 ? "table:not(.folded)" : "table.folded").waitFor();
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= document.documentElement.clientWidth), `at ${width} px`);
    await picture(page, `well-${width}`);
  }
});

test("an epoch of 16 digits stays on one line inside its card", async (t) => {
  const page = await open(t, browser, nodes[0], { hash: "#rollout" });
  for (const width of [1170, 1000, 740, 320]) {
    await page.setViewportSize({ width, height: 800 });
    assert.ok(await page.locator(".epoch").evaluate((epoch) => {
      epoch.textContent = "1798480000000000";
      return epoch.getClientRects().length === 1 && epoch.offsetWidth <= epoch.parentElement.clientWidth;
    }), `at ${width} px`);
  }
});

test("a budget's meter moves with each turn", async (t) => {
  const page = await open(t, browser, nodes[2], { hash: "#budgets" });
  const row = page.locator('#view-budgets tr[data-seat="billing-1"]');
  const filled = () => row.locator(".meter i").evaluate((bar) => Math.round((100 * bar.getBoundingClientRect().width) / bar.parentElement.getBoundingClientRect().width));
  await shows(row, /\b0 %/);
  for (const percent of [25, 50]) {
    await nodes[0].call("POST", "/seats/billing-1/messages", { text: "Check the invoices" });
    await shows(row, `${percent} %`);
    await until(`the meter is at ${percent} %`, async () => (await filled()) === percent);
  }
  await shows(page.locator("#view-budgets .facts"), /month\s+2,000\s+of 100,000\s+2 %/);
});

test("a broken rollout shows its error and its diff, and undo by keyboard mends it", async (t) => {
  const page = await open(t, browser, nodes[0]);
  const broken = { ...company(llm.url), _summary: "Use the new key" };
  broken.providers.main.api_keys = ["${KEY_THAT_IS_NOT_SET}"];
  broken.providers.main.timeout_seconds = 77;
  await nodes[1].apply(broken);
  await shows(page.locator("#answer"), "The rollout failed");
  await shows(page.locator("#attention"), /KEY_THAT_IS_NOT_SET[^]*crewlet config undo/);
  await shows(page.locator("tr[data-node=n3]"), "KEY_THAT_IS_NOT_SET");
  await tabTo(page, 'nav a[href="#rollout"]');
  await page.keyboard.press("Enter");
  await shows(page.locator("#view-rollout"), /failed on every node[^]*KEY_THAT_IS_NOT_SET[^]*\+.*timeout_seconds.*77/);
  await picture(page, "rollout-broken");
  await tabTo(page, '#view-rollout button:text("Undo…")');
  await page.keyboard.press("Enter");
  await inspect(page, "undo");
  await tabTo(page, "dialog button.danger");
  await page.keyboard.press("Enter");
  await shows(page.locator("#view-rollout"), "applied everywhere");
  await shows(page.locator("#revisions tbody tr").first(), /failed on 3 of 3 nodes\s+undone by operator[^]*Use the new key/);
  await shows(page.locator("#answer"), /^All is well$/);
  assert.doesNotMatch(JSON.stringify(await nodes[2].call("GET", "/config")), /KEY_THAT_IS_NOT_SET/);
});

test("markup in names, messages and errors stays text, and every view passes axe and fits 320 px", async (t) => {
  const document = { ...company(llm.url), name: hostile("name"), _summary: hostile("summary") };
  document.roles["orders-2"].title = hostile("title");
  document.providers.trial.model = hostile("model");
  const { epoch } = await nodes[0].apply(document);
  for (const node of nodes) await until(`${node.id} has applied it`, async () => (await node.call("GET", "/health")).applied_epoch === epoch);
  await nodes[0].call("POST", "/seats/sales-3/messages", { text: "Draft the offer" });
  await nodes[0].call("POST", "/seats/orders-1/messages", { text: `${hostile("message")} ${"w".repeat(300)}` });

  const page = await open(t, browser, nodes[0], { hash: "#seats/orders-1" });
  const isClean = async () => assert.deepEqual(await page.evaluate(() => [window.ran, window.document.querySelector("#planted, img")?.outerHTML]), [undefined, undefined]);
  await shows(page.locator("#attention"), hostile("model"));
  await shows(page.locator('a[data-seat="orders-2"]'), hostile("title"));
  await shows(page.locator("#seat-log .replied"), `Noted: ${hostile("message")}`);
  await page.locator("#seat-why").fill(hostile("pause"));
  await page.locator("#seat-pause").click();
  await shows(page.locator("#seat-causes"), hostile("pause"));
  await inspect(page, "seat");
  await isClean();
  await page.goto(`${nodes[0].url}/dashboard#seats/${encodeURIComponent(hostile("link"))}`);
  await shows(page.locator("#seat-title"), hostile("link"));
  await page.goto(`${nodes[0].url}/dashboard#nodes/n2`);
  await shows(page.locator("#view-nodes"), hostile("label"));
  await shows(page.locator("#name"), hostile("name"));
  await shows(page.locator("#view-nodes .facts"), /Turns completed\s+[1-9]/);

  const expected = { nodes: "n3", seats: /orders-1\s+paused/, budgets: "billing-1", rollout: hostile("summary"), changes: hostile("pause") };
  for (const name of VIEWS) {
    // Nodes is open already, with the details of n2.
    const section = name === "nodes" ? page.locator("#view-nodes") : await view(page, name);
    await shows(section, expected[name]);
    await inspect(page, name);
    await isClean();
  }
});
