/* The items about the work: seats that have no holder or wait, MCP servers, the inbox, dead letters and budgets.
   Tests: tests/attention.test.js. */

import { earliest, quoted, routeTo } from "./attention-item.js";
import { entry, liveNodes } from "./node-state.js";
import { fill, lastSpent, ranked } from "./spending.js";
import { OTHER_WAIT, RAISE_CEILING, WAITS, waitHelp } from "./waits.js";
import { count, crewlet, deliveryCommand, groups, percent, plural, some, span, subject } from "./words.js";

/** @import { Budget, BudgetWindow, Fleet, Full, Item, Readings } from "./types.js" */

/** In a good rollout, seats wait for a new MCP server for this long at most. */
const SERVER_STARTS_WITHIN_MS = 30_000;

/** A node gives up a seat that a newer holder has written, unless the fleet's fencing counters went back. */
const FENCED_SEAT_ENDS_WITHIN_MS = 60_000;

/**
 * @param {Fleet} fleet
 * @param {boolean} areSettling Whether the free seats are on their way to a node.
 * @param {number} now
 * @returns {Item[]}
 */
export function seatItems({ unplaceable, braked, free }, areSettling, now) {
  /** @type {Item[]} */
  const items = [];
  const add = (/** @type {string[]} */ names, /** @type {Omit<Item, "route">} */ item) => items.push({ ...item, route: routeTo("seats", names) });
  if (unplaceable?.[0]) {
    const names = unplaceable.map(({ name }) => name);
    add(names, {
      key: "unplaceable", level: "bad", title: `${subject("seat", names, "fits", "fit")} no live node`,
      details: quoted(unplaceable.map(({ name, why }) => [name, why])),
      advice: "Start a node with the role “seats” that fits the placement, or change the placement.",
      commands: [crewlet("explain", "seat", unplaceable[0].name)],
    });
  }
  if (braked?.[0]) {
    const names = braked.map(({ seat }) => seat);
    add(names, {
      key: "braked", level: "bad", title: `${subject("seat", names, "waits", "wait")} after crashes`,
      details: quoted(braked.map(({ seat, ended, until }) => [seat, `ended ${some(ended)}, and starts again in ${span(Date.parse(until) - now)}`])),
      advice: "Find the delivery or the tool that ends the nodes. Correct that, then start the seat.",
      commands: [crewlet("seats", "log", braked[0].seat), crewlet("seats", "retry", braked[0].seat)],
    });
  }
  const unheld = freeSeats({ free, braked });
  if (unheld[0] !== undefined && !areSettling) {
    add(unheld, {
      key: "free", level: "warn", title: `${subject("seat", unheld, "has", "have")} no holder`, details: unheld.length > 1 ? [some(unheld)] : [],
      advice: "A node claims a free seat within seconds. Ask what keeps the nodes from it.", commands: [crewlet("explain", "seat", unheld[0])],
    });
  }
  return items;
}

/**
 * The seats without a holder, less those that their brake explains.
 * @param {Pick<Fleet, "free" | "braked">} fleet
 */
export function freeSeats({ free, braked }) {
  const explained = new Set(braked?.map(({ seat }) => seat));
  return free?.filter((seat) => !explained.has(seat)) ?? [];
}

/** @type {(why: string, since: string, now: number) => boolean} Only the node's words tell this wait from a pause. */
const isFencedOut = (why, since, now) => why.includes("a higher fencing token") && now - Date.parse(since) > FENCED_SEAT_ENDS_WITHIN_MS;

/**
 * One item for each reason. The reason `seat` is mostly a pause or a drain, which an operator wanted.
 * @param {Fleet} fleet
 * @param {number} now
 * @returns {Item[]}
 */
export function waitItems(fleet, now) {
  const waits = liveNodes(fleet).flatMap((node) => {
    const isStarting = node.mcp?.some(({ state, since }) => state === "starting" && now - Date.parse(since) < SERVER_STARTS_WITHIN_MS);
    // A cap that holds a seat back does what the operator asked for.
    const unwanted = (node.waits ?? []).filter(({ reason }) => reason !== "rate");
    return unwanted.filter(({ reason, why, since }) => reason === "seat" ? isFencedOut(why, since, now) : !(reason === "tools" && isStarting));
  });
  return [...groups(waits, ({ reason }) => reason)].map(([reason, all]) => {
    const { label, tone, advice } = entry(WAITS, reason) ?? OTHER_WAIT;
    const [names, total] = [all.flatMap(({ seats }) => seats), all.reduce((sum, group) => sum + group.count, 0)];
    const said = all.flatMap(({ seats, why }) => (seats.length > 0 ? seats : ["other seats"]).map((seat) => /** @type {[string, string]} */ ([seat, why])));
    return {
      key: `wait_${reason}`, level: tone === "bad" ? "bad" : "warn", title: `${subject("seat", names, "waits", "wait", total)}: ${label}`,
      details: quoted(said, (why) => all.reduce((sum, group) => sum + (group.why === why ? group.count : 0), 0)),
      advice, commands: waitHelp(reason, names[0]), route: routeTo("seats", names, total), since: earliest(all.map(({ since }) => since)),
    };
  });
}

