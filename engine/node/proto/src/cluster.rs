//! What the brokers of a cluster report, and how many of them may fail.
//!
//! Uses [`coordproto::jetstream::info`]. Tests: in this file.

use std::collections::{BTreeMap, BTreeSet};

use coordproto::jetstream::info::ReplicaState;
use coordproto::slot::{BucketAge, SLOTS};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

/// The broadcast subject on which each member answers an empty message with its [`Reach`].
pub const LINKS: &str = "links";

/// The broadcast subject on which each member sends the owner of its leases at intervals.
pub const MEMBER_ALIVE: &str = "alive.member";
/// The same for the other nodes.
pub const NODE_ALIVE: &str = "alive.node";

/// The subject on which a member says that it lacks a link, so that its clients may miss messages.
pub const LINK_MISSING: &str = "links.missing";

/// The subject of the question which node can read the store. Each answer is such a node's id, as JSON.
pub const READERS: &str = "readers";

/// What one broker knows: its reply to `JSZ`.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct View {
    /// Whether the broker runs without JetStream.
    #[serde(default)]
    pub disabled: bool,
    /// The group of all members. `None` outside a cluster, and without JetStream.
    #[serde(rename = "meta_cluster")]
    pub meta: Option<Group>,
    #[serde(default)]
    account_details: Vec<Account>,
}

#[derive(Clone, Debug, Deserialize)]
struct Account {
    #[serde(default)]
    stream_detail: Vec<Stream>,
}

impl View {
    /// The streams of which the broker has a replica.
    pub fn streams(&self) -> impl Iterator<Item = &Stream> {
        self.account_details.iter().flat_map(|account| &account.stream_detail)
    }

    /// A replica here that has not reached the `earlier` views of other brokers, or lacks records of the `present` ones.
    ///
    /// Raft calls a replica current as soon as its log is, while it may still fetch its records.
    pub fn incomplete(&self, earlier: &[View], present: &[View]) -> Option<&Stream> {
        self.streams().find(|own| {
            let same = |other: &&Stream| other.name == own.name;
            earlier.iter().flat_map(View::streams).filter(same).any(|other| own.last_seq() < other.last_seq())
                || present.iter().flat_map(View::streams).filter(same).any(|other| own.lacks_records_of(other))
        })
    }
}

/// Whether a member with an empty store may join the brokers that gave these views, in a cluster of `members`.
///
/// Empty replicas vote for each other. So a majority of the members must work without the new one, and half of each stream's
/// replicas must have reached the `earlier` views. Every majority of a stream then includes one of those.
pub fn can_fill_empty_member(members: usize, earlier: &[View], present: &[View]) -> bool {
    // A broker without a leader of the cluster may not know the replicas of its streams yet.
    let knows_leader = |view: &&View| view.meta.as_ref().is_some_and(|meta| meta.leader.is_some());
    let has_majority = |views: &[View]| views.iter().filter(knows_leader).count() > members / 2;
    let is_safe = |stream: &Stream| {
        let replicas_in = |views| replicas_of(&stream.name, views);
        let size = replicas_in(present).map(|replica| replica.group.replicas.len() + 1).max().unwrap_or(1);
        let reached = replicas_in(earlier).map(Stream::last_seq).max().unwrap_or(0);
        let current = replicas_in(present).filter(|replica| replica.last_seq() >= reached).count();
        current >= size.div_ceil(2)
    };
    has_majority(earlier) && has_majority(present) && earlier.iter().flat_map(View::streams).all(is_safe)
}

fn replicas_of<'a>(stream: &'a str, views: &'a [View]) -> impl Iterator<Item = &'a Stream> {
    views.iter().flat_map(View::streams).filter(move |replica| replica.name == stream)
}

/// A stream, as one broker sees it.
#[derive(Clone, Debug, Deserialize)]
pub struct Stream {
    /// Its name.
    pub name: String,
    /// Its replicas.
    #[serde(default, rename = "cluster")]
    pub group: Group,
    state: State,
}

#[derive(Clone, Debug, Deserialize)]
struct State {
    last_seq: u64,
    #[serde(flatten)]
    contents: Contents,
}

/// What one replica holds.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Contents {
    /// The number of its records.
    pub messages: u64,
    /// Their size in its files.
    pub bytes: u64,
    /// The sequence of the oldest one.
    pub first_seq: u64,
    /// When the oldest one was written.
    pub first_ts: Timestamp,
    /// When the highest sequence was written.
    pub last_ts: Timestamp,
}

