/* The arithmetic of the view Budgets: fleet/spending.js. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { lastsFor, ranked, rate } from "../fleet/spending.js";
import { NOW, day } from "./fleet-state.js";

test("budgets are ranked by their fullest window, then by their spend", () => {
  const budgets = [["free", day(900, null)], ["half", day(1, 100), day(50, 100)], ["idle", day(0, 100)], ["full", day(9, 10)], ["small", day(5, null)]]
    .map(([seat, ...windows]) => ({ seat, windows }));
  assert.deepEqual(ranked(budgets).map(({ budget, part }) => [budget.seat, part]), [["full", 0.9], ["half", 0.5], ["idle", 0], ["free", null], ["small", null]]);
});

test("the rate is unknown at first, and then the mean of ten minutes", () => {
  const samples = (...all) => all.map(([seconds, spent]) => ({ at: seconds * 1000, spent }));
  assert.equal(rate([]), null);
  assert.equal(rate(samples([0, 0], [29, 500])), null);
  assert.equal(rate(samples([0, 0], [30, 500])), 1000);
  assert.equal(rate(samples([0, 0], [1, null], [1000, 9000], [1120, 9200])), 100);
});

test("a budget runs out only if its window lasts that long", () => {
  assert.equal(lastsFor(day(400, 1000), 60, NOW), 600_000);
  for (const [window, perMinute] of [[day(400, 1000), 9], [day(400, 1000), 0], [day(400, 1000), null], [day(400, null), 60], [day(1000, 1000), 60]]) {
    assert.equal(lastsFor(window, perMinute, NOW), null);
  }
});
