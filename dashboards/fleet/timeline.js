/* Changes as sentences, in lanes, and counted over time. Tests: tests/timeline.test.js. */

import { groups, some } from "./words.js";

/** @import { Change, Tone } from "./types.js" */

/** From top to bottom. `style` is the colour of charts.js. */
export const LANES = [{ name: "Nodes", style: 0 }, { name: "Company", style: 2 }, { name: "Seats", style: 3 }, { name: "Trouble", style: 1 }];

/** How many steps the time axis has. */
const STEPS = 120;

const TOGETHER_MS = 30_000;

/**
 * @param {Change} change
 * @returns {{ lane: string, tone: Tone, text: string }}
 */
export function describe({ kind, names, more = 0 }) {
  const named = some(names, names.length + more);
  const as = (/** @type {string} */ lane, /** @type {string} */ text) => ({ lane, text, tone: /** @type {Tone} */ (lane === "Trouble" ? "bad" : "soft") });
  switch (kind) {
    case "node_joined": return as("Nodes", "joined");
    case "node_drains": return as("Nodes", "began to drain");
    case "node_left": return as("Nodes", "stopped");
    case "node_lost": return as("Trouble", "vanished");
    case "config_activated": return as("Company", `activated ${named}`);
    case "posture_changed": return as(["serve", "wait"].includes(named) ? "Company" : "Trouble", `took the posture ${named}`);
    case "seats_taken": return as("Seats", `took ${named}`);
    case "seats_given_up": return as("Seats", `gave up ${named}`);
    case "seat_paused": return as("Seats", `paused ${named}`);
    case "seat_resumed": return as("Seats", `resumed ${named}`);
    case "seat_braked": return as("Trouble", `holds back ${named} after crashes`);
    case "seat_retried": return as("Seats", `started ${named} again`);
    default: return as("Nodes", `recorded a change that this page does not know: ${named}`);
  }
}

/**
 * Joins neighbours that say the same of different nodes: a rollout changes the posture of 100 nodes at once.
 * @template {{ time: number, kind: string, text: string, why?: string }} T
 * @param {T[]} changes The newest first.
 * @returns {[T, ...T[]][]}
 */
export function together(changes) {
  /** @type {[T, ...T[]][]} */
  const runs = [];
  for (const change of changes) {
    const run = runs.at(-1), first = run?.[0];
    // Each node explains its posture in words of its own.
    const isSame = first?.text === change.text && (first.why === change.why || change.kind === "posture_changed");
    if (run && isSame && run[0].time - change.time <= TOGETHER_MS) run.push(change);
    else runs.push([change]);
  }
  return runs;
}

/**
 * The period of the chart, and for each step with a change, its time and the count in each lane.
 * @param {{ time: number, lane: string }[]} changes
 * @param {number} length Of the period.
 * @param {number} now
 */
export function counted(changes, length, now) {
  const step = length / STEPS, end = Math.ceil(now / step) * step;
  // Another node's clock may be ahead.
  const steps = [...groups(changes, ({ time }) => String(Math.min(Math.floor(time / step) * step, end)))].sort(([a], [b]) => Number(a) - Number(b));
  return {
    period: /** @type {[number, number]} */ ([end - length - 2 * step, end + step]),
    times: steps.map(([time]) => Number(time)),
    counts: LANES.map(({ name }) => steps.map(([, all]) => all.filter(({ lane }) => lane === name).length)),
  };
}
