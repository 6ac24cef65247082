//! Every broker away: each slot takes its documented default, through the method that callers use.

use std::pin::Pin;
use std::time::Duration;

use coordproto::answer::{Error, Unknown};
use coordproto::record::channel::Channel;
use coordproto::record::follow::ChatThread;
use coordproto::record::rebase::RebaseRecord;
use coordproto::record::sandbox_run::SandboxRun;
use coordproto::slot::{self, OnUnknown, SLOTS, Slot};
use coordproto::window::{Windows, Zone};
use crewlet_state::slots::brakes::{Brakes, Crashes};
use crewlet_state::slots::changes::Journals;
use crewlet_state::slots::histories::Histories;
use crewlet_state::slots::inbox::Inbox;
use engine::env::Env;
use engine::lease::{LeaseRequest, LeaseState, Leases, RenewAnswer, Tenure};
use engine::safe_default::OrSafeDefault;
use engine::slots::buckets::Buckets;
use engine::slots::budgets::{Budgets, Caps, FailsClosed as _, Round};
use engine::slots::channels::{Channels, MessageAnswer};
use engine::slots::config::Activations;
use engine::slots::cooldowns::Cooldowns;
use engine::slots::custody::{Custody, CustodyAnswer};
use engine::slots::deliveries::{DeliveryClaim, DeliveryClaims};
use engine::slots::fires::{FireClaim, Fires};
use engine::slots::follows::{Following, Follows};
use engine::slots::integrations::Integrations;
use engine::slots::ledger::Ledger;
use engine::slots::mailboxes::Mailboxes;
use engine::slots::objects::{BootRefused, Objects};
use engine::slots::pauses::{Dispatch, SeatPauses};
use engine::slots::positions::Positions;
use engine::slots::rate::{Permit, RateValve};
use engine::slots::rebases::Rebases;
use engine::slots::sandbox_runs::SandboxRuns;
use engine::slots::secrets::Secrets;
use engine::slots::status::Statuses;
use engine::slots::table::CreateAnswer;
use engine::store::ReadConsistency;
use engine::store::nats::NatsStore;
use futures_util::future::{join, join_all, join3};
use jiff::Timestamp;
use tests::{class, held, resource};

use crate::with_own_brokers;

/// The longest that a call may take without replies: a listing's own limit of about 10 s, detection, and a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

/// TTL of leases that end before the brokers return.
const BRIEF: Duration = Duration::from_secs(5);

const THREAD: ChatThread<'static> = ChatThread { backend: "slack", handle: "alpha", channel: "C1", thread: "17.5" };

/// The default that a family took.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Closed,
    Open,
    Holds,
    Unknown,
}

fn safe(slot: &Slot) -> Way {
    match slot.on_unknown {
        OnUnknown::Closed(_) => Way::Closed,
        OnUnknown::Open(_) => Way::Open,
        OnUnknown::Holds(_) => Way::Holds,
        OnUnknown::Unknown(_) => Way::Unknown,
    }
}

/// The slot of a family, and the default it takes.
type Shown<'a> = (&'static Slot, Pin<Box<dyn Future<Output = Way> + 'a>>);

fn unknown<T>(answer: Result<T, impl Into<Error>>) {
    let Err(error) = answer.map_err(Into::into) else { panic!("nobody is there to answer") };
    assert!(error.unknown().is_some(), "{error}");
}

/// A fleet just before the outage: a held seat, a followed thread, an open channel, an agreed backend.
struct Fleet {
    env: Env,
    leases: Leases<Buckets<NatsStore>>,
    seat: Tenure,
    duty: Tenure,
    /// A seat and a duty with a short TTL.
    brief: [Tenure; 2],
    windows: Windows,
    config: Activations<Buckets<NatsStore>>,
    status: Statuses<Buckets<NatsStore>>,
    ledger: Ledger<Buckets<NatsStore>>,
    claims: DeliveryClaims<Buckets<NatsStore>>,
    rate: RateValve<Buckets<NatsStore>>,
    cooldowns: Cooldowns<Buckets<NatsStore>>,
    budgets: Budgets<Buckets<NatsStore>>,
    channels: Channels<Buckets<NatsStore>>,
    fires: Fires<Buckets<NatsStore>>,
    rebases: Rebases<Buckets<NatsStore>>,
    runs: SandboxRuns<Buckets<NatsStore>>,
    secrets: Secrets<Buckets<NatsStore>>,
    integrations: Integrations<Buckets<NatsStore>>,
    mailboxes: Mailboxes<Buckets<NatsStore>>,
    follows: Follows<Buckets<NatsStore>>,
    custody: Custody<Buckets<NatsStore>>,
    objects: Objects<Buckets<NatsStore>>,
    positions: Positions<Buckets<NatsStore>>,
    pauses: SeatPauses<Buckets<NatsStore>>,
    inbox: Inbox<Buckets<NatsStore>>,
    histories: Histories<Buckets<NatsStore>>,
    brakes: Brakes<Buckets<NatsStore>>,
    journals: Journals<Buckets<NatsStore>>,
}

