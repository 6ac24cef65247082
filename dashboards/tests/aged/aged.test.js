// Three members on five million outcomes, in the browser and on the command line. `.ci/long aged` runs the tests in their order.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHmac } from "node:crypto";
import { readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { VIEWS, launch, open, picture, shows, view } from "../browser/support/browser.js";
import { TOKEN } from "../browser/support/fleet.js";
import { killAll, until } from "../browser/support/processes.js";
import { operator, unusedCommands, unusedRoutes } from "./operator.js";
import { CONVERSATIONS, OUTCOMES, PERCENT, aged, fleet, llm } from "./store.js";

/** How long a member may take to read or copy its store, in milliseconds. */
const STORE_TIMEOUT = 900_000;
/** Go collects garbage this often even without work, in milliseconds. */
const COLLECTION_PERIOD = 120_000;
const SEATS = Array.from({ length: 100 }, (_, number) => `s${number}`);
const SECRET = "a secret of the shop";

let empty, api, company, openapi;

const read = (path) => readFileSync(path, "utf8");
const sum = (values) => values.reduce((all, more) => all + more);
const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1];
const outcomes = async (node) => (await node.call("GET", "/store")).buckets.find(({ name }) => name === "ledger").records;
const hasAll = (node) => until(`${node.id} has all outcomes`, async () => (await outcomes(node)) >= OUTCOMES, STORE_TIMEOUT);

async function message(node, seat, id) {
  await node.call("POST", `/seats/${seat}/messages`, { id, text: "hello" });
  assert.equal((await node.call("GET", `/seats/${seat}/messages/${id}?wait=30`)).outcome.end, "done");
}

/** Divides operations among the seats, which work at the same time. */
function onAllSeats(operations, work) {
  return Promise.all(SEATS.map(async (seat) => {
    for (let number = 0; number < operations / SEATS.length; number++) await work(seat, number);
  }));
}

/** A file in the directory of a node's broker in `/proc`. */
function ofBroker(node, file) {
  const isBroker = (pid) => {
    try {
      return read(`/proc/${pid}/comm`) === "nats-server\n" && read(`/proc/${pid}/cmdline`).includes(`${node.home}/`);
    } catch {
      return false;
    }
  };
  return read(`/proc/${readdirSync("/proc").find(isBroker)}/${file}`);
}

function editFile(node, change) {
  const file = JSON.parse(read(`${node.home}/node.yaml`));
  change(file);
  writeFileSync(`${node.home}/node.yaml`, JSON.stringify(file));
}

/** Deletes all data of a stopped node. */
function wipe({ home }) {
  for (const name of readdirSync(home)) if (name !== "node.yaml") rmSync(`${home}/${name}`, { recursive: true });
}

before(async () => {
  api = await operator(aged[0]);
  empty = (await fleet()).nodes;
  company = { name: "Acme", providers: { main: { base_url: llm.url, model: "large" } }, roles: Object.fromEntries(SEATS.map((seat) => [seat, {}])) };
  for (const [node] of [aged, empty]) {
    await node.apply(company);
    await until("n1 leads", () => node.call("POST", "/members/n1/lead"));
    for (const seat of SEATS) await node.holder(seat);
  }
  openapi = await api.call("GET", "/openapi.json");
});
after(killAll);

test("listings and watches show the live records, and all conversations", async (t) => {
  await api.call("POST", "/leases/live/acquire", { ttl_ms: 3_600_000 });
  // The first listing of a node reads every released lock. If its deadline ends, the next one goes on.
  await api.call("GET", "/leases?class=lock").catch((unknown) => t.diagnostic(unknown.message));
  for (const query of ["", "&wait=1"]) assert.equal((await api.call("GET", `/leases?class=lock${query}`)).leases.length, 1);
  assert.equal((await api.run("conversations list s1")).trim().split("\n").length, 1 + CONVERSATIONS / SEATS.length);
  assert.ok((await api.call("GET", "/budgets")).length >= SEATS.length);
});

test("every view of the dashboard shows the fleet", async (t) => {
  const browser = await launch();
  const page = await open(t, browser, aged[1]).finally(() => t.after(() => browser.close()));
  const expected = { nodes: /records; largest: ledger/, seats: "100 seats on 3 nodes", budgets: /s1\b[^]*1,000/, rollout: "a test", changes: "n1" };
  for (const name of VIEWS) {
    await shows(await view(page, name), expected[name]);
    await picture(page, `aged-${name}`);
  }
  await page.goto(`${aged[1].url}/dashboard#seats/s1`);
  await page.locator("#seat-conversations summary").click();
  await shows(page.locator("#seat-conversations"), "aged1");
});

