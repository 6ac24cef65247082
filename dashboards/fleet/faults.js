/* Each kind of fault, the worst first, and what helps. docs/operating/troubleshooting.md has the same advice.
   Tests: tests/attention.test.js, which compares the kinds with that page. */

import { crewlet, some, subject } from "./words.js";

/**
 * @typedef {object} FaultKind
 * @property {"bad" | "warn"} level
 * @property {(nodes: string[], subjects: string[]) => string} title From the nodes that see it, and from what it concerns.
 * @property {string} advice
 * @property {string[]} [commands] `crewlet fleet` by default.
 */

/** @type {FaultKind} */
export const OTHER_FAULT = {
  level: "warn", title: (nodes) => `${subject("node", nodes, "reports", "report")} a fault that this page does not know`,
  advice: "A newer release raised it. Open the page of that node.",
};

/** @type {Record<string, FaultKind>} */
export const FAULTS = {
  store_damaged: {
    level: "bad", title: (nodes) => `${subject("node", nodes, "has", "have")} a damaged store`,
    advice: "Check the disk. A member refills itself once the others have a sound majority. A single node needs its backup.",
    commands: [crewlet("fleet"), crewlet("restore", "DIR")],
  },
  disk: {
    level: "bad", title: (nodes) => `${subject("node", nodes, "has", "have")} a full or failing disk`,
    advice: "Find the directory under stream.store_dir in the node file. Free space there, and check quotas and limits on file size. The node needs no restart.",
  },
  broker_down: {
    level: "bad", title: (nodes) => `${subject("node", nodes, "has", "have")} no broker`,
    advice: "A node restarts a broker that has ended. Otherwise check the broker's process, or the network to an external NATS.",
  },
  no_quorum: {
    level: "bad", title: () => "The brokers have no quorum",
    advice: "Start the missing members on their own data, or repair the network. Do not restart those that run.",
    commands: [crewlet("run", "NODE_FILE"), crewlet("fleet")],
  },
  overloaded: {
    level: "warn", title: () => "The brokers are overloaded",
    advice: "The nodes keep their seats, and refuse some new messages. Send less, or give the brokers more CPU or faster disks. Restart nothing.",
  },
  clock_offset: {
    level: "warn", title: (_, hosts) => `${subject("node", hosts, "has", "have")} a wrong clock`,
    advice: "Set the host's clock, and check its time service. The node needs no restart.",
  },
  certificate_expiring: {
    level: "warn", title: () => "A certificate expires soon",
    advice: "Renew it. Then reload the node if it has api.tls or --reload-on-sighup, or else restart it.",
  },
  certificate_invalid: {
    level: "bad", title: () => "A certificate cannot work",
    advice: "Replace it first: a node that stops may not connect again. Only a node with api.tls or --reload-on-sighup can reload.",
  },
  backup_failing: {
    level: "warn", title: () => "A scheduled backup failed",
    advice: "Correct the cause on that node. Its next backup ends the fault.",
  },
  write_refused: {
    level: "bad", title: (_, buckets) => `${subject("bucket", buckets, "refuses", "refuse")} writes`,
    advice: "Raise the size of the bucket or of the account in the external NATS, or check its disk.",
  },
  member_slow: {
    level: "warn", title: (_, members) => `${subject("member", members, "is", "are")} slow`,
    advice: "Check its disk or its network. Another member leads meanwhile.",
  },
  replica_differs: {
    level: "bad", title: (nodes) => `${subject("member", nodes, "has", "have")} other records than the majority`,
    advice: "A member with fewer records refills itself. Copy the files of one that has more: the others may have lost records.",
  },
  records_lost: {
    level: "bad", title: () => "The cluster has lost records",
    advice: "Let a sound member lead, or accept the loss as the detail says.",
    commands: [crewlet("lead", "MEMBER")],
  },
  broker_version: {
    level: "bad", title: () => "A server of the external NATS is too old",
    advice: "Upgrade every server. An old one can lose acknowledged writes.",
  },
  store_unverified: {
    level: "warn", title: (nodes) => `${subject("node", nodes, "cannot verify its", "cannot verify their")} store`,
    advice: "Damage goes unseen on this version of nats-server. Use 2.15, or upgrade Crewlet.",
  },
  webhook_loop: { level: "warn", title: () => "An agent answers its own posts", advice: "Add its account to the integration's “ignore”.", commands: [crewlet("integrations")] },
  provider_overrun: { level: "warn", title: () => "A provider exceeds its reservations", advice: "Check which limit of tokens it reads.", commands: [crewlet("budgets")] },
  integration_failing: {
    level: "warn", title: () => "A webhook cannot be registered or removed",
    advice: "Read the findings. Repair the integration's “register”, or its sender.",
    commands: [crewlet("integrations")],
  },
  key_missing: {
    level: "bad", title: (nodes) => `${subject("node", nodes, "lacks", "lack")} a key`,
    advice: "Put the key back, and restart the node. Forget the key only if it is lost for good: that deletes what it sealed.",
    // The command deletes data and asks no question, so a paste alone must not run it.
    commands: [crewlet("fleet"), crewlet("secrets", "forget-key", "KEY_ID")],
  },
  reference_missing: {
    level: "warn", title: (_, names) => `The company uses ${some(names)} without a value`,
    advice: "Set the secret and reload, or apply a company without the reference. Restart no node meanwhile.",
    commands: [crewlet("fleet"), crewlet("secrets", "set", "NAME")],
  },
  restore_unfinished: {
    level: "bad", title: () => "A restore has not ended",
    advice: "Unless it still runs, start it again with the same backup.", commands: [crewlet("restore", "DIR")],
  },
  database: {
    level: "bad", title: (nodes) => `${subject("node", nodes, "cannot use its", "cannot use their")} database`,
    advice: "Check the file of store.path and its disk. The node recovers once the cause is gone.",
  },
  node_silent: {
    level: "bad", title: (_, nodes) => `${subject("node", nodes, "is", "are")} silent`,
    advice: "Check the process and the host, and start the node again. Other nodes take its seats once its leases have ended.",
    commands: [crewlet("changes", "--since", "1h"), crewlet("run", "NODE_FILE")],
  },
  member_unreachable: {
    level: "bad", title: (_, members) => `${subject("member", members, "does", "do")} not answer`,
    advice: "Start its node, or replace the member. Stop no other member meanwhile.",
    commands: [crewlet("fleet"), crewlet("run", "NODE_FILE")],
  },
  role_missing: {
    level: "bad", title: (_, roles) => `No live node has the ${roles.length > 1 ? "roles" : "role"} ${some(roles)}`,
    advice: "Start a node that has the role. Or add the role to node.roles of a node, and restart that node.",
    commands: [crewlet("fleet"), crewlet("run", "NODE_FILE")],
  },
  route_missing: {
    level: "warn", title: (_, members) => `${subject("member", members, "lacks", "lack")} a link to another broker`,
    advice: "Check the addresses in stream.cluster.peers, and the firewalls in both directions. Stop no member meanwhile.",
  },
  replica_behind: {
    level: "warn", title: (_, members) => `${subject("member", members, "lacks", "lack")} records`,
    advice: "Wait if it has just joined. Otherwise open its own page, and check its disk.",
  },
  members_differ: {
    level: "warn", title: () => "The node files and the brokers list different members",
    advice: "Give all nodes the same stream.cluster.peers. Retire a member only after its replacement runs.",
    commands: [crewlet("fleet"), crewlet("retire", "MEMBER")],
  },
  events_dropped: {
    level: "warn", title: (nodes) => `${subject("node", nodes, "drops", "drop")} events`,
    advice: "Start a node that has the role data.",
    commands: [crewlet("fleet")],
  },
  log_dropped: {
    level: "warn", title: (nodes) => `${subject("node", nodes, "drops", "drop")} log lines`,
    advice: "Check the program that reads the node's standard error.",
  },
};
