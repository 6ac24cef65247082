//! The rows for one node.

use nodeproto::fault;
use nodeproto::posture::{Decision, Posture, Rule};
use nodeproto::wait::Reason;

use super::{Label, Metric, buckets};

pub(super) const ALL: &[&Metric] = &[
    &BUILD_INFO,
    &START_TIME,
    &STARTING,
    &READY,
    &DRAINING,
    &FAULTS,
    &CLOCK_OFFSET,
    &CERTIFICATE_EXPIRY,
    &BACKUP_INTERVAL,
    &DISK_USED,
    &DISK_FREE,
    &BROKER_MEMORY,
    &MEMORY_LIMIT,
    &LOG_LINES_DROPPED,
    &EVENTS_DROPPED,
    &POSTURE,
    &EPOCH,
    &TARGET_EPOCH,
    &APPLY_FAILED,
    &APPLIES,
    &CONVERGE_SECONDS,
    &SEATS_HELD,
    &SEATS_WAITING,
    &TURNS_RUNNING,
    &TURNS_MAX,
    &TURNS,
    &TURN_SECONDS,
    &TURN_TOKENS,
    &PROVIDER_FAULTS,
    &KEYS_COOLING,
    &MCP_SERVERS,
    &WEBHOOKS_REFUSED,
    &INTAKE_REFUSED,
];

const WITHOUT_POINTER: &str = "while the node starts, or cannot read the fleet's configuration";
const WITHOUT_SEATS: &str = "while the node starts, and without the role `seats`";
const WITHOUT_WORKER: &str = "while the node starts, after its drain, and without the role `seats`";

/// Why the seats of this build wait.
pub const WAITS: [Reason; 9] = [
    Reason::Configuration,
    Reason::Keys,
    Reason::Outage,
    Reason::Budget,
    Reason::Tools,
    Reason::Store,
    Reason::Failure,
    Reason::Seat,
    Reason::Rate,
];

pub const BUILD_INFO: Metric = Metric::gauge("crewlet_build_info", "Always 1, with the node's id and its release.")
    .labels(&[Label::new("node", Vec::new), Label::new("version", Vec::new)]);

pub const START_TIME: Metric = Metric::gauge("crewlet_start_time_seconds", "When this process started, in Unix time.");

pub const STARTING: Metric =
    Metric::gauge("crewlet_starting", "1 while this node waits for its broker, its keys or its configuration.")
        .note("`waiting_for` in `/health` names the cause.");

const WITHOUT_STORE: &str = "while the node starts, while unknown, and on a node whose broker keeps no records";

pub const DISK_USED: Metric =
    Metric::gauge("crewlet_member_disk_used_bytes", "The used space of the file system with the broker's directory.")
        .absent(WITHOUT_STORE);

pub const DISK_FREE: Metric =
    Metric::gauge("crewlet_member_disk_free_bytes", "The space that the broker has left on that file system.")
        .absent(WITHOUT_STORE);

pub const BROKER_MEMORY: Metric =
    Metric::gauge("crewlet_member_memory_bytes", "The resident memory of the node's broker.").absent(WITHOUT_STORE);

pub const MEMORY_LIMIT: Metric = Metric::gauge(
    "crewlet_member_memory_limit_bytes",
    "The memory of a Linux host, or the lower limit of the node's cgroup.",
)
.absent(WITHOUT_STORE);

pub const READY: Metric = Metric::gauge("crewlet_ready", "1 while this node's readiness probe passes.");

pub const DRAINING: Metric = Metric::gauge("crewlet_draining", "1 while this node gives up its seats and stops.");

pub const FAULTS: Metric = Metric::gauge("crewlet_faults", "Faults that this node knows of, by their kind.")
    .labels(&[Label::new("kind", || fault::Kind::ALL.iter().map(fault::Kind::name).collect())])
    .note("`/health` has the subject and the cause of each.");

pub const CLOCK_OFFSET: Metric =
    Metric::gauge("crewlet_clock_offset_seconds", "The largest offset between this node's clock and a member's.")
        .absent("while the node starts, and without a broker")
        .note("It is positive if the node is ahead. The time of a request does not count.");

pub const CERTIFICATE_EXPIRY: Metric = Metric::gauge(
    "crewlet_certificate_expiry_seconds",
    "The time until a certificate in use expires. Negative after that.",
)
.labels(&[Label::new("setting", || {
    vec![
        "api.tls.certificate",
        "stream.cluster.tls.certificate",
        "stream.cluster.tls.ca",
        "stream.tls.certificate",
        "stream.tls.ca",
    ]
})])
.absent("without that setting");

pub const BACKUP_INTERVAL: Metric =
    Metric::gauge("crewlet_backup_interval_seconds", "The time between two scheduled backups.")
        .absent("without that setting, and before the first company");

pub const LOG_LINES_DROPPED: Metric =
    Metric::counter("crewlet_log_lines_dropped_total", "Lines that standard error did not take.");

pub const EVENTS_DROPPED: Metric =
    Metric::counter("crewlet_events_dropped_total", "Events that this node dropped, because no data node took them.");

const POSTURE: Metric = Metric::gauge("crewlet_posture", "1 for the posture that this node has, and 0 for the others.")
    .labels(&[Label::new("posture", || Posture::ALL.map(Posture::name).into())])
    .absent(WITHOUT_POINTER)
    .note("A node that sheds work or is stuck keeps its samples, because that posture stays in force.");

const EPOCH: Metric = Metric::gauge("crewlet_config_epoch", "The epoch that this node serves. 0 without a company.")
    .absent("while the node starts");

