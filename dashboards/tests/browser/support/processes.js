// Starts `crewlet` processes, and ends each by its id, also when a test fails or is interrupted.
import { spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { closeSync, existsSync, mkdtempSync, openSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

/** How long a condition may take on a busy machine, in milliseconds. */
export const PATIENCE = 120_000;

const built = fileURLToPath(new URL("../../../../target/debug/crewlet", import.meta.url));
const program = resolve(process.env.CREWLET_BINARY || built);

/** @type {Set<import("node:child_process").ChildProcess>} */
const running = new Set();
/** The directory with the files, data and logs of this test file's processes. */
export const scratch = mkdtempSync(join(tmpdir(), "crewlet-page-"));

// A broker ends with the process that started it.
process.on("exit", () => {
  for (const child of running) child.kill("SIGKILL");
  rmSync(scratch, { recursive: true, force: true, maxRetries: 10 });
});
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => process.exit(1));

/**
 * Starts `crewlet`.
 * @param {string[]} args
 * @param {string} log The file for its output.
 */
export function crewlet(args, log) {
  if (!existsSync(program)) throw new Error(`${program} is missing: run \`cargo build\`, or set CREWLET_BINARY`);
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !/^(RUST_LOG|CREWLET_(NODE_ID|API.*))$/.test(name)));
  const output = openSync(log, "a");
  const child = spawn(program, args, { env, stdio: ["ignore", output, output] });
  closeSync(output);
  running.add(child);
  child.on("exit", () => running.delete(child));
  return child;
}

/**
 * Kills a process, and waits for its end.
 * @param {import("node:child_process").ChildProcess} child
 */
export async function kill(child) {
  if (!running.has(child)) return;
  child.kill("SIGKILL");
  await once(child, "exit");
}

export const killAll = () => Promise.all([...running].map(kill));

/** A port that the system gives to no connection, so that it stays free between two starts. */
export async function freePort() {
  for (let tries = 0; tries < 1000; tries++) {
    const port = randomInt(10_000, 30_000);
    // The UDP port stays bound, so that no other test takes this number. The Rust tests do the same.
    const mark = createSocket("udp4").unref();
    const probe = createServer();
    try {
      await once(mark.bind(port, "127.0.0.1"), "listening");
      await once(probe.listen(port, "127.0.0.1"), "listening");
      await once(probe.close(), "close");
      return port;
    } catch {
      mark.close();
    }
  }
  throw new Error("no port is free");
}

/**
 * Repeats `check` until it returns a true value. An error counts as "not yet".
 * @template T
 * @param {string} what
 * @param {() => T | Promise<T>} check
 * @returns {Promise<T>}
 */
export async function until(what, check) {
  const deadline = performance.now() + PATIENCE;
  for (;;) {
    let cause;
    try {
      const value = await check();
      if (value) return value;
    } catch (error) {
      cause = error;
    }
    if (performance.now() > deadline) throw new Error(`not in time: ${what}${cause ? `: ${cause.message}` : ""}`, { cause });
    await sleep(100);
  }
}