/**
 * @param {Fleet} fleet
 * @returns {Item[]}
 */
export function serverItems(fleet) {
  const failed = liveNodes(fleet).flatMap(({ id, mcp }) => (mcp ?? []).filter(({ state }) => state === "failed").map((server) => ({ id, ...server })));
  const [servers, nodes] = [[...new Set(failed.map(({ server }) => server))], [...new Set(failed.map(({ id }) => id))]];
  return failed.length === 0 ? [] : [{
    key: "mcp", level: "warn", title: `${subject("MCP server", servers, "has", "have")} failed on ${nodes.length > 1 ? plural(nodes.length, "node") : `node ${nodes[0]}`}`,
    details: quoted(failed.map(({ id, server, error = "no reason given" }) => [id, `${server}: ${error}`])),
    advice: "The node starts it again by itself. Correct its command or its credential, then reload.",
    commands: [crewlet("config", "show"), crewlet("config", "reload", "--wait")], route: routeTo("nodes", nodes),
  }];
}

/**
 * @param {Full[]} limits
 * @returns {Item[]}
 */
export function inboxItems(limits) {
  const what = { bytes: "bytes", webhooks: "unverified webhooks", webhook_bytes: "bytes of unverified webhooks" };
  const lines = groups(limits, ({ limit, integration }) => `${limit} ${integration}`);
  return limits.length === 0 ? [] : [{
    key: "inbox_full", level: "bad", title: "The inbox is full, and refuses senders", route: routeTo("seats", []),
    details: quoted([...lines.values()].flatMap((same) => same.slice(0, 1)).map(({ limit, integration, waiting, most }) =>
      [integration ?? "the fleet", `${count(waiting)} ${entry(what, limit) ?? "records"} wait, and the limit is ${count(most)}`])),
    advice: "Find the seats whose deliveries wait, and correct the cause or drop them. Webhooks need a node with the role “ingress”.",
    commands: [crewlet("fleet"), crewlet("seats", "drop", "HANDLE", "--waiting")],
  }];
}

/**
 * @param {NonNullable<Readings["dead_letters"]["value"]>} page
 * @returns {Item[]}
 */
export function deadLetterItems({ dead_letters: letters, next }) {
  const [first] = letters;
  return !first ? [] : [{
    key: "dead_letters", level: "warn", route: routeTo("seats", [...new Set(letters.map(({ seat }) => seat))]),
    title: `${next ? "More than " : ""}${plural(letters.length, "delivery is a dead letter", "deliveries are dead letters")}`,
    details: quoted(letters.map(({ seat, error }) => [seat, error])), since: earliest(letters.map(({ given_up_at }) => given_up_at)),
    advice: "Correct the cause, then replay or drop each one.",
    commands: [crewlet("seats", "dead-letters"), deliveryCommand("replay", first.seat, first.id), deliveryCommand("drop", first.seat, first.id)],
  }];
}

/**
 * The company's budget has an item of its own, because it stops every seat.
 * @param {Budget[]} budgets
 * @param {number} now
 * @returns {Item[]}
 */
export function budgetItems(budgets, now) {
  const tight = ranked(budgets).flatMap(({ budget, fullest }) =>
    fullest && fill(fullest) !== "fine" ? [{ seat: budget.seat, window: lastSpent(budget) ?? fullest }] : []);
  const ofCompany = lastSpent(budgets.find(({ seat }) => seat === null));
  /** @param {BudgetWindow} own */
  const ending = (own) => {
    const last = ofCompany && fill(own) === "spent" && Date.parse(ofCompany.ends_at) > Date.parse(own.ends_at) ? ofCompany : own;
    return `The ${last === own ? "" : "company's spent "}${last.period} ends in ${span(Date.parse(last.ends_at) - now)}.`;
  };
  return [...groups(tight, ({ seat, window }) => `${seat === null ? "company" : "seats"}_${fill(window)}`)].map(([key, all]) => {
    const isSpent = key.endsWith("spent"), state = isSpent ? "spent" : "nearly spent", names = all.map(({ seat }) => seat ?? "the company");
    const whose = key.startsWith("company") ? "The company's budget is" : all.length === 1 ? `The budget of seat ${names[0]} is` : `The budgets of ${count(all.length)} seats are`;
    const lines = all.slice(0, 3).map(({ window }, i) =>
      `${names[i]}: ${count(window.spent)} of ${count(window.ceiling)} tokens (${percent(window.spent / (window.ceiling ?? NaN))}). ${ending(window)}`);
    return {
      key: `budget_${key}`, level: key === "company_spent" ? "bad" : "warn", title: `${whose} ${state}`, details: lines, route: routeTo("budgets", []),
      advice: `${isSpent ? "Deliveries wait until then." : "At the ceiling, deliveries wait."} ${RAISE_CEILING}`,
      commands: waitHelp("budget"),
    };
  });
}
