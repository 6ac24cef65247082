//! State of each broker: its consumers, its subscriptions, its replica of every stream, and the lag of the replicas that it
//! leads. The source is the system account, where each server answers `JSZ` and `STATSZ` for itself, not for the cluster.
//!
//! An incomplete answer is ignored. A broker without an answer is missing from that round and never counts as at rest.

#[cfg(feature = "rollout")]
mod requests;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use async_nats::Client;
use engine::broker::Access;
use engine::env::Env;
use futures_util::StreamExt;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::harness::target::{Unavailable, client};
use crate::measure::sampler::Sampler;
use crate::support::units::plural;

const LAG_EVERY: Duration = Duration::from_secs(5);

/// Timeout for all brokers. A later answer is missing from its round.
const WITHIN: Duration = Duration::from_secs(2);

pub(crate) struct Members {
    env: Env,
    system: Client,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) consumers: u64,
    pub(crate) subscriptions: u64,
    pub(crate) streams: Streams,
}

/// A broker's replicas, by account and stream.
pub(crate) type Streams = BTreeMap<String, Held>;

/// One broker's replica of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Held {
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub(crate) first_seq: u64,
    pub(crate) last_seq: u64,
}

/// The streams of a run: their common name prefix, and the number of replicas of each.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Copies<'a> {
    pub(crate) prefix: &'a str,
    pub(crate) replicas: usize,
}

#[derive(Deserialize)]
struct Answer<T> {
    server: Server,
    #[serde(alias = "statsz")]
    data: Option<T>,
}

#[derive(Deserialize)]
struct Server {
    name: String,
}

/// `JSZ`, with the server's field names. A server omits only empty lists, an empty cluster and a lag of zero.
#[derive(Deserialize)]
struct Jsz {
    consumers: u64,
    #[serde(default)]
    account_details: Vec<Account>,
}

#[derive(Deserialize)]
struct Account {
    name: String,
    #[serde(default)]
    stream_detail: Vec<Stream>,
}

#[derive(Deserialize)]
struct Stream {
    name: String,
    state: Held,
    cluster: Option<Group>,
}

/// The members that replicate a stream.
#[derive(Deserialize)]
struct Group {
    leader: Option<String>,
    #[serde(default)]
    replicas: Vec<Replica>,
}

/// Another broker's replica, and its missing log entries. Only the leader knows their number.
#[derive(Deserialize)]
struct Replica {
    name: String,
    #[serde(default)]
    lag: u64,
}

#[derive(Deserialize)]
struct Statsz {
    subscriptions: u64,
}

impl Members {
    /// Connects to the system account.
    ///
    /// # Errors
    /// When the system account cannot be reached.
    pub(crate) async fn connect(env: &Env, system: &Access) -> Result<Members, Unavailable> {
        let system = client("loadgen-members", system).await?;
        Ok(Members { env: env.clone(), system })
    }

    /// The state of each of `of` brokers, by name. A broker that did not answer both requests in time is missing.
    pub(crate) async fn states(&self, of: usize) -> BTreeMap<String, State> {
        let (jsz, statsz) = tokio::join!(self.jsz(of), self.ask::<Statsz>("STATSZ", "", of));
        let state = |(name, jsz): (String, Jsz)| {
            let subscriptions = statsz.get(&name)?.subscriptions;
            let streams = jsz.account_details.into_iter().flat_map(|account| {
                account.stream_detail.into_iter().map(move |s| (format!("{} {}", account.name, s.name), s.state))
            });
            Some((name, State { consumers: jsz.consumers, subscriptions, streams: streams.collect() }))
        };
        jsz.into_iter().filter_map(state).collect()
    }

    /// Reports the Raft lag of each of `of` brokers and the streams' leaders to the sampler every few seconds, until dropped.
    pub(crate) async fn watch_lag(&self, of: usize, sampler: &Sampler) -> std::convert::Infallible {
        loop {
            let now = self.env.now();
            let answers = self.jsz(of).await;
            for (name, entries) in lags(&answers) {
                sampler.lag(name, now, entries);
            }
            sampler.leaders(now, leaders(&answers, of));
            self.env.sleep_until(now + LAG_EVERY).await;
        }
    }

    /// Which of `of` brokers leads a stream. `None` without an answer from its leader.
    pub(crate) async fn leader(&self, of: usize, stream: &str) -> Option<String> {
        leaders(&self.jsz(of).await, of).remove(stream).flatten()
    }