test("an acquire and a message cost the brokers at most 1.3 times as much as on an empty store", async (t) => {
  const acquire = (node, seat, id) => node.call("POST", `/leases/cost-${seat}-${id}/acquire`, { ttl_ms: 5000 });
  const ticks = (nodes) => sum(nodes.flatMap((node) => ofBroker(node, "stat").split(" ").slice(13, 15)).map(Number));
  const cost = async (nodes, [work, operations], round) => {
    const began = ticks(nodes);
    await onAllSeats(operations, (seat, number) => work(nodes[0], seat, `${round}-${number}`));
    return ticks(nodes) - began;
  };
  t.after(() => Promise.all(empty.map((node) => node.act("kill"))));
  /** Starts to count. The result gives each fleet's ticks a second since then. */
  const meter = () => {
    const [since, began] = [performance.now(), [aged, empty].map(ticks)];
    return () => [aged, empty].map((nodes, index) => (1000 * (ticks(nodes) - began[index])) / (performance.now() - since));
  };
  const readIdle = meter();
  await sleep(2 * COLLECTION_PERIOD);
  const idle = readIdle();
  t.diagnostic(`idle ticks a second: ${idle.map((rate) => rate.toFixed(1)).join(" and ")}`);
  // A large broker collects its garbage rarely, and then for seconds. A median of the rounds would count all of that or none.
  // With messages, each broker collects about once in ten rounds. Only a sum over several such cycles is stable.
  for (const [rounds, ...work] of [[12, acquire, 2000], [48, message, 800]]) {
    const [onAged, onEmpty] = [[], []];
    const readBusy = meter();
    for (let round = 0; round < rounds; round++) {
      onAged.push(await cost(aged, work, round));
      onEmpty.push(await cost(empty, work, round));
    }
    const ratio = sum(onAged) / sum(onEmpty);
    // A collection may also fall into a round of the other fleet.
    const busy = readBusy();
    const aboveIdle = (busy[0] - idle[0]) / (busy[1] - idle[1]);
    t.diagnostic(`${work[0].name}: ${ratio.toFixed(2)}, above idle ${aboveIdle.toFixed(2)}; ticks: ${onAged} and ${onEmpty}`);
    assert.ok(Math.max(ratio, aboveIdle) <= 1.3, work[0].name);
  }
});

test("commands and routes work", async (t) => {
  const run = (line, options) => t.test(line, () => api.run(line, options));
  const each = async (lines) => { for (const line of lines.split(/,\s+/)) await run(line); };
  const shop = { seat: "s2", signing_secret: "${SHOP}", register: { url: `${company.providers.main.base_url}/hooks` } };
  const roles = { ...company.roles, s4: { budget: { reserve: true }, body: { max_tokens: 9 } }, s3: { schedules: { often: { cron: "* * * * *", message: "hello" } } } };
  writeFileSync(`${aged[0].home}/next.json`, JSON.stringify({ ...company, roles, public_url: "https://acme.example", integrations: { shop } }));
  for (const name of ["SHOP", "OTHER"]) await run(`secrets set ${name}`, { input: SECRET });
  const { revision_id: revision } = await api.call("PATCH", "/config", { name: "Aged" });
  await each(`secrets list, secrets unset OTHER, config plan next.json, config import next.json --wait, config undo --wait, config reload --wait,
    config apply next.json --again --wait, config revert ${revision} --wait, config activate ${revision} --wait,
    config apply next.json --again --wait --confirm-within 10m, config confirm,
    config show, config export --reveal, config revisions, config diff ${revision}, budgets show, changes, events, explain n1, explain seat s1, fleet,
    integrations list, integrations disconnect shop, integrations connect shop, leases, lock job -- true, ok-to-stop n3, store, store retention 7d,
    conversations show s1 aged1, conversations erase aged1, seats show s1 aged1, seats log s1, seats pause s1 --why test, seats send s1 hello,
    seats drop s1 --waiting, seats resume s1`);
  await api.call("POST", "/seats/s1/messages", { id: "dead", text: "oversized" });
  await until("a dead letter", async () => (await api.run("seats dead-letters")).includes("s1"));
  await run("seats replay s1 dead");
  // The seat has not crashed, and no key is lost.
  await run("seats retry s1", { status: 3 });
  await run("secrets forget-key lost", { status: 1 });

  const { token, secret } = await api.call("POST", "/leases/tour/acquire", {});
  await api.call("POST", "/leases/renew", { leases: [{ name: "tour", token, secret }] });
  for (const verb of ["renew", "release"]) await api.call("POST", `/leases/tour/${verb}`, { token, secret });
  const taken = await api.call("POST", "/leases/tour/acquire", {});
  await each(`leases bar tour ${taken.token}, leases end tour ${taken.token} --force`);
  for (const id of ["charge", "reserve"]) await api.call("POST", `/budgets/${id}`, { tokens: 2, seat: "s4", id });
  await api.call("POST", "/budgets/settle", { tokens: 1, id: "reserve" });
  const signature = `sha256=${createHmac("sha256", SECRET).update("{}").digest("hex")}`;
  assert.equal((await fetch(`${api.url}/webhooks/shop`, { method: "POST", headers: { "x-signature": signature }, body: "{}" })).status, 202);
  const { events: [event] } = await api.call("GET", "/query/events");
  const paths = `health ready metrics dashboard leases/live budgets/spent?seat=s1 config/schema config/rollout/active config/revisions/${revision}
    events/${event.id} events/stream`;
  for (const path of paths.split(/\s+/)) {
    const reply = await fetch(`${api.url}/${path}`, { headers: { authorization: `Bearer ${TOKEN}` } });
    assert.equal(reply.status, 200, path);
    await reply.body.cancel();
  }
  await until("the schedule fires", async () => (await api.run("schedules runs")).includes("often"));
  await each("secrets rekey, config rekey");
});

