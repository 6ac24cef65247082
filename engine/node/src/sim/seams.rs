//! Where a node would reach the machine, and reaches the simulation instead: random bytes, its log, and its end.
//!
//! Uses `world`. Tests: `batch`, which compares two runs of a seed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::{c_uint, c_void};
use std::fmt::Debug;
use std::mem::ManuallyDrop;
use std::sync::{Arc, Weak};
use std::time::Duration;

use engine::env::Env;
use engine::lease::Lease;
use engine::tasks;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;

use super::world::World;
use crate::seats::Seat;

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
    engine::sim::enter(Env::seeded(seed.rotate_left(32)));
    let ours = Targets::new().with_targets([("crewlet", Level::DEBUG), ("engine", Level::DEBUG)]);
    tracing_subscriber::registry().with(ours).with(Log).init();
}

pub(crate) fn is_running() -> bool {
    BYTES.with_borrow(Option::is_some)
}

/// Shows the checks what the running process believes about a seat.
pub(crate) fn holds(seat: &Seat, lease: &Lease) {
    if let Some((world, process)) = World::running() {
        world.checks().claimed(seat);
        process.seats.borrow_mut().push((seat.clone(), lease.clone()));
    }
}

/// Keeps a value until the running process ends, as the system keeps an open file.
pub(crate) fn keep<T: 'static>(value: T) -> Weak<T> {
    let value = Arc::new(value);
    World::running().inspect(|(_, process)| process.kept.borrow_mut().push(value.clone()));
    Arc::downgrade(&value)
}

/// Ends the running process when its watchdog says so.
pub(crate) fn end_when(every: Duration, mut is_due: impl FnMut() -> bool + Send + 'static) {
    let Some((world, process)) = World::running() else { return };
    let (env, link, brokers) = (process.env.clone(), process.link.clone(), world.brokers.clone());
    tasks::detach(async move {
        while !is_due() {
            env.sleep(every).await;
        }
        brokers.net().reach("watchdog_ended_the_process");
        link.end();
    });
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
