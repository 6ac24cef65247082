//! Real brokers for tests: starts them, connects through any member or a chosen one, and reads their state.

use std::time::Duration;

use coordproto::jetstream::requests::StorageType;
use coordproto::slot::RetentionSettings;
use engine::broker::{Access, ClusterMember, ClusterOptions, EmbeddedCluster};
use engine::env::Env;
use engine::jetstream::{ConnectionOptions, Jetstream};
use engine::lease::{LeaseConfig, Leases};
use engine::slots;
use engine::store::nats::NatsStore;
use futures_util::StreamExt;
use futures_util::future::join_all;
use serde_json::{Value, json};
use testbed::Network;

use crate::eventually;

/// Timeout of one request to a broker. A request sent during a leader election gets no reply, so callers retry.
const ASK_WITHIN: Duration = Duration::from_millis(250);

const CONNECT_WITHIN: Duration = Duration::from_secs(1);

const SERVE_WITHIN: Duration = Duration::from_secs(60);

/// A cluster of brokers. The test has its own connection, separate from those of the layer under test.
pub struct Brokers {
    /// The clock and the randomness.
    pub env: Env,
    /// The brokers. Dropping this kills them.
    pub cluster: EmbeddedCluster,
    admin: async_nats::Client,
    system: async_nats::Client,
}

impl Brokers {
    /// Starts this many members and waits until they serve.
    pub async fn start(members: u8) -> Brokers {
        Brokers::start_with(ClusterOptions { ready_within: SERVE_WITHIN, ..ClusterOptions::new(members) }).await
    }

    /// Starts this many members with links that a test can cut, and waits until they serve.
    pub async fn start_with_links(members: u8) -> (Brokers, Network) {
        let links = Network::new(&Env::system()).expect("a thread");
        let settings =
            ClusterOptions { routes: links.routes(), ready_within: SERVE_WITHIN, ..ClusterOptions::new(members) };
        (Brokers::start_with(settings).await, links)
    }

    /// Starts a cluster with these settings and waits until it serves.
    pub async fn start_with(settings: ClusterOptions) -> Brokers {
        let env = Env::system();
        let cluster = EmbeddedCluster::start(settings, env.clone()).await.expect("the brokers start");
        let connected = async |access: &Access| {
            eventually(&env, "the test's own connection", || async {
                let options = access.connect_options().await.expect("credentials");
                // Lets the connection move to another member when its own is frozen.
                let options = options.ping_interval(Duration::from_millis(250)).connection_timeout(CONNECT_WITHIN);
                options.connect(access.urls()).await.ok()
            })
            .await
        };
        let (admin, system) = (connected(cluster.access()).await, connected(cluster.system_access()).await);
        Brokers { env, cluster, admin, system }
    }

    /// The members.
    pub fn members(&self) -> &[ClusterMember] {
        self.cluster.members()
    }

    /// A store whose connection moves to another member when it fails.
    pub async fn store(&self) -> NatsStore {
        let access = self.cluster.access();
        let options = access.connect_options().await.expect("credentials");
        self.connect(access.urls(), options).await.expect("connected")
    }

    /// A store connected to this member only.
    pub async fn store_at(&self, member: &ClusterMember) -> NatsStore {
        self.try_store_at(member).await.expect("connected")
    }

    /// Like [`Brokers::store_at`], but `None` when the member refuses the connection.
    pub async fn try_store_at(&self, member: &ClusterMember) -> Option<NatsStore> {
        self.try_store_through(member.client_url()).await
    }

    /// A store connected to this address only. `None` when the connection fails.
    pub async fn try_store_through(&self, url: String) -> Option<NatsStore> {
        let options = self.cluster.access().connect_options().await.expect("credentials").ignore_discovered_servers();
        self.connect(&[url], options).await
    }

    async fn connect(&self, urls: &[String], options: async_nats::ConnectOptions) -> Option<NatsStore> {
        let named = ConnectionOptions::named("test");
        let jetstream = Box::pin(Jetstream::connect(self.env.clone(), urls, options, named)).await;
        Some(NatsStore::new(jetstream.ok()?, StorageType::File))
    }

    /// Settings for records in buckets whose names begin with `prefix`, replicated on every member.
    pub fn settings(&self, prefix: &str) -> slots::BucketSettings {
        let replicas = u8::try_from(self.members().len()).expect("a handful of members");
        slots::BucketSettings { prefix: prefix.to_owned(), replicas, retention: RetentionSettings::default() }
    }

    /// Lease configuration for buckets whose names begin with `prefix`, replicated on every member, with this lease TTL.
    pub fn config(&self, prefix: &str, ttl: Duration) -> LeaseConfig {
        let replicas = u8::try_from(self.members().len()).expect("a few members");
        LeaseConfig { prefix: prefix.to_owned(), lease_ttl: ttl, replicas }
    }

    /// Leases over `store`.
    pub async fn leases(&self, store: &NatsStore, config: &LeaseConfig) -> Leases<NatsStore> {
        Leases::open(self.env.clone(), store, config).await.expect("the buckets open")
    }

    /// Starts the stopped members with their data, and waits until the whole cluster serves.
    pub async fn start_the_rest(&self) {
        let down = self.members().iter().filter(|member| !member.is_running());
        for started in join_all(down.map(ClusterMember::start)).await {
            started.expect("the member starts");
        }
        self.cluster.ready(SERVE_WITHIN).await.expect("the cluster serves");
    }

