/* The items about faults, absent nodes and the margin. One dead node raises four faults on every other node, so each
   consequence joins the item of its cause. Tests: tests/attention.test.js. */

import { earliest, quoted, routeTo } from "./attention-item.js";
import { FAULTS, OTHER_FAULT } from "./faults.js";
import { entry, seenFaults, silentSeats, standings } from "./node-state.js";
import { byName, count, crewlet, groups, some, span, subject } from "./words.js";

/** @import { SeenFault, Standing } from "./node-state.js" */
/** @import { Change, Fleet, Health, Item, Margin } from "./types.js" */

/** Faults of a node itself, and faults that others see in it. In each list, a kind explains those after it. */
const OWN = ["store_damaged", "disk", "broker_down"];
const SEEN = ["node_silent", "member_unreachable", "route_missing", "replica_behind"];

/** The keys of the items that explain why the store does not answer. */
export const STORE_CAUSES = [...OWN, "no_quorum", "restore_unfinished"];

/**
 * @param {Health | null} health
 * @param {Fleet | null} fleet
 * @param {Change[]} changes
 * @returns {Item[]}
 */
export function brokerItems(health, fleet, changes) {
  const reported = seenFaults({ ...fleet?.faults, ...health && { [health.node]: health.faults } });
  const named = new Set(reported.filter(({ kind }) => SEEN.includes(kind)).map((fault) => fault.subject));
  // The fleet can do without a node that was stopped, unless a fault names it: then it is a member.
  const absent = (fleet ? standings(fleet, changes) : []).filter(({ id, presence }) => presence !== "live" && (presence !== "stopped" || named.has(id)));
  const faults = [...absent.map(({ id }) => ({ kind: "node_silent", subject: id, detail: "", since: "", seenBy: "" })), ...reported];
  const byCause = groups(faults, causeAmong(faults, health?.node ?? null));
  const order = Object.keys(FAULTS), rank = (/** @type {string} */ kind) => order.includes(kind) ? order.indexOf(kind) : order.length;
  const items = [...byCause].sort(([a], [b]) => rank(a) - rank(b)).map(([kind, all]) => faultItem(kind, all));
  const silent = items.find(({ key }) => key === "node_silent");
  if (silent) describeAbsence(silent, byCause.get("node_silent") ?? [], absent);
  if (silent && fleet) describeSeats(silent, fleet);
  return fleet ? withMargin(items, byCause, fleet.margin) : items;
}

/**
 * Returns a function that names the kind of fault which explains a fault.
 * @param {SeenFault[]} faults
 * @param {string | null} thisNode
 */
function causeAmong(faults, thisNode) {
  /** @type {Map<string, string>} */
  const worst = new Map();
  for (const kind of [...OWN, ...SEEN]) {
    for (const fault of faults.filter((one) => one.kind === kind)) {
      const node = OWN.includes(kind) ? fault.seenBy : fault.subject;
      if (!worst.has(node)) worst.set(node, kind);
    }
  }
  const isCutOff = faults.some(({ kind, seenBy }) => kind === "no_quorum" && seenBy === thisNode);
  return (/** @type {SeenFault} */ { kind, subject: about, seenBy }) => {
    const own = OWN.find((one) => one === worst.get(seenBy)), cause = worst.get(about) ?? kind;
    if (OWN.includes(kind) || kind === "no_quorum") return own ?? kind;
    if (!SEEN.includes(kind)) return kind;
    return isCutOff && !OWN.includes(cause) ? OWN.find((one) => one === worst.get(thisNode ?? "")) ?? "no_quorum" : cause;
  };
}

/** @param {string[]} names */
const distinct = (names) => [...new Set(names)].filter((name) => name !== "").sort(byName);

/**
 * @param {string} kind
 * @param {SeenFault[]} all The faults of this kind, and their consequences.
 * @returns {Item}
 */
