/* The first line of the page: fleet/attention.js and the files that it uses. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

import { attention } from "../fleet/attention.js";
import { FAULTS } from "../fleet/faults.js";
import { WAITS, waitHelp } from "../fleet/waits.js";
import { ago, day, failed, fault, node, stateOf } from "./fleet-state.js";

const answer = (change, size) => attention(stateOf(change, size));
const titles = (change, size) => answer(change, size).items.map(({ title }) => title);
const docs = (path) => readFileSync(new URL(`../../docs/${path}`, import.meta.url), "utf8");

/** The one item of a state. */
function only(change, size) {
  const { items, line, level } = answer(change, size);
  assert.equal(items.length, 1, items.map(({ title }) => title).join("; "));
  assert.deepEqual([line, level], [items[0].title, items[0].level]);
  return items[0];
}

function assertWell(change, notes = [], size = 3) {
  assert.deepEqual(answer(change, size), { level: "good", line: "All is well", items: [], notes });
}

const wait = (reason, seats, why = "the provider's words", count = seats.length) => ({ reason, why, since: ago(90), count, seats });
const server = (state, since = 5) => ({ server: "wiki", state, running: 0, failed: 1, tools: 0, since: ago(since), error: "it ended" });
const gone = (id) => node(id, { owner: null, posture: null, seats: null, turns: null, mcp: null, waits: null, roles: null });

test("a healthy fleet, a single node and a node without seats are well", () => {
  assertWell();
  assertWell(undefined, [], 1);
  assertWell(({ fleet }) => { fleet.nodes[2] = node("n3", { roles: ["ingress"], turns: null, mcp: null, waits: null }); });
});

test("a seat at its cap is well", () => {
  assertWell(({ fleet }) => { fleet.nodes[0].waits = [wait("rate", ["ada"])]; });
});

test("a healthy rollout is well, with its new seats and its new server", () => {
  assertWell(({ fleet, rollout }) => {
    Object.assign(rollout, { epoch: 5, activated_at: ago(10) });
    Object.assign(fleet, { target_epoch: 5, free: ["eve"] });
    Object.assign(fleet.nodes[0], { config_epoch: 5, mcp: [server("starting")], waits: [wait("tools", ["ada"])] });
    fleet.nodes[1].posture = "wait";
  }, ["A revision rolls out: 1 of 3 nodes.", "1 seat moves to a node."]);
  // The fleet's reading can be the first to have the new epoch.
  assertWell(({ fleet }) => { fleet.target_epoch = 5; }, ["A revision rolls out: 0 of 3 nodes."]);
  assertWell(({ fleet }) => { fleet.nodes[2] = node("n3", { started_at: ago(3), config_epoch: null, config_status: null }); }, ["A revision rolls out: 2 of 3 nodes."]);
});

test("a pause, a drain and a node that stopped in order are well", () => {
  assertWell(({ fleet }) => {
    fleet.paused = [{ seat: "ada" }];
    Object.assign(fleet.nodes[1], { draining: true, waits: [wait("seat", ["ada"])] });
  }, ["Node n2 drains.", "Seat ada is paused."]);
  assertWell(({ fleet, changes }) => {
    fleet.nodes[3] = gone("n4");
    changes.changes = [{ node: "n4", kind: "node_left", at: ago(5), names: [] }];
  }, [], 4);
});

test("a reading that failed, is overdue or never came is not well", () => {
  for (const name of ["health", "fleet", "budgets", "rollout", "dead_letters"]) {
    const item = (reading) => only((_, { readings }) => { readings[name] = { ...readings[name], ...reading }; });
    assert.deepEqual(item(failed(503, "unavailable", { detail: "no leader" })).details, ["No leader."], name);
    assert.deepEqual(item({ current: false, age: 40_000 }).details, ["The last reading is 40 s old."], name);
    assert.deepEqual(item({ current: false, age: null, value: null }).details, ["The node has sent no reading."], name);
  }
});

test("a new connection reads the fleet, and names a known fault at once", () => {
  const early = (change) => answer((values, state) => {
    state.link.isNew = true;
    change(values, state);
  }).line;
  assert.equal(early((_, { readings }) => { readings.budgets.current = false; }), "Reading the fleet…");
  assert.equal(early(({ fleet }) => { fleet.margin.may_fail = null; }), "Reading the fleet…");
  assert.equal(early(({ health }, { readings }) => {
    readings.fleet.current = false;
    health.faults = [fault("no_quorum")];
  }), "The brokers have no quorum");
});

