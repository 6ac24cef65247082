import assert from "node:assert/strict";
import { test } from "node:test";
import { filterSeats, indexSeats, rankSeats } from "../fleet/seat-index.js";

const node = (id, more) => ({ id, owner: `${id}:1`, roles: ["seats"], waits: [], ...more });
const held = (holder, ...names) => names.map((name) => ({ name, node: holder, token: 7 }));
const fleet = (more) => ({
  nodes: [node("n10"), node("n2", { waits: [{ count: 4, seats: ["wait", "both", "moved"] }] }), node("idle"), node("gate", { roles: ["ingress"] })],
  seats: [...held("n2", "wait", "both", "brake", "s10", "s1"), ...held("n10", "moved")],
  free: ["free"],
  unplaceable: [{ name: "pinned" }],
  paused: [{ seat: "both" }, { seat: "pinned" }],
  braked: [{ seat: "brake" }],
  silent_seconds: {},
  ...more,
});
const filter = (more) => ({ text: "", states: new Set(), node: "", ...more });
const handles = (groups) => groups.flatMap((group) => group.seats.map((seat) => seat.handle));

test("a seat has each of its states, the most urgent first", () => {
  const { seats, counts } = indexSeats(fleet());
  assert.deepEqual(Object.fromEntries([...seats].map(([handle, seat]) => [handle, seat.states.join()])), {
    wait: "waiting", both: "paused,waiting", brake: "braked", s10: "held", s1: "held", moved: "held", pinned: "unplaceable,paused", free: "free",
  });
  assert.deepEqual(counts, { unplaceable: 1, silent: 0, braked: 1, paused: 2, waiting: 2, free: 1, held: 3 });
});

test("groups begin with the seats without a holder, and include an idle node", () => {
  const { groups } = indexSeats(fleet());
  assert.deepEqual(groups.map((group) => [group.node, handles([group]).join()]), [
    [null, "free,pinned"], ["idle", ""], ["n2", "both,brake,s1,s10,wait"], ["n10", "moved"],
  ]);
});

test("a list that is unknown has no count", () => {
  const { counts } = indexSeats(fleet({ free: null, unplaceable: null, paused: null, braked: null }));
  assert.deepEqual([counts.free, counts.unplaceable, counts.paused, counts.braked], [null, null, null, null]);
});

test("waiting seats that a node does not name are counted", () => {
  const { groups, unnamed } = indexSeats(fleet());
  assert.deepEqual([unnamed, groups.find((group) => group.node === "n2").unnamed], [1, 1]);
});

test("a holder without a presence is silent, and its waits are unknown", () => {
  const { groups, unreported } = indexSeats(fleet({ nodes: [node("n2"), node("idle")], silent_seconds: { idle: 20 } }));
  assert.deepEqual(groups.filter((group) => group.isSilent).map((group) => group.node), ["idle", "n10"]);
  assert.deepEqual(unreported, ["n10"]);
});

test("the seats of a silent node are not held, and its last report of waits does not count", () => {
  const { seats, counts, unnamed, unreported } = indexSeats(fleet({ silent_seconds: { n2: 30 } }));
  assert.deepEqual([counts.silent, counts.waiting, counts.held, unnamed, unreported], [5, 0, 1, 0, ["n2"]]);
  assert.deepEqual(seats.get("both").states, ["silent", "paused"]);
  assert.equal(indexSeats(fleet({ silent_seconds: null })).counts.silent, null);
});

test("a search finds words of the handle and of the title", () => {
  const index = indexSeats(fleet(), new Map([["s1", "Head of Exports"], ["free", "Head of Sales"]]));
  const found = (text) => handles(filterSeats(index, filter({ text }))).join();
  assert.deepEqual(["head", "EXPORTS head", "s1 head"].map(found), ["free,s1", "s1", "s1"]);
});

test("a filter combines words, states and a node", () => {
  const found = (more) => handles(filterSeats(indexSeats(fleet()), filter(more))).join();
  assert.equal(found({ text: " B  th " }), "both");
  assert.equal(found({ text: ".*" }), "");
  assert.equal(found({ states: new Set(["paused", "free"]) }), "free,pinned,both");
  assert.equal(found({ states: new Set(["held"]), node: "n2", text: "0" }), "s10");
});

test("the exact match comes before the most urgent", () => {
  const { groups } = indexSeats(fleet());
  assert.deepEqual(rankSeats(groups, "s1 ").map((seat) => seat.handle), ["s1", "pinned", "brake", "both", "wait", "free", "s10", "moved"]);
});
