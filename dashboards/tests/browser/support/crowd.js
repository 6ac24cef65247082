// A fleet of 100 nodes and 10,000 seats. The broker, the node `n0`, its 100 seats and its stream are real. The other 99 nodes are
// records in the store: copies of the presence and the report of `n0`, and a lease for each of their seats.
import { connect } from "@nats-io/transport-node";
import { start } from "./fleet.js";
import { until } from "./processes.js";

export const NODES = Array.from({ length: 100 }, (_, number) => `n${number}`);
export const SEATS = Array.from({ length: 10_000 }, (_, number) => `seat-${number}`);
/** @param {number} number Of a seat. */
export const homeOf = (number) => NODES[Math.floor(number / 100)];

export async function crowd() {
  // The copied leases outlast the test without a renewal.
  const { nodes: [node], broker: url, llm } = await start("--external", { node: { id: "n0" }, coordination: { lease_ttl_seconds: 1800 } });

  const { host, username, password } = new URL(url);
  const nats = await connect({ servers: host, user: username, pass: password, reconnect: false });
  const put = (slot, key, record) => nats.publish(`$KV.crewlet_${slot}.${key}`, JSON.stringify(record));
  const get = async (slot, key) => {
    const request = JSON.stringify({ last_by_subj: `$KV.crewlet_${slot}.${key}` });
    const reply = await nats.request(`$JS.API.STREAM.MSG.GET.KV_crewlet_${slot}`, request, { timeout: 30_000 });
    return JSON.parse(Buffer.from(reply.json().message.data, "base64"));
  };
  const presence = await until("n0 is present", () => get("leases", "node.n0"));
  const { ttl_ms, protocol } = presence;
  const hold = (seat, id, token) => put("leases", `seat.${seat}`, { resource: `seat:${seat}`, owner: `${id}:1`, epoch: token, ttl_ms, protocol });
  const others = NODES.slice(1);
  const announce = (id, meta) => put("leases", `node.${id.replaceAll(".", "=2E")}`,
    { ...presence, resource: `node:${id}`, owner: `${id}:1`, meta: { ...presence.meta, ...meta } });
  others.forEach((id) => announce(id, { seats: 100 }));
  SEATS.forEach((seat, number) => number >= 100 && hold(seat, homeOf(number), 1));
  await nats.flush();

  const roles = Object.fromEntries(SEATS.map((seat) => [seat, {}]));
  const { epoch } = await node.apply({ name: "Acme", providers: { main: { base_url: llm.url, model: "large" } }, roles });
  const report = await until("n0 has reported", async () => {
    const record = await get("status", "n0");
    return record.epoch === epoch && record;
  });
  const reportAll = () => others.forEach((id) => put("status", id, report));
  reportAll();
  const reporting = setInterval(reportAll, 10_000);
  const end = () => {
    clearInterval(reporting);
    return nats.close();
  };
  const brake = (seat, ids) => {
    const at = new Date().toISOString();
    put("changes", `brake.${seat}`, { seat, ended: ids.map((id) => ({ process: `${id}:0`, at })), until: "2999-01-01T00:00:00Z" });
  };
  return { node, announce, hold, brake, end };
}