/// Each replica expires records by itself, at most this much earlier than another.
const EXPIRY_SKEW: SignedDuration = SignedDuration::from_secs(10);

impl Stream {
    /// The highest sequence that this replica has stored.
    pub fn last_seq(&self) -> u64 {
        self.state.last_seq
    }

    /// What this replica holds.
    pub fn contents(&self) -> &Contents {
        &self.state.contents
    }

    /// Whether it has fewer records than another replica, by more than writes and expiry between the two readings explain.
    ///
    /// A purge or an expiry under way can also cause that, but only for a moment.
    pub fn lacks_records_of(&self, other: &Stream) -> bool {
        let own = self.contents();
        let its = other.contents();
        let expires_alike = self.has_age() && own.first_ts.duration_since(its.first_ts).abs() <= EXPIRY_SKEW;
        let expired = if expires_alike { own.first_seq.saturating_sub(its.first_seq) } else { 0 };
        // A replica that is behind may lack any number of purges.
        let written = other.last_seq().checked_sub(self.last_seq());
        written.is_some_and(|written| its.messages.saturating_sub(own.messages) > written.saturating_add(expired))
    }

    /// Whether its records can expire. Those of an unknown stream can.
    fn has_age(&self) -> bool {
        let name = self.name.strip_prefix("KV_crewlet_");
        !SLOTS.iter().any(|slot| Some(slot.name) == name && slot.age == BucketAge::None)
    }
}

/// Brokers that elect a leader.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Group {
    /// The leader, if this broker knows one.
    pub leader: Option<String>,
    /// The name of a stream's group. A stream that is created again has another.
    pub raft_group: Option<String>,
    /// The other brokers. Only the leader knows their state.
    #[serde(default)]
    pub replicas: Vec<ReplicaState>,
}

/// Which other members one member reaches now.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Reach {
    /// The member that answers.
    pub node: String,
    /// For each other member, whether its broker replied.
    pub reached: BTreeMap<String, bool>,
}

/// The answers of several members.
#[derive(Clone, Debug, Default)]
pub struct Links(Vec<Reach>);

impl Links {
    /// Adds an answer.
    pub fn add(&mut self, answer: Reach) {
        self.0.push(answer);
    }

    /// Whether two members have a link. `None` if no answer covers them.
    pub fn between(&self, a: &str, b: &str) -> Option<bool> {
        let ways = self.0.iter().flat_map(|answer| [(answer, a, b), (answer, b, a)]);
        let own = ways.filter(|(answer, from, _)| answer.node == *from);
        own.filter_map(|(answer, _, to)| answer.reached.get(to)).copied().min()
    }
}

/// Every pair of these names, once.
pub fn pairs(names: &BTreeSet<String>) -> impl Iterator<Item = (&str, &str)> {
    names.iter().flat_map(move |a| names.iter().filter(move |b| a < *b).map(move |b| (a.as_str(), b.as_str())))
}

