//! The keys of the node file, in one table.

use super::ROLES;
use crate::company::format::Format;
use crate::company::shape::{Shape, field};

const FREE: Shape = Shape::Text(Format::Free);
const ID: Shape = Shape::Text(Format::Id);
/// A secret. `${NAME}` stands for a variable of the process.
const SECRET: Shape = Shape::Text(Format::Template);
const PORT: Shape = Shape::Count(1, 65_535);

/// The whole file.
pub(crate) const FILE: Shape = Shape::Fields(&[
    field("node", NODE, "What the node is."),
    field("coordination", COORDINATION, "How leases work."),
    field("stream", STREAM, "The broker."),
    field("store", STORE, "The node's own database."),
    field("secrets", SECRETS, "The keys that seal documents, secrets and conversations."),
    field("api", API, "The operator's API and the probes."),
    field("backup", BACKUP, "Scheduled backups. The nodes with this section take turns."),
    field("logging", LOGGING, "The log."),
]);

const BACKUP: Shape = Shape::Fields(&[
    field("path", FREE, "The directory of this node's backups.").required(),
    field(
        "every_seconds",
        Shape::Count(1, 31 * 86_400),
        "The age of the fleet's newest backup at which the next one is due. A day by default.",
    ),
    field("keep", Shape::Count(1, 10_000), "How many backups stay in the directory. 7 by default."),
]);

const NODE: Shape = Shape::Fields(&[
    field(
        "id",
        ID,
        "Its name in the fleet. By default `CREWLET_NODE_ID`. Without both, a lone node is `node-0`, and any other generates an id.",
    ),
    field(
        "roles",
        Shape::List(&Shape::OneOf(ROLES)),
        "What it does for the fleet. All by default. A node without `data` keeps no event log.",
    ),
    field("labels", Shape::Named(Format::Id, &FREE), "What a seat's placement asks for."),
    field(
        "max_concurrent",
        Shape::Count(1, 10_000),
        "The most turns that run at once. Further turns wait. 32 by default.",
    ),
    field(
        "drain_seconds",
        Shape::Count(0, 3600),
        "How long a running turn may go on when the node stops. The next holder continues it. 20 by default.",
    ),
    field(
        "trusted_network",
        Shape::Flag,
        "Lets the API and the brokers use plain text beyond loopback, as in a VPN or behind a proxy with TLS. false by default.",
    ),
]);

const COORDINATION: Shape = Shape::Fields(&[
    field(
        "type",
        Shape::OneOf(&["local", "embedded-kv"]),
        "`local`: the leases of a lone node end with its process. Its records stay in `stream.store_dir`.",
    ),
    field(
        "lease_ttl_seconds",
        Shape::Count(5, 3600),
        "How long the lease of a seat or a node lasts without a renewal. 45 by default.",
    ),
    field(
        "seat_ttl_seconds",
        Shape::Count(20, 86_400),
        "Binds the fleet's seats to their nodes, so that a heartbeat is one write. 900 is advised, and four lease TTLs are the least.",
    ),
]);

const STREAM: Shape = Shape::Fields(&[
    field(
        "type",
        Shape::OneOf(&["embedded", "nats", "memory"]),
        "`embedded`, the default: the node runs its broker. `nats`: it runs elsewhere. `memory`: none, for tests.",
    ),
    field(
        "urls",
        Shape::List(&SECRET),
        "The addresses for `nats`, as in `tls://crewlet:${NATS_PASSWORD}@nats.example.com`.",
    )
    .secret(),
    field(
        "store_dir",
        Shape::Text(Format::Empty),
        "Where the embedded broker keeps its data. `\"\"`: in a temporary directory, until the node stops.",
    ),
    field(
        "replicas",
        Shape::Count(1, 5),
        "The replicas of each bucket. By default one on each member, or 3 in an external cluster.",
    ),
    field("cluster", CLUSTER, "The cluster that the embedded brokers of the fleet form."),
    field("join", JOIN, "Makes the node a client node, which runs no broker."),
    field("auth", NATS_AUTH, "The login for `nats`: one kind, and only if the addresses have no user."),
    field("tls", NATS_TLS, "The certificates for `nats`. With them, the node refuses a server without TLS."),
    field("domain", FREE, "The JetStream domain for `nats`, for example that of the hub behind a leaf node."),
    field(
        "prefix",
        Shape::Text(Format::Name),
        "The first part of every bucket's name in `nats`. `crewlet` by default.",
    ),
    field(
        "bucket_mib",
        Shape::Named(Format::Name, &Shape::Count(1, 1 << 30)),
        "The size of a slot's bucket in `nats`, in MiB. `default` stands for all other slots. Unlimited by default.",
    ),
]);

const NATS_AUTH: Shape = Shape::Fields(&[
    field("user", FREE, "The user at an external NATS. It needs a password."),
    field("password", SECRET, "The user's password.").secret(),
    field("password_file", FREE, "A file with the password."),
    field("token", SECRET, "The token of an external NATS.").secret(),
    field("token_file", FREE, "A file with the token."),
    field("nkey_seed", SECRET, "The seed of a user's nkey. It starts with `SU`.").secret(),
    field("nkey_seed_file", FREE, "A file with the seed."),
    field("credentials_file", FREE, "A `.creds` file: a user's JWT and seed."),
]);

