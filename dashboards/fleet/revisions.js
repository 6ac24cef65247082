/* The lower part of the view Rollout: the diff of one revision, and this node's revisions with their fates. Tests: tests/browser. */

import { explain } from "./api.js";
import { h, patch } from "./dom.js";
import { badge, command, link, table, unknown } from "./parts.js";
import { count, crewlet, moment, plural } from "./words.js";

/** @import { Page, Refusal, Rollout, State } from "./types.js" */
/** @typedef {{ applied_on: number, failed_on: number, error: string | null, undone_by: string | null }} Fate */
/** @typedef {{ id: string, summary: string, created_by: string, created_at: string, fate: Fate | null }} Row */

/** How many revisions the table shows at first, and how many each click adds. */
const ROWS = { first: 10, more: 100 };

/** The first revision of a large company has a line for each field. */
const DIFF_LINES_MAX = 400;

/** @param {Page} page */
export function mountRevisions(page) {
  const [heading, diff, list] = [h("h3", { tabindex: -1 }), h("div", { id: "diff" }), h("div", { id: "revisions" })];
  const element = h("div", null, heading, diff, list);
  /** @type {{ revisions: Row[], total: number }} */
  let history = { revisions: [], total: 0 };
  /** @type {Refusal | null} */
  let refusal = null;
  let limit = ROWS.first;
  /** What the last requests for the list and for the diff were about. */
  const asked = { list: "", diff: "" };
  let isListing = false;
  let shownDiff = "";
  /** @type {string | null} */
  let chosen = null;

  /** @param {string} id */
  const rowOf = (id) => history.revisions.find((row) => row.id === id);

  /** @type {(part: keyof typeof asked, refusal: Refusal) => HTMLElement} */
  const failure = (part, refusal) =>
    h("p", { class: "bar" }, explain(refusal), h("button", { type: "button", onclick: () => { asked[part] = ""; } }, "Try again"));

  /**
   * A rollout on 100 nodes has 100 events, so only one request runs at a time. The next update asks again if it must.
   * @param {string} about
   */
  async function loadList(about) {
    if (isListing || about === asked.list) return;
    asked.list = about;
    isListing = true;
    const reply = await page.call("GET", `config/revisions?limit=${limit}`);
    isListing = false;
    refusal = reply.ok ? null : reply.refusal;
    if (reply.ok) history = reply.value;
    page.redraw();
  }

  /**
   * @param {string} id
   * @param {number} epoch
   * @param {boolean} mayLack Whether this node may not have fetched the revision yet.
   */
  async function loadDiff(id, epoch, mayLack) {
    const about = JSON.stringify([id, epoch, mayLack]);
    if (about === asked.diff) return;
    asked.diff = about;
    if (mayLack || id !== shownDiff) patch(diff, h("p", { class: "note" }, mayLack ? "Waiting until this node has fetched the revision…" : "Reading the diff…"));
    if (mayLack) return;
    shownDiff = id;
    const reply = await page.call("GET", `config/revisions/${encodeURIComponent(id)}/diff`, { text: true });
    if (about === asked.diff) patch(diff, reply.ok ? lines(reply.value, id) : failure("diff", reply.refusal));
  }

  function pager() {
    const { revisions, total } = history, hasMore = revisions.length < total;
    const onclick = () => {
      limit = hasMore ? revisions.length + ROWS.more : ROWS.first;
      page.redraw();
    };
    return h("p", { key: "pager", class: "bar tools about" }, `${count(revisions.length)} of ${plural(total, "revision")}.`,
      total > ROWS.first && h("button", { type: "button", onclick }, hasMore ? "Show more" : "Show fewer"));
  }

  /**
   * @param {State} state
   * @param {Rollout} rollout
   */
  function update({ route, memory, readings: { health } }, rollout) {
    const { revision, epoch, nodes } = rollout, id = route.name ?? revision;
    const isPending = nodes.find(({ node }) => node === health.value?.node)?.applied === null;
    // The node reads the fates from its events, which arrive after the rollout has changed.
    const newestEvent = memory.events.find((event) => "gap" in event || event.type.startsWith("config_"));
    void loadList(JSON.stringify([epoch, isPending, newestEvent?.id, limit]));
    void loadDiff(id, epoch, isPending && id === revision && !rowOf(id));
    patch(heading, "What ", h("code", null, id), " changed", id !== revision && h("span", { class: "soft" }, " (not the active revision)"));
    if (route.name !== null && route.name !== chosen) heading.focus();
    chosen = route.name;
    patch(list, h("h3", null, "This node's revisions, the newest first"), refusal && failure("list", refusal), history.revisions.length > 0 && [
      table("Revisions", ["Revision", "Fate", "Written", "By", "Summary"], history.revisions.map((row) => ({
        key: row.id, attributes: { "data-revision": row.id, class: row.id === id ? "chosen" : null },
        cells: [link("rollout", row.id), row.id === revision ? activeCell(rollout) : fateCell(row.fate), moment(row.created_at), row.created_by, row.summary],
      }))),
      pager(),
    ]);
  }
  return { element, update, rowOf };
}

/** @type {(failed: number, all: number) => string} */
export const failedOn = (failed, all) => `failed on ${count(failed)} of ${plural(all, "node")}`;

/**
 * The rollout is newer than the events, and a node without an event log has it too.
 * @param {Rollout} rollout
 */
function activeCell({ nodes }) {
  const failed = nodes.filter(({ applied }) => applied === false).length;
  return failed > 0 ? [badge("bad", `active, ${failedOn(failed, nodes.length)}`)] : [badge("good", "active")];
}

/** @param {Fate | null} fate */
function fateCell(fate) {
  if (!fate) return [unknown()];
  const { applied_on, failed_on, error, undone_by } = fate;
  return [
    failed_on > 0 && badge("bad", failedOn(failed_on, applied_on + failed_on)),
    failed_on === 0 && undone_by === null && badge("soft", "applied, then replaced"),
    undone_by !== null && [" ", badge("warn", `undone by ${undone_by}`)],
    error !== null && h("span", { class: "error soft" }, error),
  ];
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
