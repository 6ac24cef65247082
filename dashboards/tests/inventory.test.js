import assert from "node:assert/strict";
import { test } from "node:test";
import { fleetName, lastBackup, storeSize, throughput, versions } from "../fleet/inventory.js";
import { node } from "./fleet-state.js";

const nodes = [node("n1", { version: "0.10.0" }), node("n2", { version: "0.2.0" }), node("n3", { version: "0.2.0", roles: ["data"] })];
const fleet = (inventory, silent_seconds = {}) => ({ nodes, inventory, silent_seconds });

test("the name has the parts that are known", () => {
  assert.deepEqual([null, fleet(), fleet({ company: "Acme" }), fleet({ company: "Acme", cluster: "eu" })].map(fleetName), ["", "", "Acme", "Acme · eu"]);
});

test("an unknown backup differs from none", () => {
  assert.deepEqual([null, { age_seconds: null }, { age_seconds: 0 }, { age_seconds: 7200 }].map((backup) => lastBackup(fleet({ backup }))[0]), [null, "none", "0 s ago", "2 h ago"]);
});

test("throughput counts live nodes with seats, and never an unknown rate as zero", () => {
  const sum = (a, b, silent) => throughput(fleet({ nodes: { n1: { turns_per_minute: a }, n2: { turns_per_minute: b } } }, silent))[0];
  assert.deepEqual([sum(3, 4), sum(0, 0), sum(3, null), sum(null, null), sum(3, 4, { n2: 30 })], ["7", "0", null, null, "3"]);
});

test("mixed versions are counted", () => {
  assert.deepEqual(versions(fleet()), ["mixed", "0.2.0 on 2, 0.10.0 on 1"]);
  assert.deepEqual(versions(fleet(undefined, { n1: 30 })), ["0.2.0", "on every live node"]);
});

test("the store's size is the sum of its buckets, and unknown without them", () => {
  const buckets = [{ name: "ledger", records: 2000, bytes: 2 ** 31 }, { name: "inbox", records: 5, bytes: 2 ** 29 }];
  assert.deepEqual([fleet({}), fleet({ store: { buckets } })].map(storeSize), [[null, null], ["2.5 GiB", "2,005 records; largest: ledger"]]);
});
