/* The view Rollout: the active revision, each node's progress, and the buttons that undo and confirm it. Tests: tests/browser. */

import { explain } from "./api.js";
import { confirmWithin } from "./attention-config.js";
import { quoted } from "./attention-item.js";
import { h, patch } from "./dom.js";
import { entry } from "./node-state.js";
import { badge, confirmed, facts, link, meter, unknown } from "./parts.js";
import { mountRevisions } from "./revisions.js";
import { byName, count, moment, plural, span } from "./words.js";

/** @import { Page, Reading, Reply, Rollout, State, Tone, View } from "./types.js" */

/** @type {Record<string, [Tone, string]>} */
const PROGRESS = {
  running: ["soft", "rolls out"], converged: ["good", "applied everywhere"], refused_by_some: ["bad", "failed on some nodes"],
  refused_by_all: ["bad", "failed on every node"], undone: ["soft", "undone"], superseded: ["soft", "replaced"],
};

/**
 * @param {HTMLElement} place
 * @param {Page} page
 * @returns {View}
 */
export function mount(place, page) {
  const [overview, buttons, nodes, revisions] = [h("div"), h("span", { class: "bar" }), h("div"), mountRevisions(page)];
  const outcome = h("span", { id: "rollout-outcome", role: "status", tabindex: -1 });
  let isBusy = false;
  place.append(overview, h("div", { class: "bar tools" }, buttons, outcome), nodes, revisions.element);

  /**
   * `If-Match` makes the node refuse if another revision is active by now.
   * @param {"undo" | "confirm"} action
   * @param {string} revision The one that the operator saw.
   */
  async function send(action, revision) {
    isBusy = true;
    patch(outcome, "Sending…");
    const reply = await page.call("POST", `config/${action}`, { headers: { "If-Match": `"${revision}"` } });
    isBusy = false;
    patch(outcome, h("span", { class: reply.ok ? null : "bad" }, `${moment(Date.now())}: ${describe(reply, action, revision)}`));
    // The button Confirm is about to go.
    if (action === "confirm" && buttons.contains(document.activeElement)) outcome.focus();
  }

  /** @param {string} revision */
  async function undo(revision) {
    const summary = revisions.summaryOf(revision);
    const text = ["Every node returns to the configuration before ", h("code", null, revision), summary && ` (“${summary}”)`,
      ". If another revision is active by then, nothing changes."];
    if (await confirmed({ title: "Undo this revision?", text, action: "Undo" })) await send("undo", revision);
  }

  /** @param {State} state */
  function update(state) {
    const reading = state.readings.rollout, rollout = reading.value;
    if (!rollout) return;
    const { revision } = rollout, isOff = () => isBusy || !reading.current;
    const button = (/** @type {string} */ label, /** @type {string} */ style, /** @type {() => Promise<void>} */ act) =>
      h("button", { key: label, type: "button", class: style, "aria-disabled": isOff(), onclick: () => isOff() || act() }, label);
    revisions.update(state, rollout);
    patch(overview, summary(rollout, reading, revisions.summaryOf(revision), state.now));
    patch(buttons, rollout.confirm_seconds_left !== null && button("Confirm", "primary", () => send("confirm", revision)), button("Undo…", "", () => undo(revision)));
    patch(nodes, progress(rollout));
  }
  return { update };
}

/**
 * @param {Reply} reply
 * @param {"undo" | "confirm"} action
 * @param {string} revision
 */
function describe(reply, action, revision) {
  if (!reply.ok) {
    return reply.refusal.error === "revision_advanced" ? `Nothing changed: ${revision} is no longer the active revision.` : explain(reply.refusal, "operate");
  }
  if (action === "undo") return `${revision} was undone. The fleet returned to ${reply.value.revision_id}, as epoch ${reply.value.epoch}.`;
  return reply.value.confirmed ? `${revision} was confirmed.` : `${revision} needed no confirmation any more.`;
}

/**
 * @param {Rollout} rollout
 * @param {Reading<Rollout>} reading
 * @param {string | undefined} words
 * @param {number} now
 */
function summary({ revision, epoch, activated_at, progress: state, nodes }, reading, words, now) {
  const [tone, text] = entry(PROGRESS, state) ?? ["soft", state], applied = nodes.filter((node) => node.applied).length, left = confirmWithin(reading);
  return facts([
    ["Active revision", h("code", { id: "revision" }, revision), words],
    ["Epoch", h("span", { class: "epoch" }, String(epoch)), `activated ${moment(activated_at)}, ${span(now - Date.parse(activated_at))} ago`],
    ["Applied", `${count(applied)} of ${plural(nodes.length, "node")}`, [badge(tone, text), meter(applied / Math.max(1, nodes.length), tone)]],
    left === null ? ["Confirmation", "none due"] : ["Confirmation", reading.current ? `${span(left)} left` : unknown(), badge("warn", "then the fleet undoes it")],
  ]);
}

/** @param {Rollout} rollout */
function progress({ nodes }) {
  const sorted = nodes.toSorted((a, b) => Number(b.applied === false) - Number(a.applied === false) || byName(a.node, b.node));
  const errors = quoted(sorted.filter(({ applied }) => applied === false).map(({ node, error }) => [node, error ?? "the node gave no reason"]));
  return [
    h("h3", null, "Each node"),
    errors.length > 0 && h("ul", { class: "warnings" }, errors.map((line) => h("li", { class: "is-bad" }, line))),
    h("ul", { class: "chips" }, sorted.map(({ node, applied }) => h("li", { key: node, "data-progress": node }, link("nodes", node), " ",
      applied === null ? badge("soft", "pending") : applied ? badge("good", "applied") : badge("bad", "failed")))),
  ];
}
