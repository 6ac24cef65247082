// Real nodes on loopback: their settings and their API.
import assert from "node:assert/strict";
import { testbed, until } from "./processes.js";

/** The token of an operator, and one that may only read. No URL changes their characters, so a search finds them. */
export const TOKEN = "operator-token-5e1f0c7a9b3d";
export const READER = "reader-token-8c2d6f4e1a7b";

export class Node {
  constructor({ id, url, home }, act) {
    Object.assign(this, { id, url, home, act: (action, ...more) => act({ [action]: more.length ? [id, ...more] : id }) });
  }

  /**
   * Calls a route, which must succeed, and returns its reply.
   * @param {string} method
   * @param {string} path
   * @param {object} [body]
   */
  async call(method, path, body) {
    const headers = { authorization: `Bearer ${TOKEN}`, "content-type": "application/json", "x-summary": body?._summary ?? "a test" };
    const reply = await fetch(this.url + path, { method, headers, body: JSON.stringify(body), signal: AbortSignal.timeout(60_000) });
    const text = await reply.text();
    assert.ok(reply.ok, `${method} ${path}: ${reply.status} ${text}`);
    return text ? JSON.parse(text) : null;
  }

  joined() {
    return until(`${this.id} has joined`, async () => !(await this.call("GET", "/health")).waiting_for);
  }

  /**
   * Activates a company, and returns the activation.
   * @param {object} company
   */
  apply(company) {
    return until("the company is activated", () => this.call("PUT", "/config?again=true", company));
  }

  /**
   * The id of the node that holds a seat.
   * @param {string} seat
   */
  holder(seat) {
    return until(`${seat} has a holder`, async () => (await this.call("GET", `/query/seats/${seat}/placement`)).holder);
  }
}

/**
 * Starts nodes and their provider, and waits until the nodes have joined.
 * @param {string} flag Of `loadgen testbed`.
 * @param {object} [sections] Of each node file.
 */
export async function start(flag, sections) {
  const tokens = [{ id: "operator", token: TOKEN }, { id: "reader", token: READER, scopes: ["read"] }];
  const { act, provider, broker, ...started } = await testbed([flag, "--settings", JSON.stringify({ ...sections, api: { auth: { tokens } } })]);
  const nodes = started.nodes.map((node) => new Node(node, act));
  await Promise.all(nodes.map((node) => node.joined()));
  return { nodes, broker, llm: { url: provider, asked: () => act("asked") } };
}

/** Starts the cluster of n1, n2 and n3. */
export const cluster = ({ labels = {}, leaseSeconds = 20 } = {}) =>
  start("--members=3", { node: { labels }, coordination: { lease_ttl_seconds: leaseSeconds } });

const TEAMS = ["billing", "orders", "returns", "sales", "support", "triage"];
/** The handles of the company's seats. */
export const SEATS = TEAMS.flatMap((team) => [1, 2, 3].map((number) => `${team}-${number}`));

/**
 * A small company. The provider does not know the model of the seat `sales-3`, so its first message waits.
 * @param {string} url Of the provider.
 */
export function company(url) {
  const roles = Object.fromEntries(SEATS.map((seat) => [seat, { provider: "main" }]));
  roles["billing-1"].budget = { day: 4000 };
  roles["sales-1"].title = "Head of Exports";
  roles["sales-3"].provider = "trial";
  const providers = { main: { base_url: url, model: "large" }, trial: { base_url: url, model: "lagre" } };
  return { name: "Acme", budget: { month: 100_000 }, providers, roles };
}