test("each unknown part of the fleet is not well", () => {
  const changes = [
    ...["free", "unplaceable", "braked", "inbox_full", "silent_seconds", "target_epoch"].map((field) => ({ fleet }) => { fleet[field] = null; }),
    ...["waits", "mcp", "posture", "roles"].map((field) => ({ fleet }) => { fleet.nodes[1][field] = null; }),
    ({ fleet }) => delete fleet.faults.n2,
    ({ fleet }) => delete fleet.margin,
    ({ fleet }) => { fleet.margin.may_fail = null; },
    ({ fleet }) => fleet.nodes.shift(),
  ];
  for (const change of changes) assert.equal(only(change).level, "unknown", String(change));
});

test("an anonymous reader learns what a token would add", () => {
  const item = only((_, { readings }) => { readings.rollout = readings.dead_letters = failed(401, "missing_token"); });
  assert.equal(item.title, "Without a token, the rollout and the dead letters stay unknown");
});

test("a lost node hides what it said before", () => {
  const item = only(({ health }, state) => {
    health.faults = [fault("disk")];
    Object.assign(state.link, { state: "lost", why: "The node stops." });
  });
  assert.deepEqual([item.title, item.details], ["The page has lost node n1", ["The node stops."]]);
});

test("an old reading raises no item", () => {
  assert.deepEqual(titles(({ fleet }, { readings }) => {
    fleet.faults.n2 = [fault("disk")];
    readings.fleet.current = false;
  }), ["The page cannot read the fleet"]);
});

test("the page knows every fault of the manual, and one of a newer release", () => {
  const table = docs("operating/troubleshooting.md").split("## Faults")[1].split("\n## ")[0];
  const kinds = [...table.matchAll(/^\| `(\w+)` \|/gm)].map(([, kind]) => kind);
  assert.deepEqual(Object.keys(FAULTS).toSorted(), kinds.toSorted());
  for (const kind of [...kinds, "other", "constructor"]) {
    const item = only(({ fleet }) => { fleet.faults.n2 = [fault(kind, "n3")]; });
    assert.equal(item.key, kind);
    assert.ok(item.commands.length > 0 && item.advice !== "", kind);
    assert.match(item.details[0], kind === "node_silent" ? /No word from n3/ : /^n2: n3: the words of/);
  }
});

test("a role that two nodes miss is one item that names it", () => {
  const item = only(({ fleet }) => { fleet.faults.n2 = fleet.faults.n3 = [fault("role_missing", "workers")]; });
  assert.deepEqual([item.level, item.title], ["bad", "No live node has the role workers"]);
});

test("100 nodes with one fault are one item", () => {
  const item = only(({ fleet, health }) => {
    for (const id of Object.keys(fleet.faults)) fleet.faults[id] = health.faults = [fault("log_dropped")];
  }, 100);
  assert.deepEqual([item.title, item.details], ["100 nodes drop log lines", ["n1, n2, n3 and 97 more: the words of log_dropped"]]);
});

test("a killed member is one item, with all that follows from it", () => {
  const item = only(({ fleet, health }) => {
    fleet.nodes[2] = gone("n3");
    fleet.faults.n2 = health.faults = ["node_silent", "member_unreachable", "replica_behind"].map((kind) => fault(kind, "n3"));
    Object.assign(fleet, { silent_seconds: { n3: 50 }, free: ["eve"], margin: { members: 3, may_fail: 0, reasons: ["n3 is away or behind"] } });
  });
  assert.equal(item.title, "Node n3 is gone");
  assert.deepEqual(item.details, ["No word from n3 for 50 s.", "The broker of n3 cannot be reached.", "Seat seat-of-n3 waits for a takeover.",
    "No more of the 3 members may fail. Stop no other node that has a broker.", "Seat eve has no holder."]);
});

test("a node is silent, gone, known only from a fault, or a stopped member", () => {
  assert.equal(only(({ fleet }) => { fleet.silent_seconds = { n2: 30, n3: 31 }; }).title, "2 nodes are silent");
  assert.equal(only(({ fleet }) => { fleet.nodes[2] = gone("n3"); }).title, "Node n3 is gone");
  assert.equal(only(({ fleet }) => { fleet.faults.n2 = [fault("node_silent", "n9")]; }).title, "Node n9 is gone");
  const stopped = only(({ fleet, changes }) => {
    fleet.nodes[2] = gone("n3");
    fleet.faults.n2 = [fault("member_unreachable", "n3")];
    changes.changes = [{ node: "n3", kind: "node_left", at: ago(5), names: [] }];
  });
  assert.deepEqual([stopped.title, stopped.level], ["Member n3 is stopped", "warn"]);
});

