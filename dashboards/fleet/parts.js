/* The parts that several views use. Tests: tests/browser. */

import { explain } from "./api.js";
import { h } from "./dom.js";
import { href } from "./route.js";
import { UNKNOWN, count, span } from "./words.js";

/** @import { Attributes, Child } from "./dom.js" */
/** @import { Reading, Tone } from "./types.js" */

/** Below this width, a table becomes a list of cards. */
const NARROW = matchMedia("(max-width: 46rem)");
/** The same for a table with many columns. */
const MEDIUM = matchMedia("(max-width: 73rem)"), MANY_COLUMNS = 10;

const COPIED_FOR_MS = 1500;

/**
 * Says that a reading is old or missing, and why. Null while it is current.
 * @param {Reading<unknown>} reading
 * @param {string} what Such as "the budgets".
 */
export function staleNote({ value, error, age, current }, what) {
  if (current) return null;
  if (value === null && !error) return h("p", { class: "note" }, `No reading of ${what} yet.`);
  if (value === null && error?.error === "unconfigured") return h("p", { class: "note" }, explain(error));
  const state = value === null ? `The page cannot read ${what}.` : `Not current: this reading of ${what} is ${span(age)} old.`;
  return h("p", { class: "stale" }, h("b", null, state), " ", error && explain(error));
}

/**
 * A command, with a button that copies it.
 * @param {string} text
 */
export const command = (text) => h("span", { class: "command", key: text },
  // A line may break between two words, and not at the hyphens of a flag.
  h("code", null, text.split(/( )/).map((word) => word === " " ? word : h("span", null, word))),
  h("button", { type: "button", keep: true, "aria-label": `Copy ${text}`, onclick: copy }, "Copy"));

/**
 * A page without HTTPS has no clipboard. There, the button selects the command.
 * @param {{ currentTarget: HTMLButtonElement }} event
 */
async function copy({ currentTarget: button }) {
  const code = button.previousElementSibling;
  if (!code) return;
  try {
    await navigator.clipboard.writeText(code.textContent ?? "");
    button.textContent = "Copied";
  } catch {
    getSelection()?.selectAllChildren(code);
    button.textContent = "Selected";
  }
  setTimeout(() => { button.textContent = "Copy"; }, COPIED_FOR_MS);
}

/**
 * A state in words. Its mark has a shape of its own for each tone.
 * @param {Tone} tone
 * @param {string} text
 */
export const badge = (tone, text) => h("span", { class: `badge ${tone}` }, text);

/**
 * A bar for a share from 0 to 1. The text beside it has the numbers.
 * @param {number} part
 * @param {Tone} [tone]
 */
export const meter = (part, tone = "soft") => h("span", { class: `meter is-${tone}`, "aria-hidden": true },
  h("i", { vars: { "--part": `${(Math.min(1, Math.max(0, part)) * 100).toFixed(1)}%` } }));

export const unknown = () => h("span", { class: "unknown" }, UNKNOWN);

/** @param {number | null | undefined} n */
export const number = (n) => n === null || n === undefined ? unknown() : count(n);

/**
 * A link to one node or seat.
 * @param {string} view
 * @param {string} name
 */
export const link = (view, name) => h("a", { href: href(view, name) }, name);

/**
 * A row of cards, each with a name, a figure and notes.
 * @param {[string, Child, ...Child[]][]} list
 */
export const facts = (list) => h("dl", { class: "facts" }, list.map(([name, ...lines]) =>
  h("div", { key: name }, h("dt", null, name), lines.map((line) => line ? h("dd", null, line) : null))));

/**
 * A table. The first cell of a row is its heading. The roles keep it a table for screen readers when it is folded.
 * @param {string} label
 * @param {(string | { name: string, number: true })[]} heads A column of numbers is aligned to the right.
 * @param {{ key: string, cells: Child[], attributes?: Attributes }[]} rows
 */
export function table(label, heads, rows) {
  const columns = heads.map((head) => typeof head === "string" ? { name: head, style: null } : { name: head.name, style: "number" });
  const cell = (/** @type {Child} */ content, /** @type {number} */ i) => i === 0
    ? h("th", { scope: "row", role: "rowheader" }, content)
    : h("td", { role: "cell", class: columns[i]?.style, "data-name": columns[i]?.name }, h("div", null, content));
  return h("table", { role: "table", class: (heads.length < MANY_COLUMNS ? NARROW : MEDIUM).matches ? "folded" : null, "aria-label": label },
    h("thead", { role: "rowgroup" }, h("tr", { role: "row" },
      columns.map(({ name, style }) => h("th", { scope: "col", role: "columnheader", class: style }, name)))),
    h("tbody", { role: "rowgroup" }, rows.map(({ key, cells, attributes }) => h("tr", { role: "row", key, ...attributes }, cells.map(cell)))));
}

/**
 * Asks before an action. Cancel has the focus, so a second Enter does no harm.
 * @param {{ title: string, text: Child, action: string }} question
 * @returns {Promise<boolean>}
 */
export function confirmed({ title, text, action }) {
  /** @type {HTMLDialogElement} */
  const dialog = h("dialog", { "aria-labelledby": "question", "aria-describedby": "consequence" },
    h("h2", { id: "question" }, title),
    h("p", { id: "consequence" }, text),
    h("div", { class: "bar" },
      h("button", { type: "button", autofocus: true, onclick: () => dialog.close() }, "Cancel"),
      h("button", { type: "button", class: "danger", onclick: () => dialog.close("yes") }, action)));
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.onclose = () => {
      dialog.remove();
      resolve(dialog.returnValue === "yes");
    };
  });
}
