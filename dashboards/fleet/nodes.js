/* The view Nodes: the fleet's figures, and one row for each node, those with a problem first, then the members. Tests: tests/browser. */

import { h, patch } from "./dom.js";
import { inventoryOf, lastBackup, storeSize, throughput, versions } from "./inventory.js";
import { addressCell, brokerCell, configCell, rateCell, serversCell, stateCell, turnsCell } from "./node-cells.js";
import { mountDetail } from "./node-detail.js";
import { applyState, liveNodes, seenFaults, silentSeats, standings } from "./node-state.js";
import { badge, facts, number, table, unknown } from "./parts.js";
import { href } from "./route.js";
import { count, plural, span } from "./words.js";

/** @import { SeenFault, Standing } from "./node-state.js" */
/** @import { Fleet, Margin, Page, State, View } from "./types.js" */

/** A shorter list needs no search. */
const SEARCH_FROM = 9;

/** @type {Parameters<typeof table>[1]} */
const HEADS = [
  "Node", "Address", "State", "Config", { name: "Seats", number: true }, { name: "Turns", number: true }, { name: "Turns/min", number: true },
  "MCP servers", "Broker and replicas", "Version", { name: "Up for", number: true },
];

/**
 * @param {HTMLElement} place
 * @param {Page} page
 * @returns {View}
 */
export function mount(place, page) {
  const [overview, list, detail] = [h("div"), h("div"), mountDetail(page)];
  const search = h("input", { type: "search", id: "node-search", oninput: () => { if (last) update(last); } });
  const tools = h("div", { class: "bar tools", hidden: true }, h("label", { for: "node-search" }, "Find a node by name, address, version, label or role"), search);
  /** @type {State | null} */
  let last = null;
  place.append(overview, detail.element, tools, list);

  /** @param {State} state */
  function update(state) {
    last = state;
    const fleet = state.readings.fleet.value;
    if (!fleet) return;
    const all = standings(fleet, state.readings.changes.value?.changes ?? []), faults = seenFaults(fleet.faults);
    const wanted = search.value.trim().toLowerCase();
    const rows = all.filter((one) => searchText(one, fleet).includes(wanted)).map((one) => row(one, fleet, faults, state));
    tools.hidden = all.length < SEARCH_FROM && wanted === "";
    patch(overview, summary(fleet, all));
    detail.update(state, fleet, all);
    patch(list, rows.length > 0 ? table("Nodes", HEADS, rows.sort((a, b) => b.trouble - a.trouble || Number(b.isMember) - Number(a.isMember)))
      : h("p", { class: "note" }, "No node matches."));
  }
  return { update };
}

/**
 * @param {Standing} standing
 * @param {Fleet} fleet
 */
function searchText({ id, node }, fleet) {
  const place = inventoryOf(fleet, id), labels = Object.entries(node?.labels ?? {}).map((label) => label.join("="));
  return [id, place?.kind, place?.api_address, place?.broker_address, node?.version, ...node?.roles ?? [], ...labels].join(" ").toLowerCase();
}

/**
 * @param {Standing} standing
 * @param {Fleet} fleet
 * @param {SeenFault[]} faults
 * @param {State} state
 */
function row(standing, fleet, faults, { now, route, readings: { fleet: { current, age } } }) {
  const readAt = current ? now : now - (age ?? 0);
  const { id, node, presence } = standing, isLive = presence === "live";
  const cells = [
    [idLink(id), id === fleet.this_node && h("span", { class: "soft" }, " this node")],
    addressCell(standing, fleet),
    stateCell(standing, faults),
    configCell(standing, fleet.target_epoch),
    number(node?.seats),
    turnsCell(standing),
    rateCell(standing, fleet),
    serversCell(standing),
    brokerCell(standing, fleet, faults),
    node?.version ?? unknown(),
    isLive && node?.started_at ? span(readAt - Date.parse(node.started_at)) : unknown(),
  ];
  // The cells have judged the node already. A rollout in progress has only a soft badge, so it does not reorder the rows.
  const has = (/** @type {string} */ tone) => cells.flat(2).some((part) => part instanceof Element && part.matches(`.badge.${tone}`));
  const isMember = inventoryOf(fleet, id)?.kind === "member";
  return { key: id, cells, isMember, trouble: has("bad") ? 3 - Number(isLive) : Number(has("warn")), attributes: { "data-node": id, class: id === route.name ? "chosen" : null } };
}

/**
 * The id of a client node is long. It may wrap after its dots, and not in the middle of a part.
 * @param {string} id
 */
const idLink = (id) => h("a", { href: href("nodes", id) }, id.split(/(?<=\.)/).flatMap((part) => [part, h("wbr")]));

/**
 * @param {Fleet} fleet
 * @param {Standing[]} all
 */
function summary(fleet, all) {
  const live = liveNodes(fleet), silent = silentSeats(fleet).length, { free, unplaceable, target_epoch: target } = fleet;
  const workers = live.filter(({ roles }) => roles?.includes("seats") ?? true);
  const total = (/** @type {(number | null)[]} */ list) => list.reduce((sum, n) => sum === null || n === null ? null : sum + n, 0);
  const away = ["silent", "gone", "stopped"].map((state) => [state, all.filter(({ presence }) => presence === state).length]).filter(([, n]) => n !== 0);
  const applied = live.filter((node) => applyState(node, target) === "applied").length;
  /** @type {(name: string, fact: import("./inventory.js").Fact) => Parameters<typeof facts>[0][number]} */
  const card = (name, [figure, note]) => [name, figure ?? unknown(), note];
  const isBehind = live.some((node) => node.config_epoch !== null && ["pending", "failed"].includes(applyState(node, target)));
  const config = isBehind ? "behind" : applied > 0 && applied === live.length ? "current" : unknown();
  return facts([
    ["Live nodes", count(live.length), away.map(([state, n]) => `${n} ${state}`).join(", ") || (fleet.silent_seconds ? "none is silent" : "silence is unknown")],
    ["Seats held", count(fleet.seats.length - silent), silent > 0 && badge("bad", `on a silent node: ${count(silent)}`),
      `without a holder: ${count(free && unplaceable && free.length + unplaceable.length)}`],
    ["Turns running", number(total(workers.map(({ turns }) => turns))), `limit: ${count(total(workers.map(({ max_concurrent }) => max_concurrent)))}`],
    card("Turns completed", throughput(fleet)),
    ["Config", config, target !== null && `applied on ${count(applied)} of ${plural(live.length, "node")}`],
    card("Version", versions(fleet)),
    card("Last backup", lastBackup(fleet)),
    card("Store", storeSize(fleet)),
    ["Members that may fail", ...margin(fleet.margin)],
  ]);
}

/**
 * @param {Margin} [margin]
 * @returns {[import("./dom.js").Child, import("./dom.js").Child]}
 */
function margin({ members, may_fail, reasons } = { members: null, may_fail: null, reasons: [] }) {
  if (members === 1) return ["0 of 1", "one broker has all records"];
  const figure = may_fail === null ? unknown() : `${count(may_fail)} of ${count(members)}`;
  return [figure, reasons.length > 0 ? badge("warn", reasons.join("; ")) : may_fail !== null && "all replicas are current"];
}
