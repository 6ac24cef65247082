/* Follows `GET /events/stream`: connects again with a back-off, resumes at its cursor, and notices a frozen node.
   Tests: tests/stream.test.js. */

import { authorization, explain, isDenied, refusalOf } from "./api.js";
import { messageParser } from "./sse.js";
import { capital } from "./words.js";

/** @import { Refusal } from "./types.js" */

/**
 * @typedef {object} Listener
 * @property {() => void} heard The node has sent a byte.
 * @property {(type: string, data: any) => void} message
 * @property {(why: string) => void} lost The stream tries again by itself.
 * @property {(refusal: Refusal) => void} denied The stream has stopped. It needs another token.
 */

/** The node sends a line every 5 s, so `silenceMs` allows for one that is lost. */
export const TIMING = { silenceMs: 12_000, firstWaitMs: 500, longestWaitMs: 8_000 };

export class Stream {
  /** @type {string | null} */
  #cursor = null;
  #opened = new AbortController();
  #listener;
  #timing;

  /**
   * @param {Listener} listener
   * @param {typeof TIMING} [timing]
   */
  constructor(listener, timing = TIMING) {
    this.#listener = listener;
    this.#timing = timing;
  }

  /**
   * Replaces the connection. The cursor stays, so no event is missed.
   * @param {string} url
   * @param {string | null} token
   */
  open(url, token) {
    this.close();
    this.#opened = new AbortController();
    void this.#follow(url, token, this.#opened.signal);
  }

  close() {
    this.#opened.abort();
  }

  /**
   * @param {string} url
   * @param {string | null} token
   * @param {AbortSignal} closed
   */
  async #follow(url, token, closed) {
    const { firstWaitMs, longestWaitMs } = this.#timing;
    for (let wait = firstWaitMs; !closed.aborted; wait = Math.min(2 * wait, longestWaitMs)) {
      const began = performance.now(), end = await this.#connect(url, token, closed);
      if (closed.aborted) return;
      if (typeof end !== "string" && isDenied(end)) return this.#listener.denied(end);
      this.#listener.lost(typeof end === "string" ? end : explain(end));
      if (performance.now() - began > longestWaitMs) wait = firstWaitMs;
      // The jitter spreads the pages of a node that starts again.
      await new Promise((resolve) => setTimeout(resolve, wait * (1 + Math.random()) / 2));
    }
  }

  /**
   * One connection, until it ends.
   * @param {string} url
   * @param {string | null} token
   * @param {AbortSignal} closed
   * @returns {Promise<string | Refusal>} Why it ended.
   */
  async #connect(url, token, closed) {
    const connection = new AbortController(), abort = () => connection.abort();
    let watchdog = setTimeout(abort, this.#timing.silenceMs);
    closed.addEventListener("abort", abort);
    try {
      const headers = { ...authorization(token), ...this.#cursor === null ? {} : { "Last-Event-ID": this.#cursor } };
      const response = await fetch(url, { headers, cache: "no-store", signal: connection.signal });
      if (!response.ok) return await this.#refused(response);
      if (!response.body || !response.headers.get("Content-Type")?.startsWith("text/event-stream")) return { status: response.status, error: "not_the_api" };
      const reader = response.body.pipeThrough(new TextDecoderStream()).getReader(), parse = messageParser();
      for (let piece = await reader.read(); !piece.done && !closed.aborted; piece = await reader.read()) {
        clearTimeout(watchdog);
        watchdog = setTimeout(abort, this.#timing.silenceMs);
        this.#listener.heard();
        for (const { type, data, id } of parse(piece.value)) {
          if (type === "end") return `${capital(JSON.parse(data).why)}.`;
          this.#listener.message(type, JSON.parse(data));
          this.#cursor = id ?? this.#cursor;
        }
      }
      return "The node closed the connection.";
    } catch (error) {
      if (error instanceof SyntaxError) return "The stream has a message that this page cannot read.";
      return connection.signal.aborted ? "The node sends nothing. It may be frozen, or a proxy buffers the stream." : "The node does not answer.";
    } finally {
      clearTimeout(watchdog);
      closed.removeEventListener("abort", abort);
      abort();
    }
  }

  /**
   * A cursor that the node refuses would be refused for ever.
   * @param {Response} response
   */
  async #refused(response) {
    const refusal = await refusalOf(response);
    if (refusal.error === "bad_header" && this.#cursor !== null) {
      this.#cursor = null;
      this.#listener.message("gap", { why: "the node refused the page's cursor" });
    }
    return refusal;
  }
}