function faultItem(kind, all) {
  const { level, title, advice, commands = [crewlet("fleet")] } = entry(FAULTS, kind) ?? OTHER_FAULT;
  const own = all.filter((fault) => fault.kind === kind), others = all.filter((fault) => fault.kind !== kind);
  const [nodes, subjects] = [distinct(own.map(({ seenBy }) => seenBy)), distinct(own.map((fault) => fault.subject))];
  const unreachable = distinct(others.filter((fault) => fault.kind === "member_unreachable").map((fault) => fault.subject));
  const reported = own.filter(({ seenBy }) => seenBy !== "");
  const said = reported.map(({ seenBy, subject: about, detail }) => /** @type {[string, string]} */ ([seenBy, detail.includes(about) ? detail : `${about}: ${detail}`]));
  return {
    key: kind, level, title: title(nodes, subjects), advice, commands,
    details: [
      ...kind === "node_silent" ? [] : quoted(said),
      ...unreachable.length > 0 ? [`The ${unreachable.length > 1 ? "brokers" : "broker"} of ${some(unreachable)} cannot be reached.`] : [],
    ],
    route: routeTo("nodes", SEEN.includes(kind) ? subjects : nodes),
    since: earliest(reported.map(({ since }) => since)),
  };
}

/**
 * @param {Item} item
 * @param {SeenFault[]} faults
 * @param {Standing[]} absent
 */
function describeAbsence(item, faults, absent) {
  const names = distinct(faults.map((fault) => fault.subject)), known = absent.filter(({ id }) => names.includes(id));
  const allAre = (/** @type {string[]} */ ...states) => known.length === names.length && known.every(({ presence }) => states.includes(presence));
  if (allAre("stopped")) {
    Object.assign(item, { level: "warn", title: `${subject("member", names, "is", "are")} stopped`, advice: "Start it again, or replace it." });
    return;
  }
  if (allAre("gone", "stopped")) item.title = `${subject("node", names, "is", "are")} gone`;
  const silences = known.flatMap(({ silence }) => silence ?? []);
  const isTimed = silences.length === names.length;
  item.details.unshift(`No word from ${some(names)}${isTimed ? ` for ${span(Math.min(...silences))}` : ""}.`);
  if (isTimed) delete item.since;
}

/**
 * @param {Item} item That of the silent nodes.
 * @param {Fleet} fleet
 */
function describeSeats(item, fleet) {
  const names = silentSeats(fleet).map(({ name }) => name).sort(byName);
  const listed = names.length > 1 ? `: ${some(names)}` : "";
  if (names.length > 0) item.details.push(`${subject("seat", names, "waits", "wait")} for a takeover${listed}.`);
}

/**
 * One broker has no margin by design, so that needs no attention.
 * @param {Item[]} items
 * @param {Map<string, SeenFault[]>} byCause
 * @param {Margin} [margin]
 * @returns {Item[]}
 */
function withMargin(items, byCause, { members, may_fail, reasons } = { members: null, may_fail: null, reasons: [] }) {
  if (members === 1 || (may_fail !== null && may_fail > 0)) return items;
  const title = may_fail === null ? "It is unknown how many more members may fail" : `No more of the ${count(members)} members may fail`;
  const words = new Set(reasons.flatMap((reason) => reason.split(" ")));
  const explains = (/** @type {SeenFault} */ fault) => may_fail === null || words.has(SEEN.includes(fault.kind) ? fault.subject : fault.seenBy);
  const cause = items.find(({ key }) => [...STORE_CAUSES, ...SEEN].includes(key) && byCause.get(key)?.some(explains));
  cause?.details.push(`${title}. Stop no other node that has a broker.`);
  return cause ? items : [...items, {
    key: "margin", level: may_fail === null ? "unknown" : "warn", title, details: reasons,
    advice: "Stop no member until this has ended.", commands: [crewlet("fleet")], route: routeTo("nodes", []),
  }];
}
