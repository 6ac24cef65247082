//! The configuration file of a node's server, and its changes while the server runs.
//!
//! A server accepts one password for routes. During a rotation it dials each member with one of two, and changes to the
//! other while the route is missing. Both at once do not work: a refused connection displaces the good one as a duplicate.
//!
//! Uses `config` and `membership`. Tests: `engine/node/tests/node/members.rs`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use engine::broker::config::{ServerConfig, ServerPasswords};
use engine::broker::kept::keep;
use engine::broker::secret::Secret;
use engine::broker::{BrokerError, JoinCredential, SyncInterval};
use engine::env::Env;
use engine::tasks;
use tokio::sync::watch;

use super::damage;
use super::membership::{ACCEPTED_LOSS, BRINGS_DATA, EMPTY_STORE, Membership};
use super::node_settings::{ClusterSettings, route_password};
use super::system::System;

/// How long one password gets to make a route.
const DIAL_FOR: Duration = Duration::from_secs(2);

/// The connections of a whole link: nats-server's pool of three, and one for the system account.
const CONNECTIONS: usize = 4;

/// How long a new member waits to be dialled.
const WAIT_FOR_OTHERS: Duration = Duration::from_secs(10);

/// How a node joins its cluster, beyond [`ClusterSettings`].
#[derive(Clone, Debug, Default)]
pub struct Joining {
    /// The secret before a rotation. The server dials with it where the current one fails, and never accepts it.
    pub previous_secret: Option<Secret>,
    /// Whether the other members must wait for this node's records, see [`Membership::tags`].
    pub brings_data: bool,
    /// Whether a member only connects to the others, and leaves its records unopened.
    pub without_store: bool,
    /// Whether such a member tells the others that it has no records.
    pub has_empty_store: bool,
    /// The port at which a member with certificates listens for clients on other hosts. It replaces the port on loopback.
    pub client_port: Option<u16>,
    /// The credentials that it admits there, until [`RouteCertificates::admit`](super::RouteCertificates::admit).
    pub join_credentials: Vec<JoinCredential>,
    /// Whether an operator's `accept-damage` counts only after [`Damage::confirm_acceptance`](super::Damage::confirm_acceptance).
    pub confirms_acceptance: bool,
}

/// What a server's file is made of.
pub(super) struct ServerFile {
    /// The server's working directory.
    pub(super) home: PathBuf,
    pub(super) name: String,
    pub(super) client: SocketAddr,
    pub(super) clients_at: Option<String>,
    pub(super) sync: SyncInterval,
    pub(super) passwords: ServerPasswords,
    pub(super) cluster: Option<ClusterSettings>,
    pub(super) previous_secret: Option<Secret>,
    pub(super) without_store: bool,
    pub(super) has_empty_store: bool,
}

/// The part of the file that changes.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Choices {
    /// The members that are dialled with the previous secret.
    previous: BTreeSet<String>,
    /// The members that have not dialled a new server in time, so that it dials them.
    unlinked: BTreeSet<String>,
    brings_data: bool,
    has_accepted_loss: bool,
}

impl ServerFile {
    pub(super) fn path(&self) -> PathBuf {
        self.home.join("nats.conf")
    }

