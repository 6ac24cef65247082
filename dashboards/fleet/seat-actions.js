// What an operator does with the open seat: send a message, pause, resume, and start it in spite of its brake.
// Uses the routes under `/seats/{handle}`. Tests: `tests/browser/seats.test.js`.
import { explain } from "./api.js";
import { h, patch } from "./dom.js";
import { isInDoubt, outbox } from "./seat-outbox.js";

/** @import { Page, Refusal, Tone } from "./types.js" */

/**
 * @typedef {object} Draft What a form remembers of one seat, also while another seat is open.
 * @property {string} text
 * @property {boolean} isBusy Whether a request is pending.
 * @property {{ tone: Tone, text: string } | null} result Of the last request.
 */

/** @returns {(seat: string) => Draft} */
function drafts() {
  /** @type {Map<string, Draft>} */
  const all = new Map();
  return (seat) => {
    const draft = all.get(seat) ?? { text: "", isBusy: false, result: null };
    all.set(seat, draft);
    return draft;
  };
}

/**
 * Shows a draft in its form. A busy button keeps the focus, which `disabled` would drop.
 * @param {Draft} draft
 * @param {{ field: HTMLInputElement | HTMLTextAreaElement, button: HTMLElement, status: HTMLElement }} form
 */
function show({ text, isBusy, result }, { field, button, status }) {
  if (field.value !== text) field.value = text;
  button.setAttribute("aria-disabled", String(isBusy));
  patch(status, result && h("span", { class: result.tone }, result.text));
}

/** @type {(refusal: Refusal, scope: string) => string} The callers say themselves that an outcome is unknown. */
const reason = (refusal, scope) => (refusal.status === 0 ? "The node did not reply." : explain(refusal, scope));

/** @param {Page} page */
export function sendBox(page) {
  const [messages, draftOf] = [outbox(page.call), drafts()];
  let seat = "";
  const field = h("textarea", {
    id: "seat-message", rows: 3, dir: "auto", "aria-describedby": "seat-message-help",
    oninput: () => { draftOf(seat).text = field.value; },
    onkeydown: (/** @type {KeyboardEvent} */ event) => {
      if (event.key === "Enter" && (event.ctrlKey || event.metaKey) && !event.isComposing) void send();
    },
  });
  const button = h("button", { type: "button", class: "primary", onclick: send }, "Send");
  const status = h("p", { id: "seat-sent", role: "status" });
  const draw = () => show(draftOf(seat), { field, button, status });

  async function send() {
    const draft = draftOf(seat);
    const { text, isBusy } = draft;
    if (isBusy) return;
    if (text.trim() === "") {
      draft.result = { tone: "warn", text: "Write a message first." };
      draw();
      return;
    }
    Object.assign(draft, { isBusy: true, result: { tone: "soft", text: "Sending…" } });
    draw();
    const sent = await messages.send(seat, text);
    draft.isBusy = false;
    if ("id" in sent) {
      // The operator may have begun the next message meanwhile.
      if (draft.text.startsWith(text)) draft.text = draft.text.slice(text.length);
      const once = sent.end === "resent" ? " The earlier attempt had this id too, so the seat gets the text once." : "";
      draft.result = { tone: "soft", text: `Sent, with the id ${sent.id}.${once}` };
    } else if (sent.end === "unknown") {
      const advice = "Send the same text again: the seat gets it once.";
      draft.result = { tone: "warn", text: `It is unknown whether the message arrived. ${reason(sent.refusal, "send")} ${advice}` };
    } else {
      draft.result = { tone: "bad", text: `Not sent. ${reason(sent.refusal, "send")}` };
    }
    draw();
  }

  return {
    element: h("div", { class: "seat-form" },
      h("label", { for: "seat-message" }, "Message"),
      field,
      h("div", { class: "bar" }, button, h("span", { id: "seat-message-help", class: "soft" }, "Ctrl+Enter sends.")),
      status),
    /** @param {string} handle */
    update(handle) {
      seat = handle;
      draw();
    },
  };
}

