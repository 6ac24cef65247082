// Runs `loadgen testbed`. It kills its nodes when its input closes, so also when a test fails or is interrupted.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

/** How long a condition may take on a busy machine, in milliseconds. */
export const PATIENCE = 120_000;

const built = (name) => fileURLToPath(new URL(`../../../../target/debug/${name}`, import.meta.url));
/** The directory with the files, data and logs of this test file's processes. */
const scratch = mkdtempSync(join(tmpdir(), "crewlet-page-"));
process.on("exit", () => rmSync(scratch, { recursive: true, force: true, maxRetries: 10 }));
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => process.exit(1));
const children = [];

/**
 * Starts a fleet. Returns its description, and `act`, which sends a request.
 * @param {string[]} flags
 */
export async function testbed(flags) {
  const args = ["testbed", join(scratch, String(children.length)), "--crewlet", process.env.CREWLET_BINARY || built("crewlet"), ...flags];
  const child = spawn(process.env.LOADGEN || built("loadgen"), args, { stdio: ["pipe", "pipe", "inherit"] });
  children.push(child);
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  const act = async (request) => {
    if (request) child.stdin.write(`${JSON.stringify(request)}\n`);
    const { ok, error } = JSON.parse((await lines.next()).value);
    if (error) throw new Error(error);
    return ok;
  };
  return { ...(await act()), act };
}

export const killAll = () => Promise.all(children.map((child) => child.exitCode === null && child.stdin.end() && once(child, "exit")));

/**
 * Repeats `check` until it returns a true value. An error counts as "not yet".
 * @template T
 * @param {string} what
 * @param {() => T | Promise<T>} check
 * @returns {Promise<T>}
 */
export async function until(what, check, patience = PATIENCE) {
  const deadline = performance.now() + patience;
  for (;;) {
    let cause;
    try {
      const value = await check();
      if (value) return value;
    } catch (error) {
      cause = error;
    }
    if (performance.now() > deadline) throw new Error(`not in time: ${what}${cause ? `: ${cause.message}` : ""}`, { cause });
    await sleep((100 * patience) / PATIENCE);
  }
}
