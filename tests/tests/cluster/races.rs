//! Many nodes race, each connected to one member. One wins, and the others learn so.

use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use coordproto::record::channel::Channel;
use coordproto::record::config::{ActivationProposal, RevisionOrigin};
use coordproto::record::follow::ChatThread;
use coordproto::record::mailbox::Mailbox;
use coordproto::record::position::LogMaintenance;
use coordproto::record::rebase::RebaseRecord;
use coordproto::record::sandbox_run::SandboxRun;
use coordproto::record::seat_pause::SeatPause;
use coordproto::record::secret::{SealedValue, SecretRecord};
use coordproto::slot::RetentionSettings;
use engine::slots::BucketSettings;
use engine::slots::channels::Channels;
use engine::slots::config::{ActivationAnswer, Activations, RevisionBody};
use engine::slots::custody::{Custody, CustodyAnswer};
use engine::slots::deliveries::{DeliveryClaim, DeliveryClaims};
use engine::slots::fires::{FireClaim, Fires};
use engine::slots::follows::Follows;
use engine::slots::ledger::Ledger;
use engine::slots::mailboxes::Mailboxes;
use engine::slots::objects::{BootRefused, Objects};
use engine::slots::pauses::SeatPauses;
use engine::slots::positions::Positions;
use engine::slots::rate::{Permit, RateValve};
use engine::slots::rebases::Rebases;
use engine::slots::sandbox_runs::SandboxRuns;
use engine::slots::secrets::Secrets;
use engine::slots::table::{ChangeAnswer, CreateAnswer};
use engine::store::nats::NatsStore;
use futures_util::future::join_all;
use jiff::Timestamp;
use tests::Brokers;

use crate::on_shared_brokers;

const ROUNDS: usize = 5;

/// How many nodes take part at each member.
const EACH: usize = 4;

const MINUTE: Duration = Duration::from_secs(60);

fn at() -> Timestamp {
    "2026-01-02T03:04:05Z".parse().expect("an instant")
}

async fn stores(brokers: &Brokers) -> Vec<NatsStore> {
    let mut stores = Vec::new();
    for member in brokers.members() {
        stores.push(brokers.store_at(member).await);
    }
    stores
}

/// The handles of all nodes, [`EACH`] for each member, alternating between members.
async fn nodes<T: Clone, E: Debug>(stores: &[NatsStore], open: impl AsyncFn(&NatsStore) -> Result<T, E>) -> Vec<T> {
    let mut opened = Vec::new();
    for store in stores {
        opened.push(open(store).await.expect("the bucket opens"));
    }
    opened.iter().cycle().take(EACH * stores.len()).cloned().collect()
}

/// Runs `work` on every node at once, with the node's number.
async fn race<T, O, E: Debug>(nodes: &[T], work: impl AsyncFn(&T, usize) -> Result<O, E>) -> Vec<O> {
    let told = join_all(nodes.iter().enumerate().map(|(i, node)| work(node, i))).await;
    told.into_iter().map(|told| told.expect("a definite answer")).collect()
}

/// The index of the only winner.
fn one<T: Debug>(told: &[T], what: &str, won: impl Fn(&T) -> bool) -> usize {
    let winners: Vec<usize> = (0..told.len()).filter(|i| won(&told[*i])).collect();
    let [winner] = winners[..] else { panic!("{what}: {} won: {told:?}", winners.len()) };
    winner
}