/**
 * The reply to a pause, in words.
 * @param {{ holder: string | null, confirmed: boolean, has_turn: boolean }} paused
 * @returns {Draft["result"]}
 */
function describePause({ holder, confirmed, has_turn }) {
  if (!confirmed) return { tone: "warn", text: `The pause is stored, but ${holder ?? "the holder"} has not confirmed it.` };
  if (holder === null) return { tone: "soft", text: "The pause is stored. No node held the seat." };
  return { tone: "soft", text: `${holder} confirmed the pause.${has_turn ? " Its running turn ends first." : ""}` };
}

/** @param {Page} page */
export function pauseControls(page) {
  const draftOf = drafts();
  let seat = "";
  let now = { isPaused: false, isBraked: false };
  const field = h("input", {
    type: "text", id: "seat-why", autocomplete: "off",
    oninput: () => { draftOf(seat).text = field.value; },
    onkeydown: (/** @type {KeyboardEvent} */ event) => {
      if (event.key === "Enter" && !event.isComposing) void pause();
    },
  });
  const stop = h("input", { type: "checkbox", id: "seat-stop" });
  const fields = h("div", { class: "seat-pause-fields" },
    h("label", null, "Reason for a pause ", field),
    h("label", null, stop, " Also stop a running turn"));
  // One button does both, so it keeps the focus when the seat's state changes.
  const button = h("button", { type: "button", id: "seat-pause", onclick: () => (now.isPaused ? act("resume", () => done("Resumed.")) : pause()) });
  const retry = h("button", { type: "button", onclick: () => act("retry", () => done("The brake is released.")) }, "Start now");
  const status = h("p", { id: "seat-acted", role: "status" });
  /** @type {(text: string) => Draft["result"]} */
  const done = (text) => ({ tone: "soft", text });

  function draw() {
    const draft = draftOf(seat);
    show(draft, { field, button, status });
    patch(button, now.isPaused ? "Resume" : "Pause");
    fields.hidden = now.isPaused && draft.text === "" && !fields.contains(document.activeElement);
    if (!now.isBraked && document.activeElement === retry) button.focus();
    retry.hidden = !now.isBraked;
  }

  /**
   * @param {"pause" | "resume" | "retry"} action
   * @param {(reply: any) => Draft["result"]} describe
   * @param {object} [body]
   */
  async function act(action, describe, body) {
    const draft = draftOf(seat);
    if (draft.isBusy) return;
    Object.assign(draft, { isBusy: true, result: done("Asking the node…") });
    draw();
    const reply = await page.call("POST", `seats/${encodeURIComponent(seat)}/${action}`, { body });
    draft.isBusy = false;
    if (reply.ok) draft.result = describe(reply.value);
    else if (isInDoubt(reply.refusal)) draft.result = { tone: "warn", text: `The outcome is unknown. ${reason(reply.refusal, "operate")} A second try is safe.` };
    else draft.result = { tone: "bad", text: `Refused. ${reason(reply.refusal, "operate")}` };
    draw();
  }

  async function pause() {
    const draft = draftOf(seat);
    const why = draft.text.trim();
    if (why === "") {
      draft.result = { tone: "warn", text: "Give a reason, for the people who find the seat paused." };
      draw();
      field.focus();
      return;
    }
    await act("pause", (reply) => {
      if (draft.text.trim() === why) draft.text = "";
      return describePause(reply);
    }, { why, stop_turn: stop.checked });
  }

  return {
    element: h("div", { class: "seat-form" }, h("div", { class: "bar" }, fields, button, retry), status),
    /** @type {(handle: string, state: typeof now) => void} */
    update(handle, state) {
      if (handle !== seat) stop.checked = false;
      [seat, now] = [handle, state];
      draw();
    },
  };
}
