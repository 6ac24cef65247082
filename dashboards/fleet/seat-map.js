// Draws seats: as links with their names, or as one small shape each. A node's shapes are one picture with a path for each state.
// Uses `seat-index.js`. Tests: `tests/browser/seats.test.js` and `tests/browser/scale.test.js`.
import { h } from "./dom.js";
import { badge } from "./parts.js";
import { href } from "./route.js";
import { STATES } from "./seat-index.js";
import { count, plural } from "./words.js";

/** @import { Group, Seat, SeatState } from "./seat-index.js" */

/** The side of a cell, in the units of the shapes. */
const CELL = 10;
/** The cells in a row of a node's card, and of a card that takes the whole width. */
const COLUMNS = { narrow: 20, wide: 100 };
/** A node with more seats gets the wide card. */
const NARROW_MAX = 400;

/** @type {Record<SeatState, string>} Each state has its own shape, so that colour is never the only sign. */
const SHAPES = {
  unplaceable: "m5 0l5 5-5 5-5-5z",
  silent: "m0 .5h10l-5 9.5z",
  braked: "m2 0l3 3 3-3 2 2-3 3 3 3-2 2-3-3-3 3-2-2 3-3-3-3z",
  paused: "m1 .5h3v9h-3zm5 0h3v9h-3z",
  waiting: "m5 0l5 9.5h-10z",
  free: "m.5 5a4.5 4.5 0 0 0 9 0a4.5 4.5 0 0 0-9 0zm2 0a2.5 2.5 0 0 1 5 0a2.5 2.5 0 0 1-5 0z",
  held: "m1.5 1.5h7v7h-7z",
};

/**
 * @param {string} tag
 * @param {Record<string, string>} attributes
 * @param {...Element} children
 */
function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/**
 * `patch` does not enter a picture. So the key of the element around it says what it shows, here and in `cells`.
 * @param {SeatState} state
 */
export const shape = (state) =>
  h("span", { key: state, class: "shape", "aria-hidden": "true" },
    svg("svg", { viewBox: `0 0 ${CELL} ${CELL}` }, svg("path", { class: `is-${state}`, d: `M0 0${SHAPES[state]}` })));

/**
 * A list of links to seats.
 * @param {Seat[]} seats
 * @param {string | null} opened The handle of the open seat.
 */
export const links = (seats, opened) =>
  h("ul", { class: "seat-links" }, ...seats.map(({ handle, title, states }) =>
    h("li", { key: handle },
      h("a", { href: href("seats", handle), "data-seat": handle, "aria-current": handle === opened ? "true" : null },
        shape(states[0]),
        h("span", {}, handle, title && [" ", h("span", { class: "title soft" }, title)], h("span", { class: states[0] === "held" ? "unseen" : "soft" }, ` ${states.join(", ")}`))))));

/**
 * The states of a group in words, without the plain "held".
 * @param {Group} group
 */
function summary({ seats, unnamed }) {
  const counted = STATES.filter((state) => state !== "held")
    .map((state) => ({ state, number: seats.filter((seat) => seat.states.includes(state)).length }))
    .filter(({ number }) => number > 0)
    .map(({ state, number }) => `${count(number)} ${state}`);
  return [...counted, ...(unnamed > 0 ? [`${count(unnamed)} more waiting`] : [])].join(", ");
}

/**
 * The shapes of a group. A pointer can open a seat here, and the keyboard has the search and its list.
 * @param {Group} group
 * @param {string | null} opened
 * @param {(handle: string) => void} open
 */
function cells({ seats }, opened, open) {
  const columns = seats.length > NARROW_MAX ? COLUMNS.wide : COLUMNS.narrow;
  const rows = Math.ceil(seats.length / columns);
  /** @param {number} at */
  const corner = (at) => `M${(at % columns) * CELL} ${Math.floor(at / columns) * CELL}`;
  /** @type {Map<string, string>} */
  const paths = new Map();
  seats.forEach(({ handle, states: [state] }, at) => {
    paths.set(state, (paths.get(state) ?? "") + corner(at) + SHAPES[state]);
    if (handle === opened) paths.set("open", `${corner(at)}m-1-1h12v12h-12z`);
  });
  /** @type {(place: HTMLElement, event: MouseEvent) => Seat | undefined} */
  const pointed = (place, { clientX, clientY }) => {
    const { left, top, width } = place.getBoundingClientRect();
    const [column, row] = [clientX - left, clientY - top].map((offset) => Math.max(0, Math.floor((offset / width) * columns)));
    return seats[row * columns + Math.min(column, columns - 1)];
  };
  /** @param {MouseEvent} event */
  const onclick = (event) => {
    const seat = pointed(/** @type {HTMLElement} */ (event.currentTarget), event);
    if (seat) open(seat.handle);
  };
  /** @param {MouseEvent} event */
  const onpointermove = (event) => {
    const place = /** @type {HTMLElement} */ (event.currentTarget);
    const seat = pointed(place, event);
    place.title = seat ? `${seat.handle}: ${seat.states.join(", ")}` : "";
  };
  return h("div", { key: [columns, ...paths].join(), class: "seat-cells", "aria-hidden": "true", onclick, onpointermove },
    svg("svg", { viewBox: `0 0 ${columns * CELL} ${rows * CELL}` },
      ...[...paths].map(([state, d]) => svg("path", { class: `is-${state}`, d }))));
}

/**
 * A card for each group.
 * @param {Group[]} groups
 * @param {{ isNamed: boolean, opened: string | null, open: (handle: string) => void }} options
 */
export const map = (groups, { isNamed, opened, open }) =>
  h("ul", { key: "map", class: isNamed ? "seat-map named" : "seat-map", "aria-label": "Seats by node" }, ...groups.map((group) => {
    const { node, seats, isSilent } = group;
    const states = summary(group);
    const style = [seats.length > NARROW_MAX && "wide", states && "noted"].filter(Boolean).join(" ");
    return h("li", { key: `node:${node ?? ""}`, class: style, "data-holder": node ?? "" },
      h("p", {}, h("b", {}, node ?? "No holder"), " ", h("span", { class: "soft" }, plural(seats.length, "seat")),
        " ", isSilent && badge("bad", "silent")),
      isNamed ? links(seats, opened) : cells(group, opened, open),
      (!isNamed || group.unnamed > 0) && h("p", { class: "soft" }, states));
  }));
