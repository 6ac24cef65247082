// The view Seats: the search, the legend that filters, the map, and the open seat beside them.
// Uses the reading `fleet`. Tests: `tests/browser/seats.test.js` and `tests/browser/scale.test.js`.
import { h, patch } from "./dom.js";
import { seatDetail } from "./seat-detail.js";
import { STATES, filterSeats, indexSeats, isFiltered, rankSeats } from "./seat-index.js";
import { links, map, shape } from "./seat-map.js";
import { UNKNOWN, capital, count, plural, some } from "./words.js";

/** @import { Filter, Index, Seat, SeatState } from "./seat-index.js" */
/** @import { Fleet, Page, State, View } from "./types.js" */

/** The map shows up to this many seats as links. More become shapes, beside a list in pages. */
const NAMED_MAX = 120;
const PAGE_LENGTH = 20;

/** @type {Record<SeatState, string>} */
const MEANINGS = {
  unplaceable: "No live node may hold the seat.",
  silent: "The seat's holder is silent. Its deliveries wait until that node returns, or another one takes the seat.",
  braked: "The seat ended several processes, and waits.",
  paused: "An operator paused the seat.",
  waiting: "The seat's deliveries wait, for example for a provider or a budget.",
  free: "No node holds the seat yet.",
  held: "A node holds the seat.",
};

/**
 * What the map cannot show.
 * @param {Index} index
 */
function caveats({ counts, unnamed, unreported }) {
  const unknown = STATES.filter((state) => counts[state] === null);
  return [
    unknown.length > 0 && `It is unknown which seats are ${unknown.join(" or ")}.`,
    (counts.free === null || counts.unplaceable === null) && "The map may lack seats without a holder.",
    unnamed > 0 && `${plural(unnamed, "more seat waits", "more seats wait")}. A node names only a few, so the map shows the others as held.`,
    unreported.length > 0 && `It is unknown which seats wait on ${some(unreported)}.`,
  ].filter(Boolean).join(" ");
}

/**
 * How many seats have a state. If a holder does not say which of its seats wait, only a lower bound of those is known.
 * @param {SeatState} state
 * @param {Index} index
 */
function figure(state, { counts, unnamed, unreported }) {
  if (state !== "waiting") return count(counts[state]);
  const known = unnamed > 0 ? `${count(counts.waiting)} + ${count(unnamed)}` : count(counts.waiting);
  if (unreported.length === 0) return known;
  return counts.waiting === 0 && unnamed === 0 ? UNKNOWN : `${known} or more`;
}

/**
 * @param {HTMLElement} place
 * @param {Page} page
 * @returns {View}
 */
