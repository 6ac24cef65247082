/* Helpers for the items of the first line. Tests: tests/attention.test.js. */

import { count, groups, some } from "./words.js";

/** How many different texts an item quotes. */
const QUOTED_MAX = 3;

/**
 * One line for each different text, with the names that have it.
 * @param {[name: string, text: string][]} said
 * @param {(text: string) => number} [total] How many have a text, if `said` names only some of them.
 */
export function quoted(said, total) {
  const texts = [...groups(said, ([, text]) => text)].sort(([, a], [, b]) => b.length - a.length);
  const lines = texts.slice(0, QUOTED_MAX).map(([text, all]) => `${some([...new Set(all.map(([name]) => name))], total?.(text))}: ${text}`);
  return texts.length > QUOTED_MAX ? [...lines, `Messages with other words: ${count(texts.length - QUOTED_MAX)}.`] : lines;
}

/**
 * @param {string[]} times
 * @returns {string | undefined}
 */
export const earliest = (times) => times.toSorted((a, b) => Date.parse(a) - Date.parse(b))[0];

/**
 * A view, with the name if there is only one.
 * @param {string} view
 * @param {string[]} names
 * @param {number} [total]
 */
export const routeTo = (view, names, total = names.length) => ({ view, name: total === 1 ? names[0] ?? null : null });
