// What an operator does with the open seat: send a message, pause, resume, and start it in spite of its brake.
// Uses the routes under `/seats/{handle}`. Tests: `tests/browser/seats.test.js`.
import { explain } from "./api.js";
import { h, patch } from "./dom.js";
import { isInDoubt, outbox } from "./seat-outbox.js";

/** @import { Page, Reading, Refusal, Tone } from "./types.js" */

/**
 * @typedef {object} Draft What a form remembers of one seat, also while another seat is open.
 * @property {string} text
 * @property {boolean} isBusy Whether a request is pending.
 * @property {Result | null} result Of the last request.
 */

/**
 * @typedef {object} Result
 * @property {Tone} tone
 * @property {string} text
 * @property {true} [endsWithTyping] Whether it is about the text that the field had.
 * @property {Partial<Condition>} [about] It is outdated once the seat is in another condition.
 * @property {number | null} [unseenSince] The time of a success that no reading has shown yet, on the clock of `performance`.
 */

/** @typedef {{ isPaused: boolean, isBraked: boolean }} Condition */

/** What each action makes of a seat's condition. */
const EFFECTS = { pause: { isPaused: true }, resume: { isPaused: false }, retry: { isBraked: false } };

/**
 * @param {Draft} draft
 * @param {string} text
 */
function type(draft, text) {
  draft.text = text;
  if (draft.result?.endsWithTyping) draft.result = null;
}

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
    oninput: () => {
      type(draftOf(seat), field.value);
      draw();
    },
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
      // After a double click, the field is empty because the first click has sent its text.
      if (draft.result?.tone !== "soft") draft.result = { tone: "warn", text: "Write a message first.", endsWithTyping: true };
      draw();
      field.focus();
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
      draft.result = { tone: "soft", text: `Sent, with the id ${sent.id}.${once}`, endsWithTyping: true };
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
 * The reply to a pause, in words. They are in the past tense, because they stay while the seat is paused.
 * @param {{ holder: string | null, confirmed: boolean, has_turn: boolean }} paused
 * @returns {Result}
 */
function describePause({ holder, confirmed, has_turn }) {
  if (!confirmed) return { tone: "warn", text: `The pause is stored, but ${holder ?? "the holder"} did not confirm it in time.` };
  if (holder === null) return { tone: "soft", text: "The pause is stored. No node held the seat." };
  return { tone: "soft", text: `${holder} confirmed the pause.${has_turn ? " A turn was still running then." : ""}` };
}

/** @param {Page} page */
export function pauseControls(page) {
  const draftOf = drafts();
  let seat = "";
  /** @type {Condition} */
  let now = { isPaused: false, isBraked: false };
  const field = h("input", {
    type: "text", id: "seat-why", autocomplete: "off",
    oninput: () => {
      type(draftOf(seat), field.value);
      draw();
    },
    onkeydown: (/** @type {KeyboardEvent} */ event) => {
      if (event.key === "Enter" && !event.isComposing) void pause();
    },
  });
  const stop = h("input", { type: "checkbox", id: "seat-stop" });
  const fields = h("div", { class: "seat-pause-fields" },
    h("label", null, "Reason for a pause ", field),
    h("label", null, stop, " Also stop a running turn"));
  // One button does both, so it keeps the focus when the seat's state changes.
  const button = h("button", { type: "button", id: "seat-pause", onclick: toggle });
  const retry = h("button", { type: "button", onclick: () => act("retry", () => done("The brake is released.")) }, "Start now");
  const status = h("p", { id: "seat-acted", role: "status" });
  /** @type {(text: string) => Result} */
  const done = (text) => ({ tone: "soft", text });

  /** @type {(draft: Draft) => boolean} Until a reading shows an action, the button still has its old meaning. */
  const isPending = ({ isBusy, result }) => isBusy || typeof result?.unseenSince === "number";

  function draw() {
    const draft = draftOf(seat);
    show(isPending(draft) ? { ...draft, isBusy: true, result: done("Asking the node…") } : draft, { field, button, status });
    patch(button, now.isPaused ? "Resume" : "Pause");
    fields.hidden = now.isPaused && draft.text === "" && !fields.contains(document.activeElement);
    if (!now.isBraked && document.activeElement === retry) button.focus();
    retry.hidden = !now.isBraked;
  }

  /**
   * The second click of a double click would reverse the first.
   * @param {MouseEvent} event
   */
  function toggle({ detail: clicks }) {
    if (clicks <= 1) void (now.isPaused ? act("resume", () => done("Resumed.")) : pause());
  }

  /**
   * @param {keyof typeof EFFECTS} action
   * @param {(reply: any) => Result} describe
   * @param {object} [body]
   */
  async function act(action, describe, body) {
    const draft = draftOf(seat), before = now;
    if (isPending(draft)) return;
    Object.assign(draft, { isBusy: true, result: null });
    draw();
    const reply = await page.call("POST", `seats/${encodeURIComponent(seat)}/${action}`, { body });
    draft.isBusy = false;
    if (reply.ok) {
      draft.result = { ...describe(reply.value), about: EFFECTS[action], unseenSince: performance.now() };
    } else if (isInDoubt(reply.refusal)) {
      draft.result = { tone: "warn", text: `The outcome is unknown. ${reason(reply.refusal, "operate")} A second try is safe.`, about: before };
    } else {
      draft.result = { tone: "bad", text: `Refused. ${reason(reply.refusal, "operate")}`, about: before };
    }
    draw();
    page.redraw();
  }

  async function pause() {
    const draft = draftOf(seat);
    const why = draft.text.trim();
    if (isPending(draft)) return;
    if (why === "") {
      // A second Enter finds the field empty, because the first one has paused the seat.
      if (!now.isPaused) draft.result = { tone: "warn", text: "Give a reason, for the people who find the seat paused.", endsWithTyping: true, about: now };
      draw();
      field.focus();
      return;
    }
    await act("pause", (reply) => {
      if (draft.text.trim() === why) draft.text = "";
      return describePause(reply);
    }, { why, stop_turn: stop.checked });
  }

  /**
   * Shows a success once a reading agrees with it, and drops a result that a later reading contradicts.
   * @param {Draft} draft
   * @param {Reading<unknown>} reading That of the seat.
   */
  function checkResult(draft, { current, age, error }) {
    const { result } = draft;
    // The first reading of a seat that was just opened is on its way.
    if (!result?.about || (age === null && error === null)) return;
    const { isPaused = now.isPaused, isBraked = now.isBraked } = result.about;
    const agrees = isPaused === now.isPaused && isBraked === now.isBraked;
    const isFromBefore = typeof result.unseenSince === "number" && performance.now() - (age ?? 0) < result.unseenSince;
    // Without a current reading, the result is the newest that the page knows.
    if (agrees || !current) result.unseenSince = null;
    else if (!isFromBefore) draft.result = null;
  }

  return {
    element: h("div", { class: "seat-form" }, h("div", { class: "bar" }, fields, button, retry), status),
    /** @type {(handle: string, condition: Condition, reading: Reading<unknown>) => void} */
    update(handle, condition, reading) {
      if (handle !== seat) stop.checked = false;
      [seat, now] = [handle, condition];
      checkResult(draftOf(seat), reading);
      draw();
    },
  };
}
