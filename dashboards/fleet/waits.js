/* The reasons for which a seat's deliveries wait, and what helps. docs/operating/troubleshooting.md has the same advice.
   Tests: tests/attention.test.js. */

import { crewlet } from "./words.js";

/** @import { Tone } from "./types.js" */
/** @typedef {{ label: string, tone: Tone, advice: string }} WaitKind */

/** @type {WaitKind} */
export const OTHER_WAIT = { label: "a reason that this page does not know", tone: "warn", advice: "Ask the seat's holder." };

/** @type {Record<string, WaitKind | undefined>} */
export const WAITS = {
  configuration: {
    label: "the provider's settings are wrong", tone: "bad",
    advice: "Correct the provider's model, URL or parameters in the company document, and apply it. Or undo the change that caused it.",
  },
  keys: { label: "the provider refuses every key", tone: "bad", advice: "Add credit, or set another key and reload. The deliveries then run." },
  outage: { label: "the provider is away", tone: "warn", advice: "The seats try again by themselves. If it lasts, check the provider and its URL." },
  budget: { label: "a budget is spent", tone: "warn", advice: "Wait for the next window, or raise the ceiling in the company document and apply it." },
  tools: { label: "an MCP server does not run", tone: "warn", advice: "Read the server's error. After 60 s a turn runs without it." },
  store: { label: "the store does not answer", tone: "warn", advice: "The seats try again by themselves. If it lasts, check the brokers." },
  failure: { label: "the last turn failed", tone: "warn", advice: "Read the error. After more failures the delivery becomes a dead letter." },
  seat: { label: "the seat starts no turn", tone: "soft", advice: "Resume the seat if it is paused." },
  other: OTHER_WAIT,
};

/**
 * The commands that help. Words in capitals are for the operator to replace.
 * @param {string} reason
 * @param {string} [seat]
 */
export function waitHelp(reason, seat = "HANDLE") {
  const apply = crewlet("config", "apply", "FILE", "--wait");
  switch (reason) {
    case "configuration": return [apply, crewlet("config", "undo", "--wait")];
    case "keys": return [crewlet("secrets", "set", "NAME"), crewlet("config", "reload", "--wait")];
    case "budget": return [crewlet("budgets"), apply];
    case "tools": case "store": return [crewlet("fleet")];
    case "failure": return [crewlet("seats", "log", seat)];
    default: return [crewlet("explain", "seat", seat)];
  }
}
