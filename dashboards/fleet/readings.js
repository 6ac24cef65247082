/* The newest reading of each view, with its age. It alone decides whether a value is current.
   Times are milliseconds on the page's own clock, which is never compared with the node's. Tests: tests/readings.test.js. */

/** @import { Fault, Link, Reading, Readings, Refusal } from "./types.js" */

/**
 * @typedef {{ name: string, read_at: string, age_ms: number, every_ms: number | null, value?: unknown, error?: Refusal }} ViewMessage
 * @typedef {{ value: any, error: Refusal | null, readAt: number | null, dueAt: number }} Entry
 */

/** How late a reading may be. The node reports a reading that hangs for 5 s by itself. */
export const OVERDUE_AFTER_MS = 8_000;

const NO_QUORUM = { status: 503, error: "unavailable", detail: "this node has no quorum" };

export class Store {
  /** @type {Map<string, Entry>} */
  #entries = new Map();
  /** @type {Link["state"]} */
  #link = "connecting";
  #why = "";
  #openedAt = -Infinity;
  /** @type {number | null} */
  #heardAt = null;
  /** @type {number | null} What turns the page's clock into the node's. */
  #offset = null;

  /** @param {number} now */
  opened(now) {
    this.#openedAt = now;
    if (this.#link === "live") this.#link = "connecting";
  }

  /** @param {number} now */
  heard(now) {
    if (this.#link === "lost") this.opened(now);
    [this.#link, this.#why, this.#heardAt] = ["live", "", now];
  }

  /**
   * After a lost connection, a value is current again only once the node has repeated it.
   * @param {string} why
   */
  lost(why) {
    [this.#link, this.#why] = ["lost", why];
    for (const entry of this.#entries.values()) entry.dueAt = -Infinity;
  }

  /**
   * @param {ViewMessage} message
   * @param {number} now
   */
  take({ name, read_at, age_ms, every_ms, value, error }, now) {
    const before = this.#entries.get(name), readAt = now - age_ms;
    const entry = { value: before?.value ?? null, error: error ?? null, readAt: before?.readAt ?? null, dueAt: readAt + (every_ms ?? 0) };
    if (value !== undefined) Object.assign(entry, { value, readAt });
    // A message without a value repeats the one before, which may be an error.
    else if (!error) Object.assign(entry, before?.error ? { error: before.error } : { readAt });
    this.#entries.set(name, entry);
    const offset = Date.parse(read_at) - readAt;
    if (!Number.isNaN(offset)) this.#offset = offset;
  }

  /** @param {...string} names */
  forget(...names) {
    for (const name of names) this.#entries.delete(name);
  }

  /**
   * @param {number} now
   * @returns {{ now: number, link: Link, readings: Readings }}
   */
  at(now) {
    /** @type {Fault[]} */
    const faults = this.#entries.get("health")?.value?.faults ?? [];
    // The next reading of a slow view is seconds away, and a minority of the brokers still answers from its old replicas.
    const cutOff = faults.some(({ kind }) => kind === "no_quorum") ? NO_QUORUM : null;
    /** @type {(name: string) => Reading<any>} */
    const reading = (name) => {
      const { value = null, error: own = null, readAt = null, dueAt = -Infinity } = this.#entries.get(name) ?? {};
      const error = own ?? (name === "health" ? null : cutOff);
      const current = value !== null && !error && now <= dueAt + OVERDUE_AFTER_MS;
      return { value, error, age: value === null || readAt === null ? null : now - readAt, current };
    };
    return {
      now: now + (this.#offset ?? 0),
      link: {
        state: this.#link, why: this.#why, isNew: now - this.#openedAt <= OVERDUE_AFTER_MS,
        silence: this.#heardAt === null ? null : now - this.#heardAt,
      },
      readings: {
        health: reading("health"), fleet: reading("fleet"), budgets: reading("budgets"), rollout: reading("rollout"),
        changes: reading("changes"), dead_letters: reading("dead_letters"), seat: reading("seat"), seat_log: reading("seat_log"),
      },
    };
  }
}

/**
 * A clock that never goes back, and goes on while the computer sleeps. Neither of the browser's clocks does both.
 * @param {() => number} wall
 * @param {() => number} steady
 */
export function pageClock(wall = Date.now, steady = () => performance.now()) {
  const start = wall() - steady();
  let [slept, lead] = [0, start];
  return () => {
    const ticks = steady(), ahead = wall() - ticks;
    // The wall clock has whole milliseconds, so only a leap counts.
    if (ahead - lead > 500) slept += ahead - lead;
    lead = ahead;
    return start + ticks + slept;
  };
}
