/* The cells of one node's row. What a silent or absent node reported last is not shown as its present. Tests: tests/browser. */

import { h } from "./dom.js";
import { inventoryOf } from "./inventory.js";
import { BEHIND, applyState, entry } from "./node-state.js";
import { badge, number, unknown } from "./parts.js";
import { count, some, span } from "./words.js";

/** @import { SeenFault, Standing } from "./node-state.js" */
/** @import { Fleet } from "./types.js" */

/** What other nodes see in a member. */
const SEEN = { member_unreachable: "unreachable", route_missing: "link missing", replica_behind: "replicas behind" };

/** The faults of a node that concern its broker. */
const OWN = { broker_down: "broker down", disk: "disk", store_damaged: "store damaged", no_quorum: "no quorum", write_refused: "writes refused", members_differ: "members differ" };

/** The faults that a node reports about the rest of the fleet. */
const ELSEWHERE = ["integration_failing", "node_silent", "provider_overrun", "role_missing", "webhook_loop"];

const none = () => h("span", { class: "soft" }, "none");

/** @param {Standing} standing */
const holdsNoSeats = ({ node }) => node?.roles?.includes("seats") === false;

/**
 * @param {Standing} standing
 * @param {SeenFault[]} faults
 */
export function stateCell({ id, node, presence, silence }, faults) {
  if (presence === "stopped") return [badge("soft", "stopped")];
  if (presence === "silent") return [badge("bad", `silent ${span(silence)}`)];
  if (presence === "gone") return [badge("bad", silence === null ? "gone" : `gone, silent ${span(silence)}`)];
  const posture = node?.posture ?? null;
  const others = faults.filter(({ seenBy, kind }) => seenBy === id && !ELSEWHERE.includes(kind) && !entry(SEEN, kind) && !entry(OWN, kind));
  return [
    node?.draining ? badge("soft", "drains") : posture === null ? unknown() : badge(BEHIND.includes(posture) ? "bad" : posture === "serve" ? "good" : "soft", posture),
    ...[...new Set(others.map(({ kind }) => kind))].map((kind) => badge("warn", kind.replaceAll("_", " "))),
  ];
}

/**
 * @param {Standing} standing
 * @param {number | null} target
 */
export function configCell({ node, presence }, target) {
  if (!node || presence !== "live") return [unknown()];
  switch (applyState(node, target)) {
    case "applied": return ["current"];
    case "failed": return [badge("bad", "failed"), h("span", { class: "error" }, node.config_error)];
    case "pending": return [node.config_epoch === null ? unknown() : badge("soft", node.config_status === "ok" ? "behind" : "behind, failed")];
    default: return [unknown()];
  }
}

/**
 * An API on loopback tells no host from another, so the broker's address stands below it.
 * @param {Standing} standing
 * @param {Fleet} fleet
 */
export function addressCell({ id }, fleet) {
  const { kind, api_address: api, broker_address: broker } = inventoryOf(fleet, id) ?? {};
  const part = kind && badge("soft", fleet.inventory?.leader === id ? `${kind}, leader` : kind);
  return api || broker || part ? [api && h("div", null, api), broker && h("div", { class: "soft route" }, `broker ${broker}`), part] : [unknown()];
}

/**
 * @param {Standing} standing
 * @param {Fleet} fleet
 */
export function rateCell(standing, fleet) {
  if (holdsNoSeats(standing)) return [none()];
  return [standing.presence === "live" ? number(inventoryOf(fleet, standing.id)?.turns_per_minute) : unknown()];
}

/** @param {Standing} standing */
export function turnsCell(standing) {
  const { node, presence } = standing;
  if (holdsNoSeats(standing)) return [none()];
  return presence !== "live" || !node || node.turns === null ? [unknown()] : [count(node.turns), h("span", { class: "soft" }, ` of ${count(node.max_concurrent)}`)];
}

/** @param {Standing} standing */
export function serversCell(standing) {
  const servers = standing.presence === "live" ? standing.node?.mcp : null;
  if (!servers) return [holdsNoSeats(standing) ? none() : unknown()];
  const named = (/** @type {string} */ wanted) => servers.filter(({ state }) => state === wanted).map(({ server }) => server);
  const [failed, running, starting] = [named("failed"), named("running"), named("starting")];
  const others = [running.length > 0 && `${running.length} running`, starting.length > 0 && `${starting.length} starting`].filter(Boolean).join(", ");
  return servers.length === 0 ? [none()] : [failed.length > 0 && badge("bad", `${some(failed)} failed`), others];
}

/**
 * @param {Standing} standing
 * @param {Fleet} fleet
 * @param {SeenFault[]} faults
 */
export function brokerCell({ id, presence }, fleet, faults) {
  const found = new Set(faults.flatMap(({ kind, subject, seenBy }) => (subject === id && entry(SEEN, kind)) || (seenBy === id && entry(OWN, kind)) || []));
  if (found.size > 0) return [...found].map((text) => badge("bad", text));
  // The margin knows it before a fault does.
  if (fleet.margin?.reasons.includes(`${id} is away or behind`)) return [badge("warn", "away or behind")];
  return presence === "live" && entry(fleet.faults, id) ? ["no fault"] : [unknown()];
}
