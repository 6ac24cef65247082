import assert from "node:assert/strict";
import { test } from "node:test";
import { outbox } from "../fleet/seat-outbox.js";

/** Sends each `[seat, text, status]`. Returns how each ended, and its id as a number that counts the distinct ids. */
async function run(...steps) {
  const [ids, seen] = [[], []];
  let status;
  const { send } = outbox(async (_method, _path, { body }) => {
    if (!ids.includes(body.id)) ids.push(body.id);
    seen.push(ids.indexOf(body.id));
    return status === 202 ? { ok: true, status, value: { id: body.id } } : { ok: false, refusal: { status, error: "any" } };
  });
  const ends = [];
  for (const [seat, text, reply] of steps) {
    status = reply;
    ends.push(`${(await send(seat, text)).end} ${seen.at(-1)}`);
  }
  return ends;
}

test("a retry after an unknown result has the same id", async () => {
  for (const status of [0, 408, 502, 503]) assert.deepEqual(await run(["a", "hi", status], ["a", "hi\n", 202]), ["unknown 0", "resent 0"]);
});

test("the same text after a success is a new message", async () => {
  assert.deepEqual(await run(["a", "hi", 202], ["a", "hi", 202]), ["sent 0", "sent 1"]);
});

test("another text or seat has its own id, and the first keeps its id", async () => {
  assert.deepEqual(await run(["a", "hi", 0], ["a", "ho", 202], ["b", "hi", 202], ["a", "hi", 202]), ["unknown 0", "sent 1", "sent 2", "resent 0"]);
});

test("a refusal is final only for a first attempt", async () => {
  assert.deepEqual(await run(["a", "hi", 429], ["a", "hi", 0], ["a", "hi", 429], ["a", "hi", 202]), ["refused 0", "unknown 1", "unknown 1", "resent 1"]);
});
