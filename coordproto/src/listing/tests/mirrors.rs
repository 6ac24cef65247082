//! A mirror against a model of a stream, with expiry, purges, stale heads and replicas that catch up.

use std::collections::BTreeMap;

use super::*;

/// A stream at one instant.
#[derive(Clone, Debug, Default)]
struct Stream {
    records: BTreeMap<u64, (Key, KeyVersion)>,
    last: u64,
}

impl Stream {
    fn of(names: &[&str]) -> Stream {
        let mut stream = Stream::default();
        names.iter().for_each(|name| stream.write(name, Some("v")));
        stream
    }

    fn write(&mut self, name: &str, value: Option<&'static str>) {
        self.purge(name);
        self.last += 1;
        self.records.insert(self.last, (key(name), version(self.last, value)));
    }

    fn purge(&mut self, name: &str) {
        self.records.retain(|_, (held, _)| *held != key(name));
    }

    fn head(&self) -> StreamHead {
        let state =
            StreamState { clock: Timestamp::UNIX_EPOCH, last_seq: self.last, records: self.records.len() as u64 };
        StreamHead::new(state, self.records.keys().next().copied().unwrap_or(self.last + 1), 0, StreamOrigin::default())
    }

    fn index(&self) -> KeyIndex {
        KeyIndex::of_keys(self.records.values().map(|(key, _)| key.clone()).collect(), self.head().stream)
    }

    fn tail(&self, mirror: &BucketMirror) -> Vec<(Key, KeyVersion)> {
        self.records.range(mirror.cursor() + 1..).map(|(_, entry)| entry.clone()).collect()
    }

    fn live(&self) -> Vec<(Key, KeyVersion)> {
        live(self.records.values().cloned().collect(), &KeyFilter::every())
    }
}

/// One round, with the head of `leader` and the records of `replica`.
fn round(mirror: &mut BucketMirror, leader: &Stream, replica: &Stream) -> Result<MirrorProof, Cause> {
    let mut round = mirror.begin(&leader.head())?;
    mirror.apply(&mut round, &replica.tail(mirror));
    Ok(mirror.judge(&round))
}

fn mirror_of(stream: &Stream) -> BucketMirror {
    let mut mirror = BucketMirror::default();
    assert_eq!(round(&mut mirror, stream, stream), Ok(MirrorProof::Proved));
    mirror
}

/// The replica has dropped the second version of `a`, and lacks the third. The mirror's count matches all the same.
#[test]
fn tail_with_a_hole_proves_nothing() {
    let mut leader = Stream::of(&["z", "a", "b"]);
    let mut mirror = mirror_of(&leader);
    leader.write("a", Some("2"));
    leader.write("b", Some("2"));
    let before = leader.clone();
    leader.write("a", Some("3"));
    let mut catching_up = before.clone();
    catching_up.purge("a");
    assert_eq!(round(&mut mirror, &before, &catching_up), Ok(MirrorProof::Hole));
    assert_eq!(mirror.revision(&key("a")), 2, "older than the head");
    assert!(mirror.needs_barrier());
    assert_eq!(round(&mut mirror, &leader, &catching_up), Ok(MirrorProof::Behind));
    mirror.confirm(leader.last);
    assert_eq!(round(&mut mirror, &before, &leader), Err(Cause::Stale { answered: 5, known: 6 }), "a deposed leader");
    assert_eq!(round(&mut mirror, &leader, &leader), Ok(MirrorProof::Proved));
    assert_eq!((mirror.live(&KeyFilter::every()), mirror.needs_barrier()), (leader.live(), false));
}

#[test]
fn older_head_with_the_matching_count_is_stale() {
    let mut leader = Stream::of(&["expires", "purged", "stays"]);
    let mut mirror = mirror_of(&leader);
    leader.purge("purged");
    let older = leader.clone();
    leader.records.pop_first();
    // Another record keeps the first sequence below the purged one.
    let mut head = leader.head();
    head.first_seq = 2;
    let surplus = mirror.begin(&head).unwrap();
    assert_eq!(mirror.judge(&surplus), MirrorProof::Surplus);
    assert_eq!(mirror.keys(&KeyFilter::every()), older.head().stream.records);
    assert_eq!(round(&mut mirror, &older, &older), Err(Cause::Stale { answered: 1, known: 2 }));
    mirror.prune(&leader.index());
    assert_eq!(round(&mut mirror, &leader, &leader), Ok(MirrorProof::Proved));
    assert_eq!(mirror.live(&KeyFilter::every()), leader.live());
}