export function mount(place, page) {
  /** @type {Filter} */
  const filter = { text: "", states: new Set(), node: "" };
  /** @type {Fleet | null} */
  let fleet = null;
  /** @type {State["titles"]} */
  let titles = null;
  /** @type {Index | null} */
  let index = null;
  /** @type {string | null} */
  let opened = null;
  /** @type {Seat[]} */
  let matches = [];
  /** The position of the list's first seat among the matches. */
  let first = 0;

  /** @param {string} handle */
  const open = (handle) => page.go("seats", handle);
  const search = h("input", {
    type: "search", id: "seat-search", autocomplete: "off", spellcheck: "false", "aria-describedby": "seat-search-help",
    oninput: refilter,
    onkeydown: (/** @type {KeyboardEvent} */ event) => {
      if (event.key !== "Enter" || event.isComposing || !matches[0]) return;
      if (matches[0].handle === opened) detail.focus();
      else open(matches[0].handle);
    },
  });
  const nodes = h("select", { id: "seat-node", onchange: refilter });
  const legend = h("div", { class: "bar seat-legend", role: "group", "aria-label": "Show only seats that are" });
  // Only the operator's own changes are announced, because a busy fleet changes the counts with each reading.
  const announced = h("p", { class: "unseen", role: "status" });
  const found = h("div", { id: "seat-found", tabindex: -1 });
  const detail = seatDetail(page);
  place.append(h("div", { class: "seats" },
    detail.element,
    h("div", { class: "seat-overview" },
      h("div", { class: "bar seat-filters", role: "search", "aria-label": "Seats" },
        h("label", null, "Find a seat ", search),
        h("label", null, "Node ", nodes),
        h("span", { id: "seat-search-help", class: "unseen" }, "Enter opens the first match.")),
      legend, announced, found)));

  function refilter() {
    [filter.text, filter.node] = [search.value, nodes.value];
    first = 0;
    draw();
    announced.textContent = total();
  }

  function total() {
    if (!index) return "";
    const all = plural(index.seats.size, "seat");
    if (isFiltered(filter)) return `${count(matches.length)} of ${all} ${matches.length === 1 ? "matches" : "match"}.`;
    return `${all} on ${plural(index.groups.filter((group) => group.node !== null && group.seats.length > 0).length, "node")}.`;
  }

  function clear() {
    search.value = nodes.value = "";
    filter.states.clear();
    search.focus();
    refilter();
  }

  /** @type {(state: SeatState, index: Index) => HTMLElement} */
  const toggle = (state, index) =>
    h("button", {
      type: "button", key: state, title: MEANINGS[state], "aria-pressed": filter.states.has(state), "data-state": state,
      onclick: () => {
        if (!filter.states.delete(state)) filter.states.add(state);
        refilter();
      },
    }, shape(state), `${capital(state)} `, h("b", null, figure(state, index)));

  /** One page of the matches. It is the way to a seat for a keyboard and a screen reader. */
  function list() {
    first = Math.min(first, Math.floor((matches.length - 1) / PAGE_LENGTH) * PAGE_LENGTH);
    const shown = matches.slice(first, first + PAGE_LENGTH);
    const range = () => `Seats ${count(first + 1)} to ${count(Math.min(first + PAGE_LENGTH, matches.length))}, the most urgent first.`;
    /** @type {(label: string, to: number) => HTMLElement} */
    const turn = (label, to) => {
      const exists = to >= 0 && to < matches.length;
      const onclick = () => {
        if (!exists) return;
        first = to;
        draw();
        announced.textContent = range();
      };
      return h("button", { type: "button", "aria-disabled": !exists, onclick }, label);
    };
    return h("div", { key: "list", id: "seat-list" },
      h("div", { class: "bar" }, turn("Previous", first - PAGE_LENGTH), turn("Next", first + PAGE_LENGTH), h("span", { class: "soft" }, range())),
      links(shown, opened));
  }

  /** @param {string | null | undefined} handle */
  const linkTo = (handle) => [...found.querySelectorAll("a")].find((link) => link.dataset.seat === handle);

  function draw() {
    const focused = document.activeElement;
    const hadFocus = focused instanceof HTMLElement && found.contains(focused);
    const groups = index ? filterSeats(index, filter) : [];
    matches = rankSeats(groups, filter.text);
    const isNamed = matches.length <= NAMED_MAX;
    const ids = new Set(["", ...(index?.groups ?? []).map((group) => group.node ?? ""), filter.node]);
    patch(nodes, [...ids].map((id) => h("option", { key: id, value: id }, id || "All")));
    nodes.value = filter.node;
    patch(legend, STATES.map((state) => index && toggle(state, index)));
    patch(found, index && [
      h("div", { key: "total", class: "bar" },
        h("span", { id: "seat-total" }, total()),
        isFiltered(filter) && h("button", { type: "button", onclick: clear }, "Show all")),
      h("p", { key: "caveats", id: "seat-caveats", class: "note" }, caveats(index)),
      titles === null && filter.text.trim() !== "" && h("p", { key: "titles", class: "note" }, "The page has not read the titles, so it searches only the handles."),
      !isNamed && list(),
      groups.length > 0 && map(groups, { isNamed, opened, open }),
    ]);
    // The focus follows a seat that moves to another node.
    if (hadFocus && document.activeElement !== focused) (linkTo(focused.dataset.seat) ?? found).focus({ preventScroll: true });
  }

  return {
    update(state) {
      const [before, { value }] = [opened, state.readings.fleet];
      const hasChanged = value !== fleet || state.titles !== titles;
      [fleet, titles, opened] = [value, state.titles, state.route.name];
      if (hasChanged) index = fleet && indexSeats(fleet, titles);
      if (hasChanged || opened !== before) draw();
      detail.update(state, opened === null ? undefined : index?.seats.get(opened));
      if (opened === before) return;
      if (opened !== null) detail.focus();
      else (linkTo(before) ?? search).focus();
    },
  };
}
