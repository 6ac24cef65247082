/* Numbers, times, lists and commands as text. A value that is not known reads "unknown". Tests: tests/words.test.js. */

export const UNKNOWN = "unknown";

/** How many names a list shows before it counts the others. */
const NAMED_MAX = 3;

const NUMBER = new Intl.NumberFormat("en");
const TIME = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });

/** A time as the node writes it into a sentence: RFC 3339, and after an offset the name of the company's zone. */
const NODE_TIME = /(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?(?:Z|[+-]\d\d:\d\d))(?:\[[\w/+-]+\])?/g;

/** The zone of every time on the page. */
export const ZONE = TIME.resolvedOptions().timeZone;

/** Orders names as people do: n2 before n10. */
export const byName = new Intl.Collator("en", { numeric: true }).compare;

/** @param {number | null | undefined} n */
export const count = (n) => n === null || n === undefined ? UNKNOWN : NUMBER.format(Math.round(n));

/**
 * @param {number} n
 * @param {string} one
 * @param {string} [more]
 */
export const plural = (n, one, more = `${one}s`) => `${count(n)} ${n === 1 ? one : more}`;

/**
 * A share, rounded down: 100 % means all.
 * @param {number} part
 */
export const percent = (part) => part > 0 && part < 0.01 ? "< 1 %" : `${count(Math.floor(part * 100 + 1e-9))} %`;

/**
 * A duration in its largest useful unit.
 * @param {number | null | undefined} ms
 */
export function span(ms) {
  if (ms === null || ms === undefined || Number.isNaN(ms)) return UNKNOWN;
  const seconds = Math.max(0, Math.floor(ms / 1000));
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 2 * 3600) return `${Math.floor(seconds / 60)} min`;
  return seconds < 2 * 86400 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86400)} days`;
}

/**
 * The time of day in the browser's zone.
 * @param {string | number} time
 */
export const timeOfDay = (time) => TIME.format(new Date(time));

/**
 * The page's one spelling of a time: `2026-01-31 09:00:00`, in the browser's zone.
 * @param {string | number | null | undefined} time
 */
export function moment(time) {
  const date = new Date(time ?? NaN);
  if (Number.isNaN(date.getTime())) return UNKNOWN;
  const day = [date.getFullYear(), date.getMonth() + 1, date.getDate()].map((part) => String(part).padStart(2, "0")).join("-");
  return `${day} ${TIME.format(date)}`;
}

/**
 * A sentence of the node, with each time in it spelled as `moment` does. It is not for the text of a message.
 * @param {string} sentence
 */
export const withMoments = (sentence) => sentence.replace(NODE_TIME, (_, time) => moment(time));

/**
 * The first few of `total` names: "n1, n2, n3 and 97 more".
 * @param {readonly string[]} names
 * @param {number} [total]
 */
export function some(names, total = names.length) {
  const named = names.slice(0, NAMED_MAX);
  if (total > named.length) return `${named.join(", ")} and ${count(total - named.length)} more`;
  return named.length > 1 ? `${named.slice(0, -1).join(", ")} and ${named.at(-1)}` : named.join("");
}

/**
 * A subject with its verb: "Node n1 is", or "3 nodes are".
 * @param {string} noun
 * @param {readonly string[]} names
 * @param {string} one
 * @param {string} more
 * @param {number} [total]
 */
export const subject = (noun, names, one, more, total = names.length) =>
  total === 1 && names.length === 1 ? `${capital(noun)} ${names[0]} ${one}` : `${plural(total, noun)} ${total === 1 ? one : more}`;

/**
 * A name such as `n1` or `no_quorum` keeps its spelling.
 * @param {string} text
 */
export const capital = (text) => /^[a-z]+(\d|[_.-]\w)/.test(text) ? text : text.charAt(0).toUpperCase() + text.slice(1);

/**
 * One argument for a POSIX shell.
 * @param {string} argument
 */
export const quote = (argument) => /^[\w@%+:,./-]+$/.test(argument) ? argument : `'${argument.replaceAll("'", "'\\''")}'`;

/**
 * A command line that is safe to paste.
 * @param {...string} words
 */
export const crewlet = (...words) => ["crewlet", ...words.map(quote)].join(" ");

/**
 * The sender chooses a delivery's id. Without `--`, the id "--waiting" would drop every delivery of the seat.
 * @param {"replay" | "drop"} action
 * @param {string} seat
 * @param {string} id
 */
export const deliveryCommand = (action, seat, id) => crewlet("seats", action, seat, ...id.startsWith("-") ? ["--"] : [], id);

/**
 * Groups a list, in the order of each key's first entry.
 * @template T
 * @param {Iterable<T>} list
 * @param {(entry: T) => string} key
 */
export function groups(list, key) {
  /** @type {Map<string, T[]>} */
  const all = new Map();
  for (const entry of list) {
    const name = key(entry), group = all.get(name);
    if (group) group.push(entry);
    else all.set(name, [entry]);
  }
  return all;
}