test("a full disk explains its broker, and a lost quorum its members", () => {
  assert.deepEqual(titles(({ fleet }) => {
    fleet.faults.n3 = [fault("broker_down"), fault("disk"), fault("no_quorum")];
    fleet.faults.n2 = [fault("member_unreachable", "n3")];
    fleet.silent_seconds = { n3: 30 };
  }), ["Node n3 has a full or failing disk"]);
  const item = only(({ health }, { readings }) => {
    health.faults = [fault("member_unreachable", "n2"), fault("member_unreachable", "n3"), fault("no_quorum"), fault("node_silent", "n3")];
    readings.fleet = readings.budgets = failed(503, "unavailable");
  });
  assert.deepEqual(item.details, ["n1: the words of no_quorum", "The brokers of n2 and n3 cannot be reached.", "The page cannot read the fleet."]);
});

test("no margin is an item of its own unless a fault explains it", () => {
  assert.deepEqual(titles(({ fleet }) => {
    fleet.margin = { members: 3, may_fail: 0, reasons: ["n2 and n3 have no link"] };
    fleet.silent_seconds = { n4: 30 };
  }, 4), ["Node n4 is silent", "No more of the 3 members may fail"]);
});

test("a failed apply has its error, and the command that fits", () => {
  const fail = (nodes) => nodes.forEach((one) => Object.assign(one, { config_status: "error", config_error: "KEY is not set", posture: "isolated" }));
  const all = only(({ fleet }) => fail(fleet.nodes));
  assert.deepEqual([all.title, all.details, all.commands[0]], ["The rollout failed on every node", ["n1, n2 and n3: KEY is not set"], "crewlet config undo --wait"]);
  const one = only(({ fleet }) => fail(fleet.nodes.slice(2)));
  assert.deepEqual([one.title, one.commands[0]], ["The rollout failed on node n3", "crewlet explain n3"]);
});

test("an apply lags after a minute, or by its posture", () => {
  const lagging = (seconds, posture) => titles(({ fleet, rollout }) => {
    rollout.activated_at = ago(seconds);
    Object.assign(fleet.nodes[1], { config_epoch: 3, posture });
  });
  assert.deepEqual(lagging(59, "wait"), []);
  assert.deepEqual(lagging(61, "wait"), ["Node n2 has not applied the current revision"]);
  assert.deepEqual(lagging(5, "shed"), ["Node n2 has not applied the current revision"]);
});

test("an unconfirmed change counts down", () => {
  const item = only(({ rollout }, { readings }) => {
    rollout.confirm_seconds_left = 100;
    readings.rollout.age = 4000;
  });
  assert.deepEqual([item.details, item.commands[0]], [["The fleet undoes cfg-1 in 96 s."], "crewlet config confirm"]);
});

test("a fleet without a company, and a node that starts, are one item", () => {
  assert.equal(only(({ fleet }, { readings }) => {
    Object.assign(fleet, { target_epoch: null, free: null, unplaceable: null });
    [readings.rollout, readings.budgets] = [failed(404, "unconfigured"), failed(503, "unconfigured")];
  }).title, "The fleet has no company yet");
  assert.equal(only(({ health }, { readings }) => {
    health.waiting_for = "the members n2 and n3";
    readings.fleet = readings.rollout = failed(503, "starting");
  }).title, "Node n1 is still starting");
});

test("the first company raises no item while the readings catch up, and is not well before they have", () => {
  const stages = [
    ({ fleet }) => Object.assign(fleet, { target_epoch: null, free: null, unplaceable: null }),
    (_, { readings }) => { readings.budgets = failed(503, "unconfigured"); },
    ({ fleet }) => Object.assign(fleet, { seats: [], unplaceable: [{ name: "ada", why: "it gives up its seats" }] }),
  ];
  for (const stage of stages) {
    const after = (seconds) => answer((values, state) => {
      values.rollout.activated_at = ago(seconds);
      stage(values, state);
    });
    assert.deepEqual([after(2).line, after(2).items.length, after(16).items.length], ["Reading the fleet…", 0, 1], String(stage));
  }
});

