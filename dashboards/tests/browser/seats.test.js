// The view Seats, on three real nodes.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { inspect, launch, open, picture, shows, tabTo, view } from "./support/browser.js";
import { READER, SEATS, cluster, company } from "./support/fleet.js";
import { killAll, until } from "./support/processes.js";

let browser, nodes, llm;

before(async () => {
  [browser, { nodes, llm }] = await Promise.all([launch(), cluster()]);
  const document = company(llm.url);
  document.time_zone = "America/New_York";
  document.roles.archive = { provider: "main", placement: { labels: { zone: "vault" } } };
  await nodes[0].apply(document);
  await until("every node holds its share", async () => (await nodes[0].call("GET", "/query/fleet")).nodes.every((node) => node.seats === 6));
});
after(() => Promise.all([browser?.close(), killAll()]));

const mapped = (page) => page.locator(".seat-map a").evaluateAll((links) => links.map((link) => link.dataset.seat).sort().join());
const maps = (page, ...seats) => until(`the map shows ${seats}`, async () => (await mapped(page)) === seats.sort().join());
const timesAsked = async (text) => (await llm.asked()).join("\n").split(text).length - 1;
const send = async (page, text) => {
  await page.getByLabel("Message", { exact: true }).fill(text);
  await page.getByRole("button", { name: "Send" }).click();
};

test("the map has every seat under its holder, and the search and the legend filter it", async (t) => {
  const page = await open(t, browser, nodes[0], { hash: "#seats" });
  await maps(page, ...SEATS, "archive");
  await until("each seat is under its holder", async () => {
    const { seats } = await nodes[0].call("GET", "/query/fleet");
    const drawn = await page.locator(".seat-map a").evaluateAll((links) => links.map((link) => `${link.closest("[data-holder]").dataset.holder} ${link.dataset.seat}`));
    assert.deepEqual(drawn.sort(), [" archive", ...seats.map(({ node, name }) => `${node} ${name}`)].sort());
    return true;
  });
  await page.getByLabel("Find a seat").fill("ORD");
  await maps(page, "orders-1", "orders-2", "orders-3");
  await shows(page.locator("#seat-total"), "3 of 19 seats match.");
  await page.getByRole("button", { name: "Show all" }).click();
  await page.getByRole("button", { name: "Unplaceable 1" }).click();
  await maps(page, "archive");
  await page.locator(".seat-map").getByRole("link", { name: "archive unplaceable" }).click();
  await shows(page.locator("#seat-causes"), /No live node may hold this seat\s+n1, n2 and n3: it does not have the label zone=vault/);
});

test("a seat's link shows its holder and token, and a message gets its answer through another node", async (t) => {
  const { node: holder, token } = (await nodes[0].call("GET", "/query/fleet")).seats.find(({ name }) => name === "support-1");
  const page = await open(t, browser, nodes.find(({ id }) => id !== holder), { hash: "#seats/support-1" });
  await shows(page.locator("#seat-facts"), new RegExp(`Holder\\s+${holder}\\s+Fencing token\\s+${token}\\s`));
  await shows(page.locator("#seat-log"), "No messages yet.");
  let loads = 0;
  page.on("load", () => loads++);
  await send(page, "Where is order 1042?");
  await shows(page.locator("#seat-log .replied"), "Noted: Where is order 1042?");
  assert.equal(await page.locator("#seat-message").inputValue(), "");
  assert.equal(loads, 0);
});

test("an answered message has one spelling of time, in the browser's zone", async (t) => {
  await nodes[0].call("POST", "/seats/sales-1/messages", { text: "Ship it by 2027-03-01T12:00:00Z" });
  const page = await open(t, browser, nodes[0], { hash: "#seats/sales-1", zone: "Asia/Tokyo" });
  await shows(page.locator("#seat-log .replied"), "Noted: Ship it");
  const [{ asked, at }] = (await nodes[0].call("GET", "/seats/sales-1/log")).exchanges;
  const inTokyo = (time) => new Date(time).toLocaleString("sv", { timeZone: "Asia/Tokyo" });
  const sentAt = /, (\S+)\[America\/New_York\]:/.exec(asked)[1];
  assert.deepEqual(await page.locator("#seat-log p").allInnerTexts(), [
    `From operator:operator at ${inTokyo(sentAt)}`, "Ship it by 2027-03-01T12:00:00Z",
    `Replied at ${inTokyo(at)}`, "Noted: Ship it by 2027-03-01T12:00:00Z",
  ]);
  await shows(page.locator("#about"), "times in Asia/Tokyo");
  await picture(page, "seat-answered");
});

