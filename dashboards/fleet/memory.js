/* What the page has seen since it opened, which no route tells: how long seats have lacked a holder, the company's spend,
   and events. All of it is bounded. Tests: tests/readings.test.js. */

/** @import { Budget, BudgetWindow, Fleet, FleetEvent, Memory } from "./types.js" */

export const EVENTS_MAX = 100;

/** One sample in each step: two hours in all. */
export const SAMPLES_MAX = 1440;
export const SAMPLE_STEP_MS = 5_000;

/** Readings that are further apart leave a gap: the page did not see what happened in between. */
const GAP_MS = 45_000;

export class Recorder {
  /** @type {Map<string, { at: number, sawStart: boolean }>} */
  #free = new Map();
  #freeReadAt = -Infinity;
  /** @type {BudgetWindow | null} */
  #month = null;
  #spent = 0;
  #gaps = 0;
  /** @type {Memory} */
  #memory = { free: null, spend: [], events: [] };

  get memory() {
    return this.#memory;
  }

  /**
   * @param {Fleet} fleet A current reading.
   * @param {number} now
   */
  fleet({ free }, now) {
    if (free === null) return;
    const before = this.#free, sawStart = now - this.#freeReadAt < GAP_MS;
    this.#free = new Map(free.map((seat) => [seat, before.get(seat) ?? { at: now, sawStart }]));
    this.#freeReadAt = now;
    let longest = null;
    for (const seen of this.#free.values()) if (!longest || seen.at < longest.at) longest = seen;
    this.#memory = { ...this.#memory, free: longest && { lasted: now - longest.at, sawStart: longest.sawStart } };
  }

  /**
   * @param {Budget[]} budgets A current reading.
   * @param {number} now
   */
  budgets(budgets, now) {
    const month = budgets.find(({ seat }) => seat === null)?.windows.at(-1), last = this.#memory.spend.at(-1);
    if (!month || (last && now - last.at < SAMPLE_STEP_MS)) return;
    // A new window counts from zero.
    if (this.#month) this.#spent += month.ends_at === this.#month.ends_at ? month.spent - this.#month.spent : month.spent;
    this.#month = month;
    const gap = last && now - last.at > GAP_MS ? [{ at: last.at + 1, spent: null }] : [];
    this.#memory = { ...this.#memory, spend: [...this.#memory.spend, ...gap, { at: now, spent: this.#spent }].slice(-SAMPLES_MAX) };
  }

  /**
   * Turns that ended well and skipped deliveries are left out. They would push every other event off the list.
   * @param {FleetEvent} event
   */
  event(event) {
    if (!["turn_ended", "turn_trigger_skipped"].includes(event.type) || event.failed) this.#list(event);
  }

  /** @param {string} why */
  gap(why) {
    this.#list({ id: `gap ${++this.#gaps}`, gap: why });
  }

  /** @param {Memory["events"][number]} entry */
  #list(entry) {
    const others = this.#memory.events.filter(({ id }) => id !== entry.id);
    this.#memory = { ...this.#memory, events: [entry, ...others].slice(0, EVENTS_MAX) };
  }
}
