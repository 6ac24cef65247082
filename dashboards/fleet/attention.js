/* The first line: "All is well", or what needs attention, the worst first. A pure function of the page's state.

   It judges only current readings, and what it needs and lacks is an item too. Tests: tests/attention.test.js. */

import { explain, isDenied } from "./api.js";
import { STORE_CAUSES, brokerItems } from "./attention-brokers.js";
import { APPLIED_WITHIN_MS, NO_COMPANY, applyItems, confirmItems } from "./attention-config.js";
import { budgetItems, deadLetterItems, freeSeats, inboxItems, seatItems, serverItems, waitItems } from "./attention-work.js";
import { applyState, entry, liveNodes } from "./node-state.js";
import { workable } from "./waits.js";
import { capital, count, crewlet, plural, some, span, subject } from "./words.js";

/** @import { Fleet, Health, Item, Reading, State } from "./types.js" */

/**
 * @typedef {object} Answer
 * @property {"good" | "bad" | "warn" | "unknown"} level
 * @property {string} line
 * @property {Item[]} items
 * @property {string[]} notes What goes on, and needs no attention.
 */

/** How long seats may lack a holder while they move. */
export const CLAIMED_WITHIN_MS = 45_000;

const READINGS_AGREE_WITHIN_MS = 15_000;

const LEVELS = ["bad", "warn", "unknown"];

/** The readings that "All is well" needs. */
const NEEDED = /** @type {const} */ ([
  ["health", "this node's health"], ["fleet", "the fleet"], ["budgets", "the budgets"], ["rollout", "the rollout"], ["dead_letters", "the dead letters"],
]);

/** An item becomes a line of the first of these items that is there. */
const CAUSES = {
  free: ["node_silent", "apply_failed"],
  wait_budget: ["budget_company_spent", "budget_seats_spent"],
  wait_tools: ["mcp"],
  wait_store: STORE_CAUSES,
  unread: ["starting", ...STORE_CAUSES],
  unreported: ["apply_failed"],
};

/**
 * @param {State} state
 * @returns {Answer}
 */
export function attention(state) {
  const { link, readings, now } = state;
  if (link.state === "lost") return answerOf([lostItem(state)], []);
  const [health, fleet, budgets, letters] = [fresh(readings.health), fresh(readings.fleet), fresh(readings.budgets), fresh(readings.dead_letters)];
  const hasNoCompany = fleet?.target_epoch === null && saysNoCompany(readings);
  const isChanging = isCompanyChanging(state), needsCompany = !hasNoCompany && !isChanging;
  const areSettling = fleet !== null && areSeatsSettling(state, fleet);
  // Nodes offer to hold seats only once they have applied their first company.
  const isFirst = isChanging && fleet?.seats.length === 0 && Boolean(fleet.unplaceable?.length);
  const items = merged([
    ...health ? ownItems(health) : [],
    ...brokerItems(health, fleet, readings.changes.value?.changes ?? []),
    ...unreadItems(state, needsCompany),
    ...fleet ? applyItems(fleet, fresh(readings.rollout), now) : [],
    ...inboxItems([...fleet?.inbox_full ?? [], ...health?.inbox_full ?? []]),
    ...confirmItems(readings.rollout),
    ...budgets ? budgetItems(budgets, now) : [],
    ...fleet ? [...waitItems(fleet, now), ...isFirst ? [] : seatItems(fleet, areSettling, now), ...serverItems(fleet)] : [],
    ...letters ? deadLetterItems(letters) : [],
    ...hasNoCompany ? [NO_COMPANY] : [],
    ...fleet ? unreportedItems(fleet, needsCompany) : [],
  ]).map((item) => ({ ...item, commands: workable(item.commands, fresh(readings.rollout)) }));
  const notes = fleet ? notesOf(fleet, areSettling, items) : [];
  const isComplete = NEEDED.every(([name]) => readings[name].current) && fleet?.target_epoch !== null && Boolean(fleet?.free && fleet.unplaceable) && !isFirst;
  // The node reads the margin only for an open page, so a new connection can lack it for a moment.
  const isEarly = link.isNew && items.every(({ key, level }) => key === "margin" && level === "unknown");
  return (items.length > 0 ? !isEarly : isComplete) ? answerOf(items, notes) : { level: "unknown", line: "Reading the fleet…", items: [], notes };
}

/**
 * @template T
 * @param {Reading<T>} reading
 */
const fresh = ({ value, current }) => current ? value : null;

/**
 * The epoch is null too when it is unknown. An anonymous reader has no rollout, and learns it from the budgets.
 * @param {State["readings"]} readings
 */
const saysNoCompany = ({ rollout, budgets }) => (isDenied(rollout.error) ? budgets : rollout).error?.error === "unconfigured";

/**
 * The readings are made at different times. So around an activation, some have the company and others lack it.
 * @param {State} state
 */
function isCompanyChanging({ now, link, readings: { rollout, fleet } }) {
  if (link.isNew && (fleet.value === null || (rollout.value === null && rollout.error === null))) return true;
  return rollout.error?.error === "unconfigured" || (rollout.value !== null && now - Date.parse(rollout.value.activated_at) < READINGS_AGREE_WITHIN_MS);
}

/**
 * @param {Item[]} items
 * @param {string[]} notes
 * @returns {Answer}
 */
function answerOf(items, notes) {
  const sorted = items.toSorted((a, b) => LEVELS.indexOf(a.level) - LEVELS.indexOf(b.level));
  return { level: sorted[0]?.level ?? "good", line: sorted[0]?.title ?? "All is well", items: sorted, notes };
}

