/* The seats' titles, for the searches. They change only with the company's document, so the page reads it once for each
   revision, and only while a view needs it. Tests: tests/browser. */

/** @import { Page, State } from "./types.js" */

const RETRY_AFTER_MS = 30_000;

/** @param {Page} page */
export function titleReader(page) {
  /** @type {State["titles"]} */
  let titles = null;
  /** @type {string | null} The revision that the page has read, or is reading. */
  let asked = null;

  /** @param {string} revision */
  async function read(revision) {
    asked = revision;
    const reply = await page.call("GET", "config");
    if (asked !== revision) return;
    if (!reply.ok) {
      setTimeout(() => { if (asked === revision) asked = null; }, RETRY_AFTER_MS);
      return;
    }
    /** @type {[string, { title?: unknown } | null][]} */
    const roles = Object.entries(reply.value.roles ?? {});
    titles = new Map(roles.flatMap(([handle, role]) => typeof role?.title === "string" ? [[handle, role.title]] : []));
    page.redraw();
  }

  return {
    known: () => titles,
    /** @param {State["readings"]["rollout"]} rollout */
    follow({ value, current }) {
      if (current && value && value.revision !== asked) void read(value.revision);
    },
  };
}

/**
 * Whether each word of a search is in a seat's handle or title.
 * @param {string} search
 * @returns {(handle: string, title?: string | null) => boolean}
 */
export function seatSearch(search) {
  const words = search.toLowerCase().split(/\s+/);
  return (handle, title) => {
    const text = `${handle} ${title ?? ""}`.toLowerCase();
    return words.every((word) => text.includes(word));
  };
}