    async fn jsz(&self, of: usize) -> BTreeMap<String, Jsz> {
        self.ask::<Jsz>("JSZ", r#"{"accounts":true,"streams":true}"#, of).await
    }

    async fn ask<T: DeserializeOwned>(&self, what: &str, body: &'static str, of: usize) -> BTreeMap<String, T> {
        let mut answers = BTreeMap::new();
        let gather = async {
            let inbox = self.system.new_inbox();
            let Ok(mut replies) = self.system.subscribe(inbox.clone()).await else { return };
            let subject = format!("$SYS.REQ.SERVER.PING.{what}");
            if self.system.publish_with_reply(subject, inbox, body.into()).await.is_err() {
                return;
            }
            while answers.len() < of
                && let Some(reply) = replies.next().await
            {
                match serde_json::from_slice(&reply.payload) {
                    Ok(Answer { server, data: Some(data) }) => drop(answers.insert(server.name, data)),
                    Ok(Answer { server, data: None }) => {
                        tracing::debug!(what, server = server.name, "member_reported_nothing")
                    }
                    Err(error) => tracing::debug!(what, %error, "member_answer_unread"),
                }
            }
        };
        // Late answers are ignored.
        let _late = self.env.within(self.env.now() + WITHIN, gather).await;
        answers
    }
}

/// Describes each stream whose replicas differ, and each stream of the run that lacks replicas. The text has the state of each
/// broker. If the run has no streams at all, that is an entry too.
pub(crate) fn differing(states: &BTreeMap<String, State>, run: Copies<'_>) -> Vec<String> {
    let all = streams(states);
    let differing = |stream: &String| {
        // Brokers with the same replica, ordered by name.
        let mut copies: Vec<(Held, Vec<&str>)> = Vec::new();
        for (name, held) in states.iter().filter_map(|(name, state)| Some((name, *state.streams.get(stream)?))) {
            match copies.iter_mut().find(|(other, _)| *other == held) {
                Some((_, brokers)) => brokers.push(name),
                None => copies.push((held, vec![name])),
            }
        }
        let short = run.owns(stream) && !run.whole(states, 0, stream);
        let each = copies.iter().map(|(held, brokers)| format!("{} with {held}", brokers.join(" and ")));
        let each = each.collect::<Vec<_>>().join("; ");
        let expected = plural(run.replicas as u64, "copy", "copies");
        let expected = if short { format!("; {expected} expected") } else { String::new() };
        (short || copies.len() > 1).then(|| format!("{stream}: {each}{expected}"))
    };
    let mut found: Vec<String> = all.iter().filter_map(differing).collect();
    if !all.iter().any(|stream| run.owns(stream)) {
        found.push(format!("KV_{}*: no broker holds a copy of any", run.prefix));
    }
    found
}

impl fmt::Display for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Held { messages, bytes, first_seq, last_seq } = self;
        write!(f, "{messages} messages, {bytes} bytes, {first_seq} to {last_seq}")
    }
}

impl Copies<'_> {
    /// Whether the run's streams exist with all their replicas. Each of the `silent` brokers excuses one missing replica.
    pub(crate) fn are_there(self, states: &BTreeMap<String, State>, silent: usize) -> bool {
        let own: Vec<String> = streams(states).into_iter().filter(|stream| self.owns(stream)).collect();
        !own.is_empty() && own.iter().all(|stream| self.whole(states, silent, stream))
    }

    fn owns(self, stream: &str) -> bool {
        let name = stream.rsplit(' ').next().unwrap_or(stream);
        name.strip_prefix("KV_").is_some_and(|bucket| bucket.starts_with(self.prefix))
    }

    fn whole(self, states: &BTreeMap<String, State>, silent: usize, stream: &str) -> bool {
        states.values().filter(|state| state.streams.contains_key(stream)).count() + silent >= self.replicas
    }
}

/// The leader of each stream. A broker leads a stream when it says so itself. `of` brokers were asked.
fn leaders(answers: &BTreeMap<String, Jsz>, of: usize) -> BTreeMap<String, Option<String>> {
    let mut leaders: BTreeMap<String, Option<String>> = BTreeMap::new();
    for (name, jsz) in answers {
        for stream in jsz.account_details.iter().flat_map(|account| &account.stream_detail) {
            let leader = leaders.entry(stream.name.clone()).or_default();
            if stream.cluster.as_ref().and_then(|group| group.leader.as_ref()) == Some(name) {
                *leader = Some(name.clone());
            }
        }
    }
    // A broker that did not answer may lead the remaining streams.
    leaders.retain(|_, leader| leader.is_some() || answers.len() == of);
    leaders
}

