/* How full the budgets are, and how fast they fill. Tests: tests/spending.test.js. */

import { byName } from "./words.js";

/** @import { Budget, BudgetWindow, Memory } from "./types.js" */

/** From this share on, a budget needs attention. The alert in dashboards/prometheus has the same limit. */
export const NEARLY_SPENT = 0.9;

/** The rate is the mean over this time, and needs the shorter one at least. */
const RATE_OVER_MS = 10 * 60_000;
const RATE_AFTER_MS = 30_000;

/** @typedef {{ budget: Budget, fullest: BudgetWindow | null, part: number | null }} Ranked */

/**
 * Null without a ceiling.
 * @param {BudgetWindow} window
 */
export const share = ({ spent, ceiling }) => ceiling === null ? null : spent / ceiling;

/**
 * The node refuses a call that would exceed the ceiling, so a spent budget can have a small rest.
 * A refusal with much room left was under an earlier ceiling.
 * @param {BudgetWindow} window
 * @returns {"spent" | "nearly" | "fine"}
 */
export function fill(window) {
  const part = share(window) ?? 0;
  if (part < NEARLY_SPENT) return "fine";
  return part >= 1 || window.refused_at !== null ? "spent" : "nearly";
}

/**
 * The spent window that ends last, and of those the longest. Deliveries wait until its end. Null if none is spent.
 * @param {Budget | undefined} budget
 */
export function lastSpent(budget) {
  const spent = budget?.windows.filter((window) => fill(window) === "spent") ?? [];
  return spent.sort((a, b) => Date.parse(a.ends_at) - Date.parse(b.ends_at)).at(-1) ?? null;
}

/** @type {WeakMap<Budget[], Ranked[]>} */
const RANKED = new WeakMap();

/**
 * The budgets, the fullest first. A reading is sorted once, because it can have 10,000.
 * @param {Budget[]} budgets
 */
export function ranked(budgets) {
  const known = RANKED.get(budgets);
  if (known) return known;
  const spent = (/** @type {Ranked} */ { budget }) => budget.windows.at(-1)?.spent ?? 0;
  const all = budgets.map(withFullest)
    .sort((a, b) => (b.part ?? -1) - (a.part ?? -1) || spent(b) - spent(a) || byName(a.budget.seat ?? "", b.budget.seat ?? ""));
  RANKED.set(budgets, all);
  return all;
}

/**
 * @param {Budget} budget
 * @returns {Ranked}
 */
function withFullest(budget) {
  const weight = (/** @type {BudgetWindow} */ window) => (share(window) ?? 0) + (fill(window) === "spent" ? 1 : 0);
  const [fullest = null] = budget.windows.filter(({ ceiling }) => ceiling !== null).sort((a, b) => weight(b) - weight(a));
  return { budget, fullest, part: fullest && share(fullest) };
}

/**
 * The company's tokens per minute. Null while the page has seen too little.
 * @param {Memory["spend"]} samples
 */
export function rate(samples) {
  const last = samples.at(-1);
  const first = last && samples.find(({ at, spent }) => spent !== null && last.at - at <= RATE_OVER_MS);
  if (!first || first.spent === null || last.spent === null || last.at - first.at < RATE_AFTER_MS) return null;
  return Math.max(0, last.spent - first.spent) / (last.at - first.at) * 60_000;
}

/**
 * Milliseconds until the ceiling is reached at this rate. Null if the window ends first.
 * @param {BudgetWindow} window
 * @param {number | null} perMinute
 * @param {number} now
 */
export function lastsFor({ spent, ceiling, ends_at }, perMinute, now) {
  if (ceiling === null || !perMinute || spent >= ceiling) return null;
  const left = (ceiling - spent) / perMinute * 60_000;
  return now + left < Date.parse(ends_at) ? left : null;
}
