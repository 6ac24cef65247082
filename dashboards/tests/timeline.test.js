/* The sentences and the chart's data of the view Changes: fleet/timeline.js. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { counted, describe, together } from "../fleet/timeline.js";

test("a change has its sentence, and trouble has a lane of its own", () => {
  const said = (kind, names, more) => Object.values(describe({ kind, names, more })).slice(0, 2).join(": ");
  assert.equal(said("seats_taken", [..."abcd"], 96), "Seats: took a, b, c and 97 more");
  assert.equal(said("posture_changed", ["wait"]), "Company: took the posture wait");
  assert.equal(said("posture_changed", ["shed"]), "Trouble: took the posture shed");
  assert.equal(said("node_lost", ["n1:1"]), "Trouble: vanished");
  assert.match(said("newer", ["x"]), /does not know: x$/);
});

test("the same change of many nodes is one line", () => {
  const changes = [[99, "shed", "n1 sheds"], [98, "shed", "n2 sheds"], [60, "shed", "n3 sheds"], [59, "serve", ""]]
    .map(([seconds, text, why]) => ({ time: seconds * 1000, kind: "posture_changed", text, why }));
  assert.deepEqual(together(changes).map((run) => run.length), [2, 1, 1]);
  assert.equal(together(changes.map((change) => ({ ...change, kind: "node_lost" }))).length, 4);
});

test("changes are counted by step and lane, and one from a clock that is ahead stays in sight", () => {
  const changes = [[900_000, "Nodes"], [10_900, "Seats"], [10_100, "Seats"], [10_500, "Trouble"]].map(([time, lane]) => ({ time, lane }));
  assert.deepEqual(counted(changes, 120_000, 120_000), { period: [-2000, 121_000], times: [10_000, 120_000], counts: [[0, 1], [0, 0], [2, 0], [1, 0]] });
});