/// Each broker's largest lag of any stream in log entries, as reported by the stream's leader. A leader has no lag.
fn lags(answers: &BTreeMap<String, Jsz>) -> BTreeMap<&str, u64> {
    let mut lags = BTreeMap::new();
    for (name, jsz) in answers {
        let streams = jsz.account_details.iter().flat_map(|account| &account.stream_detail);
        let groups = streams.filter_map(|stream| stream.cluster.as_ref());
        for group in groups.filter(|group| group.leader.as_ref() == Some(name)) {
            lags.entry(&**name).or_default();
            for Replica { name, lag } in &group.replicas {
                let most: &mut u64 = lags.entry(name).or_default();
                *most = (*most).max(*lag);
            }
        }
    }
    lags
}

/// The largest difference in messages between a broker's replica and any other replica of the same stream.
pub(crate) fn behind(states: &BTreeMap<String, State>, name: &str) -> u64 {
    let Some(own) = states.get(name) else { return 0 };
    let lag = |(stream, held): (&String, &Held)| {
        let last = states.values().filter_map(|state| state.streams.get(stream)).map(|copy| copy.last_seq).max();
        last.unwrap_or(0).saturating_sub(held.last_seq)
    };
    own.streams.iter().map(lag).max().unwrap_or(0)
}

