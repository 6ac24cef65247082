/* The stream's client and the API's requests, against a server on loopback: fleet/sse.js, stream.js and api.js. */

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";

import { call, explain } from "../fleet/api.js";
import { messageParser } from "../fleet/sse.js";
import { Stream } from "../fleet/stream.js";

const WITHIN = { timeout: 60_000 };
const TIMING = { silenceMs: 60_000, firstWaitMs: 10, longestWaitMs: 60_000 };

const events = (text) => (response) => response.writeHead(200, { "Content-Type": "text/event-stream" }).write(text);
const lastEvents = (text) => (response) => response.writeHead(200, { "Content-Type": "text/event-stream" }).end(text);
const refusal = (status, error) => (response) => response.writeHead(status).end(JSON.stringify({ error }));

/** A server that gives these answers in turn, and then refuses the token. */
async function serve(t, answers) {
  const requests = [];
  const server = createServer((request, response) => {
    requests.push({ url: request.url, headers: request.headers, at: performance.now(), closed: once(response, "close") });
    (answers[requests.length - 1] ?? refusal(401, "invalid_token"))(response);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return { url: `http://127.0.0.1:${server.address().port}/events/stream`, requests };
}

function follow(t, url, timing = TIMING) {
  const [log, told] = [[], new EventEmitter()];
  const note = (kind) => (...what) => told.emit(kind, log.push([kind, ...what]));
  const stream = new Stream({ heard() {}, message: note("message"), lost: note("lost"), denied: note("denied") }, timing);
  t.after(() => stream.close());
  stream.open(url, "secret");
  return { log, told, stream };
}

test("the parser gives the same messages wherever the text is cut", () => {
  const text = ": alive\n\nevent: view\r\nid: 7\r\ndata: {\"a\":\r\ndata:1}\r\n\r\ndata\rretry: 5\r\revent: cut\ndata: off";
  const expected = [{ type: "view", id: "7", data: "{\"a\":\n1}" }, { type: "message", id: null, data: "" }];
  for (let cut = 0; cut <= text.length; cut++) assert.deepEqual([text.slice(0, cut), text.slice(cut)].flatMap(messageParser()), expected, `at ${cut}`);
});

test("the stream resumes at the last complete message, with the token in a header", WITHIN, async (t) => {
  const { url, requests } = await serve(t, [
    lastEvents("event: event\nid: 1\ndata: 1\n\nevent: view\ndata: 2\n\nevent: event\nid: 3\ndata: 3"),
    events("event: cursor\nid: 4\ndata: {}\n\nevent: end\ndata: {\"why\": \"the node stops\"}\n\n"),
  ]);
  const { log, told } = follow(t, url);
  await once(told, "denied");
  assert.deepEqual(log, [
    ["message", "event", 1], ["message", "view", 2], ["lost", "The node closed the connection."],
    ["message", "cursor", {}], ["lost", "The node stops."], ["denied", { status: 401, error: "invalid_token" }],
  ]);
  assert.deepEqual(requests.map(({ headers }) => headers["last-event-id"]), [undefined, "1", "4"]);
  for (const request of requests) assert.deepEqual([request.url, request.headers.authorization], ["/events/stream", "Bearer secret"]);
});

test("the stream waits longer after each failure, and names it", WITHIN, async (t) => {
  const page = (response) => response.writeHead(200, { "Content-Type": "text/html" }).end("Sign in");
  const { url, requests } = await serve(t, [refusal(503, "busy"), page, (response) => response.destroy(), events("data: {\n\n"), refusal(503, "busy")]);
  const { log, told } = follow(t, url);
  await once(told, "denied");
  [/503 busy/, /does not come from a node/, /does not answer/, /cannot read/].forEach((why, i) => assert.match(log[i][1], why));
  assert.ok(requests[5].at - requests[4].at > 7 * TIMING.firstWaitMs);
});

test("a node that sends nothing is lost, before and after its headers", WITHIN, async (t) => {
  for (const answer of [() => {}, events(": alive\n\n")]) {
    const { log, told, stream } = follow(t, (await serve(t, [answer])).url, { ...TIMING, silenceMs: 200 });
    await once(told, "lost");
    stream.close();
    assert.match(log[0][1], /frozen/);
  }
});

test("a cursor that the node refuses becomes a gap", WITHIN, async (t) => {
  const { url, requests } = await serve(t, [lastEvents("event: cursor\nid: x\ndata: {}\n\n"), refusal(400, "bad_header")]);
  const { log, told } = follow(t, url);
  await once(told, "denied");
  assert.deepEqual(requests.map(({ headers }) => headers["last-event-id"]), [undefined, "x", undefined]);
  assert.equal(log.filter(([, type]) => type === "gap").length, 1);
});

test("a closed stream frees its connection, and is not lost", WITHIN, async (t) => {
  const { url, requests } = await serve(t, [events("data: 1\n\n")]);
  const { log, told, stream } = follow(t, url);
  await once(told, "message");
  stream.close();
  await requests[0].closed;
  assert.deepEqual(log, [["message", "message", 1]]);
});

test("a request gives a value or a refusal, and sends the token as UTF-8", WITHIN, async (t) => {
  const { url, requests } = await serve(t, [(response) => response.writeHead(204).end(), refusal(403, "missing_scope"), (response) => response.destroy()]);
  assert.deepEqual(await call("schlüssel✓", "POST", url), { ok: true, status: 204, value: null });
  assert.equal(Buffer.from(requests[0].headers.authorization, "latin1").toString(), "Bearer schlüssel✓");
  assert.match(explain((await call(null, "POST", url)).refusal, "operate"), /lacks the scope “operate”\. Use another token/);
  assert.equal(requests[1].headers.authorization, undefined);
  assert.match(explain((await call(null, "POST", url)).refusal, "operate"), /the outcome is unknown/);
});
