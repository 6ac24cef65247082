/* Requests to the node's API, and its errors as sentences. Paths are relative, so a proxy may add a prefix.
   Tests: tests/stream.test.js. */

import { capital, withMoments } from "./words.js";

/** @import { CallOptions, Refusal, Reply } from "./types.js" */

/** Longer than the longest wait of a route, which is 20 s. */
const REPLY_WITHIN_MS = 30_000;

/**
 * A header holds bytes, and the node compares the token's UTF-8.
 * @param {string | null} token
 * @returns {Record<string, string>}
 */
export const authorization = (token) =>
  token ? { Authorization: `Bearer ${Array.from(new TextEncoder().encode(token), (byte) => String.fromCharCode(byte)).join("")}` } : {};

/**
 * The error in a response. A proxy's own error page has no JSON.
 * @param {Response} response
 * @returns {Promise<Refusal>}
 */
export async function refusalOf(response) {
  const body = await response.json().catch(() => null);
  return typeof body?.error === "string" ? { ...body, status: response.status } : { status: response.status, error: "not_the_api" };
}

/**
 * Sends one request. It never throws.
 * @param {string | null} token
 * @param {string} method
 * @param {string} path
 * @param {CallOptions} [options]
 * @returns {Promise<Reply>}
 */
export async function call(token, method, path, { body, headers, signal, text } = {}) {
  const deadline = AbortSignal.timeout(REPLY_WITHIN_MS);
  try {
    const response = await fetch(path, {
      method,
      cache: "no-store",
      signal: signal ? AbortSignal.any([signal, deadline]) : deadline,
      headers: { ...authorization(token), ...body === undefined ? {} : { "Content-Type": "application/json" }, ...headers },
      body: body === undefined ? null : JSON.stringify(body),
    });
    if (!response.ok) return { ok: false, refusal: await refusalOf(response) };
    const content = await response.text();
    return { ok: true, status: response.status, value: text ? content : JSON.parse(content || "null") };
  } catch {
    return { ok: false, refusal: { status: 0, error: "no_reply" } };
  }
}

/**
 * Whether another token would help.
 * @param {Refusal | null} refusal
 */
export const isDenied = (refusal) => refusal?.status === 401 || refusal?.status === 403;

/**
 * What happened, and what to do.
 * @param {Refusal} refusal
 * @param {string} [scope] The scope that the request needs.
 */
export function explain({ status, error, detail, hint }, scope = "read") {
  const sentence = (/** @type {string} */ text) => capital(withMoments(text)).replace(/[^.!?]$/, "$&.");
  switch (error) {
    case "no_reply": return scope === "read" ? "The node did not reply." : "The node did not reply, so the outcome is unknown. Look before you try again.";
    case "not_the_api": return `The reply has status ${status}, and does not come from a node. Check the proxy in front of it.`;
    case "missing_token": return `This needs a token with the scope “${scope}”. Enter one at the top of the page.`;
    case "invalid_token": return "This node does not know the token. Each node has its own list, in api.auth.tokens of its node file.";
    case "missing_scope": return `${sentence(detail ?? `the token lacks the scope “${scope}”`)} Use another token, or add the scope in the node file and restart the node.`;
    case "unconfigured": return "This node serves no company yet.";
    default: return [detail ?? `the node replied ${status} ${error}`, ...hint ? [hint] : []].map(sentence).join(" ");
  }
}
