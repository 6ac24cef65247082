/* The lower part of the view Rollout: the diff of one revision, and this node's newest revisions. Tests: tests/browser. */

import { explain } from "./api.js";
import { h, patch } from "./dom.js";
import { badge, command, link, table } from "./parts.js";
import { count, crewlet, moment } from "./words.js";

/** @import { Page, Rollout, State } from "./types.js" */
/** @typedef {{ id: string, summary: string, created_by: string, created_at: string }} Row */

const LISTED = 10;

/** The first revision of a large company has a line for each field. */
const DIFF_LINES_MAX = 400;

/** @param {Page} page */
export function mountRevisions(page) {
  const [heading, diff, list] = [h("h3", { tabindex: -1 }), h("div", { id: "diff" }), h("div")];
  const element = h("div", null, heading, diff, list);
  /** @type {Row[]} */
  let rows = [];
  let [asked, shown] = ["", ""];
  /** @type {string | null} */
  let chosen = null;

  /**
   * @param {string} id
   * @param {boolean} mayLack Whether this node may not have fetched the revision yet.
   */
  async function load(id, mayLack) {
    const mine = asked, again = h("button", { type: "button", onclick: () => { asked = ""; } }, "Try again");
    if (id !== shown) patch(diff, h("p", { class: "note" }, "Reading the diff…"));
    shown = id;
    const listed = await page.call("GET", `config/revisions?limit=${LISTED}`);
    if (mine !== asked) return;
    rows = listed.ok ? listed.value.revisions : [];
    if (listed.ok && mayLack && !rows.some((row) => row.id === id)) return patch(diff, h("p", { class: "note" }, "This node has not fetched the revision yet."));
    const reply = listed.ok ? await page.call("GET", `config/revisions/${encodeURIComponent(id)}/diff`, { text: true }) : listed;
    if (mine === asked) patch(diff, reply.ok ? lines(reply.value, id) : h("p", { class: "bar" }, explain(reply.refusal), again));
  }

  /**
   * @param {State} state
   * @param {Rollout} rollout
   */
  function update({ route, readings: { health } }, { revision, epoch, nodes }) {
    const id = route.name ?? revision, isPending = nodes.find(({ node }) => node === health.value?.node)?.applied === null;
    const wanted = JSON.stringify([id, epoch, isPending]);
    if (wanted !== asked) {
      asked = wanted;
      void load(id, isPending && id === revision);
    }
    patch(heading, "What ", h("code", null, id), " changed", id !== revision && h("span", { class: "soft" }, " (not the active revision)"));
    if (route.name !== null && route.name !== chosen) heading.focus();
    chosen = route.name;
    patch(list, rows.length > 0 && [
      h("h3", null, "This node's newest revisions"),
      table("Revisions", ["Revision", "Written", "By", "Summary"], rows.map((row) => ({
        key: row.id, attributes: { class: row.id === id ? "chosen" : null },
        cells: [[link("rollout", row.id), " ", row.id === revision && badge("good", "active")], moment(row.created_at), row.created_by, row.summary],
      }))),
    ]);
  }
  return { element, update, summaryOf: (/** @type {string} */ id) => rows.find((row) => row.id === id)?.summary };
}

/**
 * @param {string} text A unified diff.
 * @param {string} id
 */
function lines(text, id) {
  if (text.trim() === "") return [h("p", { class: "note" }, "Its document equals the one before.")];
  const all = text.trimEnd().split("\n"), more = all.length - DIFF_LINES_MAX;
  const style = (/** @type {string} */ line) => line.startsWith("+") ? "added" : line.startsWith("-") ? "removed" : line.startsWith("@@") ? "soft" : null;
  return [
    h("pre", { class: "diff", tabindex: 0, role: "group", "aria-label": "Diff" }, all.slice(0, DIFF_LINES_MAX).map((line) => h("span", { class: style(line) }, `${line}\n`))),
    more > 0 && h("p", { class: "bar" }, `${count(more)} more lines:`, command(crewlet("config", "diff", id))),
  ];
}
