/* The items about the company's configuration: no company, applies that failed or lag, and a change that waits for its
   confirmation. Tests: tests/attention.test.js. */

import { quoted, routeTo } from "./attention-item.js";
import { BEHIND, applyState, liveNodes } from "./node-state.js";
import { UNDO } from "./waits.js";
import { count, crewlet, plural, some, span, subject } from "./words.js";

/** @import { Fleet, FleetNode, Item, Reading, Rollout } from "./types.js" */

/** A good rollout takes 45 s at most, and a node's report up to 15 s more. */
export const APPLIED_WITHIN_MS = 60_000;

const ROLLOUT = { view: "rollout", name: null };

/** @type {Item} */
export const NO_COMPANY = {
  key: "no_company", level: "warn", title: "The fleet has no company yet", details: [],
  advice: "Write a company document with its seats and providers, and apply it.", commands: [crewlet("config", "apply", "FILE", "--wait")],
};

/**
 * @param {Fleet} fleet
 * @param {Rollout | null} rollout
 * @param {number} now
 * @returns {Item[]}
 */
export function applyItems(fleet, rollout, now) {
  const target = fleet.target_epoch, live = liveNodes(fleet).filter(({ draining }) => !draining);
  const failed = live.filter((node) => applyState(node, target) === "failed");
  // The two readings differ for a moment after an activation. A node that has just started has its own time to apply.
  const isLate = (/** @type {FleetNode} */ { started_at, posture }) => BEHIND.includes(posture ?? "") || (rollout?.epoch === target
    && now - Math.max(Date.parse(rollout.activated_at), started_at === null ? 0 : Date.parse(started_at)) > APPLIED_WITHIN_MS);
  const late = live.filter((node) => applyState(node, target) === "pending" && isLate(node)).map(({ id }) => id);
  return [
    ...failed.length > 0 ? [failedItem(failed, live, target, rollout?.undo_target !== null)] : [],
    ...late.length > 0 ? [lateItem(late)] : [],
  ];
}

/**
 * @param {FleetNode[]} failed
 * @param {FleetNode[]} live
 * @param {number | null} target
 * @param {boolean} mayUndo
 * @returns {Item}
 */
function failedItem(failed, live, target, mayUndo) {
  const names = failed.map(({ id }) => id), worksElsewhere = live.some((node) => applyState(node, target) === "applied");
  const where = failed.length === 1 ? `node ${names[0]}` : failed.length === live.length ? "every node" : `${count(failed.length)} of ${plural(live.length, "node")}`;
  const orUndo = mayUndo ? ", or undo the change" : "";
  return {
    key: "apply_failed", level: "bad", title: `The rollout failed on ${where}`, route: ROLLOUT,
    details: quoted(failed.map(({ id, config_error }) => [id, config_error ?? "the node gave no reason"])),
    advice: worksElsewhere ? `Other nodes applied it. Repair the nodes that failed and reload${orUndo}.`
      : `A failed apply changes nothing on a node. Correct the document and apply it${orUndo}.`,
    commands: worksElsewhere ? [crewlet("explain", names[0] ?? "NODE"), crewlet("config", "reload", "--wait"), UNDO]
      : [UNDO, crewlet("config", "apply", "FILE", "--wait")],
  };
}

/**
 * @param {string[]} names
 * @returns {Item}
 */
const lateItem = (names) => ({
  key: "apply_late", level: "warn", title: `${subject("node", names, "has", "have")} not applied the current revision`,
  details: names.length > 1 ? [some(names)] : [], route: routeTo("nodes", names),
  advice: "An apply takes seconds. Ask the node what it waits for.", commands: [crewlet("explain", names[0] ?? "NODE")],
});

/**
 * The time until a revision is undone, counted down between two readings. Null if it needs no confirmation.
 * @param {Reading<Rollout>} reading
 */
export function confirmWithin({ value, age }) {
  const seconds = value?.confirm_seconds_left ?? null;
  return seconds === null ? null : Math.max(0, seconds * 1000 - (age ?? 0));
}

/**
 * @param {Reading<Rollout>} reading
 * @returns {Item[]}
 */
export function confirmItems(reading) {
  const left = reading.current ? confirmWithin(reading) : null;
  return left === null ? [] : [{
    key: "unconfirmed", level: "warn", title: "A change waits for its confirmation", route: ROLLOUT,
    details: [`The fleet undoes ${reading.value?.revision} ${left > 0 ? `in ${span(left)}` : "now"}.`],
    advice: "Confirm it if it works, or undo it.", commands: [crewlet("config", "confirm"), UNDO],
  }];
}
