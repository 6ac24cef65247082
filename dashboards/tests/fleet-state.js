/* States of the page for the unit tests: a healthy fleet, as a node describes it, which each test then changes. */

export const NOW = Date.parse("2026-01-31T09:00:00Z");
export const ago = (seconds) => new Date(NOW - seconds * 1000).toISOString();

export const node = (id, more = {}) => ({
  id, owner: `${id}:1`, roles: ["ingress", "seats", "workers"], labels: {}, started_at: ago(3600), posture: "serve", draining: false,
  seats: 1, turns: 0, max_concurrent: 32, mcp: [], waits: [], config_epoch: 4, config_revision: "cfg-1", config_status: "ok", config_error: null, ...more,
});

export const fault = (kind, subject = "", detail = `the words of ${kind}`) => ({ kind, subject, detail, since: ago(20) });

export const day = (spent, ceiling, refused_at = null) => ({ period: "day", ends_at: ago(-3600), spent, ceiling, refused_at });

const current = (value) => ({ value, error: null, age: 500, current: true });

export const failed = (status, error, more = {}) => ({ value: null, error: { status, error, ...more }, age: null, current: false });

/** `change` gets the values of the readings, and the state. The result is frozen, so a function that changes it throws. */
export function stateOf(change = () => {}, size = 3) {
  const ids = Array.from({ length: size }, (_, i) => `n${i + 1}`);
  const values = {
    health: { node: "n1", version: "0.1.0", configured: true, shutting_down: false, faults: [] },
    fleet: {
      nodes: ids.map((id) => node(id)), seats: ids.map((id) => ({ name: `seat-of-${id}`, node: id, token: 1 })), duties: [],
      free: [], unplaceable: [], paused: [], braked: [], inbox_full: [], this_node: "n1", target_epoch: 4,
      faults: Object.fromEntries(ids.map((id) => [id, []])), silent_seconds: {},
      margin: size === 1 ? { members: 1, may_fail: 0, reasons: [] } : { members: 3, may_fail: 1, reasons: [] },
    },
    budgets: [{ seat: null, windows: [day(10, 1000)] }],
    rollout: { revision: "cfg-1", epoch: 4, activated_at: ago(3600), confirm_seconds_left: null, progress: "converged", nodes: [],
      undo_target: { revision_id: "cfg-0", summary: "" } },
    changes: { changes: [] },
    dead_letters: { dead_letters: [], next: null },
  };
  const state = {
    now: NOW, route: { view: "nodes", name: null }, link: { state: "live", why: "", isNew: false, silence: 100 },
    readings: Object.fromEntries(Object.entries(values).map(([name, value]) => [name, current(value)])),
    memory: { free: null, spend: [], events: [] }, titles: null,
  };
  change(values, state);
  return frozen(state);
}

function frozen(value) {
  if (typeof value === "object" && value !== null) Object.values(Object.freeze(value)).forEach(frozen);
  return value;
}
