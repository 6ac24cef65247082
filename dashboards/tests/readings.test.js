/* The age of readings (fleet/readings.js), and what the page remembers (fleet/memory.js). */

import assert from "node:assert/strict";
import { test } from "node:test";

import { EVENTS_MAX, Recorder, SAMPLES_MAX, SAMPLE_STEP_MS } from "../fleet/memory.js";
import { OVERDUE_AFTER_MS, Store, pageClock } from "../fleet/readings.js";
import { NOW, ago, day, fault } from "./fleet-state.js";

const VALUE = { nodes: [] }, ERROR = { status: 503, error: "unavailable" };
const message = (more) => ({ name: "fleet", read_at: ago(0), age_ms: 0, every_ms: 2000, ...more });

function storeWith(first = {}) {
  const store = new Store();
  store.heard(0);
  store.take(message({ value: VALUE, ...first }), 0);
  return store;
}

test("a reading has the age that the node gave it, and is overdue without the next one", () => {
  const store = storeWith({ age_ms: 1500 }), last = 500 + OVERDUE_AFTER_MS;
  assert.deepEqual(store.at(last).readings.fleet, { value: VALUE, error: null, age: last + 1500, current: true });
  assert.equal(store.at(last + 1).readings.fleet.current, false);
  assert.deepEqual(store.at(0).readings.budgets, { value: null, error: null, age: null, current: false });
});

test("an unchanged reading renews the same value", () => {
  const store = storeWith();
  store.take(message(), 60_000);
  const { value, age, current } = store.at(60_100).readings.fleet;
  assert.ok(value === VALUE && current);
  assert.equal(age, 100);
});

test("an error leaves the value old until a new value comes", () => {
  const store = storeWith();
  store.take(message({ error: ERROR }), 1000);
  store.take(message(), 2000);
  assert.deepEqual(store.at(3000).readings.fleet, { value: VALUE, error: ERROR, age: 3000, current: false });
  store.take(message({ value: VALUE }), 4000);
  assert.deepEqual(store.at(4000).readings.fleet, { value: VALUE, error: null, age: 0, current: true });
});

test("a lost connection makes every value old, also once the node is heard again", () => {
  const store = storeWith();
  store.lost("it stops");
  assert.deepEqual(store.at(900).link, { state: "lost", why: "it stops", isNew: false, silence: 900 });
  store.heard(1000);
  assert.deepEqual([store.at(1000).link.isNew, store.at(1000).readings.fleet.current], [true, false]);
  assert.equal(store.at(1001 + OVERDUE_AFTER_MS).link.isNew, false);
});

test("while its node has no quorum, only the health is current", () => {
  const store = storeWith();
  const currents = (faults) => {
    store.take(message({ name: "health", value: { faults } }), 0);
    return [store.at(0).readings.health.current, store.at(0).readings.fleet.current];
  };
  assert.deepEqual([currents([fault("no_quorum")]), currents([fault("log_dropped")])], [[true, false], [true, true]]);
});

test("the state has the node's time, however wrong the browser's clock is", () => {
  assert.equal(storeWith({ age_ms: 300 }).at(1000).now, NOW + 1300);
});

test("the page's clock counts a sleep, and does not go back", () => {
  let [wall, steady] = [1_000_000, 0];
  const clock = pageClock(() => wall, () => steady);
  const after = (wallMs, steadyMs) => {
    const before = clock();
    [wall, steady] = [wall + wallMs, steady + steadyMs];
    return clock() - before;
  };
  assert.deepEqual([after(100, 100), after(60_000, 0), after(-3_600_000, 100), after(60_000, 0)], [100, 60_000, 100, 60_000]);
});

test("each free seat has its own time, and a gap in the readings hides its start", () => {
  const recorder = new Recorder();
  const see = (free, now) => {
    recorder.fleet({ free }, now);
    return recorder.memory.free;
  };
  assert.deepEqual(see(["a"], 0), { lasted: 0, sawStart: false });
  assert.deepEqual(see(["a", "b"], 2000), { lasted: 2000, sawStart: false });
  assert.deepEqual(see(["b"], 5000), { lasted: 3000, sawStart: true });
  assert.equal(see([], 7000), null);
  assert.deepEqual(see(["c"], 600_000), { lasted: 0, sawStart: false });
});

test("the spend goes on over a new window, shows a gap, and is bounded", () => {
  const recorder = new Recorder(), see = (window, now) => recorder.budgets([{ seat: null, windows: [window] }], now);
  const next = { ...day(30, null), ends_at: ago(-90_000) };
  for (const [window, now] of [[day(500, null), 0], [day(550, null), 1000], [day(600, null), 5000], [next, 10_000], [next, 100_000]]) see(window, now);
  assert.deepEqual(recorder.memory.spend.map(({ spent }) => spent), [0, 100, 130, null, 130]);
  for (let i = 0; i < SAMPLES_MAX; i++) see(next, 200_000 + i * SAMPLE_STEP_MS);
  assert.equal(recorder.memory.spend.length, SAMPLES_MAX);
});

test("events are listed once, with their gaps and without good turns", () => {
  const recorder = new Recorder();
  for (const [id, type, failed] of [["a", "turn_ended", false], ["s", "turn_trigger_skipped", false], ["b", "turn_ended", true], ["c", "config_reloaded"], ["c", "config_reloaded"]]) recorder.event({ id, type, failed });
  recorder.gap("too old");
  assert.deepEqual(recorder.memory.events.map(({ id, gap }) => gap ?? id), ["too old", "c", "b"]);
  for (let id = 0; id < 2 * EVENTS_MAX; id++) recorder.event({ id, type: "config_reloaded" });
  assert.equal(recorder.memory.events.length, EVENTS_MAX);
});
