// The open seat: its holder, why it waits, and its conversation.
// Uses the readings `seat` and `seat_log`. Tests: `tests/browser/seats.test.js`.
import { h, patch } from "./dom.js";
import { command, staleNote } from "./parts.js";
import { href } from "./route.js";
import { pauseControls, sendBox } from "./seat-actions.js";
import { exchangeList, said, seatConversations } from "./seat-conversations.js";
import { OTHER_WAIT, WAITS, waitHelp, workable } from "./waits.js";
import { UNKNOWN, capital, count, crewlet, deliveryCommand, groups, moment, plural, some, withMoments } from "./words.js";

/** @import { Seat } from "./seat-index.js" */
/** @import { Page, Rollout, SeatLog, SeatState, State } from "./types.js" */

/** The conversation follows new replies while it is scrolled this close to its end, in pixels. */
const NEAR_END = 24;

/**
 * @param {SeatState} state
 * @param {Seat | undefined} listed The same seat in the reading of the fleet, which has the token.
 */
function facts({ holder, waiting, work }, listed) {
  const none = "none";
  const token = holder === null ? none : listed?.node === holder ? String(listed.token) : UNKNOWN;
  const turn = holder === null ? none : !work ? UNKNOWN : work.running.length > 0 ? "runs" : none;
  /** @type {[string, string | Node][]} */
  const rows = [
    ["Holder", holder === null ? none : h("a", { href: href("nodes", holder) }, holder)],
    ["Fencing token", token],
    ["Turn", turn],
    ["Deliveries", waiting === null ? "too many to count" : count(waiting)],
  ];
  return h("dl", { id: "seat-facts" }, rows.map(([name, value]) => h("div", null, h("dt", null, name), h("dd", null, value))));
}

/**
 * Everything that keeps the seat from its work, and what helps.
 * @param {SeatState} state
 * @param {Rollout | null} rollout
 */
function causes({ seat, holder, paused, braked, nodes, work }, rollout) {
  /** @type {(title: string, details: string[], commands?: string[]) => HTMLElement} */
  const cause = (title, details, commands = []) =>
    h("li", null, h("b", null, title), details.map((detail) => h("p", null, detail)), commands.length > 0 && h("p", { class: "commands" }, commands.map(command)));
  const obstacles = [...groups(nodes, (node) => node.why)].map(([why, all]) => `${some(all.map(({ node }) => node))}: ${why}.`);
  const isPlaceable = nodes.some((node) => node.may_hold);
  // The holder reports a pause or a brake a second time, as the reason `seat`.
  const wait = work?.wait && !(work.wait.reason === "seat" && (paused || braked)) ? work.wait : null;
  const kind = (wait && WAITS[wait.reason]) ?? OTHER_WAIT;
  const all = [
    paused && cause(`Paused by ${paused.by} at ${moment(paused.at)}`, [paused.why, ...(paused.turn_stopped ? ["Its running turn was stopped."] : [])]),
    braked && cause(`Braked until ${moment(braked.until)}`, [`The processes of ${braked.ended.join(", ")} ended while they worked this seat.`]),
    !isPlaceable && cause("No live node may hold this seat", [...obstacles, "Start a node that fits, or change the seat's placement."], [crewlet("explain", "seat", seat)]),
    isPlaceable && holder === null && cause("No node holds this seat yet", ["A node claims a free seat within seconds."]),
    holder !== null && !work && cause(`${holder} holds this seat, and does not answer`, ["Another node takes the seat if the lease ends."], [crewlet("explain", holder)]),
    wait && cause(`Waiting since ${moment(wait.since)}: ${kind.label}`, [capital(withMoments(wait.why)), kind.advice], workable(waitHelp(wait.reason, seat), rollout)),
    holder !== null && work?.held_back && cause(`${holder} starts no turn`, [work.held_back], [crewlet("explain", holder)]),
  ].filter(Boolean);
  return all.length > 0 && h("ul", { id: "seat-causes", class: "warnings", "aria-label": "Why it waits" }, all);
}

/**
 * The exchanges, and then the deliveries without a reply.
 * @param {SeatLog} log
 */