test("free seats need attention unless they have just become free", () => {
  const free = (memory) => titles(({ fleet }, state) => {
    fleet.free = ["eve"];
    state.memory.free = memory;
  });
  assert.deepEqual(free({ lasted: 44_000, sawStart: true }), []);
  assert.deepEqual(free({ lasted: 46_000, sawStart: true }), ["Seat eve has no holder"]);
  assert.deepEqual(free({ lasted: 0, sawStart: false }), ["Seat eve has no holder"]);
});

test("unplaceable and braked seats have their commands, quoted for a shell", () => {
  const odd = "it's $(odd)";
  assert.deepEqual(only(({ fleet }) => { fleet.unplaceable = [{ name: odd, why: "no node has the label" }]; }).commands, ["crewlet explain seat 'it'\\''s $(odd)'"]);
  const braked = only(({ fleet }) => Object.assign(fleet, { braked: [{ seat: "ada", ended: ["n1", "n2"], until: ago(-600) }], free: ["ada"] }));
  assert.deepEqual([braked.details, braked.commands.at(-1)], [["ada: ended n1 and n2, and starts again in 10 min"], "crewlet seats retry ada"]);
});

test("waits are one item for each reason, over all nodes", () => {
  for (const reason of [...Object.keys(WAITS).filter((one) => !["seat", "rate"].includes(one)), "newer"]) {
    const item = only(({ fleet }) => fleet.nodes.forEach((one) => { one.waits = [wait(reason, [`a-${one.id}`], "no such model", 40)]; }));
    assert.match(item.title, /^120 seats wait: /);
    assert.deepEqual(item.details, ["a-n1, a-n2, a-n3 and 117 more: no such model"]);
    assert.equal(item.level, ["configuration", "keys"].includes(reason) ? "bad" : "warn");
  }
});

test("a seat that stays behind a higher fencing token is not well, and a long pause is", () => {
  const worker = readFileSync(new URL("../../engine/node/agents/src/inbox/rest.rs", import.meta.url), "utf8");
  const [, why] = /Reason::Seat, "([^"]*fencing[^"]*)"/.exec(worker);
  const waiting = (words, seconds) => titles(({ fleet }) => { fleet.nodes[0].waits = [{ ...wait("seat", ["ada"], words), since: ago(seconds) }]; });
  assert.deepEqual([waiting(why, 59), waiting(why, 61), waiting("the seat is paused", 3600)], [[], ["Seat ada waits: the seat starts no turn"], []]);
});

test("a failed server and a spent budget explain the seats that wait for them", () => {
  const tools = only(({ fleet }) => Object.assign(fleet.nodes[0], { mcp: [server("failed")], waits: [wait("tools", ["ada"])] }));
  assert.deepEqual([tools.title, tools.details], ["MCP server wiki has failed on node n1", ["n1: wiki: it ended", "Seat ada waits: an MCP server does not run."]]);
  assert.equal(only(({ fleet, budgets }) => {
    budgets[0].windows = [day(1000, 1000)];
    fleet.nodes[0].waits = [wait("budget", ["ada"])];
  }).title, "The company's budget is spent");
});

test("a spent budget names the end of its last spent window, which may be the company's", () => {
  const month = (spent, ceiling) => ({ ...day(spent, ceiling), period: "month", ends_at: ago(-26 * 86_400) });
  const line = (ofCompany, ofSeat) => answer(({ budgets }) => {
    budgets[0].windows = ofCompany;
    budgets.push({ seat: "ada", windows: ofSeat });
  }).items.at(-1).details[0];
  assert.equal(line([], [day(100, 50), month(100, 90)]), "ada: 100 of 90 tokens (111 %). The month ends in 26 days.");
  assert.equal(line([], [day(100, 50), month(100, 105)]), "ada: 100 of 50 tokens (200 %). The day ends in 60 min.");
  assert.equal(line([month(100, 90)], [day(100, 50)]), "ada: 100 of 50 tokens (200 %). The company's spent month ends in 26 days.");
});

test("no advice names an undo that cannot work", () => {
  const { items } = answer(({ fleet, rollout }) => {
    rollout.undo_target = null;
    for (const one of fleet.nodes) Object.assign(one, { config_status: "error", config_error: "KEY is not set" });
    fleet.nodes[0].waits = [wait("configuration", ["ada"])];
  });
  assert.equal(items.length, 2);
  assert.doesNotMatch(JSON.stringify(items), /undo/i);
});

