/* Draws the first line, its items and the tab's title. attention.js decides what they say. Tests: tests/browser. */

import { byId, h, patch } from "./dom.js";
import { fleetName } from "./inventory.js";
import { liveNodes, silentSeats } from "./node-state.js";
import { command } from "./parts.js";
import { href } from "./route.js";
import { count, plural, quote, span, timeOfDay, withMoments } from "./words.js";

/** @import { Answer } from "./attention.js" */
/** @import { Fleet, Item, State } from "./types.js" */

const MARKS = { good: "✓", warn: "▲", bad: "✕", unknown: "?" };
const LEVELS = { warn: "Warning", bad: "Problem", unknown: "Unknown" };

/** Where a command looks for its node unless CREWLET_API says otherwise. */
const DEFAULT_API = "http://127.0.0.1:8080";

/**
 * @param {Answer} answer
 * @param {State} state
 */
export function drawAnswer({ level, line, items, notes }, { now, readings: { fleet } }) {
  byId("answer").className = `is-${level}`;
  patch(byId("answer"), line, items.length > 1 && [" ", h("span", { class: "more" }, `+ ${plural(items.length - 1, "more item")}`)]);
  patch(byId("summary"), [...fleet.current && fleet.value ? [summary(fleet.value)] : items.length > 0 ? ["The nodes and seats are unknown."] : [], ...notes].join(" "));
  byId("attention").hidden = items.length === 0;
  patch(byId("attention"), items.map((item) => drawItem(item, now)));
  patch(byId("advice"), commandNote(items));
}

/**
 * @param {Answer} answer
 * @param {State} state
 * @param {number | null} at When a hidden tab last looked. Its title says so, because it is not live.
 */
export function drawTitle({ level, line, items }, { readings: { fleet } }, at) {
  const name = fleetName(fleet.value);
  const more = items.length > 1 ? ` (+${items.length - 1})` : "";
  const title = `${at === null ? "" : `At ${timeOfDay(at).slice(0, 5)}: `}${MARKS[level]} ${name && `${name}: `}${line}${more} – crewlet`;
  if (document.title !== title) document.title = title;
}

/** @param {Fleet} fleet */
function summary(fleet) {
  const { seats, free, unplaceable } = fleet, live = liveNodes(fleet), silent = silentSeats(fleet);
  const served = seats.length - silent.length, holders = new Set(silent.map(({ node }) => node)).size;
  const held = free && unplaceable ? `${count(served)} of ${plural(seats.length + free.length + unplaceable.length, "seat")}` : plural(served, "seat");
  const others = silent.length > 0 ? `, ${count(silent.length)} on ${holders === 1 ? "a silent node" : "silent nodes"}` : "";
  return `${plural(live.length, "live node")}, ${held} held${others}.`;
}

/**
 * @param {Item} item
 * @param {number} now
 */
function drawItem({ key, level, title, details, advice, commands, route, since }, now) {
  const aside = h("span", { class: "aside" },
    since && h("span", { class: "soft" }, `for ${span(now - Date.parse(since))}`), " ",
    route && h("a", { href: href(route.view, route.name), onclick: () => byId("views").scrollIntoView() }, `Show ${route.name ?? `the ${route.view}`}`));
  return h("li", { key, class: `is-${level}`, "data-cause": key },
    h("div", { class: "what" },
      h("p", { class: "head" }, h("b", null, h("span", { class: "unseen" }, `${LEVELS[level]}: `), title), " ", aside),
      details.map((detail) => h("p", null, withMoments(detail)))),
    h("div", { class: "help" }, h("p", null, advice), h("p", { class: "commands" }, commands.map(command))));
}

/** @param {Item[]} items */
function commandNote(items) {
  const commands = items.flatMap((item) => item.commands), api = new URL(".", location.href).href.replace(/\/$/, "");
  const hasPlaceholder = commands.some((text) => / [A-Z_]{3,}( |$)/.test(text));
  const needsAddress = api !== DEFAULT_API && commands.length > 0 && !items.some(({ key }) => key === "lost");
  return (hasPlaceholder || needsAddress) && h("p", { class: "about" },
    hasPlaceholder && "Replace the words in capitals. ",
    needsAddress && ["Commands reach this node with ", h("code", null, `CREWLET_API=${quote(api)}`), " and a token in ", h("code", null, "CREWLET_API_TOKEN"), "."]);
}