function conversation({ exchanges, waiting, waiting_count }) {
  const unlisted = waiting_count === null ? null : waiting_count - waiting.length;
  return [
    exchangeList(exchanges),
    waiting.map(({ id, from, at, text, waiting: why }) => h("div", { key: `delivery ${id}` },
      said("pending", `From ${from} at ${moment(at)}, without a reply yet`, text),
      why && h("p", { class: "note" }, capital(withMoments(why.why))))),
    unlisted === null && h("p", { class: "note" }, "More deliveries wait than the node can count."),
    unlisted !== null && unlisted > 0 && h("p", { class: "note" }, `${plural(unlisted, "more delivery waits", "more deliveries wait")}.`),
    exchanges.length + waiting.length === 0 && h("p", { class: "note" }, "No messages yet."),
  ].flat();
}

/** @param {SeatLog} log */
const deadLetters = ({ seat, dead_letters, dead_letter_count }) =>
  dead_letter_count !== 0 && h("details", { key: `dead ${seat}`, id: "seat-dead" },
    h("summary", { class: "bad" }, `Dead letters: ${count(dead_letter_count)}`),
    h("ul", { class: "warnings" }, dead_letters.map(({ id, error, given_up_at }) => h("li", { key: id },
      h("b", null, `Given up at ${moment(given_up_at)}`),
      h("p", null, error),
      command(deliveryCommand("replay", seat, id))))),
    dead_letter_count !== dead_letters.length && command(crewlet("seats", "dead-letters")));

/** @param {Page} page */
export function seatDetail(page) {
  const title = h("h3", { id: "seat-title", tabindex: -1 });
  const [about, talk] = [h("div"), h("div")];
  const [pause, send, keyed] = [pauseControls(page), sendBox(page), seatConversations(page)];
  const element = h("section", { id: "seat", class: "panel", "aria-labelledby": "seat-title", hidden: true },
    h("div", { class: "bar" }, title, h("a", { href: href("seats") }, "Close")),
    about, pause.element, talk, send.element, keyed.element);
  const scroller = () => talk.querySelector("#seat-log");

  return {
    element,
    focus: () => title.focus(),
    /** @type {(state: State, listed: Seat | undefined) => void} */
    update({ route: { name }, titles, readings: { fleet, rollout, seat, seat_log: log } }, listed) {
      element.hidden = name === null;
      if (name === null) return;
      patch(title, `Seat ${name}`);
      // A removed seat keeps its conversation, and its pause.
      const isAbsent = seat.error?.error === "no_such_seat";
      const state = isAbsent ? null : seat.value;
      patch(about,
        titles?.has(name) && h("p", { id: "seat-role", class: "soft", dir: "auto" }, titles.get(name)),
        isAbsent ? h("p", { class: "stale" }, "The company that this node serves has no such seat.") : staleNote(seat, "this seat"),
        state && h("div", { key: name, class: seat.current ? null : "outdated" }, facts(state, fleet.current || !seat.current ? listed : undefined), causes(state, rollout.value)));

      const before = scroller();
      const follows = !before || before.scrollHeight - before.scrollTop - before.clientHeight < NEAR_END;
      patch(talk, log.error?.error !== "no_such_seat" && [
        h("h4", { id: "seat-log-title" }, "Conversation"),
        staleNote(log, "the conversation"),
        log.value && h("div", { key: `log ${name}`, id: "seat-log", class: log.current ? null : "outdated", role: "log", tabindex: 0, "aria-labelledby": "seat-log-title" },
          conversation(log.value)),
        log.value && deadLetters(log.value),
      ]);
      const after = scroller();
      if (after && (follows || after !== before)) after.scrollTop = after.scrollHeight;

      const isPaused = state ? state.paused !== null : listed?.states.includes("paused") === true;
      pause.update(name, { isPaused, isBraked: Boolean(state?.braked) }, seat);
      pause.element.hidden = isAbsent && !isPaused;
      keyed.update(log.value ? name : "");
      send.update(name);
      send.element.hidden = isAbsent;
    },
  };
}
