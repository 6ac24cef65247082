//! The engine's own runtime, which all handles of a process share. A program that blocks its threads delays none of its tasks.
//!
//! Uses [`crate::tasks`]. See "The engine's runtime" in `docs/internals/architecture.md`. Tests: `engine/tests/engine/runtime.rs`.

use std::ffi::c_int;
use std::future::{Future, pending};
use std::io;
use std::num::NonZero;
// The primitives of parking_lot use thread-locals, which are destroyed before the process's exit handlers run.
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::runtime::{Builder, EnterGuard, Handle, Runtime};

use crate::tasks::{self, Task};

/// The most threads of the runtime. One connection keeps at most one busy.
const THREADS_MAX: usize = 4;

/// How long the end of the process waits for the engine's background work, such as the release of a dropped lease.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Started by the first handle, and never stopped.
static RUNTIME: Mutex<Option<Runtime>> = Mutex::new(None);

static ACTIVITY: Mutex<RuntimeActivity> = Mutex::new(RuntimeActivity { detached_tasks: 0, running_callers: 0 });
static DETACHED_TASKS_ENDED: Condvar = Condvar::new();

/// What decides whether the end of the process waits.
struct RuntimeActivity {
    detached_tasks: usize,
    /// The handles whose program's runtime still runs.
    running_callers: usize,
}

/// One handle's use of the engine's runtime.
pub(crate) struct EngineRuntime {
    handle: Handle,
    /// Runs on the runtime of the program, and ends with that.
    _caller: Option<Task<()>>,
}

impl EngineRuntime {
    /// Starts the runtime, unless it runs already.
    pub(crate) fn shared() -> io::Result<EngineRuntime> {
        let mut runtime = lock(&RUNTIME);
        let runtime = match &mut *runtime {
            Some(runtime) => runtime,
            none => none.insert(start()?),
        };
        let caller = Handle::try_current().is_ok().then(|| {
            let running = ActivityGuard::new(|activity| &mut activity.running_callers);
            tasks::spawn(async move {
                let _running = running;
                pending().await
            })
        });
        Ok(EngineRuntime { handle: runtime.handle().clone(), _caller: caller })
    }

    /// The tasks and timers that this thread creates belong to the engine's runtime, until the guard is dropped.
    pub(crate) fn enter(&self) -> EnterGuard<'_> {
        self.handle.enter()
    }

    /// As [`tasks::detach`]. The end of the process waits for the work, up to [`EXIT_TIMEOUT`].
    pub(crate) fn detach(&self, work: impl Future<Output = ()> + Send + 'static) {
        let under_way = ActivityGuard::new(|activity| &mut activity.detached_tasks);
        let _entered = self.enter();
        let work = Box::pin(work);
        tasks::detach(async move {
            work.await;
            drop(under_way);
        });
    }
}

fn start() -> io::Result<Runtime> {
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get).min(THREADS_MAX);
    let runtime = Builder::new_multi_thread().worker_threads(threads).thread_name("engine").enable_all().build()?;
    // It fails only without memory. A dropped lease can then stay held for its TTL, as after a crash.
    let _is_registered = atexit(wait_at_exit);
    Ok(runtime)
}

#[expect(unsafe_code, reason = "Rust has no hook for the end of the process")]
// SAFETY: this is the signature of ISO C, and the function accepts any handler at any time.
unsafe extern "C" {
    safe fn atexit(handler: extern "C" fn()) -> c_int;
}

/// Lets the background work finish after `main` has returned.
///
/// A program whose runtime still runs has called `process::exit`, perhaps to stop its work after a lost lease. A wait would
/// let that work go on.
extern "C" fn wait_at_exit() {
    let must_wait = |activity: &mut RuntimeActivity| activity.detached_tasks > 0 && activity.running_callers == 0;
    drop(DETACHED_TASKS_ENDED.wait_timeout_while(lock(&ACTIVITY), EXIT_TIMEOUT, must_wait));
}

/// Adds one to a count of [`ACTIVITY`] until it is dropped.
struct ActivityGuard(fn(&mut RuntimeActivity) -> &mut usize);

impl ActivityGuard {
    fn new(count: fn(&mut RuntimeActivity) -> &mut usize) -> ActivityGuard {
        *count(&mut lock(&ACTIVITY)) += 1;
        ActivityGuard(count)
    }
}

impl Drop for ActivityGuard {
    fn drop(&mut self) {
        let mut activity = lock(&ACTIVITY);
        *(self.0)(&mut activity) -= 1;
        if activity.detached_tasks == 0 {
            DETACHED_TASKS_ENDED.notify_all();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
