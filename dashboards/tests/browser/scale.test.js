// The page with 100 nodes and 10,000 seats. `support/crowd.js` says what is real. The tests count, and measure no time.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { inspect, launch, open, shows, view } from "./support/browser.js";
import { NODES, SEATS, crowd, homeOf } from "./support/crowd.js";
import { killAll, until } from "./support/processes.js";

/** Both grow with the nodes, and not with the seats. */
const ELEMENTS_MAX = 1500;
const TAB_STOPS_MAX = 40;

let browser, fleet;

before(async () => {
  [browser, fleet] = await Promise.all([launch(), crowd()]);
  await until("n0 holds the seats that are left", async () => (await fleet.node.call("GET", "/health")).seats === 100);
});
after(async () => {
  await fleet?.end();
  await Promise.all([browser?.close(), killAll()]);
});

test("every node and every seat is shown, with few elements and few tab stops", async (t) => {
  const page = await open(t, browser, fleet.node);
  await shows(page.locator("#answer"), "All is well");
  assert.deepEqual(await page.locator("tr[data-node]").evaluateAll((rows) => rows.map((row) => row.dataset.node)), NODES);
  const section = await view(page, "seats");
  await shows(page.locator("#seat-total"), "10,000 seats on 100 nodes.");
  const shapes = await page.locator(".seat-map > li").evaluateAll((cards) =>
    cards.map((card) => [card.dataset.holder, card.querySelector(".is-held").getAttribute("d").split("M").length - 1]));
  assert.deepEqual(shapes, NODES.map((id) => [id, 100]));
  const [elements, stops] = await section.evaluate((view) =>
    [view.querySelectorAll("*").length, [...view.querySelectorAll("*")].filter((element) => element.tabIndex >= 0 && element.checkVisibility()).length]);
  t.diagnostic(`Seats has ${elements} elements and ${stops} tab stops; the page has ${await page.locator("*").count()} elements`);
  assert.ok(elements <= ELEMENTS_MAX && stops <= TAB_STOPS_MAX);

  const named = await page.locator("#seat-node").evaluate((select, ids) => ids.flatMap((id) => {
    select.value = id;
    select.dispatchEvent(new Event("change"));
    return [...document.querySelectorAll(".seat-map a")].map((link) => link.dataset.seat);
  }), NODES);
  assert.deepEqual(named, SEATS);
});

test("the search, the list and the map open a seat while seats move", async (t) => {
  const page = await open(t, browser, fleet.node, { hash: "#seats" });
  await shows(page.locator("#seat-total"), "10,000 seats");
  // The seats of n98 are claimed again and again, so every reading differs from the one before.
  let token = 1;
  const churn = setInterval(() => fleet.hold(SEATS[9800 + (token % 100)], "n98", ++token), 50);
  t.after(() => clearInterval(churn));

  await page.getByRole("button", { name: "Next" }).click();
  await shows(page.locator("#seat-list li").first(), "seat-20");
  // The 44th seat of a card is in its third row and its fourth column.
  const cells = page.locator('[data-holder="n12"] .seat-cells');
  const side = (await cells.boundingBox()).width / 20;
  await cells.click({ position: { x: 3.5 * side, y: 2.5 * side } });
  await shows(page.locator("#seat-title"), /seat-1243$/);
  await shows(page.locator("#seat-facts"), new RegExp(`Holder\\s+${homeOf(1243)}\\s`));

  await page.getByLabel("Find a seat").pressSequentially("seat-777");
  await shows(page.locator("#seat-total"), "11 of 10,000 seats match.");
  await page.locator('a[data-seat="seat-7775"]').focus();
  fleet.hold("seat-7775", "n5", 2);
  await page.locator('[data-holder="n5"] a[data-seat="seat-7775"]:focus').waitFor();
  await page.keyboard.press("Enter");
  await shows(page.locator("#seat-facts"), /Holder\s+n5\s+Fencing token\s+2\s/);

  await page.getByLabel("Find a seat").fill("seat-42");
  await page.keyboard.press("Enter");
  await shows(page.locator("#seat-title"), /seat-42$/);
  await page.locator("#seat-message").pressSequentially("Still there?");
  await page.keyboard.press("Control+Enter");
  await shows(page.locator("#seat-log .replied"), "Noted: Still there?");

  await fleet.node.call("POST", "/seats/seat-77/pause", { why: "One among many" });
  await page.getByRole("button", { name: "Show all" }).click();
  await shows(page.locator("#seat-list li").first(), /seat-77\s+paused/);
  clearInterval(churn);
  await inspect(page, "scale-seats");
});

test("the legend finds one braked seat among all, and its button starts it", async (t) => {
  const page = await open(t, browser, fleet.node, { hash: "#seats" });
  fleet.brake("seat-5005", ["n7", "n8", "n9"]);
  await page.getByRole("button", { name: "Braked 1" }).click();
  await page.getByRole("link", { name: "seat-5005 braked" }).click();
  await shows(page.locator("#seat-causes"), /Braked until .*\s+The processes of n7, n8, n9 ended/);
  await page.getByRole("button", { name: "Start now" }).click();
  await shows(page.locator("#seat-total"), "0 of 10,000 seats match.");
});

test("members stand above client nodes, whose ids wrap only after a dot", async (t) => {
  const client = "client.host7.3f9c01a2b4de";
  fleet.announce(client, { roles: ["workers"], client: true });
  fleet.announce("zeta", { roles: ["data"], brokers: ["yota", "zeta"] });
  const page = await open(t, browser, fleet.node);
  await page.locator(`tr[data-node="${client}"]`).waitFor();
  await page.locator('tr[data-node="zeta"]').waitFor();
  const ids = await page.locator("tr[data-node]").evaluateAll((rows) => rows.map((row) => row.dataset.node));
  assert.ok(ids.indexOf("zeta") < ids.indexOf(client), ids.join(" "));
  const linesOfParts = await page.locator(`tr[data-node="${client}"] th a`).evaluate((link) =>
    [...link.childNodes].filter((part) => part instanceof Text).map((part) => {
      const range = document.createRange();
      range.selectNode(part);
      return range.getClientRects().length;
    }));
  assert.deepEqual(linesOfParts, [1, 1, 1]);
});