#[test]
fn what_is_created_once_has_one_creator_through_any_member() {
    on_shared_brokers(async |brokers| {
        let (stores, settings) = (stores(brokers).await, brokers.settings("races_once"));
        let fires = nodes(&stores, async |store| Fires::open(store, &settings).await).await;
        let custody = nodes(&stores, async |store| Custody::open(store, &settings).await).await;
        let ledgers = nodes(&stores, async |store| Ledger::open(store, &settings).await).await;
        let claims = nodes(&stores, async |store| DeliveryClaims::open(store, &settings).await).await;
        let channels = nodes(&stores, async |store| Channels::open(store, &settings).await).await;
        let objects = nodes(&stores, async |store| Objects::open(store, &settings).await).await;
        // No count expires during a round, even on a slow machine.
        let retention = RetentionSettings { rate_window: MINUTE, ..settings.retention };
        let windows = BucketSettings { retention, ..settings.clone() };
        let valves = nodes(&stores, async |store| RateValve::open(store, &windows).await).await;
        for round in 0..ROUNDS {
            let name = format!("r{round}");
            let told = race(&fires, async |fires, _| fires.claim_fire(&name, at()).await).await;
            one(&told, "fires", |told| *told == FireClaim::Claimed);

            let told = race(&custody, async |custody, i| custody.claim(&name, &format!("n{i}")).await).await;
            let keeper = one(&told, "custody", |copy| *copy == CustodyAnswer::Keep);
            let others = told.iter().filter(|copy| **copy == CustodyAnswer::Delete(format!("n{keeper}")));
            assert_eq!(others.count(), told.len() - 1, "custody: {told:?}");

            let told = race(&ledgers, async |ledger, i| ledger.record("s", &name, &format!("n{i}"), at()).await).await;
            let first = one(&told, "ledger", |told| *told);
            let worked = ledgers[0].worked("s", &[&name]).await.unwrap();
            assert_eq!(worked.records()[&name].detail, format!("n{first}"));

            let attempts: Vec<_> = claims.iter().map(|claims| claims.attempt("slack", &name).unwrap()).collect();
            let told = race(&claims, async |claims, i| claims.claim(&attempts[i], MINUTE, at()).await).await;
            let first = one(&told, "claims", |told| *told == DeliveryClaim::First);
            let told = race(&claims, async |claims, i| claims.release(&attempts[i]).await).await;
            assert_eq!(one(&told, "releases", |told| *told), first);

            let told = race(&channels, async |channels, i| {
                channels.create(&Channel::open(&name, &format!("n{i}"), "b", at())).await
            })
            .await;
            one(&told, "channels", |told| matches!(told, CreateAnswer::Created(_)));

            let told = race(&valves, async |valve, _| valve.allow(&name, 5, Duration::from_secs(1), at()).await).await;
            let allowed = told.iter().filter(|take| **take == Permit::Allowed).count();
            assert_eq!(allowed, 5, "rate: {told:?}");
        }
        let told = race(&objects, async |objects, i| {
            Ok::<_, BootRefused>(match objects.agree_backend(&format!("s3:e/b{i}/")).await {
                Ok(()) => format!("s3:e/b{i}/"),
                Err(BootRefused::Differs { recorded, .. }) => recorded,
                Err(error) => return Err(error),
            })
        })
        .await;
        assert!(told.iter().all(|backend| *backend == told[0]), "objects: {told:?}");
    });
}

