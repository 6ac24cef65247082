// Real nodes on loopback: their files, their processes and their API.
import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { crewlet, freePort, kill, scratch, until } from "./processes.js";

/** The token of an operator, and one that may only read. No URL changes their characters, so a search finds them. */
export const TOKEN = "operator-token-5e1f0c7a9b3d";
export const READER = "reader-token-8c2d6f4e1a7b";

export class Node {
  /**
   * @param {string} id
   * @param {number} port Of its API.
   * @param {object} sections Of its node file.
   */
  constructor(id, port, sections) {
    this.id = id;
    this.url = `http://127.0.0.1:${port}`;
    this.home = join(scratch, id);
    const tokens = [{ id: "operator", token: TOKEN }, { id: "reader", token: READER, scopes: ["read"] }];
    const file = { ...sections, node: { id, ...sections.node }, store: { path: "node.db" }, api: { port, auth: { tokens } } };
    mkdirSync(this.home);
    writeFileSync(join(this.home, "node.json"), JSON.stringify(file));
  }

  start() {
    this.child = crewlet(["run", join(this.home, "node.json")], join(this.home, "log"));
  }

  kill() {
    return kill(this.child);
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
 * Starts the cluster of n1, n2 and n3.
 * @param {{labels?: Record<string, string>, leaseSeconds?: number}} [options] Of each node.
 */
export async function cluster({ labels = {}, leaseSeconds = 20 } = {}) {
  const ids = ["n1", "n2", "n3"];
  const peers = {};
  for (const id of ids) peers[id] = `127.0.0.1:${await freePort()}`;
  const stream = { store_dir: "broker", cluster: { name: "fleet", peers, secret: "a secret of the fleet" } };
  const nodes = [];
  for (const id of ids) nodes.push(new Node(id, await freePort(), { node: { labels }, stream, coordination: { lease_ttl_seconds: leaseSeconds } }));
  for (const node of nodes) node.start();
  await Promise.all(nodes.map((node) => node.joined()));
  return nodes;
}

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
  roles["sales-3"].provider = "trial";
  const providers = { main: { base_url: url, model: "large" }, trial: { base_url: url, model: "lagre" } };
  return { name: "Acme", budget: { month: 100_000 }, providers, roles };
}