    /// The member that leads a stream.
    pub async fn leader(&self, stream: &str) -> &ClusterMember {
        eventually(&self.env, &format!("{stream} has a leader"), || async {
            let info = self.ask(&format!("STREAM.INFO.{stream}"), &json!({})).await?;
            let name = info["cluster"]["leader"].as_str().filter(|name| !name.is_empty())?;
            self.members().iter().find(|member| member.name() == name)
        })
        .await
    }

    /// The members that hold a replica of a stream, its leader first.
    pub async fn replicas(&self, stream: &str) -> Vec<&ClusterMember> {
        eventually(&self.env, &format!("{stream} has a leader"), || async {
            let info = self.ask(&format!("STREAM.INFO.{stream}"), &json!({})).await?;
            let leader = info["cluster"]["leader"].as_str()?;
            let followers = info["cluster"]["replicas"].as_array()?.iter().filter_map(|peer| peer["name"].as_str());
            let member = |name| self.members().iter().find(|member| member.name() == name);
            [leader].into_iter().chain(followers).map(member).collect::<Option<Vec<_>>>()
        })
        .await
    }

    /// Makes the leader of a stream step down. False without its confirmation.
    pub async fn step_down(&self, stream: &str) -> bool {
        self.hand_over(stream, &json!({})).await
    }

    /// Makes `member` the leader of a stream.
    pub async fn lead(&self, stream: &str, member: &ClusterMember) {
        let preferred = json!({"placement": {"preferred": member.name()}});
        eventually(&self.env, &format!("{} leads {stream}", member.name()), || async {
            let leads = self.leader(stream).await.name() == member.name();
            if !leads {
                // A refused or lost request is repeated.
                self.hand_over(stream, &preferred).await;
            }
            leads.then_some(())
        })
        .await;
    }

    async fn hand_over(&self, stream: &str, body: &Value) -> bool {
        let answer = self.ask(&format!("STREAM.LEADER.STEPDOWN.{stream}"), body).await;
        answer.is_some_and(|answer| answer["success"] == true)
    }

    /// How many consumers a stream has.
    pub async fn consumers(&self, stream: &str) -> Option<u64> {
        self.ask(&format!("STREAM.INFO.{stream}"), &json!({})).await?["state"]["consumer_count"].as_u64()
    }

    /// The member that runs the only consumer of a stream. `None` without a reply, or with any other number of consumers.
    pub async fn consumer_member(&self, stream: &str) -> Option<&ClusterMember> {
        let list = self.ask(&format!("CONSUMER.LIST.{stream}"), &json!({})).await?;
        let [consumer] = &list["consumers"].as_array()?[..] else { return None };
        self.members().iter().find(|member| consumer["cluster"]["leader"] == member.name())
    }

    /// The leader of the cluster's metadata, which places streams and consumers.
    pub async fn meta_leader(&self) -> &ClusterMember {
        eventually(&self.env, "the metadata have a leader", || async {
            let told = self.every_server("JSZ").await;
            let leader = told.iter().find_map(|server| server["data"]["meta_cluster"]["leader"].as_str())?;
            self.members().iter().find(|member| member.name() == leader)
        })
        .await
    }

    /// The number of subscriptions on all members, internal ones included. `None` unless every member replies.
    pub async fn subscriptions(&self) -> Option<u64> {
        let told = self.every_server("VARZ").await;
        let each = told.iter().map(|server| server["data"]["subscriptions"].as_u64());
        let all: Vec<u64> = each.collect::<Option<_>>()?;
        (all.len() == self.members().len()).then(|| all.into_iter().sum())
    }

    /// The members that answer for a stream in its leader's name without leading. Only their replies list the leader among
    /// the replicas.
    pub async fn answering_beside_the_leader(&self, stream: &str) -> Vec<&ClusterMember> {
        let told = answers(&self.env, &self.admin, format!("$JS.API.STREAM.INFO.{stream}"), self.members().len()).await;
        let listed = told.iter().map(|info| {
            let replicas = info["cluster"]["replicas"].as_array().into_iter().flatten();
            let names: Vec<&str> = replicas.filter_map(|replica| replica["name"].as_str()).collect();
            (info["cluster"]["leader"].as_str(), names)
        });
        let beside = listed.filter(|(leader, names)| leader.is_some_and(|leader| names.contains(&leader)));
        let members = beside.filter_map(|(_, names)| self.members().iter().find(|m| !names.contains(&m.name())));
        members.collect()
    }

    async fn every_server(&self, what: &str) -> Vec<Value> {
        answers(&self.env, &self.system, format!("$SYS.REQ.SERVER.PING.{what}"), self.members().len()).await
    }

    /// One request to the JetStream API. `None` without a reply or with an error.
    async fn ask(&self, subject: &str, body: &Value) -> Option<Value> {
        let request = self.admin.request(format!("$JS.API.{subject}"), body.to_string().into());
        let reply = self.env.within(self.env.now() + ASK_WITHIN, request).await.ok()?.ok()?;
        let answer: Value = serde_json::from_slice(&reply.payload).expect("JSON");
        answer.get("error").is_none().then_some(answer)
    }
}

/// The replies to one request: at most `most`, and only those that arrive in time.
async fn answers(env: &Env, client: &async_nats::Client, subject: String, most: usize) -> Vec<Value> {
    let inbox = client.new_inbox();
    let mut replies = client.subscribe(inbox.clone()).await.expect("subscribed");
    client.publish_with_reply(subject, inbox, "".into()).await.expect("there is room for it");
    let (mut told, until) = (Vec::new(), env.now() + ASK_WITHIN);
    while told.len() < most
        && let Ok(Some(reply)) = env.within(until, replies.next()).await
    {
        told.push(serde_json::from_slice(&reply.payload).expect("JSON"));
    }
    told
}
