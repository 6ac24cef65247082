// What the page shows while nodes are killed and started again, on three real nodes.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { VIEWS, inspect, launch, open, picture, shows, view } from "./support/browser.js";
import { cluster, company } from "./support/fleet.js";
import { killAll, until } from "./support/processes.js";

let browser, n1, n2, n3;

before(async () => {
  let llm;
  [browser, { nodes: [n1, n2, n3], llm }] = await Promise.all([launch(), cluster({ leaseSeconds: 24 })]);
  const document = company(llm.url);
  for (let number = 1; number <= 12; number++) document.roles[`spare-${number}`] = { provider: "main" };
  await n1.apply(document);
  await until("each node holds ten seats", async () => (await n1.call("GET", "/query/fleet")).nodes.map(({ seats }) => seats).join() === "10,10,10");
  // A node counts as silent in the second half of its lease. An election would hide a part of that time.
  await until("n1 leads", () => n1.call("POST", "/members/n1/lead"));
});
after(() => Promise.all([browser?.close(), killAll()]));

test("a killed node shows on another node's page, and its own page marks its data old", async (t) => {
  const page = await open(t, browser, n1);
  const own = await open(t, browser, n3, { hash: "#seats/support-1", failures: /net::ERR_/ });
  for (const each of [page, own]) await shows(each.locator("#answer"), /^All is well$/);
  await shows(own.locator("#seat-facts"), /Holder\s+n\d/);
  await own.locator("#seat-message").fill("Typed before the fault");
  const map = await open(t, browser, n1, { hash: "#seats" });
  await map.getByRole("button", { name: "Silent 0" }).click();
  const held = (await n1.call("GET", "/query/fleet")).seats.filter(({ node }) => node === "n3").map(({ name }) => name);
  await n3.act("kill");

  await t.test("the seats of the silent node are counted and listed until the takeover", async () => {
    const asked = held.filter((seat) => seat !== "sales-3").slice(0, 3);
    for (const seat of asked) await n1.call("POST", `/seats/${seat}/messages`, { text: "Still there?" });
    await Promise.all([
      shows(page.locator("#summary"), "2 live nodes, 20 of 30 seats held, 10 on a silent node."),
      shows(page.locator("#attention"), /10 seats wait for a takeover: \S+, \S+, \S+ and 7 more/),
      shows(page.locator("#view-nodes .facts"), /Seats held\s+20\s+on a silent node: 10/),
      shows(map.locator(".seat-legend"), /Silent\s+10\s[^]*Waiting\s+unknown\s[^]*Held\s+20/),
      until("the map lists them", async () => {
        assert.deepEqual(await map.locator(".seat-map a").evaluateAll((links) => links.map((link) => link.dataset.seat).sort()), held.toSorted());
        return true;
      }),
    ]);
    await picture(map, "seats-silent");
    await picture(page, "node-silent");
    await shows(map.locator(".seat-legend"), /Silent\s+0\s[^]*Waiting\s+0\s[^]*Held\s+30/);
    await map.close();
  });

  await shows(own.locator("#answer"), "The page has lost node n3");
  await shows(own.locator("#link"), /Not current: .* \d+ (s|min) old/);
  await shows(own.locator("#view-seats.old #seat"), "Not current");
  await inspect(own, "node-lost");

  await shows(page.locator("#answer"), /n3 is (silent|gone)/);
  await shows(page.locator("tr[data-node=n3]"), /silent|gone/);
  await shows(page.locator("#attention"), "crewlet ");
  await until("n1 and n2 have all seats", async () => {
    const seats = await page.locator("tr:is([data-node=n1], [data-node=n2]) [data-name=Seats]").allInnerTexts();
    return seats.join() === "15,15";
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
