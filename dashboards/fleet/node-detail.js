/* The panel of the node that the address names: why it has its posture, its faults, servers and waits. Tests: tests/browser. */

import { explain } from "./api.js";
import { h, patch } from "./dom.js";
import { seenFaults } from "./node-state.js";
import { command } from "./parts.js";
import { href } from "./route.js";
import { UNKNOWN, byName, crewlet, groups, moment, plural, some, withMoments } from "./words.js";

/** @import { Child } from "./dom.js" */
/** @import { Standing } from "./node-state.js" */
/** @import { Fleet, Page, State } from "./types.js" */

/** @param {Page} page */
export function mountDetail(page) {
  const element = h("div", { id: "node", class: "panel", hidden: true });
  /** @type {string | null} */
  let shown = null;
  /** The node's own explanation. The page asks again when the panel opens, and when what it explains has changed. */
  let explanation = { about: "", text: "" };

  /**
   * @param {string} id
   * @param {string} about
   * @param {number} now
   */
  async function ask(id, about, now) {
    const asked = explanation = { about, text: "Asking the node…" };
    const reply = await page.call("GET", `query/nodes/${encodeURIComponent(id)}/posture`);
    asked.text = reply.ok ? `At ${moment(now)}: ${withMoments(reply.value.text.trim())}` : explain(reply.refusal);
  }

  /**
   * @param {State} state
   * @param {Fleet} fleet
   * @param {Standing[]} all
   */
  function update({ route: { name: id }, now }, fleet, all) {
    const standing = all.find((one) => one.id === id), node = standing?.presence === "live" ? standing.node : null;
    const about = JSON.stringify([id, node?.posture, node?.config_epoch, node?.config_status, fleet.target_epoch]);
    if (node && (about !== explanation.about || id !== shown)) void ask(node.id, about, now);
    element.hidden = id === null;
    patch(element, id !== null && [
      h("div", { class: "bar spread" }, h("h3", { tabindex: -1 }, `Node ${id}`), h("a", { href: href("nodes") }, "Close")),
      standing ? describe(standing, fleet, node && explanation.text) : h("p", null, "The fleet has no such node now."),
      standing && h("p", { class: "commands" }, [crewlet("explain", id), crewlet("ok-to-stop", id)].map(command)),
    ]);
    if (id !== shown) moveFocus(element, id, shown);
    shown = id;
  }
  return { element, update };
}

/**
 * The focus follows the operator into the panel, and back to the row.
 * @param {HTMLElement} panel
 * @param {string | null} opened
 * @param {string | null} closed
 */
function moveFocus(panel, opened, closed) {
  if (opened !== null) panel.querySelector("h3")?.focus();
  else if (document.activeElement === document.body) /** @type {HTMLElement | null} */ (document.querySelector(`tr[data-node="${CSS.escape(closed ?? "")}"] a`))?.focus();
}

/**
 * @param {Standing} standing
 * @param {Fleet} fleet
 * @param {string | null} explanation
 */
function describe({ id, node, presence }, fleet, explanation) {
  const lines = (/** @type {string[] | null | undefined} */ list) => list ? list.length === 0 ? "none" : list.map((line) => h("p", null, withMoments(line))) : UNKNOWN;
  const words = (/** @type {string[] | null | undefined} */ list) => list ? list.join(", ") || "none" : UNKNOWN;
  const faults = groups(seenFaults(fleet.faults).filter(({ seenBy, subject }) => seenBy === id || subject === id), ({ kind, detail }) => `${kind}: ${detail}`);
  const seats = fleet.seats.filter((seat) => seat.node === id).map(({ name }) => name).sort(byName);
  /** @type {[string, Child][]} */
  const entries = [
    ["Posture", explanation ?? `${UNKNOWN}: the node is ${presence}. The lines below are its last report.`],
    ["Last apply", node?.config_status ? `epoch ${node.config_epoch}, ${node.config_revision}: ${node.config_error ?? node.config_status}` : UNKNOWN],
    ["Faults", faults.size > 0 || Object.hasOwn(fleet.faults, id)
      ? lines([...faults].map(([text, all]) => `${text} (seen by ${some(all.map(({ seenBy }) => seenBy))} since ${moment(all[0]?.since)})`)) : UNKNOWN],
    ["MCP servers", lines(node?.mcp?.map(({ server, state, since, tools, error }) => `${server}: ${state} since ${moment(since)}, ${error ?? plural(tools, "tool")}`))],
    ["Seats", seats.length === 0 ? "none" : some(seats)],
    ["Seats that wait", lines(node?.waits?.map(({ seats, count, why, since }) => `${some(seats, count)} since ${moment(since)}: ${why}`))],
    ["Duties", words(fleet.duties.filter((duty) => duty.node === id).map(({ name }) => name))],
    ["Roles", words(node?.roles)],
    ["Labels", words(node?.labels && Object.entries(node.labels).map((label) => label.join("=")))],
    ["Process", node?.owner ? `${node.owner}, started ${moment(node.started_at)}` : UNKNOWN],
  ];
  return h("dl", { class: "settings" }, entries.map(([name, value]) => [h("dt", null, name), h("dd", null, value)]));
}
