/* The view Changes: a timeline, the list behind it, and the events that arrived since the page opened. Tests: tests/browser. */

import { timeChart } from "./chart.js";
import { firstAndInUse, h, patch } from "./dom.js";
import { badge, link } from "./parts.js";
import { LANES, counted, describe, together } from "./timeline.js";
import { byName, count, moment, plural, some, withMoments } from "./words.js";

/** @import { Change, Memory, State, View } from "./types.js" */
/** @typedef {Change & ReturnType<typeof describe> & { key: string, time: number, words: string }} Entry */

/** How many lines the list shows at first, and adds with each click. */
const ROWS = 50;

/** The stream has the changes of one day. */
const PERIODS = /** @type {const} */ ([["15 minutes", 15], ["hour", 60], ["6 hours", 360], ["24 hours", 1440]]);

/**
 * @param {HTMLElement} place
 * @returns {View}
 */
export function mount(place) {
  const [list, events] = [h("div"), h("div")];
  /** @type {number[][]} */
  let counts = [];
  const chart = timeChart({
    label: "Changes over time", height: 9, range: () => [0.4, LANES.length + 0.6],
    lines: LANES.map((lane, i) => ({ ...lane, points: true, print: (_, step) => count(counts[i]?.[step]) })),
    left: { splits: () => LANES.map((_, i) => LANES.length - i), values: () => LANES.map(({ name }) => name), size: 80 },
  });
  let shown = ROWS;
  /** @type {State | null} */
  let last = null;
  /** @type {{ of: Change[] | null, titles: State["titles"], entries: Entry[] }} */
  let described = { of: null, titles: null, entries: [] };
  const show = (/** @type {number} */ rows) => {
    shown = rows;
    if (last) update(last);
  };
  const period = h("select", { id: "change-period", onchange: () => show(ROWS) },
    PERIODS.map(([name, minutes]) => h("option", { value: minutes, selected: minutes === 60 }, name)));
  const search = h("input", { type: "search", id: "change-search", oninput: () => show(ROWS) });
  const tools = h("div", { class: "bar spread tools" },
    h("span", { class: "bar" }, h("label", { for: "change-period" }, "The last"), period),
    h("span", { class: "bar" }, h("label", { for: "change-search" }, "Find a node, a seat or a word"), search));
  place.append(tools, chart.element, list, events);

  /** @param {State} state */
  function update(state) {
    last = state;
    const changes = state.readings.changes.value?.changes ?? null;
    patch(events, eventList(state.memory.events));
    const { titles } = state;
    if (changes !== described.of || titles !== described.titles) described = { of: changes, titles, entries: entries(changes ?? [], titles) };
    const length = Number(period.value) * 60_000, wanted = search.value.trim().toLowerCase();
    const found = described.entries.filter(({ time, words }) => time >= state.now - length && words.includes(wanted));
    const [steps, lines] = [counted(found, length, state.now), together(found)];
    const listed = firstAndInUse(lines, shown, (run) => run.at(-1)?.key ?? "");
    counts = steps.counts;
    chart.show(steps.period, steps.times, counts.map((lane, i) => lane.map((n) => n > 0 ? LANES.length - i : null)));
    patch(list, found.length === 0 ? h("p", { class: "note" }, wanted ? "No change in this time matches." : "No change is recorded for this time.") : [
      h("ol", { class: "timeline", "aria-label": "Changes, the newest first" }, listed.map(changeLine)),
      h("p", { class: "bar tools about" }, `${count(listed.flat().length)} of ${plural(found.length, "change")}.`,
        lines.length > ROWS && h("button", { type: "button", onclick: () => show(shown < lines.length ? shown + ROWS : ROWS) }, shown < lines.length ? "Show more" : "Show fewer")),
    ]);
  }
  return { update };
}

/**
 * The newest first.
 * @param {Change[]} changes
 * @param {State["titles"]} titles
 * @returns {Entry[]}
 */
const entries = (changes, titles) => changes.toReversed().map((change) => {
  const { at, node, kind, names, why = "" } = change, description = describe(change);
  const words = [node, description.text, why, ...names, ...names.flatMap((name) => titles?.get(name) ?? [])].join(" ").toLowerCase();
  return { ...change, ...description, key: `${at} ${node} ${kind}`, time: Date.parse(at), words };
});

/**
 * The oldest change names the line, so the line stays while newer ones join it.
 * @param {[Entry, ...Entry[]]} run
 */
function changeLine(run) {
  const { key, at, node, lane, tone, text, why } = run.at(-1) ?? run[0], nodes = [...new Set(run.map((one) => one.node))].sort(byName);
  return h("li", { key, class: `lane-${lane.toLowerCase()}` },
    h("time", { datetime: at }, moment(at)),
    h("span", null, nodes.length > 1 ? some(nodes) : link("nodes", node), " ", h("span", { class: tone === "bad" ? "bad" : null }, text),
      run.length > nodes.length && ` (${count(run.length)} times)`, why && h("span", { class: "soft" }, `: ${withMoments(why)}`)));
}

/** @param {Memory["events"]} events */
const eventList = (events) => h("details", { id: "events" },
  h("summary", null, `Events since this page opened (${count(events.length)})`),
  h("p", { class: "note" }, "The newest events in this node's log, without the turns that ended well."),
  h("ol", { class: "timeline" }, events.map((event) => h("li", { key: event.id }, "gap" in event
    ? [h("span"), badge("warn", `Events may be missing here: ${event.gap}`)]
    : [h("time", { datetime: event.timestamp }, moment(event.timestamp)), h("span", null, link("nodes", event.source), " ", h("span", { class: event.failed ? "bad" : null }, withMoments(event.summary)))]))));