test("a budget is nearly spent from 90 %, and spent once a call is refused", () => {
  const company = (window) => titles(({ budgets }) => { budgets[0].windows = [day(5, null), window]; });
  assert.deepEqual(company(day(899, 1000)), []);
  assert.deepEqual(company(day(900, 1000)), ["The company's budget is nearly spent"]);
  assert.deepEqual(company(day(990, 1000, ago(5))), ["The company's budget is spent"]);
  assert.deepEqual(company(day(990, 100_000, ago(5))), [], "the ceiling was raised");
  assert.deepEqual(titles(({ budgets }) => {
    for (let i = 0; i < 10_000; i++) budgets.push({ seat: `s${i}`, windows: [day(i < 10 ? 100 : 95, 100)] });
  }), ["The budgets of 10 seats are spent", "The budgets of 9,990 seats are nearly spent"]);
});

test("a full inbox and dead letters", () => {
  const full = { limit: "records", integration: null, waiting: 100_000, most: 100_000 };
  assert.deepEqual(only(({ fleet, health }) => { fleet.inbox_full = health.inbox_full = [full]; }).details, ["the fleet: 100,000 records wait, and the limit is 100,000"]);
  const letters = (next) => only(({ dead_letters }) => Object.assign(dead_letters, {
    next, dead_letters: ["m1", "m2"].map((id) => ({ seat: "ada", id, error: "too long", given_up_at: ago(60) })),
  }));
  assert.deepEqual([letters(null).title, letters(null).commands[1]], ["2 deliveries are dead letters", "crewlet seats replay ada m1"]);
  assert.equal(letters("ada/m2").title, "More than 2 deliveries are dead letters");
});

test("a pasted command deletes no more than the item names", () => {
  const letter = only(({ dead_letters }) => dead_letters.dead_letters.push({ seat: "ada", id: "--waiting", error: "too long", given_up_at: ago(60) }));
  assert.deepEqual(letter.commands.slice(1), ["crewlet seats replay ada -- --waiting", "crewlet seats drop ada -- --waiting"]);
  const key = only(({ fleet }) => { fleet.faults.n2 = [fault("key_missing", "k7")]; });
  assert.equal(key.commands.at(-1), "crewlet secrets forget-key KEY_ID");
  assert.match(key.details[0], /k7/);
});

test("advice that needs the company document begins its change by showing it", () => {
  for (const reason of ["configuration", "keys", "budget"]) {
    assert.equal(waitHelp(reason).find((line) => /^crewlet (config|secrets)/.test(line)), "crewlet config show", reason);
  }
});

test("the worst item comes first", () => {
  assert.deepEqual(answer(({ fleet, budgets }) => {
    fleet.braked = null;
    fleet.faults.n2 = [fault("log_dropped"), fault("database")];
    budgets[0].windows = [day(950, 1000)];
    fleet.nodes[0].waits = [wait("keys", ["ada"])];
  }).items.map(({ key }) => key), ["database", "wait_keys", "log_dropped", "budget_company_nearly", "unreported"]);
});

test("every command and flag in the page's advice is in the reference", () => {
  const sections = docs("reference/commands.md").split("\n### ").map((text) => ({ name: text.split("\n")[0], text }));
  const sources = ["attention", "attention-brokers", "attention-config", "attention-work", "faults", "node-detail", "revisions", "seat-detail", "waits"]
    .map((name) => readFileSync(new URL(`../fleet/${name}.js`, import.meta.url), "utf8")).join("");
  const written = [...sources.matchAll(/crewlet\(((?:"[^"]*"(?:, )?)+)/g)].map(([, words]) => `crewlet ${words.replace(/[",]/g, "")}`);
  assert.ok(written.length > 30);
  for (const line of [...written, ...Object.keys(WAITS).flatMap((reason) => waitHelp(reason))]) {
    const section = sections.find(({ name }) => `${line} `.startsWith(`${name} `));
    assert.ok(section, line);
    // The options of most commands stand once, above the first command.
    const options = section.text.includes("Takes only") ? section.text : section.text + sections[0].text;
    for (const flag of line.match(/--[\w-]+/g) ?? []) assert.ok(options.includes(`\`${flag}`), line);
  }
});