/** @param {Item[]} items */
function merged(items) {
  return items.filter((item) => {
    const cause = entry(CAUSES, item.key)?.map((key) => items.find((other) => other.key === key)).find(Boolean);
    cause?.details.push(`${item.title}.`);
    return !cause;
  });
}

/**
 * @param {State} state
 * @returns {Item}
 */
const lostItem = ({ link, readings: { health } }) => ({
  key: "lost", level: "bad", title: health.value ? `The page has lost node ${health.value.node}` : "The page cannot reach its node",
  details: [link.why], advice: "The fleet's state is unknown. Check this node and the network, or ask another node: each serves this page.",
  commands: [crewlet("fleet", "--api", "URL")],
});

/**
 * @param {Health} health
 * @returns {Item[]}
 */
const ownItems = ({ node, waiting_for }) => waiting_for === undefined ? [] : [{
  key: "starting", level: "warn", title: `Node ${node} is still starting`, details: [capital(waiting_for)],
  advice: "It goes on by itself. A new cluster needs all its members.", commands: [crewlet("run", "NODE_FILE")],
}];

/**
 * Readings that failed or are overdue, and those that need another token.
 * @param {State} state
 * @param {boolean} needsCompany
 * @returns {Item[]}
 */
function unreadItems({ link, readings }, needsCompany) {
  const all = NEEDED.map(([name, what]) => ({ name, what, ...readings[name] }));
  const missing = all.filter(({ error, current }) => !current && (error !== null || !link.isNew) && (needsCompany || error?.error !== "unconfigured"));
  const [denied, failed] = [missing.filter(({ error }) => isDenied(error)), missing.filter(({ error }) => !isDenied(error))];
  const why = failed.map(({ error, age }) => error ? explain(error) : age === null ? "The node has sent no reading." : `The last reading is ${span(age)} old.`);
  /** @type {Item[]} */
  const items = [];
  if (failed.length > 0) {
    const isFleet = failed.some(({ name }) => name === "fleet");
    items.push({
      key: "unread", level: isFleet ? "bad" : "unknown", title: `The page cannot read ${isFleet ? "the fleet" : some(failed.map(({ what }) => what))}`,
      details: [...new Set(why)].slice(0, 2), advice: "An election of the brokers takes up to 20 s. If this lasts, ask another node.", commands: [crewlet("fleet")],
    });
  }
  if (denied.length > 0) {
    items.push({
      key: "denied", level: "unknown", title: `Without a token, ${some(denied.map(({ what }) => what))} stay unknown`, details: [],
      advice: "Enter a token with the scope “read” at the top of the page.", commands: [],
    });
  }
  return items;
}

/**
 * The parts of the fleet's reading that are null.
 * @param {Fleet} fleet
 * @param {boolean} needsCompany
 * @returns {Item[]}
 */
function unreportedItems(fleet, needsCompany) {
  const mute = liveNodes(fleet).filter(({ id, roles, posture, waits, mcp }) =>
    entry(fleet.faults, id) === undefined || posture === null || roles === null || (roles.includes("seats") && (waits === null || mcp === null)));
  const details = [
    needsCompany && fleet.target_epoch === null && "The target epoch is unknown.",
    needsCompany && (fleet.free === null || fleet.unplaceable === null) && "It is unknown which seats lack a holder.",
    fleet.silent_seconds === null && "It is unknown which nodes are silent, and what they applied.",
    fleet.braked === null && "It is unknown which seats wait after crashes.",
    fleet.inbox_full === null && "It is unknown whether the inbox is full.",
    !fleet.nodes.some(({ id }) => id === fleet.this_node) && `Node ${fleet.this_node} is not in the fleet's list.`,
    mute.length > 0 && `${subject("node", mute.map(({ id }) => id), "reports", "report")} no faults or waits.`,
  ].filter((line) => line !== false);
  return details.length === 0 ? [] : [{
    key: "unreported", level: "unknown", title: "A part of the fleet's state is unknown", details,
    advice: "The page reads it again. If a node stays unknown, read its own /health.", commands: [crewlet("fleet")],
  }];
}

/**
 * Seats are free for some seconds in every rollout and drain. If the page did not see that begin, a recent change must explain it.
 * @param {State} state
 * @param {Fleet} fleet
 */
function areSeatsSettling({ now, memory, readings: { rollout, changes } }, fleet) {
  const { lasted = 0, sawStart = false } = memory.free ?? {};
  const times = [rollout.value?.activated_at, changes.value?.changes.at(-1)?.at, ...fleet.nodes.map(({ started_at }) => started_at)];
  const isExplained = fleet.nodes.some(({ draining }) => draining) || times.some((time) => time && now - Date.parse(time) < APPLIED_WITHIN_MS);
  return lasted < CLAIMED_WITHIN_MS && (sawStart || isExplained);
}

/**
 * @param {Fleet} fleet
 * @param {boolean} areSettling
 * @param {Item[]} items
 */
function notesOf(fleet, areSettling, items) {
  const live = liveNodes(fleet), draining = live.filter((node) => node.draining).map(({ id }) => id), moving = freeSeats(fleet).length;
  const states = live.filter((node) => !node.draining).map((node) => applyState(node, fleet.target_epoch));
  const isRolling = states.includes("pending") && !items.some(({ key }) => key.startsWith("apply_"));
  return [
    isRolling && `A revision rolls out: ${count(states.filter((one) => one === "applied").length)} of ${plural(states.length, "node")}.`,
    draining.length > 0 && `${subject("node", draining, "drains", "drain")}.`,
    areSettling && moving > 0 && `${plural(moving, "seat moves", "seats move")} to a node.`,
    Boolean(fleet.paused?.length) && `${subject("seat", fleet.paused?.map(({ seat }) => seat) ?? [], "is", "are")} paused.`,
  ].filter((line) => line !== false);
}