impl Fleet {
    async fn boot(brokers: &tests::Brokers) -> Fleet {
        // Longer than two rounds of calls without replies.
        let ttl = Duration::from_secs(600);
        let settings = engine::slots::BucketSettings { retention: ttl.into(), ..brokers.settings("away") };
        let shared = Buckets::open(&brokers.env, &brokers.store().await, &settings).await.expect("the buckets open");
        let leases = Leases::open(brokers.env.clone(), &shared, &brokers.config("away", ttl)).await.expect("opened");
        let terms = |name: &str| LeaseRequest::new(resource(name), "n1:1", ttl);
        let (seat, duty) = (held(&leases, &terms("seat:alpha")).await, held(&leases, &terms("worker:sweep")).await);
        let briefly = |name: &str| LeaseRequest { ttl: BRIEF, ..terms(name) };
        let brief = [held(&leases, &briefly("seat:brief")).await, held(&leases, &briefly("worker:brief")).await];
        macro_rules! opened {
            ($family:ident) => {
                $family::open(&shared, &settings).await.expect("it was opened before")
            };
        }
        let fleet = Fleet {
            env: brokers.env.clone(),
            leases,
            seat,
            duty,
            brief,
            windows: Windows::at(brokers.env.wall(), &Zone::parse("timezone", "UTC").expect("a zone"))
                .expect("windows"),
            config: opened!(Activations),
            status: opened!(Statuses),
            ledger: opened!(Ledger),
            claims: opened!(DeliveryClaims),
            rate: opened!(RateValve),
            cooldowns: opened!(Cooldowns),
            budgets: opened!(Budgets),
            channels: opened!(Channels),
            fires: opened!(Fires),
            rebases: opened!(Rebases),
            runs: opened!(SandboxRuns),
            secrets: opened!(Secrets),
            integrations: opened!(Integrations),
            mailboxes: opened!(Mailboxes),
            follows: opened!(Follows),
            custody: opened!(Custody),
            objects: opened!(Objects),
            positions: opened!(Positions),
            pauses: opened!(SeatPauses),
            inbox: opened!(Inbox),
            histories: opened!(Histories),
            brakes: opened!(Brakes),
            journals: opened!(Journals),
        };
        // Prepares records whose real answer differs from the safe default.
        let now = fleet.now();
        assert!(matches!(
            fleet.channels.create(&Channel::open("ask", "alpha", "beta", now)).await,
            Ok(CreateAnswer::Created(_))
        ));
        fleet.follows.follow(&THREAD).await.expect("nothing is failing");
        assert_eq!(fleet.objects.agree_backend("nats").await, Ok(()));
        assert_eq!(fleet.pauses.dispatch("alpha").await, Ok(Dispatch::Deliver));
        assert_eq!(fleet.valve().await, Permit::Allowed);
        fleet
    }

    fn now(&self) -> Timestamp {
        self.env.wall()
    }

    async fn valve(&self) -> Permit {
        let take = self.rate.allow("alpha", 5, Duration::from_secs(1), self.now()).await;
        take.or_safe_default().expect("good arguments")
    }

    async fn renewal(&self, lease: &Tenure) -> LeaseState {
        let until = lease.good_until();
        let answer: Result<RenewAnswer, Unknown> = self.leases.renew(lease).await;
        unknown(answer.clone());
        assert_eq!(lease.good_until(), until, "an unknown renewal changes nothing");
        lease.state_after(&answer, &self.env)
    }

    /// Claims a resource that is free, or held by this owner.
    async fn is_claimed(&self, name: &str) -> bool {
        let answer = self.leases.claim(&LeaseRequest::new(resource(name), "n1:1", self.leases.lease_ttl())).await;
        answer.or_safe_default().expect("good terms").is_some()
    }