/// How many more brokers of a group may fail, in the worst choice. A majority must stay that is `sound` and fully `linked`.
///
/// `None` if the group has no such majority now.
pub fn may_fail(size: usize, sound: &BTreeSet<String>, linked: impl Fn(&str, &str) -> bool) -> Option<usize> {
    // A set of brokers is a bit mask. JetStream keeps at most five replicas.
    let names: Vec<&str> = sound.iter().map(String::as_str).take(8).collect();
    let sets = || 0..1_u32 << names.len();
    let is_linked = |set: u32| {
        let chosen = || (0..names.len()).filter(move |index| set >> index & 1 == 1);
        chosen().all(|a| chosen().all(|b| a >= b || linked(names[a], names[b])))
    };
    let majorities: Vec<u32> = sets().filter(|set| set.count_ones() as usize > size / 2 && is_linked(*set)).collect();
    let fatal = sets().filter(|failed| majorities.iter().all(|majority| majority & failed != 0));
    fatal.map(|failed| failed.count_ones() as usize).min()?.checked_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &str) -> BTreeSet<String> {
        names.chars().map(String::from).collect()
    }

    #[test]
    fn may_fail_counts_sound_and_linked_brokers_only() {
        for (size, sound, cut, expected) in [
            (1, "a", "", Some(0)),
            (3, "abc", "", Some(1)),
            (3, "ab", "", Some(0)),
            (3, "a", "", None),
            (3, "abc", "bc", Some(0)),
            (3, "bc", "bc", None),
            (5, "abcde", "", Some(2)),
            (5, "abcd", "", Some(1)),
            (5, "abcde", "de", Some(1)),
            (5, "", "", None),
        ] {
            let linked = |a: &str, b: &str| format!("{a}{b}") != cut;
            assert_eq!(may_fail(size, &names(sound), linked), expected, "{sound} of {size} without {cut}");
        }
    }

    /// The view of a member that knows the cluster's leader. It has one of `size` replicas of a stream, or none.
    fn view_with(size: usize, last_seq: Option<u64>) -> View {
        let others = vec![serde_json::json!({"name": "other", "current": false, "active": 0}); size - 1];
        let stream = |last_seq: u64| serde_json::json!({"name": "s", "cluster": {"replicas": others}, "state": {"last_seq": last_seq}});
        let account = serde_json::json!({"stream_detail": Vec::from_iter(last_seq.map(stream))});
        let view = serde_json::json!({"meta_cluster": {"leader": "a"}, "account_details": [account]});
        serde_json::from_value(view).unwrap()
    }

    #[test]
    fn empty_member_joins_only_where_empty_replicas_cannot_outvote_the_rest() {
        for (members, size, replicas, expected) in [
            (3, 3, &[Some(7), Some(7)][..], true),
            (3, 3, &[Some(7)], false),
            // The second member has lost its disk too, and has not been filled yet.
            (3, 3, &[Some(7), None], false),
            (3, 3, &[Some(7), Some(2)], false),
            (3, 2, &[Some(7), None], true),
            (3, 1, &[Some(7), None], true),
            (5, 5, &[Some(7), Some(7), Some(7)], true),
            (5, 5, &[Some(7), Some(7), Some(2)], false),
            (5, 3, &[Some(7), Some(7), None], true),
            // Most members are sound, but two replicas of this stream are gone.
            (5, 3, &[Some(7), None, None], false),
            // A silent member may have the last replica of a stream that these two lack.
            (5, 3, &[Some(7), Some(7)], false),
        ] {
            let views = Vec::from_iter(replicas.iter().map(|last_seq| view_with(size, *last_seq)));
            assert_eq!(can_fill_empty_member(members, &views, &views), expected, "{members} {size} {replicas:?}");
        }
    }

    #[test]
    fn empty_member_joins_beside_writes_but_not_without_a_leader() {
        let earlier = [view_with(3, Some(9)), view_with(3, Some(7))];
        let mut present = [view_with(3, Some(20)), view_with(3, Some(9))];
        assert!(can_fill_empty_member(3, &earlier, &present));
        present[1].meta = Some(Group::default());
        assert!(!can_fill_empty_member(3, &earlier, &present));
    }

    #[test]
    fn missing_oldest_records_pass_as_expiry_only_in_a_bucket_with_an_age() {
        let replica = |bucket: &str, first_seq: u64| {
            let state = serde_json::json!({"messages": 31 - first_seq, "first_seq": first_seq, "last_seq": 30});
            let stream = serde_json::json!({"name": format!("KV_crewlet_{bucket}"), "state": state});
            serde_json::from_value::<Stream>(stream).unwrap()
        };
        let lacks = |bucket| replica(bucket, 22).lacks_records_of(&replica(bucket, 1));
        assert_eq!(["inbox", "epochs", "ledger"].map(lacks), [true, true, false]);
    }

    #[test]
    fn link_without_an_answer_is_unknown_and_one_failed_probe_makes_it_missing() {
        let mut links = Links::default();
        let reached = [("b".to_owned(), true), ("c".to_owned(), false)].into();
        links.add(Reach { node: "a".to_owned(), reached });
        let between = |pair: &str| links.between(&pair[..1], &pair[1..]);
        assert_eq!(["ab", "ba", "ca"].map(between), [Some(true), Some(true), Some(false)]);
        assert_eq!(between("bc"), None);
        links.add(Reach { node: "b".to_owned(), reached: [("a".to_owned(), false)].into() });
        assert_eq!(links.between("a", "b"), Some(false));
    }
}
