/* The page's connection to its node: one stream, and what it has delivered.

   A browser has six connections to a host, so a hidden tab closes its stream. It looks once a minute, to keep its title.
   Tests: tests/session.test.js, tests/browser. */

import { Recorder } from "./memory.js";
import { Store, pageClock } from "./readings.js";
import { Stream } from "./stream.js";

/** @import { Refusal } from "./types.js" */

const VIEWS = "health,fleet,budgets,rollout,changes,dead_letters";

const LOOK_EVERY_MS = 60_000;
const LOOK_FOR_MS = 4_000;

/**
 * @typedef {object} Watcher
 * @property {() => void} changed
 * @property {() => void} looked A hidden tab has new readings, and closes its stream now.
 * @property {(refusal: Refusal) => void} denied
 */

export class Session {
  #clock = pageClock();
  #store = new Store();
  #recorder = new Recorder();
  #ended = new AbortController();
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;
  #stream;
  #watcher;
  #seat;

  /**
   * @param {string | null} token
   * @param {string | null} seat
   * @param {Watcher} watcher
   */
  constructor(token, seat, watcher) {
    this.token = token;
    this.#seat = seat;
    this.#watcher = watcher;
    this.#stream = new Stream({
      heard: () => this.#store.heard(this.#clock()),
      message: (type, data) => this.#take(type, data),
      lost: (why) => {
        this.#store.lost(why);
        watcher.changed();
      },
      denied: watcher.denied,
    });
    document.addEventListener("visibilitychange", () => this.#followVisibility(), { signal: this.#ended.signal });
    if (document.hidden) this.#look();
    else this.#open();
  }

  state() {
    return { ...this.#store.at(this.#clock()), memory: this.#recorder.memory };
  }

  /**
   * Adds the readings of one seat, and drops those of the seat before.
   * @param {string | null} seat
   */
  watch(seat) {
    if (seat === this.#seat) return;
    this.#seat = seat;
    this.#store.forget("seat", "seat_log");
    if (!document.hidden) this.#connect();
  }

  end() {
    this.#ended.abort();
    clearTimeout(this.#timer);
    this.#stream.close();
  }

  #open() {
    clearTimeout(this.#timer);
    this.#store.opened(this.#clock());
    this.#connect();
  }

  #connect() {
    this.#stream.open(`events/stream?views=${VIEWS}${this.#seat === null ? "" : `&seat=${encodeURIComponent(this.#seat)}`}`, this.token);
  }

  #followVisibility() {
    if (document.hidden) this.#rest();
    else this.#open();
  }

  #look() {
    this.#open();
    this.#timer = setTimeout(() => {
      // A look ends before the stream notices a silence.
      if (this.state().link.state === "connecting") this.#store.lost("The node does not answer.");
      this.#rest();
    }, LOOK_FOR_MS);
  }

  #rest() {
    clearTimeout(this.#timer);
    this.#stream.close();
    this.#timer = setTimeout(() => this.#look(), LOOK_EVERY_MS);
    this.#watcher.looked();
  }

  /**
   * @param {string} type
   * @param {any} data
   */
  #take(type, data) {
    if (type === "view") {
      this.#store.take(data, this.#clock());
      const { now, readings: { fleet, budgets } } = this.state();
      if (data.name === "fleet" && fleet.current && fleet.value) this.#recorder.fleet(fleet.value, now);
      if (data.name === "budgets" && budgets.current && budgets.value) this.#recorder.budgets(budgets.value, now);
    } else if (type === "event") this.#recorder.event(data);
    else if (type === "gap") this.#recorder.gap(data.why);
    this.#watcher.changed();
  }
}
