//! Writes the buckets of format 2 to the server at `NATS_URL`, and adds two rows to the file `NODE_DB`.
//! It compiles only in commit 8d7a1e8; see `../README.md`.

use std::time::Duration;

use bytes::Bytes;
use coordproto::api::requests::Storage;
use coordproto::key::Resource;
use coordproto::record::brake::{AtWork, Brake, Ended};
use coordproto::record::change::{Change, Journal, Kind};
use coordproto::record::channel::Channel;
use coordproto::record::config::{Origin, Proposal};
use coordproto::record::cooldown::Credential;
use coordproto::record::delivery::{Delivery, Hook};
use coordproto::record::follow::Thread;
use coordproto::record::history::{Exchange, History};
use coordproto::record::integration::Integration;
use coordproto::record::kept::{EarlierActivation, Keep, KeptRecord, Trial, TrialRecord};
use coordproto::record::mailbox::Mailbox;
use coordproto::record::objects::CollectionRecord;
use coordproto::record::position::*;
use coordproto::record::rebase::RebaseRecord;
use coordproto::record::sandbox_run::SandboxRun;
use coordproto::record::seat_pause::SeatPause;
use coordproto::record::secret::{Sealed, Secret};
use coordproto::record::status::{ApplyStatus, StatusRecord};
use coordproto::slot::Retention;
use coordproto::tally::Ceilings;
use coordproto::window::{Windows, Zone};
use crewlet::control::document::Content;
use crewlet::local::{Local, ScheduledRun};
use crewlet::seal::Keyring;
use engine::broker::{Access, Tls};
use engine::env::Env;
use engine::jetstream::{Jetstream, Options};
use engine::lease::{Claim, Config, LeaseRequest, Leases};
use engine::slots::*;
use engine::store::Bucket;
use engine::store::nats::Nats;
use jiff::Timestamp;
use serde_json::json;

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test]
#[allow(unused_must_use)]
async fn write() -> Result<(), Box<dyn std::error::Error>> {
    let env = Env::seeded(1);
    let access = Access::external(&std::env::var("NATS_URL")?, None, Tls::default())?;
    let connect = async || {
        let options = access.connect_options().await.unwrap();
        let link = Jetstream::connect(env.clone(), access.urls(), options, Options::named("writer")).await;
        Nats::new(link.unwrap(), Storage::File)
    };
    let nats = connect().await;
    // With ages of an hour or more, no record expires while a test reads it.
    let retention = Retention { lease_ttl: HOUR, rate_window: HOUR, reconcile_interval: HOUR };
    let settings = &Settings { prefix: "crewlet".into(), replicas: 1, retention };
    let store = &buckets::Buckets::open(&env, &nats, settings).await?;
    let at: Timestamp = "2026-01-15T12:00:00Z".parse()?;
    let later = at + Duration::from_secs(600);

    let leases = Leases::open(env.clone(), store, &Config { lease_ttl: HOUR, ..Config::default() }).await?;
    // The name, how often it is claimed and released, and whether it is held at the end.
    for (name, released, held) in [
        ("seat:ada", 2, true),
        ("seat:bob", 2, false),
        ("node:n1", 0, true),
        ("worker:report", 1, true),
        ("worker:backup", 3, false),
    ] {
        let terms = LeaseRequest {
            preferred: name.starts_with("seat:").then(|| "n1".into()),
            meta: name.starts_with("node:").then(|| json!({"zone": "a"})),
            ..LeaseRequest::new(Resource::parse(name)?, "n1:1", HOUR)
        };
        for nth in 0..released + u32::from(held) {
            let Claim::Held(lease) = leases.claim(&terms).await? else { panic!("{name} is free") };
            if nth < released {
                leases.release(&lease).await?;
            }
        }
    }
    let (_, bucket) = &store.opened()[0];
    bucket.barrier(bucket.deadline()).await?;

    let config = config::Activations::open(store, settings).await?;
    let origin = Origin { author: "ops".into(), author_kind: "operator".into(), source: "api".into(), created_at: at };
    config.activate(&Proposal::new("r1", origin.clone()), "first".into(), at).await?;
    config.activate(&Proposal::new("r2", origin.clone()), "second".into(), later).await?;

    let status = status::Statuses::open(store, settings).await?;
    for (node, state, error) in
        [("n1", ApplyStatus::Ok, ""), ("n2", ApplyStatus::Error, "no key"), ("n3", ApplyStatus::Degraded, "no tool")]
    {
        status
            .record_apply(node, &StatusRecord { epoch: 4, revision: "r2".into(), status: state, error: error.into() })
            .await?;
    }

    ledger::Ledger::open(store, settings).await?.record("a|da", "mail 1.ü", "answered", at).await?;

    let claims = deliveries::DeliveryClaims::open(store, settings).await?;
    claims.claim(&claims.attempt("shop", "d1")?, Duration::from_secs(600), at).await?;
    let released = claims.attempt("shop", "d2")?;
    claims.claim(&released, Duration::from_secs(600), at).await?;
    claims.release(&released).await?;

    let rate = rate::RateValve::open(store, settings).await?;
    for _ in 0..2 {
        rate.allow("mail", 3, HOUR, at).await?;
    }

    cooldowns::Cooldowns::open(store, settings).await?.report(&Credential::new("main", b"test key")?, later).await?;

    let budgets = budgets::Budgets::open(&nats, settings).await?;
    let zone = Zone::parse("zone", "Europe/Berlin")?;
    let caps = budgets::Caps { seat: Ceilings::parse([("day", 100)])?, ..Default::default() };
    // A week ago, yesterday and today, so that the three windows differ. The last charge exceeds the ceiling.
    for (seat, tokens, days_ago) in [("ada", 7, 7), ("ada", 20, 1), ("ada", 30, 0), ("bob", 150, 0)] {
        let now = at - HOUR * 24 * days_ago;
        budgets.charge(seat, tokens, &Windows::at(now, &zone)?, &caps, now).await?;
    }

    // Two processes that charge at once leave their traces in the company's record.
    let (other, today) = (budgets::Budgets::open(&connect().await, settings).await?, Windows::at(at, &zone)?);
    let charge = async |budgets: &budgets::Budgets<_>| {
        for _ in 0..100 {
            budgets.post_charge_org(1, &today).await.unwrap();
            env.sleep(env.jitter(Duration::from_millis(4))).await;
        }
    };
    tokio::join!(charge(&budgets), charge(&other));

    let channels = channels::Channels::open(store, settings).await?;
    channels.create(&Channel::open("c1", "ada", "bob", at)).await?;
    channels.count_message("c1").await?;
    channels.create(&Channel::open("c2", "bob", "ada", at)).await?;
    channels.close("c2", later).await?;

    fires::Fires::open(store, settings).await?.claim_fire("ada/morning", at).await?;
    rebases::Rebases::open(store, settings).await?.create(&RebaseRecord { seed: "seed1".into(), at }).await?;

    let runs = sandbox_runs::SandboxRuns::open(store, settings).await?;
    runs.create(&SandboxRun { turn: "t1".into(), content: Bytes::from_static(b"\xffbox") }).await?;
    runs.create(&SandboxRun { turn: "t2".into(), content: "settled".into() }).await?;
    runs.delete("t2", 2).await?;

    let secrets = secrets::Secrets::open(store, settings).await?;
    for name in ["KEPT", "UNSET"] {
        secrets
            .put(&Secret { name: name.into(), sealed: Sealed::new(&b"\x00\xffsealed"[..])?, by: "ops".into(), at })
            .await?;
    }
    secrets.delete_current("UNSET").await?;

    integrations::Integrations::open(store, settings)
        .await?
        .put(&Integration { surface: "shop".into(), content: "registered".into() })
        .await?;

    let mailboxes = mailboxes::Mailboxes::open(store, settings).await?;
    mailboxes.create(&Mailbox::new("ada")).await?;
    mailboxes.create(&Mailbox::new("eve").absent(at).retiring(later)).await?;

    let follows = follows::Follows::open(store, settings).await?;
    let thread = |thread| Thread { backend: "chat", handle: "ada", channel: "sales", thread };
    follows.follow(&thread("t1")).await?;
    follows.follow(&thread("t2")).await?;
    follows.unfollow(&thread("t2")).await?;

    custody::Custody::open(store, settings).await?.claim("b1", "n1").await?;

    let objects = objects::Objects::open(store, settings).await?;
    objects.agree_backend("s3").await?;
    objects.record_collection(&CollectionRecord { node: "n1".into(), at, found: json!({"orphans": 2}) }).await?;

    let pauses = pauses::SeatPauses::open(store, settings).await?;
    for seat in ["ada", "bob"] {
        pauses
            .create(&SeatPause { handle: seat.into(), by: "ops".into(), why: "audit".into(), at, turn_stopped: true })
            .await?;
    }
    pauses.resume("bob", 2).await?;

    let positions = positions::Positions::open(store, settings).await?;
    let log = |at: u64| [("log".to_owned(), at)].into();
    positions.nodes.upsert(&NodePosition { node: "n1".into(), domain: "log".into(), applied: 40, at }, 0).await?;
    positions.holds.create(&Hold { id: "h1".into(), by: "ops".into(), pins: log(30), at }).await?;
    positions.backups.upsert(&Backup { owner: "n1".into(), backup: "b1".into(), covers: log(20), at }, 0).await?;
    let floor =
        Floor { domain: "log".into(), floor: 10, trim_to: 5, terms: log(10), blocked_by: Some("h1".into()), at };
    positions.floors.upsert(&floor, 0).await?;
    let state = json!({"step": 2});
    positions
        .maintenance
        .create(&Maintenance { log: "log".into(), operation: "op1".into(), by: "ops".into(), at, state })
        .await?;
    positions.admitted.admit(&Admission { node: "n1".into(), incarnation: "i1".into(), at }).await?;
    positions.acks.create(&MaintenanceAck { operation: "op1".into(), node: "n1".into(), at }).await?;
    positions.evictions.create(&Eviction { node: "n9".into(), by: "ops".into(), reason: "lost".into(), at }).await?;

    // A node without keys stores a short document as text, and a long one compressed.
    for (keep, words) in [(Keep::Proven, 1), (Keep::Before("r2"), 1000)] {
        let body = Content::new("no keys", &json!({"name": "Acme ".repeat(words)})).seal(&Keyring::default())?;
        let was = EarlierActivation { revision: "r1".into(), epoch: 2, activated_at: at, origin: origin.clone() };
        config.keep(keep, &KeptRecord { was, body }).await?;
    }
    for (revision, state) in [("r2", Trial::Armed(600)), ("r0", Trial::Undone), ("r1", Trial::Armed(60))] {
        config.set_trial(&TrialRecord { revision: revision.into(), state, content: Sealed::new("digest")? }).await?;
    }
    config.end_trial("r1").await?;

    let inbox = inbox::Inbox::open(store, settings).await?;
    // The order of arrival differs from the order of the ids.
    for id in ["m3", "m2", "m1"] {
        inbox
            .send("ada", &Delivery { id: id.into(), from: "operator:ops".into(), text: format!("text of {id}"), at })
            .await?;
    }
    inbox.give_up(&inbox.waiting("ada", 10).await?[0], "status 500", later).await?;
    let failed = inbox.begin(&inbox.failed_turns("ada").await?, "m2", 7).await?;
    inbox.begin(&failed, "m2", 8).await?;
    let (sender_id, signature) = (Some("d1".into()), Some("sha256=00".into()));
    inbox
        .receive(&Hook { integration: "shop".into(), id: "h1".into(), sender_id, signature, body: "order".into(), at })
        .await?;

    let exchanges = vec![Exchange { at, asked: "Open?".into(), replied: "Yes.".into() }];
    histories::Histories::open(store, settings)
        .await?
        .create(&History { handle: "ada".into(), token: 3, exchanges })
        .await?;

    use Kind::*;
    let kinds = [
        NodeJoined,
        NodeDrains,
        NodeLeft,
        NodeLost,
        ConfigActivated,
        PostureChanged,
        SeatsTaken,
        SeatsGivenUp,
        SeatPaused,
        SeatResumed,
        SeatBraked,
        SeatRetried,
    ];
    let changes =
        kinds.map(|kind| Change { at, kind, names: vec!["ada".into()], more: 2, why: "a reason".into() }).into();
    changes::Journals::open(store, settings).await?.write(&Journal { node: "n1".into(), changes }).await?;

    let brakes = brakes::Brakes::open(store, settings).await?;
    brakes.begin(&AtWork { process: "n1:1".into(), seats: ["ada".to_owned()].into(), at }).await?;
    let ended = vec![Ended { process: "n2:1".into(), at }];
    brakes.set(&Brake { seat: "bob".into(), ended, until: Some(later) }, 0).await?;

    // No command fills these two tables: an attempt stays only after a crash, and only the library records a run.
    let local = Local::open(std::env::var("NODE_DB")?.as_ref(), env).await?;
    local.begin_attempt(1000).await?;
    let (id, schedule, seat) = ("run1".into(), "morning".into(), "ada".into());
    local.record_run(&ScheduledRun { id, schedule, seat, due_at: at, fired_at: later }).await?;
    local.close().await;
    Ok(())
}
