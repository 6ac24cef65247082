//! Where a node would reach the machine, and reaches the simulation instead: random bytes, its log, and its end.
//!
//! Uses `world`. Tests: `batch`, which compares two runs of a seed.

use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::{c_uint, c_void};
use std::fmt::Debug;
use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::time::Duration;

use crewlet_agents::seats::Seat;
use crewlet_state::support::simulation::{self, Simulation};
use engine::env::Env;
use engine::lease::Tenure;
use engine::tasks;
use futures_util::future::BoxFuture;
use reqwest::{Request, Response};
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use super::world::World;

thread_local! {
    /// It has no destructor, so it still serves a thread that ends.
    static BYTES: RefCell<Option<ManuallyDrop<Env>>> = const { RefCell::new(None) };
}

/// Replaces the C library's function. It seeds the order of each `HashMap`, and through that tokio's choices.
#[expect(unsafe_code, reason = "the standard library has no other seam")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
    BYTES.with_borrow(|draws| match draws {
        Some(draws) => {
            // SAFETY: the caller gives `length` writable bytes.
            (0..length).for_each(|at| unsafe { buffer.cast::<u8>().add(at).write(draws.random() as u8) });
            length.cast_signed()
        }
        // SAFETY: the system call has the same contract.
        None => unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as isize },
    })
}

/// Seeds this thread. Call it first, on a new thread of a new process.
pub(super) fn enter(seed: u64) {
    BYTES.set(Some(ManuallyDrop::new(Env::seeded(!seed))));
    simulation::enter(&Seams);
    engine::sim::enter(Env::seeded(seed.rotate_left(32)));
    let ours = Targets::new().with_targets([("crewlet", Level::DEBUG), ("engine", Level::DEBUG)]);
    tracing_subscriber::registry().with(ours).with(Log).init();
}

struct Seams;

impl Simulation for Seams {
    fn keep(&self, value: Arc<dyn Any>) {
        World::running().inspect(|(_, process)| process.kept.borrow_mut().push(value));
    }

    fn end_when(&self, interval: Duration, mut is_due: Box<dyn FnMut() -> bool + Send>) {
        let Some((world, process)) = World::running() else { return };
        let (env, link, brokers) = (process.env.clone(), process.link.clone(), world.brokers.clone());
        tasks::detach(async move {
            while !is_due() {
                env.sleep(interval).await;
            }
            brokers.net().reach("watchdog_ended_the_process");
            link.end();
        });
    }

    fn holds(&self, seat: &dyn Any, lease: &Tenure) {
        let seat: &Seat = seat.downcast_ref().unwrap();
        if let Some((world, process)) = World::running() {
            world.checks().claimed(seat);
            process.seats.borrow_mut().push((seat.clone(), lease.clone()));
        }
    }

    fn answer(&self, request: Request) -> BoxFuture<'static, Response> {
        Box::pin(super::outside::answer(request))
    }
}

struct Log;

impl<S: Subscriber> Layer<S> for Log {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let Some((world, process)) = World::running() else { return };
        let mut fields = BTreeMap::new();
        event.record(&mut |field: &Field, value: &dyn Debug| {
            fields.insert(field.name(), format!("{value:?}").trim_matches('"').to_owned());
        });
        let name = fields.remove("message").unwrap_or_default();
        world.note(format_args!("{} logs {name} {fields:?}", process.name));
        world.brokers.net().reach(&name);
        world.checks().logged(&process, &name, &fields);
    }
}
