/* The form for the token. The token stays in this tab's session storage, and travels only in a header. Tests: tests/browser. */

import { explain } from "./api.js";
import { byId } from "./dom.js";

/** @import { Refusal } from "./types.js" */

/** Fleets behind one proxy share an origin, and so its storage. */
const KEY = `crewlet token ${location.pathname}`;

/**
 * The token of this tab. Empty for reading without one, and null before the operator has chosen.
 * @returns {string | null}
 */
export function storedToken() {
  try {
    return sessionStorage.getItem(KEY);
  } catch {
    return null;
  }
}

/** @param {string | null} token */
export function storeToken(token) {
  try {
    if (token === null) sessionStorage.removeItem(KEY);
    else sessionStorage.setItem(KEY, token);
  } catch {
    // The browser forbids storage. The page then asks again after a reload.
  }
}

/**
 * Shows the form.
 * @param {Refusal | null} refusal Why the last choice did not work.
 * @param {(token: string) => void} chosen
 */
export function askForToken(refusal, chosen) {
  const form = byId("sign-in"), input = /** @type {HTMLInputElement} */ (byId("token"));
  const complain = (/** @type {string} */ text) => {
    byId("token-error").textContent = text;
    input.setAttribute("aria-invalid", String(text !== ""));
    input.focus();
  };
  const choose = (/** @type {string} */ token) => {
    input.value = "";
    form.hidden = true;
    chosen(token);
  };
  form.onsubmit = (event) => {
    event.preventDefault();
    const token = input.value.trim();
    if (token === "") complain("Enter a token.");
    else if (/\p{Cc}/u.test(token)) complain("A token has no control characters. Copy it again.");
    else choose(token);
  };
  byId("anonymous").onclick = () => choose("");
  form.hidden = false;
  complain(!refusal ? "" : refusal.error === "missing_token"
    ? "This node allows no reading without a token. Enter one, or set api.auth.allow_anonymous_read in its node file." : explain(refusal));
}
