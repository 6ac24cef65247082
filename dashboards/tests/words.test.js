/* Text and addresses: fleet/words.js and route.js. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";

import { href, parseRoute } from "../fleet/route.js";
import { capital, count, moment, percent, quote, some, span, withMoments } from "../fleet/words.js";

test("a missing value is unknown, and zero is zero", () => {
  for (const print of [count, span, moment]) assert.deepEqual([print(null), print(undefined)], ["unknown", "unknown"]);
  assert.deepEqual([count(0), count(12_345), span(0)], ["0", "12,345", "0 s"]);
});

test("durations, shares and lists", () => {
  assert.deepEqual([-5, 119, 120, 7199, 7200, 172_800].map((seconds) => span(seconds * 1000)), ["0 s", "119 s", "2 min", "119 min", "2 h", "2 days"]);
  assert.deepEqual([0, 0.001, 0.29, 0.999, 1].map(percent), ["0 %", "< 1 %", "29 %", "99 %", "100 %"]);
  assert.deepEqual([some(["a"]), some(["a", "b", "c"]), some([..."abcde"]), some(["a"], 40)], ["a", "a, b and c", "a, b, c and 2 more", "a and 39 more"]);
});

test("a time has one spelling, also inside a sentence of the node", () => {
  const time = moment("2027-01-05T00:00:00Z");
  assert.match(time, /^2027-01-0[45] \d\d:\d\d:00$/);
  assert.match(moment(Date.now()), /^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d$/);
  assert.equal(withMoments("until 2027-01-05T00:00:00.25Z, or 2027-01-05T09:00:00+09:00[Asia/Tokyo]."), `until ${time}, or ${time}.`);
});

test("a sentence begins with a capital, unless it begins with a name", () => {
  assert.deepEqual(["no leader", "away.", "n1 is away", "no_quorum: 1 of 3"].map(capital), ["No leader", "Away.", "n1 is away", "no_quorum: 1 of 3"]);
});

test("a shell reads each quoted argument back", () => {
  const words = ["n1", "", "a b", "it's", "$HOME", "`echo x`", "a;b", "*", "~", "#", "\\", "a\nb", "ü", "\"", "a\n"];
  assert.deepEqual(execFileSync("sh", ["-c", `printf '%s\\0' ${words.map(quote).join(" ")}`], { encoding: "utf8" }).split("\0").slice(0, -1), words);
});

test("an address keeps any name, and a wrong one shows the nodes", () => {
  for (const name of [null, "ada", "a/b #%?", "ü"]) assert.deepEqual(parseRoute(href("seats", name)), { view: "seats", name });
  for (const hash of ["", "#", "#constructor", "#nothing/ada"]) assert.deepEqual(parseRoute(hash), { view: "nodes", name: null });
  assert.deepEqual(parseRoute("#seats/%E0"), { view: "seats", name: "%E0" });
});
