/* The view in the address: `#nodes`, `#seats/HANDLE`. Tests: tests/words.test.js. */

/** @import { Route } from "./types.js" */

const VIEWS = ["nodes", "seats", "budgets", "rollout", "changes"];

/**
 * @param {string} view
 * @param {string | null} [name]
 */
export const href = (view, name) => name ? `#${view}/${encodeURIComponent(name)}` : `#${view}`;

/**
 * An address that names no view shows the nodes.
 * @param {string} hash
 * @returns {Route}
 */
export function parseRoute(hash) {
  const [, view = "", name = ""] = /^#([^/]*)\/?(.*)$/s.exec(hash) ?? [];
  if (!VIEWS.includes(view)) return { view: "nodes", name: null };
  try {
    return { view, name: decodeURIComponent(name) || null };
  } catch {
    return { view, name };
  }
}
