/* The frame of the page: it starts the session, draws the first line, and shows the view that the address names.
   Tests: tests/browser. */

import { drawAnswer, drawTitle } from "./answer.js";
import { call } from "./api.js";
import { attention } from "./attention.js";
import * as budgets from "./budgets.js";
import * as changes from "./changes.js";
import { byId, h, patch } from "./dom.js";
import { fleetName } from "./inventory.js";
import * as nodes from "./nodes.js";
import { staleNote } from "./parts.js";
import * as rollout from "./rollout.js";
import { href, parseRoute } from "./route.js";
import * as seats from "./seats.js";
import { Session } from "./session.js";
import { titleReader } from "./titles.js";
import { askForToken, storeToken, storedToken } from "./token.js";
import { ZONE, span } from "./words.js";

/** @import { Page, Readings, Refusal, State, View } from "./types.js" */

/** @type {Record<string, { mount: (place: HTMLElement, page: Page) => View, reading: keyof Readings, what: string, hasSeatSearch?: true }>} */
const VIEWS = {
  nodes: { mount: nodes.mount, reading: "fleet", what: "the fleet" },
  seats: { mount: seats.mount, reading: "fleet", what: "the fleet", hasSeatSearch: true },
  budgets: { mount: budgets.mount, reading: "budgets", what: "the budgets", hasSeatSearch: true },
  rollout: { mount: rollout.mount, reading: "rollout", what: "the rollout" },
  changes: { mount: changes.mount, reading: "changes", what: "the changes", hasSeatSearch: true },
};

/** Messages that arrive within this time are drawn together. */
const DRAW_AFTER_MS = 100;

/** @type {Map<string, { view: View, note: HTMLElement, place: HTMLElement }>} */
const mounted = new Map();
/** @type {Session | null} */
let session = null;
let isDrawDue = false;

/** @type {Page} */
const page = {
  call: (method, path, options) => call(session?.token ?? null, method, path, options),
  go: (view, name) => { location.hash = href(view, name); },
  redraw: drawSoon,
};
const titles = titleReader(page);

const route = () => parseRoute(location.hash);
const chosenSeat = () => route().view === "seats" ? route().name : null;
/** @type {(session: Session) => State} */
const stateOf = (session) => ({ ...session.state(), route: route(), titles: titles.known() });

/** @param {string} token Empty for reading without one. */
function start(token) {
  storeToken(token);
  session = new Session(token || null, chosenSeat(), {
    changed: drawSoon,
    looked: () => {
      const state = session && stateOf(session);
      if (state) drawTitle(attention(state), state, state.now);
    },
    denied: signOut,
  });
  byId("forget").textContent = token ? "Forget the token" : "Enter a token";
  for (const id of ["forget", "fleet"]) byId(id).hidden = false;
  draw();
}

/** @param {Refusal | null} refusal */
function signOut(refusal) {
  session?.end();
  session = null;
  storeToken(null);
  for (const id of ["forget", "fleet", "link"]) byId(id).hidden = true;
  byId("about").textContent = "";
  byId("name").textContent = "crewlet";
  document.title = "A token is needed – crewlet";
  askForToken(refusal, start);
}

function drawSoon() {
  if (isDrawDue) return;
  isDrawDue = true;
  setTimeout(() => {
    isDrawDue = false;
    draw();
  }, DRAW_AFTER_MS);
}

function draw() {
  if (!session || document.hidden) return;
  const state = stateOf(session), answer = attention(state);
  if (VIEWS[state.route.view]?.hasSeatSearch) titles.follow(state.readings.rollout);
  drawLink(state);
  drawAnswer(answer, state);
  drawTitle(answer, state, null);
  drawView(state);
}

/** @param {State} state */
function drawLink({ link, readings: { health, fleet } }) {
  const isLost = link.state === "lost", node = health.value;
  patch(byId("name"), fleetName(fleet.value) || "crewlet");
  patch(byId("about"), node && `node ${node.node} · ${node.version} · `, session?.token ? null : "no token · ", `times in ${ZONE} · `,
    h("span", { class: `link ${link.state}` }, isLost ? "not connected" : link.state));
  byId("link").hidden = !isLost;
  patch(byId("link"), isLost && [
    h("b", null, link.silence === null ? "Not connected." : `Not current: the last word from the node is ${span(link.silence)} old.`),
    " The page keeps trying.",
  ]);
}

/** @param {State} state */
function drawView(state) {
  for (const [name, { mount, reading, what }] of Object.entries(VIEWS)) {
    const section = byId(`view-${name}`), isShown = name === state.route.view;
    section.hidden = !isShown;
    byId(`to-${name}`).ariaCurrent = isShown ? "page" : null;
    if (!isShown) continue;
    let parts = mounted.get(name);
    if (!parts) {
      const note = h("div", { class: "view-note" }), place = h("div", { class: "view" });
      section.append(note, place);
      mounted.set(name, parts = { note, place, view: mount(place, page) });
    }
    const shown = state.readings[reading];
    section.classList.toggle("old", shown.value !== null && !shown.current);
    parts.place.hidden = shown.value === null;
    patch(parts.note, state.link.state !== "lost" && staleNote(shown, what));
    parts.view.update(state);
  }
}

// A reload drops everything that the token has read.
byId("forget").onclick = () => {
  signOut(null);
  location.reload();
};
addEventListener("hashchange", () => {
  session?.watch(chosenSeat());
  draw();
});
addEventListener("resize", drawSoon);
document.addEventListener("visibilitychange", draw);
setInterval(draw, 1000);

const token = storedToken();
if (token === null) signOut(null);
else start(token);
