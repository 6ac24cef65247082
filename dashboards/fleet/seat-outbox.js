// The messages that the operator sends to seats. A text keeps its id until a node accepts it, so a retry is delivered once.
// Uses `POST /seats/{handle}/messages`. Tests: `tests/seat-outbox.test.js`.

/** @import { Page, Refusal } from "./types.js" */

/** @typedef {{ end: "sent" | "resent", id: string } | { end: "refused" | "unknown", refusal: Refusal }} Sent */

/** `crypto.randomUUID` is missing on a page without HTTPS. */
const newId = () => `page-${Array.from(crypto.getRandomValues(new Uint8Array(10)), (byte) => byte.toString(16).padStart(2, "0")).join("")}`;

/**
 * Whether the node may have done what it was asked.
 * @param {Refusal} refusal
 */
export const isInDoubt = ({ status }) => status < 400 || status === 408 || status >= 500;

/** @param {Page["call"]} call */
export function outbox(call) {
  /** @type {Map<string, string>} The ids of the messages in doubt, by seat and text. */
  const inDoubt = new Map();
  /** @type {(seat: string, text: string) => string} */
  const keyOf = (seat, text) => JSON.stringify([seat, text.trim()]);
  return {
    /** @type {(seat: string, text: string) => Promise<Sent>} */
    async send(seat, text) {
      const key = keyOf(seat, text);
      const earlier = inDoubt.get(key);
      const id = earlier ?? newId();
      inDoubt.set(key, id);
      const reply = await call("POST", `seats/${encodeURIComponent(seat)}/messages`, { body: { id, text } });
      if (reply.ok) {
        inDoubt.delete(key);
        return { end: earlier ? "resent" : "sent", id };
      }
      // A refusal of the retry says nothing about the first attempt.
      if (earlier || isInDoubt(reply.refusal)) return { end: "unknown", refusal: reply.refusal };
      inDoubt.delete(key);
      return { end: "refused", refusal: reply.refusal };
    },
  };
}