#[test]
fn of_changes_of_one_version_one_happens_through_any_member() {
    on_shared_brokers(async |brokers| {
        let (stores, settings) = (stores(brokers).await, brokers.settings("races_versions"));
        let rebases = nodes(&stores, async |store| Rebases::open(store, &settings).await).await;
        let follows = nodes(&stores, async |store| Follows::open(store, &settings).await).await;
        let runs = nodes(&stores, async |store| SandboxRuns::open(store, &settings).await).await;
        let secrets = nodes(&stores, async |store| Secrets::open(store, &settings).await).await;
        let boxes = nodes(&stores, async |store| Mailboxes::open(store, &settings).await).await;
        let pauses = nodes(&stores, async |store| SeatPauses::open(store, &settings).await).await;
        let positions = nodes(&stores, async |store| Positions::open(store, &settings).await).await;
        let thread = ChatThread { backend: "slack", handle: "alpha", channel: "C1", thread: "17" };
        let secret = SecretRecord {
            name: "API_KEY".into(),
            sealed: SealedValue::new("sealed").unwrap(),
            by: "ada".into(),
            at: at(),
        };
        let mut recorded = 0;
        for round in 0..ROUNDS {
            let told = race(&rebases, async |rebases, i| {
                let rebase = RebaseRecord { seed: "t1".into(), at: at() + Duration::from_secs(i as u64) };
                rebases.upsert(&rebase, recorded).await
            })
            .await;
            let won = one(&told, "rebases", |told| matches!(told, ChangeAnswer::Applied(_)));
            let stands = rebases[won].get("t1").await.unwrap().expect("it is recorded");
            assert_eq!(told[won], ChangeAnswer::Applied(stands.revision));
            let conflict = ChangeAnswer::Conflict(stands.clone());
            assert!(told.iter().all(|told| matches!(told, ChangeAnswer::Applied(_)) || *told == conflict), "{told:?}");
            recorded = stands.revision;

            follows[round].follow(&thread).await.unwrap();
            let told = race(&follows, async |follows, _| follows.unfollow(&thread).await).await;
            one(&told, "follows", |told| *told);

            let run = |content: String| SandboxRun { turn: "t1".into(), content: content.into() };
            let told = race(&runs, async |runs, i| runs.create(&run(format!("n{i}"))).await).await;
            let won = one(&told, "runs", |told| matches!(told, CreateAnswer::Created(_)));
            let CreateAnswer::Created(version) = told[won] else { unreachable!("it won") };
            let told = race(&runs, async |runs, i| runs.update(&run(format!("m{i}")), version).await).await;
            let won = one(&told, "runs", |told| matches!(told, ChangeAnswer::Applied(_)));
            let ChangeAnswer::Applied(version) = told[won] else { unreachable!("it won") };
            let told = race(&runs, async |runs, _| runs.delete("t1", version).await).await;
            one(&told, "runs", |told| matches!(told, ChangeAnswer::Applied(_)));

            secrets[round].put(&secret).await.unwrap();
            let told = race(&secrets, async |secrets, _| secrets.delete_current("API_KEY").await).await;
            one(&told, "secrets", |told| *told);

            let present = Mailbox::new("alpha");
            let told = race(&boxes, async |boxes, _| boxes.create(&present).await).await;
            let won = one(&told, "mailboxes", |told| matches!(told, CreateAnswer::Created(_)));
            let CreateAnswer::Created(revision) = told[won] else { unreachable!("it won") };
            let told = race(&boxes, async |boxes, _| boxes.update(&present.absent(at()), revision).await).await;
            let won = one(&told, "mailboxes", |told| matches!(told, ChangeAnswer::Applied(_)));
            let ChangeAnswer::Applied(revision) = told[won] else { unreachable!("it won") };
            let told = race(&boxes, async |boxes, _| boxes.delete("alpha", revision).await).await;
            one(&told, "mailboxes", |told| matches!(told, ChangeAnswer::Applied(_)));

            let told = race(&pauses, async |pauses, i| {
                let (handle, by, why) = ("alpha".into(), format!("n{i}"), "it mails".into());
                pauses.create(&SeatPause { handle, by, why, at: at(), turn_stopped: false }).await
            })
            .await;
            let won = one(&told, "pauses", |told| matches!(told, CreateAnswer::Created(_)));
            let CreateAnswer::Created(revision) = told[won] else { unreachable!("it won") };
            let told = race(&pauses, async |pauses, _| pauses.resume("alpha", revision).await).await;
            one(&told, "pauses", |told| matches!(told, ChangeAnswer::Applied(_)));

            let told = race(&positions, async |positions, i| {
                let (log, operation, by) = ("work".into(), format!("o{i}"), "ada".into());
                positions.maintenance.create(&LogMaintenance { log, operation, by, at: at(), state: 1.into() }).await
            })
            .await;
            let won = one(&told, "operations", |told| matches!(told, CreateAnswer::Created(_)));
            let CreateAnswer::Created(revision) = told[won] else { unreachable!("it won") };
            let told =
                race(&positions, async |positions, _| positions.maintenance.delete("work", revision).await).await;
            one(&told, "operations", |told| matches!(told, ChangeAnswer::Applied(_)));
        }
    });
}

#[test]
fn of_activations_one_replaces_a_revision_through_any_member() {
    on_shared_brokers(async |brokers| {
        let (stores, settings) = (stores(brokers).await, brokers.settings("races_config"));
        let config = nodes(&stores, async |store| Activations::open(store, &settings).await).await;
        let mut expect = None;
        for round in 0..ROUNDS {
            let told = race(&config, async |config, i| {
                let (author, author_kind, source) = (format!("n{i}"), "node".into(), "seed".into());
                let origin = RevisionOrigin { author, author_kind, source, created_at: at() };
                let expect_absent = expect.is_none();
                // All activate the same revision, each with its own body.
                let revision = format!("cfg-{round}");
                let proposal = ActivationProposal {
                    expect: expect.clone(),
                    expect_absent,
                    ..ActivationProposal::new(revision, origin)
                };
                config.activate(&proposal, Bytes::from(format!("sealed by n{i}")), at()).await
            })
            .await;
            let won = one(&told, "activations", |told| matches!(told, ActivationAnswer::Activated(_)));
            let revision = format!("cfg-{round}");
            for config in &config {
                let stands = config.target().await.unwrap().expect("a pointer");
                assert_eq!((&*stands.revision, stands.origin.author), (&*revision, format!("n{won}")));
                let body = config.payload(&revision).await.unwrap();
                assert_eq!(body, RevisionBody::Body(format!("sealed by n{won}").into()));
            }
            expect = Some(revision);
        }
    });
}