test("a backup is whole", async () => {
  await api.run("backup ../backup");
  await api.run("backup --verify ../backup");
});

test("no duty has failed", () => {
  assert.deepEqual(aged.flatMap(({ home }) => read(`${home}/log`).match(/^.*(_not_maintained|_unswept|store_damaged).*/gm) ?? []), []);
});

test("disk, and memory after a crash, are within 30 % of the prediction", { skip: PERCENT < 100 }, async (t) => {
  const flags = `size --seats 100 --turns ${OUTCOMES / 100}/168h --heartbeat 1s --brokers 1 --slo renew.p50<10s`;
  const sentence = execFileSync(process.env.LOADGEN, flags.split(" "), { cwd: aged[0].home, encoding: "utf8", stdio: "pipe" });
  const predicted = (what) => {
    const [, number, unit] = new RegExp(`([\\d.]+) (\\w+) of ${what}`).exec(sentence);
    return number * { MB: 1e6, GB: 1e9 }[unit];
  };
  const peaks = () => aged.map((node) => /VmHWM:\s*(\d+)/.exec(ofBroker(node, "status"))[1] * 1024);
  const memory = [];
  // Go lets a heap double between collections. So a broker may reach its peak only after a whole cycle of work, and that
  // peak depends on what was live at the last collection of its start.
  for (let crash = 0; crash < 3; crash++) {
    for (const action of ["kill", "start"]) for (const node of aged) await node.act(action);
    for (const node of aged) await hasAll(node);
    t.diagnostic(`memory before any work: ${peaks()}`);
    // The seats return one by one. A repeated message has the same id, and is worked once.
    await onAllSeats(16_000, (seat, number) =>
      until(`${seat} answers`, () => message(aged[0], seat, `crash${crash}-${number}`).then(() => true), STORE_TIMEOUT));
    memory.push(...peaks());
  }
  const disk = aged.map(({ home }) => parseInt(execFileSync("du", ["-sB1", `${home}/broker`], { encoding: "utf8" })));
  for (const [what, bytes] of Object.entries({ disk, memory })) {
    t.diagnostic(`${what}: ${bytes}; predicted: ${predicted(what)}`);
    assert.ok(Math.abs(predicted(what) / median(bytes) - 1) <= 0.3, what);
  }
});

test("a new member replaces one, and gets all records", async () => {
  await until("n3 may stop", () => api.run("ok-to-stop n3"), STORE_TIMEOUT);
  await api.run("drain n3");
  await aged[2].act("wait");
  wipe(aged[2]);
  for (const node of aged) {
    editFile(node, (file) => {
      const { n3, ...others } = file.stream.cluster.peers;
      file.stream.cluster.peers = { ...others, n4: n3.replace("127.0.0.1", "127.0.0.4") };
      file.node.id = file.node.id.replace("n3", "n4");
    });
  }
  await aged[2].act("start");
  await until("n3 is retired", () => api.run("retire n3"));
  const ofNew = await operator(aged[2]);
  await until("n4 leads", () => ofNew.run("lead n4"), STORE_TIMEOUT);
  await hasAll(aged[2]);
});

test("the last member recovers the cluster", async (t) => {
  t.after(async () => {
    for (const node of aged) await node.act("kill");
    aged.forEach(wipe);
  });
  for (const node of aged) await node.act("kill");
  for (const node of aged) editFile(node, (file) => (file.stream.cluster.name = "recovered"));
  aged.slice(1).forEach(wipe);
  await api.run("recover node.yaml");
  await aged[0].act("start");
  const logs = (event) => until(event, () => read(`${aged[0].home}/log`).includes(event), 4 * STORE_TIMEOUT);
  await logs("lone_records_exported");
  for (const node of aged.slice(1)) await node.act("start");
  await logs("lone_records_imported");
  await hasAll(aged[1]);
});

test("an empty fleet restores the backup", async () => {
  const [node] = (await fleet()).nodes;
  await (await operator(node)).run(`restore ${aged[0].home}/../backup`);
  await hasAll(node);
});

test("only commands that need no store were left out", () => {
  assert.deepEqual(unusedRoutes(openapi), []);
  assert.deepEqual(unusedCommands(), ["broker", "check", "config schema", "completions", "init", "join-credential", "reload", "secrets keygen", "run"]);
});