const TARGET_EPOCH: Metric =
    Metric::gauge("crewlet_config_target_epoch", "The epoch of the fleet's current revision. 0 before the first one.")
        .absent(WITHOUT_POINTER);

const APPLY_FAILED: Metric =
    Metric::gauge("crewlet_config_apply_failed", "1 while this node has failed to apply the fleet's current revision.")
        .absent(WITHOUT_POINTER);

pub const APPLIES: Metric = Metric::counter("crewlet_config_applies_total", "Applies of this node, by their result.")
    .labels(&[Label::new("result", || vec!["ok", "error"])]);

pub const CONVERGE_SECONDS: Metric =
    Metric::histogram("crewlet_config_converge_seconds", "From an activation to its apply on this node.", || {
        buckets::between(0.001, 600.0)
    });

pub const SEATS_HELD: Metric = Metric::gauge("crewlet_seats_held", "Seats that this node holds.").absent(WITHOUT_SEATS);

pub const SEATS_WAITING: Metric =
    Metric::gauge("crewlet_seats_waiting", "Seats of this node whose deliveries wait, by the reason.")
        .labels(&[Label::new("reason", || WAITS.map(Reason::name).into())])
        .absent(WITHOUT_SEATS)
        .note("A wrong model counts as `configuration` for as long as it blocks a seat.");

pub const TURNS_RUNNING: Metric =
    Metric::gauge("crewlet_turns_running", "Turns that run on this node.").absent(WITHOUT_SEATS);

pub const TURNS_MAX: Metric =
    Metric::gauge("crewlet_turns_max", "The most turns that this node runs at once.").absent(WITHOUT_WORKER);

pub const TURNS: Metric = Metric::counter("crewlet_turns_total", "Turns of this node, by their outcome.")
    .labels(&[Label::new("outcome", || {
        vec!["done", "cut", "filtered", "refused", "out_of_rounds", "failed", "deferred", "no_budget", "fenced"]
    })])
    .note(
        "Each attempt counts. After `deferred` and `no_budget` the deliveries wait. `fenced` means that the node lost \
         the seat.",
    );

pub const TURN_SECONDS: Metric =
    Metric::histogram("crewlet_turn_seconds", "The length of a turn that called a provider.", || {
        buckets::between(0.1, 3600.0)
    });

pub const TURN_TOKENS: Metric =
    Metric::counter("crewlet_turn_tokens_total", "Tokens that this node's turns have spent.");

pub const PROVIDER_FAULTS: Metric =
    Metric::counter("crewlet_provider_faults_total", "Failed requests to providers, by the owner of the fault.")
        .labels(&[Label::new("owner", || vec!["key", "request", "configuration", "outage"])])
        .note("[Providers](../agents/providers.md) explains the owners. It counts the first guess, and no test with the same key.");

pub const KEYS_COOLING: Metric = Metric::gauge(
    "crewlet_provider_keys_cooling",
    "API keys of the company that this node leaves out, because their provider refused them.",
)
.absent(WITHOUT_WORKER)
.note("Nodes share their cooldowns, so take the maximum over the fleet.");

pub const MCP_SERVERS: Metric = Metric::gauge("crewlet_mcp_servers", "MCP servers of this node, by their state.")
    .labels(&[Label::new("state", || vec!["running", "starting", "failed"])])
    .absent(WITHOUT_WORKER)
    .note("A server that each seat has for itself counts once for each seat.");

pub const WEBHOOKS_REFUSED: Metric =
    Metric::counter("crewlet_webhooks_refused_total", "Webhooks that this node refused or dropped, by the reason.")
        .labels(&[Label::new("reason", || {
            let of_sender = ["signature", "unknown_integration", "token", "header", "body", "too_large"];
            of_sender.into_iter().chain(["full", "busy", "timeout", "unavailable"]).collect()
        })])
        .note("[Refusals](../agents/webhooks.md#refusals) explains the reasons.");

pub const INTAKE_REFUSED: Metric =
    Metric::counter("crewlet_intake_refused_total", "Messages and webhooks that intake refused, by the reason.")
        .labels(&[Label::new("reason", || vec!["header", "signature", "body", "full", "unavailable"])])
        .note("Intake sees a request after the node has read its body and found its recipient.");

/// Gives each gauge of a posture to `show`, with its labels. `None` is unknown.
///
/// Without a connection to a working store, the decision may be from before its loss.
pub fn of_decision(
    Decision { posture, rule, evidence, .. }: &Decision,
    is_connected: bool,
    mut show: impl FnMut(&Metric, &[&'static str], Option<f64>),
) {
    let is_known = is_connected && *rule != Rule::Unreadable;
    for one in Posture::ALL {
        show(&POSTURE, &[one.name()], (is_known || !posture.admits_work()).then_some(f64::from(one == *posture)));
    }
    // The posture may need the reports of the peers too. The other gauges need only the pointer.
    let is_known = is_known || is_connected && evidence.epoch.is_some();
    // An epoch is below 2^53, so a float keeps it exactly.
    let epoch = |epoch: Option<u64>| epoch.map_or(0.0, |epoch| epoch as f64);
    show(&EPOCH, &[], Some(epoch(evidence.applied)));
    show(&TARGET_EPOCH, &[], is_known.then_some(epoch(evidence.epoch)));
    let has_failed = !evidence.failures.is_empty() && evidence.applied < evidence.epoch;
    show(&APPLY_FAILED, &[], is_known.then_some(f64::from(has_failed)));
}