test("each search for a seat finds it by its title", async (t) => {
  await nodes[0].call("POST", "/seats/sales-1/messages", { text: "Spend some tokens" });
  const page = await open(t, browser, nodes[0], { hash: "#seats" });
  await page.getByLabel("Find a seat").fill("head of exports");
  await maps(page, "sales-1");
  await shows(page.locator(".seat-map a"), "Head of Exports");
  await view(page, "budgets");
  await page.locator("#budget-search").fill("exports");
  await shows(page.locator("#view-budgets tbody th"), /^sales-1$/);
  await nodes[0].call("POST", "/seats/sales-1/pause", { why: "Stocktaking" });
  await view(page, "changes");
  await page.locator("#change-search").fill("exports");
  await shows(page.locator("#view-changes"), "paused sales-1");
  await nodes[0].call("POST", "/seats/sales-1/resume");
});

test("a second click on Send keeps the result of the first, and a hint goes with the typing", async (t) => {
  const page = await open(t, browser, nodes[0], { hash: "#seats/billing-2" });
  const [button, result] = [page.getByRole("button", { name: "Send" }), page.locator("#seat-sent")];
  await button.click();
  await shows(result, "Write a message first.");
  await page.locator("#seat-message").fill("Pay invoice 12");
  assert.equal(await result.innerText(), "");
  await button.click();
  await shows(result, /^Sent/);
  await button.click();
  assert.match(await result.innerText(), /^Sent/);
  await shows(page.locator("#seat-log .replied"), "Noted: Pay invoice 12");
  assert.equal(await timesAsked("Pay invoice 12"), 1);
});

test("the result of a pause or a resume goes when a command reverses it", async (t) => {
  const page = await open(t, browser, nodes[0], { hash: "#seats/billing-3" });
  const [button, result] = [page.locator("#seat-pause"), page.locator("#seat-acted")];
  const isEmpty = () => until("no result is shown", async () => (await result.innerText()) === "");
  await shows(page.locator("#seat-facts"), "Holder");
  await page.locator("#seat-why").fill("On the page");
  await button.dblclick();
  await shows(result, "confirmed the pause");
  await shows(button, "Resume");
  await button.dblclick();
  await shows(result, "Resumed.");
  await nodes[1].call("POST", "/seats/billing-3/pause", { why: "By command" });
  await shows(page.locator("#seat-causes"), "By command");
  assert.equal(await result.innerText(), "");

  // No reading falls between these two, so the page never sees the seat resumed.
  await page.route("**/resume", async (route) => {
    const response = await route.fetch();
    await nodes[1].call("POST", "/seats/billing-3/pause", { why: "At once" });
    await route.fulfill({ response });
  }, { times: 1 });
  await button.click();
  await shows(page.locator("#seat-causes"), "At once");
  await isEmpty();
  await button.click();
  await shows(result, "Resumed.");
});

test("a message whose reply is lost is delivered once, also when it is sent again", async (t) => {
  const page = await open(t, browser, nodes[0], { hash: "#seats/support-2", failures: /\/messages/ });
  await page.route("**/messages", async (route) => {
    await route.fetch();
    await route.abort();
  }, { times: 1 });
  await send(page, "Refund order 7");
  await shows(page.locator("#seat-sent"), "It is unknown whether the message arrived.");
  await shows(page.locator("#seat-log .replied"), "Noted: Refund order 7");
  await page.getByRole("button", { name: "Send" }).click();
  await shows(page.locator("#seat-sent"), /^Sent.*gets the text once/);
  // A seat works in order, so a second delivery would come before this one.
  await send(page, "Thank you");
  await shows(page.locator("#seat-log .replied"), "Noted: Thank you");
  assert.equal(await timesAsked("Refund order 7"), 1);
});

test("the keyboard alone opens a seat, pauses it, sends a message and resumes it", async (t) => {
  const page = await open(t, browser, nodes[1]);
  const { keyboard } = page;
  await tabTo(page, 'nav a[href="#seats"]');
  await keyboard.press("Enter");
  await shows(page.locator("#seat-total"), "19 seats");
  await tabTo(page, "#seat-search");
  await keyboard.type("triage-2\n");
  await page.locator("#seat-title:focus").waitFor();
  await tabTo(page, "#seat-why");
  await keyboard.type("Checking its replies\n");
  await shows(page.locator("#seat-causes"), /Paused by operator at .*\s+Checking its replies/);
  await shows(page.locator('a[data-seat="triage-2"]'), "paused");
  await tabTo(page, "#seat-message");
  await keyboard.type("Sort the new tickets");
  await keyboard.press("Control+Enter");
  await shows(page.locator("#seat-log"), /Sort the new tickets\s+Operator paused the seat/i);
  assert.equal(await timesAsked("Sort the new tickets"), 0);
  await tabTo(page, "#seat-pause", "Shift+Tab");
  await shows(page.locator(":focus"), "Resume");
  await keyboard.press("Space");
  await shows(page.locator("#seat-log .replied"), "Noted: Sort the new tickets");
  await shows(page.locator(":focus"), "Pause");
  await tabTo(page, '#seat a[href="#seats"]', "Shift+Tab");
  await keyboard.press("Enter");
  await page.locator('a[data-seat="triage-2"]:focus').waitFor();
});