const NATS_TLS: Shape = Shape::Fields(&[
    field("ca", FREE, "The PEM file of the authorities of an external NATS, instead of the system's."),
    field("certificate", FREE, "The PEM file of the node's certificate, for mutual TLS."),
    field("key", FREE, "The PEM file of its key."),
    field("handshake_first", Shape::Flag, "Whether TLS starts before the server's greeting, as the server's setting."),
]);

const CLUSTER: Shape = Shape::Fields(&[
    field("name", ID, "The same on every node.").required(),
    field(
        "port",
        PORT,
        "Where this node listens for the other brokers. By default the port of its entry in `peers`, or else 6222.",
    ),
    field(
        "peers",
        Shape::Named(Format::Id, &FREE),
        "The 3 or 5 members: a node's id, and the address of its broker. Other nodes store no records.",
    )
    .required(),
    field("secret", SECRET, "What all brokers of the cluster know. At least 16 bytes.").secret(),
    field("secret_file", FREE, "A file with the secret."),
    field("previous_secret", SECRET, "The secret before a rotation, until every node has the new one.").secret(),
    field("previous_secret_file", FREE, "A file with the previous secret."),
    field("tls", TLS, "The certificates of the brokers. Members on other hosts need them."),
    field("clients", CLIENTS, "Lets a member with `tls` listen for client nodes."),
]);

const CLIENTS: Shape = Shape::Fields(&[
    field("port", PORT, "Where this member listens for client nodes, with TLS. 4222 by default."),
    field("credentials_file", FREE, "A file with the join credentials that it admits, one on each line.").required(),
]);

const JOIN: Shape = Shape::Fields(&[
    field("members", Shape::List(&FREE), "The members that a client node dials, as `host` or `host:port`.").required(),
    field("credential", SECRET, "Its join credential. By default `CREWLET_JOIN_CREDENTIAL`.").secret(),
    field("credential_file", FREE, "A file with the join credential."),
]);

const TLS: Shape = Shape::Fields(&[
    field("certificate", FREE, "The PEM file of this broker's certificate.").required(),
    field("key", FREE, "The PEM file of its key.").required(),
    field("ca", FREE, "The PEM file of the authority that signed the certificates of all brokers.").required(),
]);

const STORE: Shape = Shape::Fields(&[field("path", FREE, "The file of the node's own database.")]);

const SECRETS: Shape = Shape::Fields(&[
    field("keys", Shape::List(&KEY), "All keys that open. Without any, a lone node and a cluster make their own."),
    field("active_key_id", FREE, "The id of the key that seals. Needed with several keys."),
    field(
        "previous_cluster_secret",
        SECRET,
        "The secret of the cluster that a backup comes from. It opens the backup's keys.",
    )
    .secret(),
    field("previous_cluster_secret_file", FREE, "A file with that secret."),
]);

const KEY: Shape = Shape::Fields(&[
    field("id", FREE, "The name of a key that opens sealed documents and secrets. Every sealed text carries it.")
        .required(),
    field("material", SECRET, "The key: 32 bytes in base64.").secret(),
    field("material_file", FREE, "A file with the key."),
]);

const API: Shape = Shape::Fields(&[
    field("host", FREE, "The address on which the API and the probes listen. `127.0.0.1` by default."),
    field("port", Shape::Count(0, 65_535), "Their port. 8080 by default. 0: no API and no probes."),
    field("auth", AUTH, "Who may use it."),
    field("tls", API_TLS, "The certificate for HTTPS. An API beyond loopback needs it."),
]);

const API_TLS: Shape = Shape::Fields(&[
    field("certificate", FREE, "The PEM file of the certificate chain for HTTPS. A reload reads it again.").required(),
    field("key", FREE, "The PEM file of its key.").required(),
]);

const AUTH: Shape = Shape::Fields(&[
    field("tokens", Shape::List(&TOKEN), "The operators. Without any, the node makes a token for itself."),
    field("allow_anonymous_read", Shape::Flag, "Whether everyone may read what holds no configuration."),
]);

const TOKEN: Shape = Shape::Fields(&[
    field(
        "id",
        FREE,
        "The name of an operator, as the author of changes. Without any, the node makes one token for itself.",
    )
    .required(),
    field("token", SECRET, "What the operator sends as `Authorization: Bearer`.").secret(),
    field("token_file", FREE, "A file with the token."),
    field(
        "scopes",
        Shape::List(&Shape::OneOf(&["read", "send", "coordinate", "backup", "metrics", "operate"])),
        "What the token may do. `operate` includes the others. All by default.",
    ),
    field(
        "seats",
        Shape::List(&Shape::Text(Format::Name)),
        "Limits the token to the routes whose path names one of these seats. No limit by default.",
    ),
]);

const LOGGING: Shape = Shape::Fields(&[
    field("level", FREE, "The log's filter, as in `RUST_LOG`, which wins. `info` by default."),
    field("format", Shape::OneOf(&["text", "json"]), "`json` writes one object on each line. `text` by default."),
]);