fn streams(states: &BTreeMap<String, State>) -> Vec<String> {
    let mut names: Vec<String> = states.values().flat_map(|state| state.streams.keys().cloned()).collect();
    names.sort();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(last_seq: u64, messages: u64) -> State {
        let held = Held { messages, bytes: messages * 100, first_seq: 1, last_seq };
        let streams = [("A KV_run_seats".to_owned(), held), ("A KV_run_epochs".to_owned(), Held::default())];
        State { consumers: 0, subscriptions: 9, streams: streams.into_iter().collect() }
    }

    const RUN: Copies<'_> = Copies { prefix: "run", replicas: 3 };

    fn of(states: [State; 3]) -> BTreeMap<String, State> {
        ["n1", "n2", "n3"].map(str::to_owned).into_iter().zip(states).collect()
    }

    #[test]
    fn copies_are_told_apart_by_what_they_hold() {
        let differing = |states: &BTreeMap<String, State>| differing(states, RUN).len();
        let equal = of([state(7, 5), state(7, 5), state(7, 5)]);
        assert_eq!((differing(&equal), behind(&equal, "n1")), (0, 0));
        let late = of([state(7, 5), state(4, 4), state(7, 5)]);
        assert_eq!((differing(&late), behind(&late, "n1"), behind(&late, "n2")), (1, 0, 3));
        let holed = of([state(7, 5), state(7, 4), state(7, 5)]);
        assert_eq!((differing(&holed), behind(&holed, "n2")), (1, 0));
        let mut other = of([state(7, 5), state(7, 5), state(7, 5)]);
        other.get_mut("n3").unwrap().streams.get_mut("A KV_run_seats").unwrap().bytes += 1;
        assert_eq!(differing(&other), 1, "as many messages, and other ones");
    }

    #[test]
    fn a_difference_names_the_stream_the_brokers_and_what_each_holds() {
        let late = of([state(7, 5), state(4, 4), state(7, 5)]);
        let found =
            "A KV_run_seats: n1 and n3 with 5 messages, 500 bytes, 1 to 7; n2 with 4 messages, 400 bytes, 1 to 4";
        assert_eq!(differing(&late, RUN), [found]);
        let mut short = of([state(7, 5), state(7, 5), state(7, 5)]);
        short.get_mut("n2").unwrap().streams.remove("A KV_run_seats");
        let found = "A KV_run_seats: n1 and n3 with 5 messages, 500 bytes, 1 to 7; 3 copies expected";
        assert_eq!(differing(&short, RUN), [found]);
        let others = Copies { prefix: "other", replicas: 3 };
        assert_eq!(differing(&short, others), ["KV_other*: no broker holds a copy of any"]);
    }

    #[test]
    fn a_copy_that_is_not_there_is_a_difference_and_so_are_none() {
        let mut short = of([state(7, 5), state(7, 5), state(7, 5)]);
        assert!(RUN.are_there(&short, 0));
        short.get_mut("n2").unwrap().streams.remove("A KV_run_seats");
        assert_eq!((differing(&short, RUN).len(), RUN.are_there(&short, 0)), (1, false));
        short.remove("n2");
        assert!(!RUN.are_there(&short, 0) && RUN.are_there(&short, 1), "its broker gave no answer");
        for state in short.values_mut() {
            state.streams.clear();
        }
        assert_eq!((differing(&short, RUN).len(), RUN.are_there(&short, 1)), (1, false), "nothing was told of any");
        assert_eq!(differing(&BTreeMap::new(), RUN).len(), 1);
        let others = Copies { prefix: "other", replicas: 3 };
        let theirs = differing(&of([state(7, 5), state(7, 5), state(7, 5)]), others);
        assert_eq!(theirs.len(), 1, "somebody else's streams alone");
    }

    #[test]
    fn an_answer_without_what_every_answer_has_is_none() {
        let read =
            |data: &str| serde_json::from_str::<Answer<Jsz>>(&format!(r#"{{"server":{{"name":"n1"}},"data":{data}}}"#));
        assert!(read(r#"{"consumers":0}"#).is_ok(), "no stream was made yet");
        for data in [
            "{}",
            r#"{"account_details":[]}"#,
            r#"{"consumers":0,"account_details":[{"name":"A","stream_detail":[{"name":"KV_a"}]}]}"#,
            r#"{"consumers":0,"account_details":[{"name":"A","stream_detail":[{"name":"KV_a","state":{"messages":5}}]}]}"#,
        ] {
            assert!(read(data).is_err(), "{data}");
        }
    }

    #[test]
    fn a_leader_alone_knows_who_is_behind() {
        let jsz = |leader: &str, lag: u64| {
            let replicas = format!(r#"[{{"name":"n1","current":true}},{{"name":"n3","lag":{lag}}}]"#);
            let cluster = format!(r#"{{"leader":"{leader}","replicas":{replicas}}}"#);
            let state = r#"{"messages":5,"bytes":9,"first_seq":2,"last_seq":7}"#;
            let stream = format!(r#"{{"name":"KV_a","state":{state},"cluster":{cluster}}}"#);
            let details = format!(r#"[{{"name":"A","stream_detail":[{stream}]}}]"#);
            serde_json::from_str::<Jsz>(&format!(r#"{{"consumers":0,"account_details":{details}}}"#)).unwrap()
        };
        let answers: BTreeMap<String, Jsz> =
            [("n2".to_owned(), jsz("n2", 4)), ("n1".to_owned(), jsz("n2", 900))].into();
        assert_eq!(lags(&answers), [("n1", 0), ("n2", 0), ("n3", 4)].into());
        assert_eq!(lags(&BTreeMap::new()), BTreeMap::new());
        assert_eq!(leaders(&answers, 3), [("KV_a".to_owned(), Some("n2".to_owned()))].into());
        let moved = [("n1".to_owned(), jsz("n2", 0)), ("n3".to_owned(), jsz("n2", 0))].into();
        assert_eq!(leaders(&moved, 2), [("KV_a".to_owned(), None)].into(), "n2 does not say that it leads");
        assert_eq!(leaders(&moved, 3), BTreeMap::new(), "n2 did not answer");
    }

    #[test]
    fn an_answer_is_read_as_a_server_gives_it() {
        let text = r#"{"server":{"name":"n1","host":"h"},"data":{"streams":1,"consumers":2,"messages":5,"account_details":[
            {"name":"CREWLET","id":"CREWLET","stream_detail":[
                {"name":"KV_a","state":{"messages":5,"bytes":9,"first_seq":2,"first_ts":"x","last_seq":7,"consumer_count":2}}]},
            {"name":"TRIAL","id":"TRIAL"}]}}"#;
        let answer: Answer<Jsz> = serde_json::from_str(text).unwrap();
        let jsz = answer.data.unwrap();
        assert_eq!((answer.server.name.as_str(), jsz.consumers, jsz.account_details.len()), ("n1", 2, 2));
        assert_eq!(
            jsz.account_details[0].stream_detail[0].state,
            Held { messages: 5, bytes: 9, first_seq: 2, last_seq: 7 }
        );
        let text = r#"{"server":{"name":"n1"},"statsz":{"mem":1,"subscriptions":99}}"#;
        let answer: Answer<Statsz> = serde_json::from_str(text).unwrap();
        assert_eq!(answer.data.unwrap().subscriptions, 99);
    }
}
