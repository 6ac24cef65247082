/* The looks of a hidden tab: fleet/session.js. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as settle } from "node:timers/promises";

import { Session } from "../fleet/session.js";

test("a hidden tab notices a node that has stopped answering, and its return", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  globalThis.document = { hidden: true, addEventListener() {} };
  let answers = true;
  t.mock.method(globalThis, "fetch", () => answers
    ? Promise.resolve(new Response(new ReadableStream({ start: (body) => body.enqueue(new TextEncoder().encode(":\n")) }), { headers: { "Content-Type": "text/event-stream" } }))
    : new Promise(() => {}));
  const seen = [];
  const session = new Session(null, null, { changed() {}, denied() {}, looked: () => seen.push(session.state().link.state) });
  for (const next of [false, true, false]) {
    for (let i = 0; i < 20; i++) await settle();
    t.mock.timers.tick(4_000);
    answers = next;
    t.mock.timers.tick(60_000);
  }
  session.end();
  assert.deepEqual(seen, ["live", "lost", "live"]);
});