#[test]
fn replica_that_lost_a_record_leaves_the_mirror_short() {
    let leader = Stream::of(&["a", "b", "c"]);
    let (mut damaged, mut mirror) = (leader.clone(), BucketMirror::default());
    damaged.purge("b");
    assert_eq!(round(&mut mirror, &leader, &damaged), Ok(MirrorProof::Hole));
    assert_eq!(round(&mut mirror, &leader, &leader), Ok(MirrorProof::Short));
}

#[test]
fn records_beyond_the_head_are_listed_and_not_counted() {
    let leader = Stream::of(&["a", "b"]);
    let (mut later, mut mirror) = (leader.clone(), BucketMirror::default());
    later.write("c", Some("v"));
    later.write("d", None);
    assert_eq!(round(&mut mirror, &leader, &later), Ok(MirrorProof::Proved));
    assert_eq!(mirror.live(&KeyFilter::every()), later.live());
    assert!(mirror.has_marker(&KeyFilter::every()) && !mirror.has_marker(&KeyFilter::only(&key("c"))));
    assert_eq!(round(&mut mirror, &leader, &later), Err(Cause::Stale { answered: 2, known: 4 }));
}

/// A seeded history of a stream. Any earlier state may answer.
struct Model {
    states: Vec<Stream>,
    seed: u64,
}

impl Model {
    fn below(&mut self, bound: usize) -> usize {
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.seed >> 33) as usize % bound
    }

    /// Lets up to two events happen. Returns the number of the newest state.
    fn advance(&mut self) -> usize {
        for _ in 0..self.below(5).saturating_sub(2) {
            let (mut next, name) = (self.states.last().unwrap().clone(), format!("k{}", self.below(8)));
            match self.below(10) {
                0 => next.purge(&name),
                1 => drop(next.records.pop_first()),
                2 => next.write(&name, None),
                _ => next.write(&name, Some("v")),
            }
            self.states.push(next);
        }
        self.states.len() - 1
    }

    /// The newest state, or in one of three cases a stale one from `least` on.
    fn any(&mut self, least: usize) -> usize {
        let newest = self.advance();
        if self.below(3) > 0 { newest } else { newest.saturating_sub(self.below(6)).max(least) }
    }

    /// A replica's tail. It may be stale and cut short, and may have dropped what the leader has replaced since.
    fn tail(&mut self, mirror: &BucketMirror) -> Vec<(Key, KeyVersion)> {
        let at = self.any(0);
        let mut tail = self.states[at].tail(mirror);
        if self.below(2) == 0 {
            tail.retain(|(_, version)| self.states.last().unwrap().records.contains_key(&version.revision));
        }
        tail.truncate(1 + self.below(6));
        tail
    }
}

#[test]
fn proved_mirror_has_the_leaders_records_in_random_histories() {
    let (mut proved, mut refused) = (0, 0);
    for seed in 0..300 {
        let (mut model, mut mirror) = (Model { states: vec![Stream::default()], seed }, BucketMirror::default());
        // After a hole, a barrier rules out the heads from before it.
        let mut least = 0;
        for _ in 0..100 {
            if mirror.needs_barrier() {
                least = model.advance();
                mirror.confirm(model.states[least].last);
            }
            let at = model.any(least);
            let leader = model.states[at].clone();
            let Ok(mut round) = mirror.begin(&leader.head()) else {
                refused += 1;
                continue;
            };
            for _ in 0..4 {
                if mirror.judge(&round) == MirrorProof::Behind {
                    mirror.apply(&mut round, &model.tail(&mirror));
                }
            }
            match mirror.judge(&round) {
                MirrorProof::Proved => {
                    proved += 1;
                    let up_to_head = |(_, version): &(Key, KeyVersion)| version.revision <= leader.last;
                    let listed: Vec<_> = mirror.live(&KeyFilter::every()).into_iter().filter(up_to_head).collect();
                    let mut want = leader.live();
                    want.retain(|(key, _)| mirror.revision(key) <= leader.last);
                    assert_eq!(listed, want, "seed {seed}");
                }
                MirrorProof::Surplus => {
                    let at = model.any(0);
                    mirror.prune(&model.states[at].index());
                }
                MirrorProof::Short => mirror = BucketMirror::default(),
                MirrorProof::Behind | MirrorProof::Hole => {}
            }
        }
    }
    assert!(proved > 10_000 && refused > 300, "{proved} proved, {refused} stale heads");
}
