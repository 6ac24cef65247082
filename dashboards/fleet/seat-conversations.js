// The conversations of the open seat: their list, one history, and its erasure. It reads on request, because a seat may have thousands.
// Uses `/seats/{handle}/conversations` and `DELETE /conversations/{key}`. Tests: `tests/browser/seats.test.js`.

import { explain } from "./api.js";
import { h, patch } from "./dom.js";
import { confirmed } from "./parts.js";
import { isInDoubt } from "./seat-outbox.js";
import { moment, plural, withMoments } from "./words.js";

/** @import { Page, SeatLog } from "./types.js" */
/** @typedef {{ conversations: { conversation: string, exchanges: number, last_at: string }[], next: string | null }} Listed */
/** @typedef {{ exchange: number, tool: string, arguments: string, result: string, text: string }} PastCall */

const PAGE_LENGTH = 10;

/** The node writes this line above each delivery. It quotes a sender's text that imitates the line. */
const SENDER_LINE = /(?:^|\n\n)From ([^\n]+), (\d{4}-\d\d-\d\dT\S+):\n/;

/** @type {(kind: string, label: string, text: string) => HTMLElement} */
export const said = (kind, label, text) => h("div", { class: `said ${kind}` }, h("p", { class: "soft" }, label), h("p", { dir: "auto" }, text));

/**
 * The deliveries of one turn, each under its sender and time.
 * @param {string} asked
 */
function deliveries(asked) {
  const [beginning = "", ...parts] = asked.split(SENDER_LINE);
  const all = beginning !== "" || parts.length === 0 ? [said("asked", "Asked", beginning)] : [];
  for (let at = 0; at < parts.length; at += 3) {
    const [from, time = "", text = ""] = parts.slice(at, at + 3);
    all.push(said("asked", `From ${from} at ${withMoments(time)}`, text));
  }
  return all;
}

/** @type {(all: SeatLog["exchanges"], calls?: PastCall[]) => HTMLElement[]} */
export const exchangeList = (all, calls = []) => all.map(({ at, asked, replied }, position) => h("div", { key: `exchange ${at}` },
  deliveries(asked),
  calls.filter((call) => call.exchange === position).flatMap((call) => [
    said("called", `Called ${call.tool}`, call.arguments),
    said("called", call.result === "error" ? "Error" : "Result", call.text),
  ]),
  said("replied", `${replied ? "Replied" : "Ended without a reply"} at ${moment(at)}`, replied)));

/** @type {(label: string, onclick: () => unknown) => HTMLElement} */
const button = (label, onclick) => h("button", { type: "button", onclick }, label);

/** @param {Page} page */
export function seatConversations(page) {
  let [seat, requests] = ["", 0];
  const field = h("input", {
    type: "text",
    autocomplete: "off",
    onkeydown: (/** @type {KeyboardEvent} */ event) => {
      if (event.key === "Enter" && !event.isComposing) void show(field.value.trim());
    },
  });
  const [status, body] = [h("p", { role: "status" }), h("div", { tabindex: -1 })];
  const element = h("details", { id: "seat-conversations", class: "seat-form", ontoggle: () => void toggled() },
    h("summary", null, "Conversations with a key"),
    h("div", { class: "bar" }, h("label", null, "Key ", field), button("Show", () => show(field.value.trim())), button("List", () => list(""))),
    status, body);

  /** @returns {Promise<void>} */
  async function toggled() {
    if (element.open) await list("");
  }

  /**
   * The value of the reply. Null after a refusal, or if a later request has begun.
   * @type {(method: string, path: string, scope: string) => Promise<any>}
   */
  async function ask(method, path, scope) {
    const request = ++requests;
    if (body.contains(document.activeElement)) body.focus();
    patch(body);
    patch(status, "Asking the node…");
    const reply = await page.call(method, path);
    if (request !== requests) return null;
    const isUnknown = !reply.ok && method === "DELETE" && isInDoubt(reply.refusal);
    patch(status, !reply.ok && h("span", { class: "bad" }, explain(reply.refusal, scope), isUnknown && " A part may be left: erase it again."));
    return reply.ok ? reply.value : null;
  }

  /** @param {string} after */
  async function list(after) {
    /** @type {Listed | null} */
    const listed = await ask("GET", `seats/${encodeURIComponent(seat)}/conversations?limit=${PAGE_LENGTH}&after=${encodeURIComponent(after)}`, "read");
    if (!listed) return;
    const { conversations, next } = listed;
    patch(status, conversations.length === 0 && next === null && (after ? "No further conversations." : "No conversations."));
    patch(body,
      conversations.map(({ conversation, exchanges, last_at }) => h("div", { class: "bar" },
        button(conversation, () => show(conversation)),
        h("span", { class: "soft" }, `${plural(exchanges, "exchange", "exchanges")}, the last at ${moment(last_at)}`))),
      next !== null && h("div", { class: "bar" }, button("Next page", () => list(next))));
  }

  /** @type {(key: string) => Promise<void>} */
  async function show(key) {
    if (key === "") return list("");
    field.value = key;
    const log = await ask("GET", `seats/${encodeURIComponent(seat)}/conversations/${encodeURIComponent(key)}`, "read");
    if (!log) return;
    patch(body,
      h("div", { class: "history", role: "log", tabindex: 0, "aria-label": `Conversation ${key}` }, exchangeList(log.exchanges, log.calls)),
      h("div", { class: "bar" }, button("Erase at all seats", () => erase(key))));
  }

  /** @param {string} key */
  async function erase(key) {
    if (!await confirmed({ title: "Erase this conversation?", text: `All seats forget “${key}”. This cannot be undone.`, action: "Erase" })) return;
    const erased = await ask("DELETE", `conversations/${encodeURIComponent(key)}`, "operate");
    if (erased) patch(status, `Erased at ${plural(erased.seats.length, "seat", "seats")}. Waiting deliveries, dead letters and outcomes stay: “crewlet conversations erase --all” erases them too.`);
  }

  return {
    element,
    /** @param {string} handle Empty if the reader may see none. */
    update(handle) {
      element.hidden = handle === "";
      if (handle === seat) return;
      [seat, field.value, element.open] = [handle, "", false];
      requests++;
      patch(status);
      patch(body);
    },
  };
}
