/* Makes elements, and updates them in place. A string only ever becomes a text node or an attribute's value.
   Tests: tests/browser. */

/**
 * @typedef {Node | string | number | null | undefined | false} Leaf
 * @typedef {Leaf | readonly (Leaf | readonly (Leaf | readonly Leaf[])[])[]} Child
 * @typedef {Record<string, string | number | boolean | null | undefined | Record<string, string> | ((event: any) => unknown)>} Attributes
 * @typedef {{ key?: string, keep?: boolean, vars: Record<string, string>, handlers: Record<string, unknown> }} Extras
 */

/** @type {WeakMap<Node, Extras>} */
const EXTRAS = new WeakMap();

/** Attributes that `patch` leaves alone: the user opens details, and the policy forbids writing `style`. */
const UNPATCHED = new Set(["open", "style"]);

/**
 * An element. `key` identifies it among its siblings, `keep` protects its content from `patch`, and `vars` are CSS variables.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Attributes | null} [attributes]
 * @param {...Child} children
 * @returns {HTMLElementTagNameMap[Tag]}
 */
export function h(tag, attributes, ...children) {
  const element = document.createElement(tag);
  /** @type {Extras} */
  const extras = { vars: {}, handlers: {} };
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (value === null || value === undefined) continue;
    if (name === "key") extras.key = String(value);
    else if (name === "keep") extras.keep = value === true;
    else if (typeof value === "function") extras.handlers[name] = value;
    else if (typeof value === "object") extras.vars = value;
    else if (typeof value !== "boolean" || name.startsWith("aria-")) element.setAttribute(name, String(value));
    else if (value) element.setAttribute(name, "");
  }
  setExtras(element, extras);
  for (const child of nodes(children)) element.append(child);
  return element;
}

/**
 * Gives `parent` these children. Elements that stay keep their focus, selection, scroll position and typed text.
 * @param {Element} parent
 * @param {...Child} children
 */
export function patch(parent, ...children) {
  patchChildren(parent, nodes(children));
}

/**
 * The first `most` entries of a list, and any later one whose element has the focus or the selection.
 * @template T
 * @param {T[]} list
 * @param {number} most
 * @param {(entry: T) => string} key That of its element.
 */
export function firstAndInUse(list, most, key) {
  /** @type {Set<string | undefined>} */
  const keys = new Set();
  const selection = getSelection();
  for (const start of [document.activeElement, selection?.isCollapsed ? null : selection?.anchorNode]) {
    for (let node = start; node; node = node.parentNode) keys.add(EXTRAS.get(node)?.key);
  }
  return list.filter((entry, i) => i < most || keys.has(key(entry)));
}

/**
 * The element of index.html with this id.
 * @param {string} id
 */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`index.html has no element #${id}`);
  return element;
}

/**
 * An absent child becomes an empty text, so its siblings keep their positions.
 * @param {Child[]} children
 * @returns {Node[]}
 */
function nodes(children) {
  const leaves = /** @type {Leaf[]} */ (children.flat(3));
  return leaves.map((leaf) => leaf instanceof Node ? leaf : new Text(leaf === false ? "" : String(leaf ?? "")));
}

/**
 * @param {HTMLElement} element
 * @param {Extras} extras
 */
function setExtras(element, extras) {
  const before = EXTRAS.get(element);
  for (const name in before?.vars) if (!(name in extras.vars)) element.style.removeProperty(name);
  for (const name in before?.handlers) Reflect.set(element, name, null);
  for (const [name, value] of Object.entries(extras.vars)) element.style.setProperty(name, value);
  Object.assign(element, extras.handlers);
  EXTRAS.set(element, extras);
}

/**
 * @param {Element} parent
 * @param {Node[]} fresh
 */
function patchChildren(parent, fresh) {
  /** @type {Map<string, Node>} */
  const keyed = new Map();
  /** @type {Node[]} */
  const unkeyed = [];
  for (const child of parent.childNodes) {
    const key = EXTRAS.get(child)?.key;
    if (key === undefined) unkeyed.push(child);
    else keyed.set(key, child);
  }
  let position = 0;
  const wanted = fresh.map((node) => {
    const key = EXTRAS.get(node)?.key;
    const old = key === undefined ? unkeyed[position++] : keyed.get(key);
    if (key !== undefined) keyed.delete(key);
    if (node.parentNode === parent || old?.nodeName !== node.nodeName || fresh.includes(old)) return node;
    patchNode(old, node);
    return old;
  });
  arrange(parent, wanted);
}

/**
 * Moving an element drops its focus and selection. So the element that has them stays, and its siblings move.
 * @param {Element} parent
 * @param {Node[]} wanted
 */
function arrange(parent, wanted) {
  const staying = new Set(wanted);
  for (const child of [...parent.childNodes]) if (!staying.has(child)) child.remove();
  /** @type {Node | null} */
  let next = parent.firstChild;
  for (const node of wanted) {
    if (node === next || (node.parentNode === parent && isInUse(node))) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/** @param {Node} node */
const isInUse = (node) => node.contains(document.activeElement) || node.contains(getSelection()?.anchorNode ?? null);

/**
 * @param {Node} old
 * @param {Node} fresh
 */
function patchNode(old, fresh) {
  if (old instanceof Text && fresh instanceof Text) return patchText(old, fresh.data);
  const extras = EXTRAS.get(fresh);
  if (!(old instanceof HTMLElement && fresh instanceof HTMLElement) || extras?.keep) return;
  for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name) && !UNPATCHED.has(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value && !UNPATCHED.has(name)) old.setAttribute(name, value);
  if (extras) setExtras(old, extras);
  patchChildren(old, [...fresh.childNodes]);
}

/**
 * Replaces only the characters that differ, so a selection beside them survives.
 * @param {Text} node
 * @param {string} text
 */
function patchText(node, text) {
  const old = node.data;
  if (old === text) return;
  const most = Math.min(old.length, text.length);
  let [head, tail] = [0, 0];
  while (head < most && old[head] === text[head]) head++;
  while (head + tail < most && old.at(-1 - tail) === text.at(-1 - tail)) tail++;
  node.replaceData(head, old.length - head - tail, text.slice(head, text.length - tail));
}
