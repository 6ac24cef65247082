// Runs commands and requests against a node, and notes which commands and routes were used.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer, request } from "node:http";
import { Node, TOKEN } from "../browser/support/fleet.js";

const COMMAND_TIMEOUT = 3_600_000;
const [commands, requests] = [[], new Set()];

export async function operator(node) {
  const relay = createServer((asked, answer) => {
    const sent = request(node.url + asked.url, { method: asked.method, headers: asked.headers, agent: false }, (reply) => {
      if (reply.statusCode < 500) requests.add(`${asked.method} ${asked.url.split("?")[0]}`);
      reply.pipe(answer.writeHead(reply.statusCode, reply.headers));
    });
    asked.pipe(sent).on("error", () => answer.destroy());
    answer.on("close", () => sent.destroy());
  });
  await once(relay.listen(0, "127.0.0.1").unref(), "listening");
  const relayed = new Node({ id: node.id, url: `http://127.0.0.1:${relay.address().port}` });
  const env = { ...process.env, CREWLET_API: relayed.url, CREWLET_API_TOKEN: TOKEN };
  /** Runs `crewlet` once, and returns its output. */
  relayed.run = async (line, { input = "", status = 0 } = {}) => {
    commands.push(`${line} `);
    const [error, output, messages] = await new Promise((ended) => {
      const options = { env, cwd: node.home, maxBuffer: 2 ** 28, timeout: COMMAND_TIMEOUT };
      execFile(process.env.CREWLET_BINARY, line.split(" "), options, (...result) => ended(result)).stdin.end(input);
    });
    assert.equal(error ? error.code : 0, status, `${line}: ${messages} ${output.slice(0, 500)}`);
    return output;
  };
  return relayed;
}

export function unusedCommands() {
  const reference = readFileSync(new URL("../../../docs/reference/commands.md", import.meta.url), "utf8");
  const names = [...reference.matchAll(/^#+ crewlet (.+)$/gm)].map(([, name]) => name);
  return names.filter((name) => !commands.some((line) => line.startsWith(`${name} `)));
}

export function unusedRoutes({ paths }) {
  const routes = Object.entries(paths).flatMap(([path, methods]) => Object.keys(methods).map((method) => `${method.toUpperCase()} ${path}`));
  return routes.filter((route) => ![...requests].some((seen) => new RegExp(`^${route.replaceAll(/\{\w+\}/g, "[^/]+")}$`).test(seen)));
}
