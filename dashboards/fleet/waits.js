/* The reasons for which a seat's deliveries wait, and what helps. docs/operating/troubleshooting.md has the same advice.
   Tests: tests/attention.test.js. */

import { crewlet } from "./words.js";

/** @import { Rollout, Tone } from "./types.js" */
/** @typedef {{ label: string, tone: Tone, advice: string }} WaitKind */

export const RAISE_CEILING = "To go on, save the company document as FILE, raise its “budget” or that of the seat under “roles”, and apply it.";

export const UNDO = crewlet("config", "undo", "--wait");

/**
 * Leaves out an undo that the node would refuse.
 * @param {string[]} commands
 * @param {Rollout | null} rollout
 */
export const workable = (commands, rollout) => commands.filter((command) => command !== UNDO || rollout?.undo_target !== null);

/** @type {WaitKind} */
export const OTHER_WAIT = { label: "a reason that this page does not know", tone: "warn", advice: "Ask the seat's holder." };

/** @type {Record<string, WaitKind | undefined>} */
export const WAITS = {
  configuration: {
    label: "the provider's settings are wrong", tone: "bad",
    advice: "Correct the provider's model, URL or parameters in the company document, and apply it. Or return to a revision that worked.",
  },
  keys: {
    label: "the provider refuses every key", tone: "bad",
    advice: "Replace the key, or add credit if the provider asks for it. The provider's api_keys in the company document name the secret, as ${NAME}: " +
      "set it, and reload. If they show “redacted”, write ${NAME} there and apply the document.",
  },
  outage: { label: "the provider is away", tone: "warn", advice: "The seats try again by themselves. If it lasts, check the provider and its URL." },
  budget: { label: "a budget is spent", tone: "warn", advice: `Wait until the spent windows end. ${RAISE_CEILING}` },
  tools: { label: "an MCP server does not run", tone: "warn", advice: "Read the server's error. After 60 s a turn runs without it." },
  store: { label: "the store does not answer", tone: "warn", advice: "The seats try again by themselves. If it lasts, check the brokers." },
  failure: { label: "the last turn failed", tone: "warn", advice: "Read the error. After more failures the delivery becomes a dead letter." },
  seat: {
    label: "the seat starts no turn", tone: "soft",
    advice: "Resume the seat if it is paused. If a higher fencing token keeps it waiting, the fleet's counters went back. " +
      "A backup that is restored into an empty store raises them.",
  },
  rate: { label: "the seat has reached its cap", tone: "soft", advice: "It goes on in the next second. If deliveries pile up, raise the “rate” of its role." },
  other: OTHER_WAIT,
};

/**
 * The commands that help. Words in capitals are for the operator to replace.
 * @param {string} reason
 * @param {string} [seat]
 */
export function waitHelp(reason, seat = "HANDLE") {
  const [show, apply] = [crewlet("config", "show"), crewlet("config", "apply", "FILE", "--wait")];
  switch (reason) {
    case "configuration": return [show, apply, UNDO];
    case "keys": return [show, crewlet("secrets", "set", "NAME", "--file", "KEY_FILE"), crewlet("config", "reload", "--wait")];
    case "budget": return [crewlet("budgets"), show, apply];
    case "tools": case "store": return [crewlet("fleet")];
    case "failure": return [crewlet("seats", "log", seat)];
    default: return [crewlet("explain", "seat", seat)];
  }
}