test("updates keep the focus and the typed text, and each seat keeps its own draft", async (t) => {
  const page = await open(t, browser, nodes[0], { hash: "#seats/returns-1" });
  const field = page.locator("#seat-message");
  await field.fill("Half a thought");
  await page.keyboard.press("ArrowLeft");
  await nodes[1].call("POST", "/seats/returns-1/messages", { text: "From elsewhere" });
  await nodes[1].call("POST", "/seats/returns-2/pause", { why: "Stocktaking" });
  await shows(page.locator("#seat-log .replied"), "Noted: From elsewhere");
  await shows(page.locator('a[data-seat="returns-2"]'), "paused");
  await page.keyboard.type("!");
  assert.equal(await field.inputValue(), "Half a though!t");
  await page.locator('a[data-seat="returns-2"]').click();
  await shows(page.locator("#seat-title"), "returns-2");
  assert.doesNotMatch(await page.locator("#seat").innerText(), /From elsewhere/);
  assert.equal(await field.inputValue(), "");
  await page.goBack();
  await shows(page.locator("#seat-title"), "returns-1");
  assert.equal(await field.inputValue(), "Half a though!t");
});

test("a seat with a wrong model says why it waits, and what helps", async (t) => {
  const page = await open(t, browser, nodes[0], { hash: "#seats/sales-3" });
  await send(page, "Draft the offer");
  await shows(page.locator("#seat-causes"), /The model lagre does not exist[^]*crewlet config apply/);
  await shows(page.locator('a[data-seat="sales-3"]'), "waiting");
  await inspect(page, "seat-waiting");
});

test("a message that becomes a dead letter shows its error, and the command that replays it", async (t) => {
  const page = await open(t, browser, nodes[0], { hash: "#seats/orders-2" });
  await send(page, "Summarise the oversized archive");
  await page.getByText("Dead letters: 1").click();
  const [, id] = /id (\S+)\.$/.exec(await page.locator("#seat-sent").innerText());
  await shows(page.locator("#seat-dead"), new RegExp(`The request is too large[^]*crewlet seats replay orders-2 ${id}`));
});

test("conversations are listed by pages, shown and erased", async (t) => {
  const keys = Array.from({ length: 11 }, (_, nth) => `code:acme/shop#${10 + nth}`);
  for (const key of keys) await nodes[0].call("POST", "/seats/orders-3/messages", { text: `About ${key}`, conversation: key });
  const stored = async () => (await nodes[0].call("GET", "/seats/orders-3/conversations")).conversations.length;
  await until("each has a history", async () => (await stored()) === 11);
  const page = await open(t, browser, nodes[1], { hash: "#seats/orders-3" });
  const part = page.locator("#seat-conversations");
  await part.locator("summary").click();
  await shows(part, keys[9]);
  await inspect(page, "seat-conversations");
  await part.getByRole("button", { name: "Next page" }).click();
  await part.getByRole("button", { name: keys[10] }).click();
  await shows(part.locator(".replied"), `Noted: About ${keys[10]}`);
  await inspect(page, "seat-conversation");
  await part.getByRole("button", { name: "Erase" }).click();
  await page.locator("dialog button.danger").click();
  await shows(part, "Erased at 1 seat.");
  assert.equal(await stored(), 10);
});

test("a token that may only read is told which scope it lacks", async (t) => {
  const page = await open(t, browser, nodes[0], { hash: "#seats/orders-1", token: READER, failures: /403/ });
  await send(page, "Cancel all orders");
  await shows(page.locator("#seat-sent"), /^Not sent\..*scope.*send/);
  assert.equal(await page.locator("#seat-message").inputValue(), "Cancel all orders");
  await page.locator("#seat-why").fill("No reason");
  await page.locator("#seat-pause").click();
  await shows(page.locator("#seat-acted"), /^Refused\..*scope.*operate/);
});

test("a link to a seat that does not exist says so", async (t) => {
  const page = await open(t, browser, nodes[0], { hash: "#seats/no-such-seat" });
  await shows(page.locator("#seat"), "has no such seat");
  assert.equal(await page.locator("#seat-message").isVisible(), false);
});