    /// Whether the server stores streams.
    pub(super) fn has_jetstream(&self) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| cluster.peers.contains_key(&self.name) && !self.without_store)
    }

    /// Writes the file for the first start of the server.
    pub(super) fn create(&self, brings_data: bool) -> Result<Choices, BrokerError> {
        let previous = self.others().filter(|_| self.previous_secret.is_some()).cloned().collect();
        let choices = Choices { previous, unlinked: BTreeSet::new(), brings_data, has_accepted_loss: false };
        self.write(&choices)?;
        Ok(choices)
    }

    fn others(&self) -> impl Iterator<Item = &String> {
        self.cluster.iter().flat_map(|cluster| cluster.peers.keys()).filter(|peer| **peer != self.name)
    }

    fn write(&self, choices: &Choices) -> Result<(), BrokerError> {
        let routes = self.cluster.as_ref().map(|cluster| {
            let mut routes = cluster.routes(&self.name);
            routes.clients_at.clone_from(&self.clients_at);
            for (index, (peer, address)) in cluster.peers.iter().enumerate() {
                let previous = self.previous_secret.as_ref().filter(|_| choices.previous.contains(peer));
                let current = choices.unlinked.contains(peer).then_some(&cluster.secret);
                if let Some(secret) = previous.or(current) {
                    routes.instead.insert(index, (address.clone(), route_password(secret)));
                }
            }
            routes
        });
        let name = &self.name;
        let jetstream = self.has_jetstream();
        let passwords = &self.passwords;
        let mut text =
            ServerConfig { name, client: self.client, jetstream, routes, sync: self.sync, passwords }.render();
        let mut tags = Vec::from_iter(choices.brings_data.then(|| BRINGS_DATA.to_owned()));
        tags.extend(choices.has_accepted_loss.then(|| ACCEPTED_LOSS.to_owned()));
        tags.extend(self.has_empty_store.then(|| EMPTY_STORE.to_owned()));
        tags.extend((jetstream && self.cluster.is_some()).then(|| super::disk_probe::tag(name)));
        if !tags.is_empty() {
            text.push_str(&format!("server_tags: {tags:?}\n"));
        }
        keep(&self.home, &self.path(), text.trim_end())
    }

    /// Whether the store has lost records by an operator's choice, and the cluster has not gone on since.
    async fn has_accepted_loss(&self, system: &System) -> bool {
        let home = self.home.clone();
        if !tasks::blocking(move || damage::has_accepted_loss(&home)).await {
            return false;
        }
        let Ok(view) = system.view().await else { return true };
        // Until the cluster has a leader, a server that has just started calls itself the leader of every stream.
        let mut groups = view.streams().map(|stream| &stream.group).chain(&view.meta);
        if view.meta.is_none() || groups.any(|group| group.leader.is_none()) {
            return true;
        }
        let home = self.home.clone();
        tasks::blocking(move || damage::forget_accepted_loss(&home)).await;
        false
    }

    /// Keeps the running server's file up to date. `is_new`: the server started without data.
    pub(super) async fn follow(
        self,
        (mut applied, is_new): (Choices, bool),
        mut brings_data: watch::Receiver<bool>,
        server: Membership,
        system: System,
        env: Env,
    ) {
        // A member waits to be dialled by those after it. Their files may not list a new member yet.
        let mut dial_unlinked_at = (is_new && self.cluster.is_some()).then(|| env.now() + WAIT_FOR_OTHERS);
        let mut wanted = applied.clone();
        let mut before = Vec::new();
        while self.cluster.is_some() || applied.brings_data {
            let _elapsed = env.within(env.now() + DIAL_FOR, brings_data.changed()).await;
            wanted.brings_data = *brings_data.borrow_and_update();
            wanted.has_accepted_loss = self.has_accepted_loss(&system).await;
            if self.previous_secret.is_none() && dial_unlinked_at.is_none() && wanted == applied {
                continue;
            }
            // A server that does not answer is being restarted. The next round asks again.
            let Ok(linked) = server.routes().await else { continue };
            let unlinked = BTreeSet::from_iter(self.others().filter(|peer| !linked.contains(peer)).cloned());
            if dial_unlinked_at.take_if(|at| unlinked.is_empty() || env.now() >= *at).is_some() {
                wanted.unlinked = unlinked;
            }
            for peer in
                self.others().filter(|peer| self.previous_secret.is_some() && is_refused(peer, &before, &linked))
            {
                if applied.previous.contains(peer) {
                    wanted.previous.remove(peer);
                } else {
                    wanted.previous.insert(peer.clone());
                }
            }
            before = linked;
            if wanted != applied {
                let reloaded = match self.write(&wanted) {
                    Ok(()) => server.reload().await.map_err(|unknown| unknown.to_string()),
                    Err(error) => Err(error.to_string()),
                };
                match reloaded {
                    Ok(()) => applied.clone_from(&wanted),
                    Err(error) => tracing::warn!(server = self.name, error, "broker_server_not_reloaded"),
                }
            }
        }
    }
}

/// Whether a link is missing, or has stopped halfway. A change of the secret during the dial leaves such a half.
fn is_refused(peer: &str, before: &[String], now: &[String]) -> bool {
    let [before, now] = [before, now].map(|routes| routes.iter().filter(|name| *name == peer).count());
    now < CONNECTIONS && now <= before
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_that_stops_halfway_gets_the_other_secret() {
        let routes = |count| vec!["n2".to_owned(); count];
        for (before, now, expected) in [(0, 0, true), (0, 1, false), (1, 1, true), (3, 3, true), (4, 4, false)] {
            assert_eq!(is_refused("n2", &routes(before), &routes(now)), expected, "{before} {now}");
        }
    }
}