    /// The current default of each family, one for every slot and in the table's order.
    fn families(&self) -> Vec<Shown<'_>> {
        vec![
            (
                &slot::LEASES,
                Box::pin(async {
                    let list = async { unknown(self.leases.list(&class("node"), &ReadConsistency::Leader).await) };
                    let (state, claimed, ()) =
                        Box::pin(join3(self.renewal(&self.seat), self.is_claimed("node:new"), list)).await;
                    assert!(!claimed && state == LeaseState::Valid { until: self.seat.good_until() }, "{state:?}");
                    Way::Holds
                }),
            ),
            (
                &slot::DUTIES,
                Box::pin(async {
                    let (state, claimed) =
                        Box::pin(join(self.renewal(&self.duty), self.is_claimed("worker:new"))).await;
                    assert!(!claimed && state == LeaseState::Valid { until: self.duty.good_until() }, "{state:?}");
                    Way::Holds
                }),
            ),
            (
                &slot::EPOCHS,
                Box::pin(async {
                    let hints = async { unknown(self.leases.hints(&["a"]).await) };
                    let (claimed, ()) = join(self.is_claimed("seat:new"), hints).await;
                    assert!(!claimed, "nobody is given an epoch");
                    Way::Closed
                }),
            ),
            (
                &slot::CONFIG,
                Box::pin(async {
                    let (target, payload) = join(self.config.target(), self.config.payload("r1")).await;
                    unknown(target);
                    unknown(payload);
                    Way::Unknown
                }),
            ),
            (
                &slot::STATUS,
                Box::pin(async {
                    unknown(self.status.fleet().await);
                    Way::Unknown
                }),
            ),
            (
                &slot::LEDGER,
                Box::pin(async {
                    let worked = self.ledger.worked("alpha", &["t1", "t2"]).await.or_safe_default().expect("good keys");
                    assert!(worked.records().is_empty(), "the work is done");
                    Way::Open
                }),
            ),
            (
                &slot::CLAIMS,
                Box::pin(async {
                    let attempt = self.claims.attempt("github", "d1").expect("a good id");
                    let claim = self.claims.claim(&attempt, Duration::from_secs(300), self.now()).await;
                    assert_eq!(claim.or_safe_default(), Ok(DeliveryClaim::First), "it is handled");
                    Way::Open
                }),
            ),
            (
                &slot::RATE,
                Box::pin(async {
                    assert_eq!(self.valve().await, Permit::Refused);
                    Way::Closed
                }),
            ),
            (
                &slot::COOLDOWNS,
                Box::pin(async {
                    assert_eq!(self.cooldowns.active(self.now()).await.or_safe_default(), [], "no news");
                    Way::Holds
                }),
            ),
            (
                &slot::BUDGETS,
                Box::pin(async {
                    let (caps, now) = (Caps::default(), self.now());
                    let charge = self.budgets.charge("alpha", 1, &self.windows, &caps, now);
                    let refuse = self.budgets.refuse("alpha", &self.windows, &caps, now);
                    let (charge, refuse, usage) = join3(charge, refuse, self.budgets.usage(&self.windows)).await;
                    unknown(refuse);
                    unknown(usage);
                    let round = charge.fails_closed().expect("a good handle");
                    assert!(matches!(round, Round::Outage(_)), "an outage, and nobody is out of budget: {round:?}");
                    Way::Closed
                }),
            ),
            (
                &slot::CHANNELS,
                Box::pin(async {
                    let (count, open) = join(self.channels.count_message("ask"), self.channels.list()).await;
                    unknown(open);
                    assert!(
                        matches!(count.or_safe_default(), Ok(MessageAnswer::Outage(_))),
                        "withheld, and the ask not closed"
                    );
                    Way::Closed
                }),
            ),
            (
                &slot::FIRES,
                Box::pin(async {
                    assert_eq!(
                        self.fires.claim_fire("standup", self.now()).await.or_safe_default(),
                        Ok(FireClaim::Taken)
                    );
                    Way::Closed
                }),
            ),
            (
                &slot::REBASES,
                Box::pin(async {
                    let record = RebaseRecord { seed: "seed".into(), at: self.now() };
                    let (read, recorded) = join(self.rebases.get("seed"), self.rebases.upsert(&record, 0)).await;
                    unknown(read);
                    unknown(recorded);
                    Way::Unknown
                }),
            ),
            (
                &slot::SANDBOX_RUNS,
                Box::pin(async {
                    let run = SandboxRun { turn: "turn".into(), content: "run".into() };
                    let (listed, created) = join(self.runs.list(), self.runs.create(&run)).await;
                    unknown(listed);
                    unknown(created);
                    Way::Unknown
                }),
            ),
            (
                &slot::SECRETS,
                Box::pin(async {
                    let (listed, read) = join(self.secrets.list(), self.secrets.get("TOKEN")).await;
                    unknown(listed);
                    unknown(read);
                    Way::Unknown
                }),
            ),
            (
                &slot::INTEGRATIONS,
                Box::pin(async {
                    unknown(self.integrations.list().await);
                    Way::Unknown
                }),
            ),
            (
                &slot::MAILBOXES,
                Box::pin(async {
                    let (listed, read) = join(self.mailboxes.list(), self.mailboxes.get("alpha")).await;
                    unknown(listed);
                    unknown(read);
                    Way::Unknown
                }),
            ),
            (
                &slot::FOLLOWS,
                Box::pin(async {
                    assert_eq!(self.follows.following(&THREAD).await.or_safe_default(), Following::No);
                    Way::Closed
                }),
            ),
            (
                &slot::CUSTODY,
                Box::pin(async {
                    let copy = self.custody.claim("batch", "n1").await;
                    assert_eq!(copy.or_safe_default(), Ok(CustodyAnswer::KeepAndAskAgain));
                    Way::Holds
                }),
            ),
            (
                &slot::OBJECTS,
                Box::pin(async {
                    let (boots, found) = join(self.objects.agree_backend("nats"), self.objects.collection()).await;
                    unknown(found);
                    assert!(matches!(boots, Err(BootRefused::Unknown(_))), "it does not boot: {boots:?}");
                    Way::Closed
                }),
            ),
            (
                &slot::POSITIONS,
                Box::pin(async {
                    let (nodes, floors, pause) =
                        join3(self.positions.nodes.list(), self.positions.floors.list(), self.pauses.dispatch("alpha"))
                            .await;
                    unknown(nodes);
                    unknown(floors);
                    assert_eq!(pause.or_safe_default(), Ok(Dispatch::Defer));
                    Way::Holds
                }),
            ),
            (
                &slot::INBOX,
                Box::pin(async {
                    let (waiting, seats) = join(self.inbox.waiting("alpha", 9), self.inbox.seats_waiting()).await;
                    unknown(waiting);
                    unknown(seats);
                    Way::Unknown
                }),
            ),
            (
                &slot::HISTORIES,
                Box::pin(async {
                    unknown(self.histories.get(("alpha", None)).await);
                    Way::Unknown
                }),
            ),
            (
                &slot::CHANGES,
                Box::pin(async {
                    let (crashes, journals) = join(self.brakes.crashes(), self.journals.list()).await;
                    unknown(journals);
                    assert_eq!(crashes.or_safe_default(), Crashes::default(), "the seat starts");
                    Way::Open
                }),
            ),
        ]
    }

    /// Asks every family at once, and expects each to take its safe default in time.
    async fn shows_every_direction(&self, brokers_are: &str) {
        let families = self.families();
        assert!(families.iter().map(|(slot, _)| *slot).eq(SLOTS), "each slot of the table is shown, once");
        let began = self.env.now();
        let shown = join_all(families.into_iter().map(async |(slot, way)| {
            let way = way.await;
            println!("{brokers_are}: {}: {way:?} after {:?}", slot.name, self.env.now().since(began));
            assert_eq!(way, safe(slot), "{}", slot.name);
        }));
        self.env.within(began + PATIENCE, Box::pin(shown)).await.expect("the waiting is bounded");
    }
}

#[test]
fn with_every_broker_stopped_every_slot_takes_its_safe_direction() {
    with_own_brokers(3, async |brokers| {
        let fleet = Box::pin(Fleet::boot(brokers)).await;
        for member in brokers.members() {
            member.pause().await.expect("paused");
        }
        fleet.shows_every_direction("silent").await;
        join_all(brokers.members().iter().map(async |member| member.kill().await.expect("killed"))).await;
        fleet.shows_every_direction("gone").await;

        // A renewal without a reply holds the lease until the holder's own bound, and no longer.
        for lease in &fleet.brief {
            fleet.env.sleep_until(lease.good_until()).await;
            let answer = fleet.leases.renew(lease).await;
            assert_eq!(answer, Ok(RenewAnswer::Lost), "{}", lease.resource());
            assert_eq!(lease.state_after(&answer, &fleet.env), LeaseState::Expired, "{}", lease.resource());
        }
    });
}
