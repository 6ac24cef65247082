// Every seat of a reading of the fleet, with its states, and the search through them.
// Uses no DOM. Tests: `tests/seat-index.test.js`.
import { liveNodes, silentSeats } from "./node-state.js";
import { seatSearch } from "./titles.js";
import { byName } from "./words.js";

/** @import { Fleet, State } from "./types.js" */

/** @typedef {"unplaceable" | "silent" | "braked" | "paused" | "waiting" | "free" | "held"} SeatState */

/**
 * @typedef {object} Seat
 * @property {string} handle
 * @property {string | null} title
 * @property {string | null} node Its holder.
 * @property {number | null} token The holder's fencing token.
 * @property {SeatState[]} states The most urgent first. A seat is "held" only if no other state applies.
 */

/**
 * @typedef {object} Group The seats of one holder.
 * @property {string | null} node Null for the seats without a holder.
 * @property {Seat[]} seats
 * @property {number} unnamed How many more of them wait. A node names only a few seats for each cause.
 * @property {boolean} isSilent Whether the node has stopped renewing its presence.
 */

/**
 * @typedef {object} Index
 * @property {Map<string, Seat>} seats By handle.
 * @property {Group[]} groups The seats without a holder first, then by node.
 * @property {Record<SeatState, number | null>} counts Null: unknown.
 * @property {number} unnamed The sum over the groups.
 * @property {string[]} unreported The holders that do not say which of their seats wait, the silent ones included.
 */

/** @typedef {{ text: string, states: Set<SeatState>, node: string }} Filter An empty part selects all seats. */

/** @type {SeatState[]} The most urgent first. */
export const STATES = ["unplaceable", "silent", "braked", "paused", "waiting", "free", "held"];

/**
 * @param {Fleet} fleet
 * @param {State["titles"]} [titles]
 * @returns {Index}
 */
export function indexSeats(fleet, titles) {
  /** @param {string} handle */
  const titleOf = (handle) => titles?.get(handle) ?? null;
  // The last report of a silent node is not its present.
  const live = new Map(liveNodes(fleet).map((node) => [node.id, node]));
  /** @type {Map<string, Seat>} */
  const seats = new Map(fleet.seats.map(({ name, node, token }) => [name, { handle: name, title: titleOf(name), node, token, states: [] }]));
  /** @type {(state: SeatState, handles: string[] | undefined) => number | null} */
  const mark = (state, handles) => {
    if (!handles) return null;
    const distinct = new Set(handles);
    for (const handle of distinct) {
      const seat = seats.get(handle) ?? { handle, title: titleOf(handle), node: null, token: null, states: [] };
      seat.states.push(state);
      seats.set(handle, seat);
    }
    return distinct.size;
  };
  // A presence is older than the leases, so it may name a seat that has left the node.
  const waiting = [...live.values()].flatMap(({ id, waits }) =>
    (waits ?? []).flatMap((wait) => wait.seats).filter((handle) => seats.get(handle)?.node === id));
  const counts = {
    unplaceable: mark("unplaceable", fleet.unplaceable?.map((row) => row.name)),
    silent: mark("silent", silentSeats(fleet).map((seat) => seat.name)),
    braked: mark("braked", fleet.braked?.map((row) => row.seat)),
    paused: mark("paused", fleet.paused?.map((row) => row.seat)),
    waiting: mark("waiting", waiting),
    free: mark("free", fleet.free ?? undefined),
    held: mark("held", [...seats.values()].filter((seat) => seat.states.length === 0).map((seat) => seat.handle)),
  };
  if (fleet.silent_seconds === null) counts.silent = null;

  /** @type {Map<string | null, Group>} */
  const byNode = new Map();
  /** @param {string | null} id */
  const groupOf = (id) => {
    let group = byNode.get(id);
    if (!group) {
      const node = id === null ? undefined : live.get(id);
      const unnamed = (node?.waits ?? []).reduce((sum, wait) => sum + wait.count - wait.seats.length, 0);
      group = { node: id, seats: [], unnamed, isSilent: id !== null && !node };
      byNode.set(id, group);
    }
    return group;
  };
  for (const node of fleet.nodes) if (node.roles?.includes("seats")) groupOf(node.id);
  for (const seat of [...seats.values()].sort((a, b) => byName(a.handle, b.handle))) groupOf(seat.node).seats.push(seat);
  const groups = [...byNode.values()].sort((a, b) => byName(a.node ?? "", b.node ?? ""));
  return {
    seats,
    groups,
    counts,
    unnamed: groups.reduce((sum, group) => sum + group.unnamed, 0),
    unreported: groups.flatMap(({ node, seats }) => (node !== null && seats.length > 0 && !live.get(node)?.waits ? [node] : [])),
  };
}

/** @param {Filter} filter */
export const isFiltered = ({ text, states, node }) => text.trim() !== "" || states.size > 0 || node !== "";

/**
 * The groups, each with the seats that match. Its handle or its title must contain each word of the search.
 * @param {Index} index
 * @param {Filter} filter
 * @returns {Group[]}
 */
export function filterSeats({ groups }, filter) {
  if (!isFiltered(filter)) return groups;
  const isFound = seatSearch(filter.text);
  /** @param {Seat} seat */
  const matches = (seat) =>
    (filter.states.size === 0 || seat.states.some((state) => filter.states.has(state))) &&
    isFound(seat.handle, seat.title);
  return groups
    .filter((group) => filter.node === "" || group.node === filter.node)
    .map((group) => ({ ...group, seats: group.seats.filter(matches) }))
    .filter((group) => group.seats.length > 0);
}

/**
 * The seats of the groups in one list: the exact match of the search first, then the most urgent.
 * @param {Group[]} groups
 * @param {string} text
 */
export function rankSeats(groups, text) {
  const typed = text.trim();
  /** @param {Seat} seat */
  const rank = (seat) => (seat.handle === typed ? -1 : STATES.indexOf(seat.states[0]));
  return groups.flatMap((group) => group.seats).sort((a, b) => rank(a) - rank(b));
}
