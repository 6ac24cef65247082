/* The view Rollout: the active revision, each node's progress, and the buttons that undo and confirm it. Tests: tests/browser. */

import { explain } from "./api.js";
import { confirmWithin } from "./attention-config.js";
import { quoted } from "./attention-item.js";
import { h, patch } from "./dom.js";
import { entry } from "./node-state.js";
import { badge, confirmed, facts, link, meter, unknown } from "./parts.js";
import { failedOn, mountRevisions } from "./revisions.js";
import { byName, count, crewlet, moment, plural, span } from "./words.js";

/** @import { Page, Reading, Reply, Rollout, State, Tone, View } from "./types.js" */
/** @typedef {{ text: string, isDone: boolean, holds: (now: Rollout) => boolean }} Result It goes when a later activation outdates it. */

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
  const outcome = h("p", { id: "rollout-outcome", role: "status", tabindex: -1 });
  let isBusy = false;
  /** @type {Result | null} */
  let result = null;
  /** @type {{ action: "undo" | "confirm", epoch: number } | null} The last action that succeeded, and the epoch that it was about. */
  let done = null;
  place.append(overview, h("div", { class: "tools" }, buttons, outcome), nodes, revisions.element);

  /**
   * `If-Match` makes the node refuse if another revision is active by now.
   * @param {"undo" | "confirm"} action
   * @param {Rollout} seen What the operator saw.
   */
  async function send(action, { revision, epoch }) {
    isBusy = true;
    result = null;
    page.redraw();
    const reply = await page.call("POST", `config/${action}`, { headers: { "If-Match": `"${revision}"` } });
    isBusy = false;
    const text = describe(reply, action, revision);
    if (!reply.ok) result = { text, isDone: false, holds: (now) => now.epoch === epoch || now.revision === reply.refusal.current_revision_id };
    else result = { text, isDone: true, holds: (now) => now.epoch <= (reply.value.epoch ?? epoch) };
    // Until the next reading, the buttons are those from before the action.
    if (reply.ok) done = { action, epoch };
    // The button is about to go.
    if (reply.ok && buttons.contains(document.activeElement)) outcome.focus();
    page.redraw();
  }

  /**
   * @param {Rollout} seen
   * @param {NonNullable<Rollout["undo_target"]>} target
   */
  async function undo(seen, target) {
    /** @type {(id: string, summary?: string) => import("./dom.js").Leaf[]} */
    const named = (id, summary) => [h("code", null, id), summary && ` (“${summary}”)`];
    const fate = revisions.rowOf(target.revision_id)?.fate;
    const text = [
      "Every node returns from ", ...named(seen.revision, revisions.rowOf(seen.revision)?.summary), " to ", ...named(target.revision_id, target.summary),
      fate && fate.failed_on > 0 && `, which ${failedOn(fate.failed_on, fate.applied_on + fate.failed_on)}`,
      ". If another revision is active by then, nothing changes.",
    ];
    if (await confirmed({ title: "Undo this revision?", text, action: "Undo" })) await send("undo", seen);
  }

  /** @param {State} state */
  function update(state) {
    const reading = state.readings.rollout, rollout = reading.value;
    if (!rollout) return;
    const { revision, epoch, undo_target: target } = rollout, isOff = () => isBusy || !reading.current;
    const button = (/** @type {string} */ label, /** @type {string} */ style, /** @type {() => Promise<void>} */ act) =>
      h("button", { key: label, type: "button", class: style, "aria-disabled": isOff(), onclick: () => isOff() || act() }, label);
    const doneNow = done?.epoch === epoch ? done.action : null;
    if (result && !result.holds(rollout)) result = null;
    revisions.update(state, rollout);
    patch(overview, summary(rollout, reading, revisions.rowOf(revision)?.summary, state.now));
    patch(buttons,
      rollout.confirm_seconds_left !== null && doneNow === null && button("Confirm", "primary", () => send("confirm", rollout)),
      target && doneNow !== "undo" && button("Undo…", "", () => undo(rollout, target)),
      doneNow !== "undo" && h("span", { key: "target", id: "undo-target", class: "soft" }, target
        ? ["returns to ", link("rollout", target.revision_id), target.summary && ` (“${target.summary}”)`]
        : ["There is nothing to undo. ", h("code", null, crewlet("config", "revert", "REVISION")), " returns to any revision below."]));
    patch(outcome, isBusy ? "Sending…" : result && h("span", { class: result.isDone ? null : "bad" }, result.text));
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
    ["Epoch", h("span", { class: "epoch" }, String(epoch)), `activated ${span(now - Date.parse(activated_at))} ago`, moment(activated_at)],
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
