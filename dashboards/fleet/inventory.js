/* The fleet's name, versions, throughput, backup and size as text. Tests: tests/inventory.test.js. */

import { entry, liveNodes } from "./node-state.js";
import { UNKNOWN, byName, count, groups, plural, span } from "./words.js";

/** @import { Fleet } from "./types.js" */

/**
 * The company and the cluster. Empty if neither is known.
 * @param {Fleet | null} fleet
 */
export const fleetName = (fleet) => [fleet?.inventory?.company, fleet?.inventory?.cluster].filter(Boolean).join(" · ");

/**
 * @param {Fleet} fleet
 * @param {string} id
 */
export const inventoryOf = (fleet, id) => entry(fleet.inventory?.nodes ?? null, id);

/** @typedef {[string | null, string | null]} Fact A figure, which is null if unknown, and its note. */

/**
 * @param {Fleet} fleet
 * @returns {Fact}
 */
export function versions(fleet) {
  const all = [...groups(liveNodes(fleet), ({ version }) => version ?? UNKNOWN)].sort(([a], [b]) => byName(a, b));
  if (all.length > 1) return ["mixed", all.map(([version, nodes]) => `${version} on ${count(nodes.length)}`).join(", ")];
  const only = all[0]?.[0] ?? UNKNOWN;
  return only === UNKNOWN ? [null, null] : [only, "on every live node"];
}

/**
 * The sum is unknown if one node's rate is.
 * @param {Fleet} fleet
 * @returns {Fact}
 */
export function throughput(fleet) {
  const workers = liveNodes(fleet).filter(({ roles }) => roles?.includes("seats") ?? true);
  const rates = workers.flatMap(({ id }) => inventoryOf(fleet, id)?.turns_per_minute ?? []), sum = count(rates.reduce((a, b) => a + b, 0));
  return rates.length === workers.length ? [sum, "in the last minute"] : [null, null];
}

/**
 * @param {Fleet} fleet
 * @returns {Fact}
 */
export function lastBackup({ inventory }) {
  const seconds = inventory?.backup?.age_seconds;
  if (seconds === undefined) return [null, null];
  return seconds === null ? ["none", "no backup is recorded"] : [`${span(seconds * 1000)} ago`, null];
}

/**
 * What each member stores.
 * @param {Fleet} fleet
 * @returns {Fact}
 */
export function storeSize({ inventory }) {
  if (!inventory?.store) return [null, null];
  const { buckets } = inventory.store, [largest] = buckets;
  if (!largest) return ["in memory", null];
  const sum = (/** @type {"records" | "bytes"} */ field) => buckets.reduce((total, bucket) => total + bucket[field], 0);
  const mebibytes = Math.ceil(sum("bytes") / 2 ** 20);
  return [mebibytes < 1024 ? `${count(mebibytes)} MiB` : `${(mebibytes / 1024).toFixed(1)} GiB`, `${plural(sum("records"), "record")}; largest: ${largest.name}`];
}
