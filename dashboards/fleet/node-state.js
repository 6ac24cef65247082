/* What a reading of the fleet says about each node. The first line and the Nodes view both ask here, so they agree.
   Tests: tests/attention.test.js. */

import { byName } from "./words.js";

/** @import { Change, Fault, Fleet, FleetNode } from "./types.js" */

/**
 * @typedef {object} Standing
 * @property {string} id
 * @property {FleetNode | null} node Null if only a fault still names it.
 * @property {"live" | "silent" | "gone" | "stopped"} presence A node that has stopped in order is not gone.
 * @property {number | null} silence In milliseconds.
 */

/** @typedef {Fault & { seenBy: string }} SeenFault */

/** The postures of a node that has given up on the current epoch. */
export const BEHIND = ["isolated", "shed", "stuck"];

/**
 * @param {Record<string, Fault[] | undefined>} byNode
 * @returns {SeenFault[]}
 */
export const seenFaults = (byNode) => Object.entries(byNode).flatMap(([seenBy, faults = []]) => faults.map((fault) => ({ ...fault, seenBy })));

/**
 * An entry of a map that the node sent. A node may be called "constructor".
 * @template T
 * @param {Record<string, T | undefined> | null} map
 * @param {string} name
 */
export const entry = (map, name) => map && Object.hasOwn(map, name) ? map[name] : undefined;

/**
 * Every node, in the order of their names. The fleet's list forgets a node after a minute, and a fault names it for longer.
 * @param {Fleet} fleet
 * @param {Change[]} changes
 * @returns {Standing[]}
 */
export function standings(fleet, changes) {
  const last = new Map(changes.filter(({ kind }) => kind.startsWith("node_")).map(({ node, kind }) => [node, kind]));
  /** @type {Map<string, FleetNode | null>} */
  const nodes = new Map(seenFaults(fleet.faults).filter(({ kind }) => kind === "node_silent").map(({ subject }) => [subject, null]));
  for (const node of fleet.nodes) nodes.set(node.id, node);
  return [...nodes].sort(([a], [b]) => byName(a, b)).map(([id, node]) => {
    const seconds = entry(fleet.silent_seconds, id), wasStopped = ["node_drains", "node_left"].includes(last.get(id) ?? "");
    const presence = node?.owner ? seconds === undefined ? "live" : "silent" : wasStopped ? "stopped" : "gone";
    return { id, node, presence, silence: seconds === undefined ? null : seconds * 1000 };
  });
}

/**
 * The nodes whose own reports are current.
 * @param {Fleet} fleet
 */
export const liveNodes = (fleet) => fleet.nodes.filter(({ id, owner }) => owner && entry(fleet.silent_seconds, id) === undefined);

/**
 * The seats whose holder is silent or gone. Their leases have not ended yet, so no other node works them.
 * @param {Fleet} fleet
 */
export function silentSeats(fleet) {
  const live = new Set(liveNodes(fleet).map(({ id }) => id));
  return fleet.seats.filter(({ node }) => !live.has(node));
}

/**
 * How far a node is with the target epoch.
 * @param {FleetNode} node
 * @param {number | null} target
 * @returns {"applied" | "failed" | "pending" | "unknown"}
 */
export function applyState({ config_epoch, config_status }, target) {
  if (target === null) return "unknown";
  if (config_epoch === null || config_epoch < target) return "pending";
  return config_status === "ok" ? "applied" : config_status === null ? "unknown" : "failed";
}
