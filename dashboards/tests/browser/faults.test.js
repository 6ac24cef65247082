// What the page shows while nodes are killed and started again, on three real nodes.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { VIEWS, inspect, launch, open, picture, shows, view } from "./support/browser.js";
import { cluster, company } from "./support/fleet.js";
import { killAll, until } from "./support/processes.js";

let browser, n1, n2, n3;

before(async () => {
  let llm;
  [browser, { nodes: [n1, n2, n3], llm }] = await Promise.all([launch(), cluster({ leaseSeconds: 10 })]);
  await n1.apply(company(llm.url));
});
after(() => Promise.all([browser?.close(), killAll()]));

test("a killed node shows on another node's page, and its own page marks its data old", async (t) => {
  const page = await open(t, browser, n1);
  const own = await open(t, browser, n3, { hash: "#seats/support-1", failures: /net::ERR_/ });
  for (const each of [page, own]) await shows(each.locator("#answer"), /^All is well$/);
  await shows(own.locator("#seat-facts"), /Holder\s+n\d/);
  await own.locator("#seat-message").fill("Typed before the fault");
  await n3.act("kill");

  await shows(own.locator("#answer"), "The page has lost node n3");
  await shows(own.locator("#link"), /Not current: .* \d+ (s|min) old/);
  await shows(own.locator("#view-seats.old #seat"), "Not current");
  await inspect(own, "node-lost");

  await shows(page.locator("#answer"), /n3 is (silent|gone)/);
  await shows(page.locator("tr[data-node=n3]"), /silent|gone/);
  await shows(page.locator("#attention"), "crewlet ");
  await until("n1 and n2 have all seats", async () => {
    const seats = await page.locator("tr:is([data-node=n1], [data-node=n2]) [data-name=Seats]").allInnerTexts();
    return seats.join() === "9,9";
  });
  await picture(page, "node-killed");

  await t.test("without a quorum, no data looks current", async () => {
    await n2.act("kill");
    await page.locator("#attention [data-cause=no_quorum]").waitFor();
    assert.equal(await page.locator("#link").isVisible(), false, "the page's own node still answers");
    // A broker without a quorum may still answer a read, so each view must be old from now on.
    for (const name of VIEWS.toReversed()) {
      const section = await view(page, name);
      assert.match(await section.getAttribute("class"), /\bold\b/, name);
      await shows(section.locator(".stale"), /Not current: .* \d+ (s|min) old/);
    }
    await inspect(page, "quorum-lost");
    await shows(page.locator("#answer"), "no quorum");
    assert.equal(await page.locator("#view-nodes.old").count(), 1);
  });

  await t.test("both pages recover without a reload", async () => {
    await n2.act("start");
    await n3.act("start");
    for (const each of [page, own]) {
      await shows(each.locator("#answer"), /^All is well$/);
      await until("nothing is marked old", async () => (await each.locator(".old, .stale").filter({ visible: true }).count()) === 0);
    }
    await shows(page.locator("#summary"), "3 live nodes");
    assert.equal(await own.locator("#seat-message").inputValue(), "Typed before the fault");
  });
});
